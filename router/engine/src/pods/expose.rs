//! The host's own addresses on the overlay (`weft expose`), which are also the default gateways of Pods that ask for
//! one.
//!
//! These addresses are an attachment like that of a Pod, with the container name [`EXPOSED`]. So they survive a
//! restart, and `weft ps` shows them. The daemon itself configures them on the bridge: the event loop does this on
//! [`Output::Host`] and reports the result.
//!
//! An address alone does not expose the host to other networks. That needs `weft expose` or the setting `expose-to`.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use tracing::{info, warn};
use weft_api::attach::{AttachReply, Attachment, AttachmentQuery, DetachReply, EXPOSED};
use weft_api::container::Runtime;
use weft_api::diagnosis::Diagnosis;
use weft_api::error::{ErrorBody, ErrorCode};
use weft_desired::host::HostState;
use weft_gossip::ipam::{AllocateError, Request, RequestId};
use weft_gossip::{Node, Time};
use weft_policy::nft::Gateway;

use super::attachments::{AttachmentKey, allocation_key};
use super::disconnected::is_allocated;
use super::request::{AttachCall, WaitingReply, code_of};
use super::{ATTACH_DEADLINE, Caller, Orders, Output, Pods};
use crate::confirm::Unfinished;
use crate::errors::{conflict, not_ready};
use crate::naming::join;

/// The progress of configuring the host's addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum Stage {
    /// The host has no addresses.
    #[default]
    Hidden,
    /// The addresses are being allocated.
    Allocating(RequestId),
    /// The addresses are being written to disk, with this token. The host is configured afterwards.
    Saving(u64),
    /// The host is being configured, with this token.
    Configuring(u64),
    /// The host has its addresses.
    Configured,
    /// The host could not be configured. The next request that needs its addresses retries this.
    Failed(String),
}

/// A call that waits for the host's addresses.
#[derive(Debug)]
pub(super) enum Waiter {
    Expose(Caller<AttachReply>),
    Address(Caller<AttachReply>),
    Attach(Box<AttachCall>),
}

/// The state of the host's own addresses.
#[derive(Debug, Default)]
pub(super) struct Exposure {
    stage: Stage,
    waiting: Vec<Waiter>,
    /// The state in the last [`Output::Host`].
    requested: HostState,
    /// Whether the host is a gateway or an exit for other nodes.
    forwards: bool,
    /// The earliest time at which [`Pods::require_host_address`] tries again.
    retry_at: Option<Time>,
    /// The requests to the host, and the replies that wait for them.
    requests: Orders<WaitingReply>,
}

const ALWAYS_EXPOSED: &str = "the setting expose-to exposes this host: remove it, and restart weft";

impl Exposure {
    /// Returns whether the host can be a gateway now.
    pub(super) fn is_configured(&self) -> bool {
        self.stage == Stage::Configured
    }

    /// Returns a warning if the host could not be configured.
    pub(super) fn warning(&self) -> Option<String> {
        match &self.stage {
            Stage::Failed(why) => Some(format!("the host's own address is not configured: {why}")),
            _ => None,
        }
    }

    /// Cancels the waiting requests for the selected interfaces, and returns the replies.
    pub(super) fn cancel(&mut self, query: &AttachmentQuery) -> Vec<Output> {
        let is_selected =
            |it: &mut Waiter| matches!(it, Waiter::Attach(call) if call.is_selected(query));
        let cancelled =
            self.waiting.extract_if(.., is_selected).filter_map(|waiter| match waiter {
                Waiter::Attach(call) => Some(call.cancel()),
                Waiter::Expose(_) | Waiter::Address(_) => None,
            });
        cancelled.collect()
    }
}

impl Pods {
    /// Gives the host addresses on the overlay, and exposes it (`weft expose`). The reply with the host's attachment
    /// follows when they are configured.
    pub(crate) fn expose(&mut self, caller: Caller<AttachReply>, node: &mut Node, now: Time) {
        self.when_exposed(Waiter::Expose(caller), now + ATTACH_DEADLINE, node, now);
    }

    /// Gives the host addresses on the overlay, and leaves its exposure as it is.
    pub(crate) fn take_address(&mut self, caller: Caller<AttachReply>, node: &mut Node, now: Time) {
        self.when_exposed(Waiter::Address(caller), now + ATTACH_DEADLINE, node, now);
    }

    /// Ends the exposure to other networks, and keeps the addresses (`weft hide --keep-address`).
    pub fn unexpose(&mut self, caller: Caller<AttachReply>) {
        if self.settings.expose_to.is_empty() {
            return self.set_exposed(caller, Some(false));
        }
        self.outputs.push_back(Output::reply(caller, Err(conflict(ALWAYS_EXPOSED))));
    }

    /// Records the operator's decision, if there is one. The reply follows when it is on disk and in force.
    fn set_exposed(&mut self, caller: Caller<AttachReply>, exposed: Option<bool>) {
        let Some(own) = self.attachments.get_mut(&self.own_key()) else {
            let error = conflict("this host has no address in the mesh: run `weft expose`");
            return self.outputs.push_back(Output::reply(caller, Err(error)));
        };
        own.exposed = exposed.or(own.exposed);
        let own = own.clone();
        self.update_host();
        self.reply_when_written(WaitingReply::Update(caller, Box::new(self.reply_for(own))));
    }

    /// Returns the host's addresses, and the networks that may reach Pods through it.
    pub fn gateway(&self) -> Gateway {
        let Some(own) = self.host_attachment() else { return Gateway::default() };
        let mut exposed_to = self.settings.expose_to.clone();
        // An address that 0.1.0 stored may be from `weft expose`, and an upgrade must not cut off its clients.
        if exposed_to.is_empty() && own.exposed != Some(false) {
            let everything = |ip: &IpNet| IpNet::new(ip.addr(), 0).ok().map(|all| all.trunc());
            exposed_to.extend(own.ips.iter().filter_map(everything));
        }
        Gateway { addresses: own.ips.iter().map(IpNet::addr).collect(), exposed_to }
    }

    /// Removes and releases the host's addresses (`weft hide`). This is refused while a Pod on this host uses one of
    /// them as its gateway, because another Pod could get the address next. A node of Kubernetes always needs
    /// them, and only ends its exposure.
    pub(crate) fn hide(&mut self, caller: Caller<DetachReply>, node: &mut Node, now: Time) {
        if self.settings.kubernetes.is_some() {
            if !self.settings.expose_to.is_empty() {
                return self
                    .outputs
                    .push_back(Output::reply(caller, Err(conflict(ALWAYS_EXPOSED))));
            }
            if let Some(own) = self.attachments.get_mut(&self.own_key()) {
                own.exposed = Some(false);
            }
            self.update_host();
            let reply = DetachReply { detached: Vec::new() };
            return self.reply_when_written(WaitingReply::Detach(caller, reply));
        }
        if let Some(why) = self.why_address_is_needed() {
            return self.outputs.push_back(Output::reply(caller, Err(conflict(why))));
        }
        let hidden = self.attachments.remove(&self.own_key());
        self.exposure.stage = Stage::Hidden;
        if let Some(hidden) = &hidden {
            info!(ips = join(&hidden.ips), "host address removed");
            self.request_host_state();
            node.release(&allocation_key(&self.own_key()), now);
        }
        let detached = hidden.into_iter().collect();
        self.reply_when_written(WaitingReply::Detach(caller, DetachReply { detached }));
    }

    /// Returns the reason why the host must keep its addresses, if there is one.
    fn why_address_is_needed(&self) -> Option<String> {
        let users = self.attachments.unfenced().filter(|it| !it.gateways.is_empty()).count();
        let is_busy = matches!(self.exposure.stage, Stage::Allocating(_) | Stage::Saving(_));
        Some(if self.exposure.forwards {
            "this host is a gateway or an exit: see `weft route list` and `weft exit list`, or add --keep-address".to_owned()
        } else if users > 0 {
            format!(
                "{users} Pods use this host as their default gateway: remove them first, or add --keep-address"
            )
        } else if is_busy || !self.exposure.waiting.is_empty() {
            "the host is just getting its address: try again".to_owned()
        } else {
            return None;
        })
    }

    /// Configures the host according to the saved state. If it should have no addresses, existing ones are removed.
    pub(super) fn restore_exposure(&mut self) {
        let exposed = self.host_attachment().is_some();
        if self.host_attachment().is_some_and(|own| own.exposed.is_none())
            && self.settings.expose_to.is_empty()
        {
            warn!(
                "other machines can reach Pods through this host, as with Weft 0.1.0: run \
                 `weft hide --keep-address` to end this, or `weft expose` to keep it"
            );
        }
        let token = self.request_host_state();
        if exposed {
            self.exposure.stage = Stage::Configuring(token);
        }
    }

    /// Returns the host's own attachment, if it has addresses.
    pub(crate) fn host_attachment(&self) -> Option<&Attachment> {
        self.attachments.get(&self.own_key())
    }

    /// Returns the addresses that the host has on the bridge now.
    pub fn host_addresses(&self) -> Vec<IpAddr> {
        self.host_ips().filter(|_| self.exposure.is_configured()).collect()
    }

    /// Returns the addresses that are assigned to the host, even if they are not configured yet.
    pub(crate) fn host_ips(&self) -> impl Iterator<Item = IpAddr> {
        self.host_attachment().into_iter().flat_map(|own| &own.ips).map(IpNet::addr)
    }

    fn own_key(&self) -> AttachmentKey {
        (EXPOSED.to_owned(), self.settings.bridge.clone())
    }

    /// Returns the host's addresses that can be gateways for a Pod with these addresses: those of the same families.
    pub(super) fn gateways(&self, ips: &[IpNet]) -> Vec<IpAddr> {
        let has_family = |own: &IpAddr| ips.iter().any(|ip| ip.addr().is_ipv4() == own.is_ipv4());
        self.host_ips().filter(has_family).collect()
    }

    /// Serves a call when the host has its addresses.
    pub(super) fn when_exposed(
        &mut self,
        waiter: Waiter,
        deadline: Time,
        node: &mut Node,
        now: Time,
    ) {
        if self.exposure.is_configured() {
            return self.serve(waiter, node, now);
        }
        self.request_addresses(deadline, node, now);
        self.exposure.waiting.push(waiter);
    }

    /// Sets whether the host is a gateway or an exit for other nodes. If so, it gets addresses and an open firewall.
    pub(crate) fn set_forwarding(&mut self, forwards: bool, node: &mut Node, now: Time) {
        if std::mem::replace(&mut self.exposure.forwards, forwards) != forwards {
            self.update_host();
        }
        if forwards {
            self.require_host_address(node, now);
        }
    }

    /// Requests addresses for the host, or configures them again after a failure. Returns whether it has started to.
    pub(crate) fn require_host_address(&mut self, node: &mut Node, now: Time) -> bool {
        // The attempts are spaced out, because a request can fail at once.
        let is_due = self.exposure.retry_at.is_none_or(|at| at <= now)
            && matches!(self.exposure.stage, Stage::Hidden | Stage::Failed(_))
            && node.ready();
        if is_due {
            self.exposure.retry_at = Some(now + Duration::from_secs(1));
            self.request_addresses(now + ATTACH_DEADLINE, node, now);
        }
        is_due
    }

    /// Returns whether the host's addresses are being configured on the bridge.
    pub(crate) fn is_configuring_host(&self) -> bool {
        matches!(self.exposure.stage, Stage::Configuring(_))
    }

    /// Checks whether the host has the addresses that it needs or has requested.
    pub(crate) fn check_host_address(&self, node: &Node) -> Result<(), Unfinished> {
        match &self.exposure.stage {
            Stage::Configured => Ok(()),
            Stage::Hidden | Stage::Failed(_) if !self.exposure.forwards => Ok(()),
            Stage::Failed(why) => Err(Unfinished::Failed(why.clone())),
            _ => Err(Unfinished::Pending(format!(
                "the host has no address in the mesh yet (ipam: {})",
                node.ipam_state()
            ))),
        }
    }

    /// Returns the networks to which an operator has exposed the host. Weft 0.1.0 did not record whether the exposure
    /// was intended.
    pub(crate) fn exposed_on_purpose(&self) -> Vec<IpNet> {
        let is_known = self.host_attachment().is_some_and(|own| own.exposed.is_some());
        if is_known || !self.settings.expose_to.is_empty() {
            self.gateway().exposed_to
        } else {
            Vec::new()
        }
    }

    fn request_addresses(&mut self, deadline: Time, node: &mut Node, now: Time) {
        match &self.exposure.stage {
            Stage::Hidden => {
                let allocation = allocation_key(&self.own_key());
                let avoided = self.kept.iter().map(|it| it.address).collect();
                let request = Request { avoided, ..Request::default() };
                let id = node.allocate(&allocation, request, deadline, now);
                self.exposure.stage = Stage::Allocating(id);
            }
            Stage::Failed(_) => self.exposure.stage = Stage::Configuring(self.request_host_state()),
            Stage::Allocating(_) | Stage::Saving(_) | Stage::Configuring(_) | Stage::Configured => {
            }
        }
    }

    /// Serves the calls that waited for the host's addresses, if it has them now. Returns whether there were any.
    pub(super) fn serve_waiters(&mut self, node: &mut Node, now: Time) -> bool {
        if !self.exposure.is_configured() || self.exposure.waiting.is_empty() {
            return false;
        }
        for waiter in std::mem::take(&mut self.exposure.waiting) {
            self.serve(waiter, node, now);
        }
        true
    }

    fn serve(&mut self, waiter: Waiter, node: &mut Node, now: Time) {
        match waiter {
            Waiter::Attach(call) => self.attach(*call, node, now),
            Waiter::Expose(caller) => self.set_exposed(caller, Some(true)),
            Waiter::Address(caller) => self.set_exposed(caller, None),
        }
    }

    pub(super) fn fail_waiters(&mut self, body: &ErrorBody) {
        for waiter in std::mem::take(&mut self.exposure.waiting) {
            let caller = match waiter {
                Waiter::Expose(caller) | Waiter::Address(caller) => caller,
                Waiter::Attach(call) => call.caller,
            };
            self.outputs.push_back(Output::reply(caller, Err(body.clone())));
        }
    }

    /// Handles the result of an allocation if it was for the host. Returns whether it was.
    pub(super) fn handle_host_allocated(
        &mut self,
        id: RequestId,
        result: &Result<Vec<IpNet>, AllocateError>,
        node: &Node,
    ) -> bool {
        if self.exposure.stage != Stage::Allocating(id) {
            return false;
        }
        match result {
            Ok(ips) if !is_allocated(node, &self.own_key(), ips) => {
                self.exposure.stage = Stage::Hidden;
                self.fail_waiters(&reassigned_error());
            }
            Ok(ips) => {
                let attachment = Attachment {
                    container: EXPOSED.to_owned(),
                    ifname: self.settings.bridge.clone(),
                    mac: self.settings.bridge_mac.to_string(),
                    ips: ips.clone(),
                    exposed: Some(false),
                    ..Attachment::default()
                };
                info!(ips = join(ips), "host address assigned");
                self.attachments.insert(attachment);
                self.exposure.stage = Stage::Saving(self.write());
            }
            Err(e) => {
                self.exposure.stage = Stage::Hidden;
                let message = format!("no address for the host: {e}");
                self.fail_waiters(&ErrorBody { code: code_of(e), message });
            }
        }
        true
    }

    /// Removes the host's addresses, because they now belong to another node. The next request that needs them gets new
    /// ones.
    pub(super) fn revoke_exposure(&mut self) {
        if let Some(own) = self.attachments.remove(&self.own_key()) {
            warn!(ips = join(&own.ips), "the host's own address now belongs to another node");
        }
        self.exposure.stage = Stage::Hidden;
        self.fail_waiters(&reassigned_error());
        self.request_host_state();
    }

    /// Returns a warning if Pods use gateway addresses that the host no longer has.
    pub(super) fn gateway_warning(&self) -> Option<Diagnosis> {
        let own: Vec<IpAddr> = self.host_ips().collect();
        let is_lost = |it: &&Attachment| it.gateways.iter().any(|gateway| !own.contains(gateway));
        let count = self.attachments.unfenced().filter(is_lost).count();
        let cause = format!("{count} Pods use a gateway address that this host has lost");
        (count > 0).then(|| Diagnosis::new(cause).advise("recreate these Pods"))
    }

    /// Configures the host when its attachment is on disk. `token` is the last write that is complete.
    pub(super) fn handle_exposure_saved(&mut self, token: u64) {
        if matches!(self.exposure.stage, Stage::Saving(saving) if saving <= token) {
            self.exposure.stage = Stage::Configuring(self.request_host_state());
        }
    }

    /// Requests a new configuration of the host if the desired one has changed.
    pub(super) fn update_host(&mut self) {
        if self.host_state() != self.exposure.requested {
            self.request_host_state();
        }
    }

    fn request_host_state(&mut self) -> u64 {
        let state = self.host_state();
        self.exposure.requested = state.clone();
        let token = self.exposure.requests.start();
        self.outputs.push_back(Output::Host { token, state });
        token
    }

    pub(crate) fn host_state(&self) -> HostState {
        let Some(own) = self.host_attachment() else { return HostState::default() };
        let outbound = || self.attachments.unfenced().filter(|it| !it.gateways.is_empty());
        // Masquerading stays enabled until the host is hidden, so that the nftables table is not created and removed
        // whenever Pods come and go.
        let masquerade =
            self.exposure.requested.masquerade || outbound().any(|a| !a.masqueraded.is_empty());
        let mut exempt: Vec<IpAddr> = outbound()
            .flat_map(|a| a.ips.iter().map(IpNet::addr).filter(|ip| !a.masqueraded.contains(ip)))
            .filter(|_| masquerade)
            .collect();
        exempt.sort_unstable();
        let is_exposed = !self.gateway().exposed_to.is_empty();
        // The rules for published ports and containers also stay until the host is hidden.
        let before = &self.exposure.requested;
        let published =
            Some(self.published()).filter(|all| !all.is_empty() || before.published.is_some());
        let has_containers = outbound().any(|it| Runtime::of(it.network.as_deref()).is_some());
        HostState {
            addresses: own.ips.clone(),
            is_exposed,
            masquerade,
            exempt,
            opens_firewall: before.opens_firewall
                || has_containers
                || self.exposure.forwards
                || published.is_some()
                || self.settings.kubernetes.is_some(),
            published,
            siblings: self.siblings(),
            serves_dns: self.settings.dns_domain.is_some(),
            has_services: self.settings.kubernetes.is_some(),
        }
    }

    /// Replies to a call whose change is on disk. If it concerns the host, the reply waits until that is configured.
    pub(super) fn reply_when_configured(&mut self, reply: WaitingReply) {
        let due =
            if reply.concerns_host() { self.exposure.requests.wait(reply) } else { Some(reply) };
        due.into_iter().for_each(|reply| self.send_reply(reply));
    }

    /// Sends the reply to a successful call. The reply to an attach or an update still waits for the Pod's rules.
    fn send_reply(&mut self, reply: WaitingReply) {
        let output = match reply {
            WaitingReply::Attach(caller, reply) | WaitingReply::Update(caller, reply) => {
                return self.ready.push_back((caller, *reply));
            }
            WaitingReply::Detach(caller, reply) => Output::reply(caller, Ok(reply)),
            WaitingReply::Replace(caller, pod) => Output::reply(caller, Ok(*pod)),
        };
        self.outputs.push_back(output);
    }

    /// Handles the result of an [`Output::Host`] and of all earlier ones.
    pub(crate) fn handle_host(&mut self, token: u64, result: Result<(), String>) {
        // A failure of the host may last long, so no reply waits for the retry.
        let due = self.exposure.requests.finish(token);
        let Err(why) = result else {
            due.into_iter().for_each(|reply| self.send_reply(reply));
            if matches!(self.exposure.stage, Stage::Configuring(awaited) if awaited <= token) {
                self.exposure.stage = Stage::Configured;
            }
            return;
        };
        warn!("{why}");
        let body = ErrorBody { code: ErrorCode::Internal, message: why.clone() };
        self.outputs.extend(due.into_iter().map(|reply| reply.fail(&body)));
        if matches!(self.exposure.stage, Stage::Configuring(_) | Stage::Configured) {
            self.exposure.stage = Stage::Failed(why);
            self.fail_waiters(&body);
        }
    }
}

fn reassigned_error() -> ErrorBody {
    not_ready("the host's own address was just reassigned to another node: try again")
}
