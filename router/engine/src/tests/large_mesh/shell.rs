//! A stand-in for the daemon around an engine. It takes the engine's state only when the real event loop would, and the kernel
//! follows a moment later.

use std::sync::OnceLock;

use weft_desired::host::HostState;
use weft_desired::policy::PolicyState;
use weft_dns::Names;
use weft_policy::nft::Ruleset;

use super::dataplane::DataPlane;
use super::*;

/// The state of the kernel, which outlasts a daemon.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Kernel {
    pub(super) rules: Option<Arc<PolicyState>>,
    pub(super) routes: Arc<NetworkState>,
    pub(super) host: HostState,
    ports: PodPorts,
}

/// Everything that packets and queries meet on a host.
#[derive(Debug, Clone, Default)]
pub(super) struct Published {
    pub(super) kernel: Kernel,
    /// The table of policies for the kernel's rules. The first packet compiles it.
    pub(super) ruleset: Arc<OnceLock<Ruleset>>,
    pub(super) tables: Arc<TablePlan>,
    pub(super) data_plane: DataPlane,
    pub(super) directory: Arc<Directory>,
    /// The Pods that the DNS server knows; `None` while it delays negative answers.
    pub(super) names: Option<Arc<PolicyState>>,
    /// The table of their names. The first query fills it.
    pub(super) name_table: Arc<OnceLock<Names<usize>>>,
}

#[derive(Default)]
pub(super) struct Shell {
    pub(super) published: Published,
    /// All that was published since the test last looked.
    pub(super) log: Vec<Published>,
    /// Whether the host got its addresses, and so forwarded into the mesh, before it had any rules.
    pub(super) has_opened_early: bool,
    members_read: u64,
    /// The orders that the kernel has not carried out, and the time at which it will.
    orders: Vec<Output>,
    pub(super) due: Option<Time>,
}

impl Shell {
    pub(super) fn on(kernel: Kernel) -> Self {
        Self { published: Published { kernel, ..Published::default() }, ..Self::default() }
    }

    pub(super) fn is_order(output: &Output) -> bool {
        matches!(output, Output::Policy { .. } | Output::Host { .. })
    }

    /// Carries out the orders if they are due.
    pub(super) fn change_kernel(&mut self, engine: &mut Engine, now: Time) {
        if self.due.take_if(|due| *due <= now).is_none() {
            return;
        }
        for order in std::mem::take(&mut self.orders) {
            let kernel = &mut self.published.kernel;
            match order {
                Output::Policy { token, state }
                    if state.basis != Basis::Provisional || kernel.rules.is_none() =>
                {
                    let old = kernel.rules.replace(state.clone());
                    if old.is_none_or(|it| it.cluster != state.cluster || it.ports != state.ports) {
                        self.published.ruleset = Arc::default();
                    }
                    engine.policy.handle_event(enforced(token));
                }
                Output::Host { token, state } => {
                    let is_opened = kernel.host.addresses.is_empty() && !state.addresses.is_empty();
                    self.has_opened_early |= is_opened && kernel.rules.is_none();
                    kernel.host = state;
                    engine.handle_host(HostEvent::Configured { token, result: Ok(()) }, now);
                }
                _ => {}
            }
            self.log.push(self.published.clone());
        }
    }

    /// Takes the orders among the outputs, and whatever the engine reports as changed.
    pub(super) fn publish(
        &mut self,
        engine: &mut Engine,
        outputs: &mut Vec<Output>,
        has_new_tables: bool,
        due: Time,
    ) {
        let (published, known) = (&mut self.published, self.orders.len());
        self.orders.extend(outputs.extract_if(.., |output| Self::is_order(output)));
        self.due = self.due.or((!self.orders.is_empty()).then_some(due));
        if has_new_tables {
            let plan = engine.table_plan();
            if plan != *published.tables {
                (published.tables, published.data_plane) = (plan.into(), DataPlane::of(engine));
            }
        }
        let members = engine.mesh.members_generation();
        if std::mem::replace(&mut self.members_read, members) != members || has_new_tables {
            published.directory = engine.directory().into();
        }
        let names = (!engine.keeps_rules()).then(|| engine.policy.state());
        if names.as_ref().map(Arc::as_ptr) != published.names.as_ref().map(Arc::as_ptr) {
            (published.names, published.name_table) = (names, Arc::default());
        }
        engine.take_ports().into_iter().for_each(|ports| published.kernel.ports = ports);
        engine.take_networks().into_iter().for_each(|routes| published.kernel.routes = routes);
        if has_new_tables || self.orders.len() > known {
            self.log.push(published.clone());
        }
    }

    /// Has the engine compute everything again, whatever its flags say. Returns the first difference from what it has published.
    pub(super) fn compare(&self, engine: &mut Engine, now: Time) -> Result<(), String> {
        fn same<T: PartialEq + std::fmt::Debug>(
            what: &str,
            published: T,
            computed: T,
        ) -> Result<(), String> {
            if published == computed {
                Ok(())
            } else {
                Err(format!("{what}:\n{published:?}\nbut from nothing:\n{computed:?}"))
            }
        }
        let Published { kernel, tables, directory, .. } = &self.published;
        engine.pods.touch_all();
        engine.policy.handle_objects_changed(&mut engine.mesh.node, now);
        engine.networks.handle_objects_changed(&engine.mesh.node, now);
        engine.settle(now);
        let (host, ports) =
            (engine.pods.host_state(), PodPorts { ports: engine.pods.ports(), may_connect: true });
        let rules = engine.policy.state();
        let enforced = rules.cluster.all_pods().map(|it| {
            (it.name.clone(), it.addresses.clone(), Vec::from_iter(pods::record::labels_of(it)))
        });
        let recorded = engine.mesh.node.pods().map(|(_, it)| (it.name, it.addresses, it.labels));
        same("the Pods", BTreeSet::from_iter(enforced), recorded.collect())?;
        same(
            "the kernel",
            kernel,
            &Kernel { rules: Some(rules), routes: engine.networks.state().clone(), host, ports },
        )?;
        same("the tables", &**tables, &engine.table_plan())?;
        same("the directory", &**directory, &engine.directory())
    }
}
