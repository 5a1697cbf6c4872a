//! A real Kubernetes, made by kubeadm. `scripts/lib/kube/life.sh` has the checks.

use std::process::Command;

use crate::harness::{binaries, repository};

#[test]
#[ignore = "needs a kubelet"]
fn chart_connects_all_nodes_enforces_policies_and_stops_a_bad_rollout() {
    let status = Command::new(repository().join("scripts/kube-lab"))
        .args(["run", "--network none --pod-range 10.244.0.0/16", "life short"])
        .env("WEFT_BIN_DIR", binaries())
        .status();
    assert!(status.expect("the script starts").success());
}
