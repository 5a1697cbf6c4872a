//! Joins by token, and the attacker who has captured a sponsor with its permits.

use rand_core::Rng;
use weft_crypto::{Certificate, OneTimeKey, PeerName, Permit, Rights, Terms};
use weft_gossip::{MembershipChange, Plan, Trust};

use super::{
    Mesh,
    host::{MemberHost, wall},
};

/// The maximum number of hosts in a history.
const MAX_HOSTS: usize = 9;

/// A join token of the present authority.
pub(super) struct Token {
    sponsor: usize,
    permit: Permit,
    key: OneTimeKey,
    /// The hosts that have a valid certificate for it.
    pub(super) users: Vec<usize>,
    /// Whether an operator has cancelled it, or revoked its sponsor with the statements that end its power.
    is_closed: bool,
    pub(super) is_reusable: bool,
}

impl Mesh {
    /// `weft token new`. Half of the tokens are used at once.
    pub(super) fn join(&mut self, on: usize) -> Result<(), String> {
        let Some(node) = self.operable(on) else { return Ok(()) };
        let plan = node.plan(&MembershipChange::default(), self.now);
        if !plan.is_supported {
            return Ok(());
        }
        let may_reuse = node.could_use(weft_gossip::Feature::FLEETS.level, &Default::default());
        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut seed);
        let key = OneTimeKey::from_seed(seed);
        let rights = Rights { policies: self.pick(2) == 0, ..Rights::ALL };
        let sponsor = Some((self.hosts[on].name(), u64::MAX));
        // The token may be one of the first release, whose holder has not used it yet.
        let is_old = plan.statements.is_empty() && self.pick(4) == 0;
        let terms = Terms { key: key.public(), rights, sponsor, needs_proof: !is_old };
        let permit = self.authority().permit(terms);
        self.note(format!("h{on}: token {}, of the first release: {is_old}", self.tokens.len()));
        self.unchanged(on, |mesh| mesh.publish(on, &plan.statements))?;
        let reusable = weft_gossip::ReusableToken::new(vec![permit.clone()], 100)
            .filter(|_| may_reuse && seed[0] % 2 == 0);
        let is_reusable = reusable.is_some();
        self.publish(on, reusable.map(|it| weft_gossip::Statement::Token(it.into())).as_slice())?;
        self.tokens.push(Token {
            sponsor: on,
            is_reusable,
            permit,
            key,
            users: Vec::new(),
            is_closed: false,
        });
        if self.pick(2) == 0 { self.redeem(self.tokens.len() - 1, true) } else { Ok(()) }
    }

    /// Lets a sponsor sign one more certificate, whether or not the token was used or the sponsor revoked. The attacker may
    /// also have seen the token.
    pub(super) fn abuse_permit(&mut self) -> Result<(), String> {
        if self.tokens.is_empty() {
            return Ok(());
        }
        self.report.forged += 1;
        let token = self.pick(self.tokens.len());
        let has_key = self.pick(2) == 0;
        if self.tokens[token].is_reusable && self.pick(2) == 0 {
            self.cancel(token)?;
        }
        self.redeem(token, has_key)
    }

    /// `weft token cancel` of a reusable token, on any node.
    fn cancel(&mut self, number: usize) -> Result<(), String> {
        let (on, key) = (self.pick(self.hosts.len()), self.tokens[number].key.public());
        let Some(node) =
            self.operable(on).filter(|it| it.trust().reusable_tokens().contains_key(&key))
        else {
            return Ok(());
        };
        let plan = node
            .plan(&MembershipChange { cancelled: [key].into(), ..Default::default() }, self.now);
        if !plan.is_supported || self.tokens[number].is_closed {
            return Ok(());
        }
        self.note(format!("h{on}: cancels token {number}"));
        self.tokens[number].is_closed = true;
        self.publish(on, &plan.statements)
    }

    fn redeem(&mut self, number: usize, has_key: bool) -> Result<(), String> {
        if self.hosts.len() >= MAX_HOSTS {
            return Ok(());
        }
        let mut host = MemberHost::new(self.hosts.len(), self.rng.next_u64());
        // The time is backdated, or the certificate has the form of the first release.
        let at = Some(wall(self.now) / 1000 - 3600).filter(|_| has_key || self.pick(2) == 0);
        let token = &mut self.tokens[number];
        let (sponsor, name) = (&self.hosts[token.sponsor], host.name());
        let certificate: Certificate = if has_key {
            token.users.push(host.index);
            let admitted = token.permit.admit(&sponsor.identity, name, &token.key.redeem(name), at);
            admitted.map_err(|error| error.to_string())?
        } else {
            token.permit.forge(&sponsor.identity, name, at)
        };
        let is_valid = certificate.verify(name).is_ok();
        if !has_key && is_valid != (at.is_none() && !token.permit.terms().needs_proof) {
            return Err(format!("the sponsor of token {number} alone made a valid certificate"));
        }
        // An old permit gives a valid one, which only the authority's statement makes void.
        host.is_forged = !is_valid;
        if token.is_closed || !has_key {
            self.expected.insert(name, false);
        }
        host.side = sponsor.side;
        host.trust = Trust::new([token.permit.authority()].into(), vec![certificate]);
        self.note(format!("h{}: joins with token {number}, has its key: {has_key}", host.index));
        self.report.rejoined += 1;
        self.add(host)
    }

    /// Notes who must be a member in the end, after a node was revoked.
    pub(super) fn expect_after_revocation(&mut self, revoked: PeerName, plan: &Plan) {
        self.expected.insert(revoked, false);
        for token in self.tokens.iter_mut().filter(|it| self.hosts[it.sponsor].name() == revoked) {
            token.is_closed |= plan.is_supported;
        }
        for name in plan.staying.iter().filter(|_| plan.is_supported) {
            // The revocation of another user of the same token may have happened elsewhere.
            let is_user =
                |token: &&Token| token.users.iter().any(|it| self.hosts[*it].name() == *name);
            let is_revoked = self.hosts.iter().any(|host| host.revoked.contains(name));
            if self
                .tokens
                .iter()
                .find(is_user)
                .is_some_and(|token| token.users.len() == 1 && !token.is_reusable)
            {
                // It stays even if an earlier revocation of its sponsor, elsewhere, did not list it.
                *self.expected.entry(*name).or_insert(true) |= !is_revoked;
            } else if !is_revoked {
                self.expected.remove(name);
            }
        }
    }

    /// Notes that an operator has admitted a host by a statement, whatever became of its sponsor.
    pub(super) fn admitted_by_operator(&mut self, host: usize) {
        let name = self.hosts[host].name();
        if !self.hosts.iter().any(|host| host.revoked.contains(&name)) {
            self.expected.remove(&name);
        }
        self.tokens.iter_mut().for_each(|token| token.users.retain(|user| *user != host));
    }
}
