//! The data directory.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::statvfs::statvfs;
use nix::unistd::{AccessFlags, access};
use weft_api::check::Check;
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_api::problem::Code;
use weft_input::for_shell;

const NAME: &str = "disk";

/// The free space below which a disk counts as full, in MiB. Weft's files are not much longer.
const FULL: u64 = 4;

/// The free space below which other programs may soon fill the disk, in MiB. The number is arbitrary.
const NEARLY_FULL: u64 = 256;

/// Checks that the daemon can write to its data directory, or create it.
pub(super) fn check(dir: &Path) -> Check {
    let existing = dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("/"));
    let (name, quoted) = (dir.display(), for_shell(existing.display()));
    let mount = for_shell(mount_point(existing).display());
    let cannot_save = |diagnosis| Check::fail(NAME, diagnosis).with_code(Code::CannotSave);
    if let Err(error) = access(existing, AccessFlags::W_OK) {
        return cannot_save(match error {
            Errno::EROFS => {
                Diagnosis::new(format!("{name} is on a file system that is mounted read-only"))
                    .run(format!("mount -o remount,rw {mount}"))
            }
            _ => Diagnosis::new(format!("cannot write to {name}: {error}"))
                .run(format!("ls -ld {quoted}")),
        });
    }
    let free = match statvfs(existing) {
        Ok(disk) => disk.blocks_available().saturating_mul(disk.fragment_size()) >> 20,
        Err(error) => {
            let cause = format!("cannot determine the free space of {name}: {error}");
            return Check::warn(NAME, Diagnosis::new(cause).run(format!("df {quoted}")));
        }
    };
    let largest = format!("du -xh {mount} | sort -h | tail -n 20");
    let shortage = Diagnosis::new(format!("only {free} MiB free for {name}"))
        .fix(Fix::with("make room; list the largest directories", &largest));
    match free {
        ..FULL => cannot_save(shortage),
        FULL..NEARLY_FULL => Check::warn(NAME, shortage),
        NEARLY_FULL.. => Check::ok(NAME, format!("{free} MiB free for {name}")),
    }
}

/// Returns the directory at which the file system of `dir` is mounted.
fn mount_point(dir: &Path) -> &Path {
    let device = |dir: &Path| dir.metadata().map(|data| data.dev()).ok();
    dir.ancestors().take_while(|above| device(above) == device(dir)).last().unwrap_or(dir)
}

#[cfg(test)]
mod tests {
    use weft_api::check::State;

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn missing_directory_can_be_created_and_a_read_only_one_cannot() {
        assert_eq!(check(Path::new("/var/lib/no/such/directory")).state(), State::Ok);
        // Nobody can write there.
        assert_eq!(check(Path::new("/proc/weft")).state(), State::Fail);
    }
}
