//! The input and the result of planning.

use ipnet::IpNet;
use weft_config::overrides::Overrides;
use weft_diagnosis::few;

use crate::state::{Move, Name};
use crate::task::{Network, Task};

/// The options of a move.
#[derive(Debug, Clone, Default)]
pub struct Migration {
    /// Whether the Pods return to the old network.
    pub undo: bool,
    /// The ranges of Weft. If there are none, free ones are chosen.
    pub range: Vec<IpNet>,
    /// The ranges of the old network. If there are none, the nodes are asked.
    pub old_range: Vec<IpNet>,
    /// Whether the operator accepts harm to single workloads.
    pub force: bool,
    /// The nodes after which the command stops. If there are none, it finishes the move.
    pub nodes: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The lines that describe it.
    pub(crate) text: Vec<String>,
    /// Whether it does more than continue a confirmed plan. At a terminal, the command asks in any case.
    pub(crate) needs_consent: bool,
    pub(crate) steps: Vec<Step>,
}

impl Plan {
    pub(super) fn describe(&mut self, line: impl Into<String>) {
        self.text.push(line.into());
    }

    /// Describes the fate of some objects, unless there are none.
    pub(super) fn list(&mut self, fate: &str, names: impl IntoIterator<Item: std::fmt::Display>) {
        let names = few(names);
        self.text.extend((!names.is_empty()).then(|| format!("   {fate}: {names}.")));
    }

    /// Adds a line of progress, and the steps that follow it.
    pub(super) fn add(
        &mut self,
        progress: impl Into<String>,
        steps: impl IntoIterator<Item = Step>,
    ) {
        self.steps.push(Step::Say(progress.into()));
        self.steps.extend(steps);
    }
}

/// A change of the cluster, which returns when it is in force. Each can be repeated, also after a part of it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Step {
    Say(String),
    SaveMove(Move),
    ForgetMove,
    SaveOverrides(Overrides),
    /// Replaces the daemons one by one, unless they have started in this phase of this move.
    RestartDaemons,
    /// Keeps the daemons off all nodes, or lets them return.
    StopDaemons,
    StartDaemons,
    AwaitDaemons,
    /// Gives kube-proxy this `clusterCIDR`.
    SetProxy(String),
    OnNodes(Vec<String>, Task),
    /// Checks that a new Pod on a node gets an address in the ranges. If not, the node gets the task, and the command stops.
    TryPod {
        node: String,
        ranges: Vec<IpNet>,
        otherwise: Task,
    },
    /// Replaces the Pods of a node that have an address in the ranges.
    Drain {
        node: String,
        ranges: Vec<IpNet>,
        force: bool,
    },
    /// Stops unless the cluster still has these nodes, and no Pod in the ranges.
    RequireLeft(Vec<String>, Vec<IpNet>),
    /// Stops, because the operator has to do something.
    Halt(weft_diagnosis::Diagnosis),
    /// Deletes the objects of the old network, which has these DaemonSets.
    DeleteOld(Network, Vec<Name>),
    /// Deletes the Pods in the ranges that a controller creates again.
    DeletePods(Vec<IpNet>),
    /// Removes Weft's annotations and conditions from the Nodes.
    ClearNodes,
    DeleteWeft,
}
