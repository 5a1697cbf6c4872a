//! A data directory on a full disk.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::{Lab, Promise};
use crate::waits::await_success;

/// The number of attempts to attach a Pod while the disk is full. Some can still succeed, because the last block of
/// the journal has room left.
const ATTEMPTS: usize = 60;

/// A small file system, which is unmounted when this value is dropped.
pub(crate) struct SmallDisk(pub(crate) PathBuf);

impl SmallDisk {
    pub(crate) fn mount(at: &Path) -> Self {
        fs::create_dir_all(at).expect("the lab's directory can be written");
        let options = "size=512k,mode=700";
        let mount = ["-t", "tmpfs", "-o", options, "weft-lab-disk"];
        let done = Command::new("mount").args(mount).arg(at).status().expect("mount starts");
        assert!(done.success(), "a tmpfs can be mounted: CAP_SYS_ADMIN");
        Self(at.to_owned())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazy, because the daemon may still use it.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// Returns the containers that the daemon knows.
fn known_containers(lab: &Lab) -> BTreeSet<String> {
    let rows = lab.ps(1).expect("the daemon answers");
    let rows = rows.as_array().expect("a list");
    rows.iter().filter_map(|row| row["container"].as_str()).map(str::to_owned).collect()
}

#[test]
fn full_disk_rejects_new_pods_and_keeps_existing_ones() {
    let lab = Lab::up("fulldisk", 1);
    let disk = SmallDisk::mount(&lab.host_dir(1).join("data"));
    lab.launch(1, &["--ipalloc-init", "founder"]);
    let (a, _) = (lab.pod(1, "a"), lab.pod(1, "b"));
    let ballast = disk.0.join("ballast");
    let full = fs::write(&ballast, vec![1; 1 << 20]).expect_err("it is a small disk");
    assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);

    let refused = (0..ATTEMPTS).map(|n| lab.lab(["pod", "1", &format!("more{n}")]));
    let refused = refused.into_iter().find(|attach| attach.code != 0).expect("one is refused");
    let error = &refused.stderr;
    assert!(
        error.contains("No space left on device") && error.contains("free disk space"),
        "{error}"
    );
    let status = lab.status(1).expect("the daemon answers");
    assert!(status["warnings"].to_string().contains("cannot save the node's state"), "{status}");
    let before = known_containers(&lab);
    lab.await_ping(1, "b", &a);

    fs::remove_file(&ballast).expect("it is there");
    await_success("a new Pod", || lab.lab(["pod", "1", "new"]));
    let after = known_containers(&lab);
    Promise::Durability.check(|| {
        assert!(
            after.is_superset(&before) && after.len() == before.len() + 1,
            "{before:?} {after:?}"
        );
    });
    lab.ok(["kill", "1", "-9"]);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    Promise::Durability.check(|| assert_eq!(known_containers(&lab), after));
    lab.await_ping(1, "new", &a);
}

#[test]
fn daemon_works_while_its_log_cannot_be_written() {
    let lab = Lab::up("fulllog", 1);
    let disk = SmallDisk::mount(&lab.host_dir(1).join("logs"));
    std::os::unix::fs::symlink(disk.0.join("log"), lab.host_dir(1).join("log")).expect("a link");
    lab.launch(1, &["--ipalloc-init", "founder"]);
    let a = lab.pod(1, "a");
    // Appending leaves no room in the log's last block either.
    let mut log = fs::File::options().append(true).open(disk.0.join("log")).expect("the log");
    let full = std::io::Write::write_all(&mut log, &vec![b'\n'; 1 << 20]).expect_err("it is small");
    assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);

    lab.pod(1, "b");
    lab.await_ping(1, "b", &a);
    log.set_len(0).expect("the log is emptied");
    lab.pod(1, "c");
    assert!(lab.log_end(1, 20).contains("pod=\"c\""), "{}", lab.log_end(1, 20));
}
