//! A file of the host that other software changes at any time.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use super::lock;

/// The inode of a file, its length, and the time of its last change; `None` if it is missing.
type Version = Option<(u64, u64, i64, i64)>;

/// The content of a file, which is parsed again after each change.
#[derive(Debug)]
pub(super) struct Watched<T> {
    path: PathBuf,
    parse: fn(&str) -> T,
    current: Mutex<(Version, Arc<T>)>,
}

impl<T> Watched<T> {
    pub(super) fn new(path: PathBuf, parse: fn(&str) -> T) -> Self {
        Self { path, parse, current: Mutex::new((None, Arc::new(parse("")))) }
    }

    /// Returns the content. A missing file is like an empty one.
    pub(super) fn get(&self) -> Arc<T> {
        let version = fs::metadata(&self.path)
            .ok()
            .map(|it| (it.ino(), it.size(), it.ctime(), it.ctime_nsec()));
        let mut current = lock(&self.current);
        if current.0 != version {
            let bytes = fs::read(&self.path).unwrap_or_default();
            *current = (version, Arc::new((self.parse)(&String::from_utf8_lossy(&bytes))));
        }
        current.1.clone()
    }
}
