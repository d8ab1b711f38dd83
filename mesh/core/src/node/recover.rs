//! The start of a node: from the journal to the first `hello`.
//!
//! The node stores the mesh that it belongs to and a block of incarnations durably before it sends anything.
//! So a restart never uses an incarnation twice and never forgets the mesh.

use core::time::Duration;
use std::collections::BTreeSet;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;

use super::{Node, Parts, Phase};
use crate::base::id::{Incarnation, NodeId};
use crate::base::machine::Time;
use crate::interface::config::{Config, Enrollment};
use crate::interface::effects::Effects;
use crate::interface::io::{Effect, Event};
use crate::interface::journal::{Durable, KnownAssignment, Record};
use crate::parts::authority::Authority;
use crate::parts::copies::Copies;
use crate::parts::failover::Failover;
use crate::parts::membership::Membership;
use crate::parts::ops::{Ops, Purpose};
use crate::parts::topics::Topics;
use crate::service::order::SignedOrder;
use crate::state::directory::Directory;
use crate::state::holdings::{Held, Holdings};
use crate::state::links::Links;
use crate::state::members::Members;
use crate::state::specs::Specs;
use crate::state::table::Version;
use crate::trust::admission;
use crate::trust::effective_time::EffectiveTime;
use crate::trust::myself::{INCARNATIONS_RESERVED, OwnIdentity};
use crate::trust::ticket::Revoked;
use crate::wire::gossip::Joined;

/// Why a node cannot start.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum RecoverError {
    /// Neither the journal nor the configuration names a mesh.
    NoMesh,
    /// The ticket is for another mesh than the journal.
    OtherMesh,
    /// The node left on purpose and no new ticket was given.
    HasLeft,
}

impl core::error::Error for RecoverError {}

/// How long the node tries to reach the boards that a new ticket names.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(60);
/// Refusals of the former ticket may arrive for this long after a change.
const OLD_TICKET_GRACE: Duration = Duration::from_secs(10);

impl Node {
    /// Creates a node from the `durable` records of its journal and the states `held` by its store. `seed`
    /// must be random and new for each start.
    ///
    /// Nothing is sent or written until the first [`Node::handle_timeout`].
    ///
    /// # Errors
    /// The node belongs to no mesh, or its ticket contradicts its journal.
    pub fn recover(
        config: Config,
        seed: [u8; 32],
        durable: Durable,
        held: Held,
        now: Time,
    ) -> Result<Self, RecoverError> {
        let id = config.keypair.public();
        let floor = floor(&durable, &id);
        let offered = config.ticket.as_ref().map(|ticket| Enrollment::by_ticket(ticket, &id));
        // By giving a member another ticket, an operator declares the boards of that ticket trustworthy. So a board
        // that was away for too long can follow the mesh again (rule `signed-tables`).
        let ticket = |enrollment: &Enrollment| enrollment.credential.ticket.digest();
        let (mut voters, mut members) = (durable.voters, Members::default());
        let joined_with = durable.belonging.as_ref().map(ticket);
        if let Some(new) = offered.as_ref().map(ticket).filter(|new| Some(*new) != joined_with) {
            voters.reset(new);
        }
        for (target, signed) in durable.revocations {
            members.revoke(target, signed);
        }
        // Members refuse a board whose ticket was already revoked at its admission. Such a board needs the new ticket.
        let keeps_credential = durable.belonging.as_ref().is_some_and(|known| {
            let admission = durable.admission.as_ref();
            !durable.left
                && (admission.is_some() || is_founders(known))
                && admission::came_in_time(&id, &known.credential, admission, &members, u64::MAX)
        });
        let enrollment = enrollment_of(durable.belonging, offered, keeps_credential, durable.left)?;
        let (membership, preset) = (Membership::new(config.membership, now), config.preset);
        let authority = Authority::new(config.preset, durable.voter, durable.table, now);
        let admission = durable.admission.filter(|signed| {
            signed.peek().is_ok_and(|a| a.ticket == enrollment.credential.ticket.digest())
        });
        let mut node = Self {
            is_revoked: false,
            was_admitted: is_founders(&enrollment) || admission.is_some(),
            me: OwnIdentity::new(config, enrollment, admission, durable.incarnation),
            changed_ticket: None,
            started_at: now,
            phase: Phase::Fresh,
            clock: EffectiveTime::new(now),
            members,
            links: Links::default(),
            membership,
            duplicate_keys: Default::default(),
            is_known_clone: false,
            topics: Topics::default(),
            admitted: BTreeSet::new(),
            refused: BTreeSet::new(),
            last_refusal: None,
            directory: Directory::new(floor, voters, authority.table().voters.clone()),
            authority,
            failover: Failover::new(preset, durable.grants_ms, now).with_keys(durable.keys),
            copies: Copies::default(),
            specs: Specs::of(durable.specs, &durable.newest_specs),
            holdings: Holdings::new(held, &durable.pinned),
            ops: Ops::default(),
            bootstrap_at: now,
            departure: super::departure::Departure::default(),
            withdrawal: None,
            planning: Default::default(),
            power: Default::default(),
            receivers: Default::default(),
            other_memory: Default::default(),
            health: Default::default(),
            questions: Default::default(),
            called_at: now,
            stalls: Default::default(),
            notes: Default::default(),
            rng: ChaCha8Rng::from_seed(seed),
        };
        node.authority.begin_partner_wait(now);
        node.directory.set_own_pair(node.authority.table());
        node.reload(durable.members.into_values(), durable.forgotten.into_values(), now);
        node.failover.reload_recoveries(durable.recoveries);
        node.reload_assignments(durable.assigned.into_values(), now);
        Ok(node)
    }

    /// Restores the assignments of the last process. Their services may still run under their shims.
    fn reload_assignments(
        &mut self,
        assignments: impl Iterator<Item = KnownAssignment>,
        now: Time,
    ) {
        let mut out = Effects::default();
        let (Parts { failover, .. }, mut ctx) = self.ctx(now, &mut out);
        for known in assignments {
            failover.reload(&mut ctx, known);
        }
        failover.require_proofs(&mut ctx);
    }

    /// Whether this node founded the mesh.
    fn is_founder(&self) -> bool {
        is_founders(&self.me.belonging)
    }

    fn reload(
        &mut self,
        members: impl Iterator<Item = Joined>,
        forgotten: impl Iterator<Item = SignedOrder>,
        now: Time,
    ) {
        let mut out = Effects::default();
        let (Parts { membership, .. }, mut ctx) = self.ctx(now, &mut out);
        for joined in members {
            membership.reload(&mut ctx, joined);
        }
        for order in forgotten {
            membership.reload_departure(&mut ctx, &order);
        }
    }

    /// Writes the records that must be durable before this node sends anything.
    pub(super) fn start(&mut self, out: &mut Effects) {
        self.phase = Phase::Starting;
        let belongs = Record::Belongs {
            root: self.me.belonging.root,
            credential: self.me.belonging.credential.clone(),
        };
        self.ops.persist(belongs, Purpose::Memory, out);
        if self.directory.voters().was_reset() {
            let known = Box::new(self.directory.voters().clone());
            self.ops.persist(Record::Voters(known), Purpose::Memory, out);
        }
        let upto = Incarnation(self.me.record().incarnation.0 + INCARNATIONS_RESERVED);
        let lease_ms = u32::try_from(self.me.config().preset.lease.as_millis()).unwrap_or(u32::MAX);
        self.ops.persist(Record::Grants { lease_ms }, Purpose::Memory, out);
        // The journal writes records in sequence, so the earlier records are durable when this record is.
        let purpose = Purpose::Incarnations(upto, None);
        self.ops.persist(Record::Incarnations { upto }, purpose, out);
    }

    /// The first records are durable: take part in the mesh.
    pub(super) fn begin(&mut self, now: Time, out: &mut Effects) {
        if self.members.is_revoked(&Revoked::Node(self.me.id())) {
            return self.halt_as_revoked(out);
        }
        self.phase = Phase::Running;
        self.bootstrap_at = now;
        let founder = self.is_founder();
        let (Parts { membership, authority, .. }, mut ctx) = self.ctx(now, out);
        membership.announce_self(&mut ctx);
        if founder {
            authority.found(&mut ctx);
        }
        out.push(Effect::Event(Event::Started {
            node: self.me.id(),
            mesh: self.me.belonging.mesh,
            incarnation: self.me.record().incarnation.0,
        }));
        // These peers sent `hello` while this node could not answer. They dial again.
        for peer in self.links.connected() {
            out.push(Effect::Disconnect { peer });
        }
        match self.is_known_clone {
            true => self.become_clone(now, out),
            false => self.dial_contacts(now),
        }
    }

    /// `refuser` reports that the ticket of this node is revoked. This node may have missed the revocation, so it
    /// switches to the operator's new ticket, if that ticket names `refuser`. Returns whether to retry the handshake.
    pub(super) fn change_ticket(&mut self, now: Time, refuser: NodeId, out: &mut Effects) -> bool {
        if let Some(at) = self.changed_ticket {
            return now < at + OLD_TICKET_GRACE;
        }
        let Some(ticket) = &self.me.config().ticket else { return false };
        let offered = Enrollment::by_ticket(ticket, &self.me.id());
        let is_named = ticket.body().bootstrap.iter().any(|contact| contact.node == refuser);
        if !is_named
            || self.is_founder()
            || offered.credential.ticket == self.me.belonging.credential.ticket
        {
            return false;
        }
        let belongs =
            Record::Belongs { root: offered.root, credential: offered.credential.clone() };
        self.ops.persist(belongs, Purpose::Memory, out);
        (self.me.belonging, self.me.admission, self.changed_ticket) = (offered, None, Some(now));
        self.raise_incarnation(now, Incarnation(0), out);
        true
    }

    /// Tries to reach the boards that a new ticket names. So a ticket reconnects a member that has lost the addresses
    /// of all other members, or of one part of the mesh.
    fn dial_contacts(&mut self, now: Time) {
        let Some(ticket) = &self.me.config().ticket else { return };
        for contact in ticket.body().bootstrap {
            self.dial_ticket_board(&contact, now + CONTACT_TIMEOUT, now);
        }
    }
}

/// The mesh of a board: the one of its journal, or the one of the ticket that it was given.
fn enrollment_of(
    known: Option<Enrollment>,
    offered: Option<Enrollment>,
    keeps_credential: bool,
    has_left: bool,
) -> Result<Enrollment, RecoverError> {
    Ok(match (known, offered) {
        (Some(known), Some(offered)) if known.mesh != offered.mesh => {
            return Err(RecoverError::OtherMesh);
        }
        // A board that was admitted, or that founded the mesh, keeps its credential, since the new ticket
        // may be revoked.
        (Some(known), _) if keeps_credential => known,
        (_, Some(offered)) => offered,
        (Some(_), None) if has_left => return Err(RecoverError::HasLeft),
        (Some(known), None) => known,
        (None, None) => return Err(RecoverError::NoMesh),
    })
}

/// Whether this credential founded the mesh: its ticket names no boards to contact.
fn is_founders(enrollment: &Enrollment) -> bool {
    enrollment.credential.ticket.peek().is_ok_and(|body| body.bootstrap.is_empty())
}

/// The oldest placement table version that this board accepts. The board has already acted on this version.
///
/// The last `LastTableActedOn` record may be lost in a power cut. But a sole voter commits a table by storing it, and
/// announces the table only afterwards. So the stored table of a sole voter counts as well.
fn floor(durable: &Durable, id: &NodeId) -> Version {
    let own = durable.table.as_ref().filter(|table| table.electorate().iter().eq([id]));
    own.map_or(durable.last_table_acted_on, |table| table.version.max(durable.last_table_acted_on))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::List;
    use crate::base::id::{Keypair, Term};
    use crate::state::table::{Generation, Table};

    /// Otherwise, after a power cut, a sole voter accepts the older table of a former active, and grants that active a
    /// lease for an epoch that has ended.
    #[test]
    fn only_a_table_that_a_sole_voter_accepted_is_a_floor() {
        let [me, other] = [1, 2].map(|byte| Keypair::from_seed(&[byte; 32]).public());
        let version = |number| Version { generation: Generation(0), term: Term(1), number };
        let of = |voters: &[NodeId], number, acted_on| {
            let voters = List::capped(voters.iter().copied());
            let table = Table { version: version(number), voters, ..Table::default() };
            let durable = Durable {
                table: Some(table),
                last_table_acted_on: version(acted_on),
                ..Durable::default()
            };
            floor(&durable, &me).number
        };
        assert_eq!(of(&[me], 13, 11), 13);
        assert_eq!(of(&[me], 11, 13), 13);
        assert_eq!(
            of(&[me, other], 13, 11),
            11,
            "with two voters, an accepted table may not be chosen"
        );
        assert_eq!(of(&[other], 13, 11), 11);
        assert_eq!(floor(&Durable::default(), &me), Version::default());
    }

    /// The voter may propose the same content again in a later term, when other voters must choose it too.
    #[test]
    fn a_table_that_a_sole_voter_chose_stays_a_floor_when_other_voters_join() {
        let [me, other] = [1, 2].map(|byte| Keypair::from_seed(&[byte; 32]).public());
        let voters = |ids: &[NodeId]| List::capped(ids.iter().copied());
        let of = |me: NodeId, term, number, incoming| {
            let version = Version { generation: Generation(0), term: Term(term), number };
            let table = Table { version, voters: voters(&[me]), incoming, ..Table::default() };
            Record::Table(Box::new(table))
        };
        let floor_of = |voter| {
            let mut durable = Durable::default();
            let joins = Some(voters(&[voter, other]));
            let tables =
                [of(voter, 1, 5, None), of(voter, 1, 6, joins.clone()), of(voter, 2, 7, joins)];
            for record in [Record::Identity(me)].into_iter().chain(tables) {
                durable.apply(record);
            }
            let mut again = Durable::default();
            durable.records().into_iter().for_each(|record| again.apply(record));
            assert_eq!(again.last_table_acted_on, durable.last_table_acted_on);
            floor(&again, &me)
        };
        let chosen = Version { generation: Generation(0), term: Term(1), number: 5 };
        assert_eq!(floor_of(me), chosen);
        assert_eq!(floor_of(other), Version::default());
    }
}
