//! Random histories of changes and restarts, after which the nodes must agree as `weft wait` expects.

use weft_api::networks::{Exit, ExitRequest, RoutesRequest};

use super::*;

const NODES: usize = 4;

/// The number of the kinds of [`change`].
const CHANGES: usize = 8;

impl LargeMesh {
    /// Returns a random number below a limit.
    fn below(&mut self, limit: usize) -> usize {
        let chosen = self.underlay.chance() * limit as f64;
        (1..limit).filter(|number| *number as f64 <= chosen).count()
    }

    fn agrees(&mut self) -> bool {
        let hashes: BTreeSet<_> =
            self.hosts.iter_mut().map(|it| it.engine.mesh.node.state_hash()).collect();
        hashes.len() == 1 && self.all(|engine| engine.why_unsettled(self.now).is_none())
    }
}

/// Makes a change, or takes it back. The engine may refuse.
fn change(engine: &mut Engine, kind: usize, name: &str, now: Time) {
    const LAN: &str = "192.168.7.0/24";
    match kind {
        0 => drop(attach(engine, request(name), now)),
        1 => drop(detach(engine, &query(name), now)),
        2 => drop(call(|caller| engine.pods.expose(caller, &mut engine.mesh.node, now))),
        3 => drop(call(|caller| engine.pods.hide(caller, &mut engine.mesh.node, now))),
        4 | 5 => {
            let mut routes = RoutesRequest::default();
            if kind == 4 {
                routes.add.push(LAN.parse().unwrap())
            } else {
                routes.remove.push(LAN.parse().unwrap())
            }
            call(|caller| {
                engine.networks.change_routes(caller, &routes, &mut engine.mesh, |_| true, now)
            });
        }
        _ => {
            let exit = Exit {
                namespace: Some("default".into()),
                via: vec!["h0".into()],
                ..Exit::default()
            };
            let exit = ExitRequest {
                name: name.into(),
                exit: (kind == 6).then_some(exit),
                can_sign: false,
            };
            call(|caller| engine.change_exit(caller, &exit, now));
        }
    }
}

#[test]
fn nodes_agree_soon_after_any_changes_and_restarts() {
    let mut mesh = LargeMesh::calm(NODES, Place::default());
    for round in 0..100 {
        for _ in 0..4 {
            let [host, kind, name] = [NODES, CHANGES, 2].map(|limit| mesh.below(limit));
            mesh.command(host, |engine, now| change(engine, kind, ["a", "b"][name], now));
            let pause = Duration::from_millis(200).mul_f64(mesh.underlay.chance());
            mesh.run_until(mesh.now + pause);
        }
        if let host @ ..NODES = mesh.below(2 * NODES) {
            mesh.restart(host);
        }
        let agrees = (0..20).any(|_| {
            mesh.run(1);
            mesh.agrees()
        });
        assert!(agrees, "round {round}:\n{}", mesh.describe());
    }
}
