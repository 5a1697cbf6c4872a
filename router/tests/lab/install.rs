//! The quick start on hosts that are not as empty as a fresh machine. Each obstacle here stops users of other networks in
//! the first hour.

use crate::docs::{Machines, QUICK_START, blocks};
use crate::firewall::docker;
use crate::harness::repository;

/// Follows the quick start on two hosts after a script has run on both.
#[track_caller]
fn follow_after(script: &str) {
    let machines = Machines::up();
    let prepared = (1..=2).try_for_each(|host| machines.run(host, script));
    let blocks = blocks(QUICK_START);
    let done = prepared
        .and_then(|()| blocks.iter().try_for_each(|block| machines.type_in(QUICK_START, block)));
    done.unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn quick_start_works_beside_docker() {
    follow_after(&docker("nft"));
}

#[test]
fn quick_start_works_with_ufw() {
    follow_after("ufw allow 6783/udp\nufw --force enable");
}

#[test]
fn quick_start_works_where_no_module_is_loaded() {
    // Without the module, /proc/sys/net/bridge does not exist. Here, the daemon cannot see it until the service that loads
    // modules has read that this one is needed.
    follow_after(
        "hidden=/etc/systemd/system/weft.service.d loader=/usr/lib/systemd/systemd-modules-load
        mkdir -p $hidden
        printf '[Service]\\nTemporaryFileSystem=/proc/sys/net/bridge\\n' > $hidden/module.conf
        cat > $loader <<END
        #!/bin/sh
        if grep -qsx br_netfilter /usr/lib/modules-load.d/*; then
            rm $hidden/module.conf
            systemctl daemon-reload
        fi
END
        sed -i 's/^ *#!/#!/' $loader
        chmod +x $loader",
    );
}

#[test]
fn quick_start_works_with_the_oldest_supported_nft() {
    let script = repository().join("scripts/old-nft");
    let downloaded = std::process::Command::new(script).args(["nft", "--version"]).output();
    let downloaded = downloaded.expect("the script starts");
    assert!(String::from_utf8_lossy(&downloaded.stdout).contains("v0.9.8"), "{downloaded:?}");
    // The unit hides /tmp from the daemon, and the checkout may be there.
    follow_after(
        r#"cp -a target/old-nft/root /opt/old-nft
        sed "s|$PWD/target/old-nft/root|/opt/old-nft|g" target/old-nft/bin/nft >/usr/sbin/nft
        nft --version | grep v0.9.8"#,
    );
}
