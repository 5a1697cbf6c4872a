//! The commands of operators, with the statements that `weft` signs for them.

use std::time::Duration;

use weft_crypto::{Authority, MeshSecret, Rights};
use weft_gossip::{LogEntry, MembershipChange, Node, Statement, sign_order_again};

use super::{
    Mesh,
    check::{POLICIES, key},
    host::wall,
};

impl Mesh {
    pub(super) fn authority(&self) -> Authority {
        self.secrets[self.secrets.len() - 1].authority()
    }

    /// Returns the node on a host, if it accepts the operators' secret and is still a member. Operators do not work on
    /// nodes that they have revoked.
    pub(super) fn operable(&self, on: usize) -> Option<&Node> {
        let node = self.hosts[on].node.as_ref()?;
        let is_trusted =
            self.expected.get(&node.name()) != Some(&false) && !self.hosts[on].is_forged;
        let accepts = node.trust().authorities.contains(&self.authority().key());
        (is_trusted && accepts && node.knows_ring() && node.rights_of(node.name()).is_some())
            .then_some(node)
    }

    pub(super) fn publish(&mut self, on: usize, statements: &[Statement]) -> Result<(), String> {
        let (authority, at) = (self.authority(), wall(self.now) / 1000);
        let Some(node) = &mut self.hosts[on].node else { return Ok(()) };
        let sign = |(number, it)| LogEntry::sign(&authority, number, at, "operator", it);
        let signed: Vec<_> = (node.next_statement()..).zip(statements).map(sign).collect();
        node.publish_statements(&signed, self.now).map_err(|error| format!("h{on}: {error}"))?;
        let log = node.log().into_iter();
        self.signed.extend(log.filter(|it| it.authority == authority.key()).map(|it| it.id));
        self.drain(on)
    }

    /// `weft policy apply` or `delete`, with the secret if the node has no right. Even a revoked node tries it.
    pub(super) fn write(&mut self, on: usize) -> Result<(), String> {
        // Each write has a later stamp than all before it.
        self.now += Duration::from_millis(1);
        let (policy, is_deletion) = (self.pick(POLICIES), self.pick(3) == 0);
        let Some(node) = &self.hosts[on].node else { return Ok(()) };
        let may_write = node.may_write_objects();
        let can_sign = self.operable(on).is_some()
            && node.plan(&MembershipChange::default(), self.now).is_supported;
        if !may_write && !can_sign {
            return Ok(());
        }
        let number = self.writes.add(policy, is_deletion);
        self.note(format!(
            "h{on}: write {number} of policy {policy}, deletion: {is_deletion}, signed: {}",
            !may_write
        ));
        let changes = vec![(key(policy), (!is_deletion).then(|| vec![number]))];
        let Some(node) = &mut self.hosts[on].node else { return Ok(()) };
        if may_write {
            node.write_objects(changes, self.now).map_err(|error| error.to_string())?;
            self.drain(on)?;
        } else {
            let statements =
                node.plan_objects(changes, self.now).map_err(|error| error.to_string())?;
            self.publish(on, &statements)?;
        }
        if self.policies(on)[policy] != (!is_deletion).then_some(number) {
            return Err(format!("the write on h{on} has no effect there"));
        }
        Ok(())
    }

    pub(super) fn is_changing_secret(&self) -> bool {
        let latest = self.authority().key();
        let is_done =
            |secrets: &[MeshSecret]| matches!(secrets, [only] if only.authority().key() == latest);
        self.hosts.iter().any(|host| host.node.is_some() && !is_done(&host.secrets))
    }

    /// Takes the next step of a change of the secret: first all hosts get both secrets, then each loses the old one.
    pub(super) fn change_secret(&mut self) -> Result<(), String> {
        if !self.is_changing_secret() {
            self.secrets.push(self.new_secret());
            self.report.secret_changes += 1;
        }
        let latest = self.authority().key();
        let alive = || self.hosts.iter().filter(|host| host.node.is_some());
        let lacking =
            alive().find(|host| host.secrets.iter().all(|it| it.authority().key() != latest));
        let next = lacking.map(|host| (host.index, 2));
        let Some((on, count)) =
            next.or_else(|| alive().find(|it| it.secrets.len() == 2).map(|it| (it.index, 1)))
        else {
            return Ok(());
        };
        self.note(format!("h{on}: gets the last {count} secrets"));
        self.hosts[on].set_secrets(&self.secrets[self.secrets.len() - count..]);
        if self.pick(3) == 0 {
            return self.restart(on);
        }
        self.unchanged(on, |mesh| {
            let host = &mut mesh.hosts[on];
            host.node.iter_mut().for_each(|node| node.set_trust(host.trust.clone(), mesh.now));
            mesh.drain(on)
        })
    }

    fn new_secret(&self) -> MeshSecret {
        MeshSecret::from_entropy([u8::try_from(self.secrets.len()).unwrap_or(u8::MAX); 32])
    }

    /// `weft secret lock`, which also changes the secret of a locked mesh.
    pub(super) fn lock(&mut self, on: usize) -> Result<(), String> {
        let Some(node) = self.operable(on).filter(|_| self.is_locked || !self.is_changing_secret())
        else {
            return Ok(());
        };
        let change = MembershipChange { is_succession: true, ..MembershipChange::default() };
        let plan = node.plan(&change, self.now);
        let members = node.members().into_iter().filter_map(|member| {
            let rights = node.rights_of(member.name).filter(|it| **it != Rights::NONE)?;
            Some((member.name, Rights { policies: member.name == node.name(), ..rights.clone() }))
        });
        let members: Vec<_> = members.collect();
        let gone: Vec<_> = node.former_owners().map(Statement::Revoke).collect();
        let ring = node.ipam().confirmation().map(Statement::Order).into_iter().collect();
        let orders = node.signed_orders();
        self.note(format!(
            "h{on}: lock with {} members, supported: {}",
            members.len(),
            plan.is_supported
        ));
        self.report.locks += 1;
        self.is_locked = true;
        // What this node does not know of former commands is lost with their secret.
        self.expected
            .retain(|name, stays| !*stays && members.iter().all(|(member, _)| member != name));
        self.writes.promised.clear();
        self.tokens.clear();
        for host in &mut self.hosts {
            host.is_forged &= members.iter().all(|(member, _)| *member != host.name());
        }
        self.unchanged(on, |mesh| {
            let secret = mesh.new_secret();
            let new = secret.authority();
            let count = u32::try_from(members.len()).unwrap_or(0);
            mesh.publish(on, &[Statement::Succeed { authority: new.key(), members: count }])?;
            mesh.secrets.push(secret);
            mesh.signed.clear();
            let admit =
                |(name, rights)| Statement::Admit(name, Box::new(new.certify(name, rights)));
            let admissions = members.into_iter().map(admit).collect();
            mesh.publish(on, &[plan.statements, admissions, gone, ring].concat())?;
            let orders: Vec<_> =
                orders.iter().filter_map(|it| sign_order_again(it, &new)).collect();
            let published =
                mesh.hosts[on].node.as_mut().map(|it| it.publish_statements(&orders, mesh.now));
            published.transpose().map_err(|error| error.to_string())?;
            mesh.drain(on)
        })?;
        self.promise(on, plan.is_supported, &plan.objects);
        Ok(())
    }

    /// `weft member revoke`. The revoked daemon continues to run.
    pub(super) fn revoke(&mut self, on: usize, other: usize) -> Result<(), String> {
        let name = self.hosts[other].name();
        let Some(node) = self.operable(on).filter(|_| on != other) else { return Ok(()) };
        let change = MembershipChange { revoked: [name].into(), ..MembershipChange::default() };
        let plan = node.plan(&change, self.now);
        let orders = node.ipam().removal_orders(name, false).unwrap_or_default();
        let orders = orders.into_iter().map(Statement::Order).collect();
        self.note(format!("h{on}: revoke h{other}, supported: {}", plan.is_supported));
        self.report.revocations += 1;
        self.expect_after_revocation(name, &plan);
        let statements = [vec![Statement::Revoke(name)], orders, plan.statements].concat();
        self.unchanged(on, |mesh| mesh.publish(on, &statements))?;
        self.promise(on, plan.is_supported, &plan.objects);
        Ok(())
    }

    /// `weft member set --policies`.
    pub(super) fn set_right(&mut self, on: usize, other: usize) -> Result<(), String> {
        let name = self.hosts[other].name();
        let Some(node) = self.operable(on) else { return Ok(()) };
        let Some(before) = node.rights_of(name).filter(|it| **it != Rights::NONE) else {
            return Ok(());
        };
        let rights = Rights { policies: !before.policies, ..before.clone() };
        let demoted = before.policies.then_some(name).into_iter().collect();
        let plan =
            node.plan(&MembershipChange { demoted, ..MembershipChange::default() }, self.now);
        if !plan.is_supported {
            return Ok(());
        }
        self.note(format!("h{on}: h{other} may write: {}", rights.policies));
        self.admitted_by_operator(other);
        let admission = Statement::Admit(name, Box::new(self.authority().certify(name, rights)));
        let statements = [plan.statements, vec![admission]].concat();
        self.unchanged(on, |mesh| mesh.publish(on, &statements))?;
        self.promise(on, true, &plan.objects);
        Ok(())
    }

    /// A host dies and is removed with `weft member remove`, or it leaves with `weft reset`.
    pub(super) fn remove(&mut self, on: usize, other: usize) -> Result<(), String> {
        let alive = self.hosts.iter().filter(|host| host.node.is_some()).count();
        if on == other || alive <= 2 || self.operable(on).is_none() {
            return Ok(());
        }
        if self.pick(2) == 0 {
            self.note(format!("h{other}: reset"));
            self.report.leaves += 1;
            self.hosts[other].node.iter_mut().for_each(|node| node.leave(self.now));
            self.drain(other)?;
            self.pass(Duration::from_secs(1))?;
            return self.stop(other);
        }
        self.note(format!("h{on}: remove h{other}"));
        self.report.removals += 1;
        self.stop(other)?;
        let name = self.hosts[other].name();
        let orders =
            self.operable(on).and_then(|node| node.ipam().removal_orders(name, false).ok());
        let orders: Vec<_> = orders.into_iter().flatten().map(Statement::Order).collect();
        self.unchanged(on, |mesh| mesh.publish(on, &orders))
    }
}
