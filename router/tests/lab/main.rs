//! End-to-end tests of the daemon, the command line and the CNI plugin. They use real parts of the kernel, such as
//! network namespaces, TAP devices and bridges, and real container runtimes. The tests control everything from
//! outside, as an operator would.
//!
//! The tests need root, `/dev/net/tun` and the tools that `scripts/test` installs. They fail on a machine without
//! them. Each test has its own hosts, so several tests run at the same time. `docs/dev/testing.md` describes the tests
//! with `#[ignore]`, and how to examine a lab by hand.
//!
//! The modules by subject:
//!
//! - Helpers: [`harness`] manages a lab, [`waits`] waits for common states, [`probe`] finds out which connections are
//!   allowed, [`denial`] checks that packets are dropped, [`cri_client`] talks to containerd, and
//!   [`advertisement`] makes router advertisements.
//! - All features together, against a model: [`histories`].
//! - Start and stop of a mesh: [`mesh`], [`sparse`], [`starts`], [`restart`], [`shutdown`].
//! - Membership and keys: [`secret`], [`members`], [`rotate`], [`copies`], [`cipher`], [`rekey`], [`joining`],
//!   [`leaving`], [`misplaced`].
//! - Address ring: [`removal`], [`rings`].
//! - Paths: [`paths`], [`partition`], [`shapes`], [`tunnel`], [`vxlan`], [`plain_routes`], [`nat`], [`mtu`].
//! - Data plane: [`neighbours`], [`multicast`], [`workers`].
//! - Faults and attacks: [`faults`], [`bad_input`], [`inputs`], [`crash`], [`disk`], [`garbage`], [`flood`], [`hostile`], [`captured`],
//!   [`bounds`], [`hostile_pod`], [`starvation`].
//! - Pods and container runtimes: [`cli`], [`cni`], [`chains`], [`containers`], [`podman`], [`cri`], [`expose`],
//!   [`dns`].
//! - Obstacles on the host: [`install`], [`firewall`], [`host`], [`sandbox`], [`damage`], [`reboot`].
//! - The end of a command, and `weft wait`: [`done`].
//! - Diagnosis: [`advice`], [`check`], [`diagnosis`], [`flows`], [`ping`].
//! - Other networks: [`networks`], [`routes`], [`outside`], [`trusted_interfaces`].
//! - NetworkPolicies and port checks: [`objects`], [`kubernetes`], [`cluster`], [`policies`], [`ports`], [`statements`],
//!   [`netpol`].
//! - Other releases: [`releases`], [`stored_data`], [`upgrade`].
//! - Documentation and monitoring: [`docs`], [`monitoring`].
//! - Promises of earlier releases: [`contract`].

mod advertisement;
mod advice;
mod bad_input;
mod bounds;
mod captured;
mod chains;
mod check;
mod cipher;
mod cli;
mod cluster;
mod cni;
mod containers;
mod contract;
mod copies;
mod crash;
mod cri;
mod cri_client;
mod damage;
mod denial;
mod diagnosis;
mod disk;
mod dns;
mod docs;
mod done;
mod expose;
mod faults;
mod firewall;
mod flood;
mod flows;
mod garbage;
mod growth;
mod harness;
mod health;
mod histories;
mod host;
mod hostile;
mod hostile_pod;
mod inputs;
mod install;
mod joining;
mod kept;
mod kubernetes;
mod leaving;
mod machines;
mod many_records;
mod members;
mod mesh;
mod misplaced;
mod monitoring;
mod mtu;
mod multicast;
mod nat;
mod neighbours;
mod netpol;
mod networks;
mod objects;
mod odd_hosts;
mod outside;
mod overhead;
mod partition;
mod passage;
mod paths;
mod ping;
mod plain_routes;
mod podman;
mod policies;
mod ports;
mod probe;
mod published;
mod reboot;
mod rekey;
mod releases;
mod removal;
mod restart;
mod rights;
mod rings;
mod rotate;
mod routers;
mod routes;
mod runtimes;
mod sandbox;
mod secret;
mod settings;
mod shapes;
mod shutdown;
mod sparse;
mod starts;
mod starvation;
mod statements;
mod stored_data;
mod tcp;
mod tiers;
mod trusted_interfaces;
mod tunnel;
mod underlays;
mod unequal_mtu;
mod upgrade;
mod uplinks;
mod vxlan;
mod waits;
mod workers;
