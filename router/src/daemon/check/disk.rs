//! The data directory.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::statvfs::statvfs;
use nix::unistd::{AccessFlags, access};
use weft_api::check::{Check, State};

const NAME: &str = "disk";

/// The free space below which a disk counts as full, in MiB. Weft's files are not much longer.
const FULL: u64 = 4;

/// The free space below which other programs may soon fill the disk, in MiB. The number is arbitrary.
const NEARLY_FULL: u64 = 256;

/// Checks that the daemon can write to its data directory, or create it.
pub(super) fn check(dir: &Path) -> Check {
    let existing = dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("/"));
    let name = dir.display();
    match access(existing, AccessFlags::W_OK) {
        Ok(()) => {}
        Err(Errno::EROFS) => {
            let mount = mount_point(existing);
            return Check::bad(
                NAME,
                State::Fail,
                format!("{name} is on a file system that is mounted read-only"),
                format!("mount -o remount,rw {}", mount.display()),
            );
        }
        Err(error) => {
            let cure = format!("ls -ld {}", existing.display());
            return Check::bad(NAME, State::Fail, format!("cannot write to {name}: {error}"), cure);
        }
    }
    let free = match statvfs(existing) {
        Ok(disk) => disk.blocks_available().saturating_mul(disk.fragment_size()) >> 20,
        Err(error) => {
            let text = format!("cannot determine the free space of {name}: {error}");
            return Check::bad(NAME, State::Warn, text, format!("df {}", existing.display()));
        }
    };
    let state = match free {
        ..FULL => State::Fail,
        FULL..NEARLY_FULL => State::Warn,
        NEARLY_FULL.. => return Check::ok(NAME, format!("{free} MiB free for {name}")),
    };
    let largest = format!("du -xh {} | sort -h | tail -n 20", mount_point(existing).display());
    Check::bad(
        NAME,
        state,
        format!(
            "only {free} MiB free for {name}, make room; the command lists the largest directories"
        ),
        largest,
    )
}

/// Returns the directory at which the file system of `dir` is mounted.
fn mount_point(dir: &Path) -> &Path {
    let device = |dir: &Path| dir.metadata().map(|data| data.dev()).ok();
    dir.ancestors().take_while(|above| device(above) == device(dir)).last().unwrap_or(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn missing_directory_can_be_created_and_a_read_only_one_cannot() {
        assert_eq!(check(Path::new("/var/lib/no/such/directory")).state, State::Ok);
        // Nobody can write there.
        assert_eq!(check(Path::new("/proc/weft")).state, State::Fail);
    }
}
