//! Tests the crate with a real kube-apiserver and etcd, with exactly the permissions that the
//! crate's documentation lists.
//!
//! `scripts/test` installs the two programs, and then runs this test. They listen on loopback and keep
//! their state in a temporary directory. They end with the test, even if it fails.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod apiserver {
    pub(crate) mod cluster;
    pub(crate) mod events;
    pub(crate) mod steps;
}

use apiserver::cluster::Cluster;
use apiserver::steps::STEPS;

#[test]
#[ignore = "needs an API server"]
fn watches_and_updates_work_with_a_real_api_server() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let mut cluster = Cluster::start(&runtime);
    for (name, step) in STEPS {
        println!("step: {name}");
        runtime.block_on(step(&mut cluster));
    }
}
