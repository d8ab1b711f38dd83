//! This node's own identity: its record, its incarnations, and its credentials.
//!
//! An incarnation must be durable before it is used (rule `reserved-incarnations`). They are reserved in
//! blocks, so a refutation does not wait for a slow disk.

use super::clones::Statement;
use super::failed_drills::FailedDrills;
use super::health::Health;
use super::memory_limits::MemoryLimitFault;
use super::power::PowerClaims;
use super::record::{Admission, Board, ExtensionKind, Leave, Name, NodeRecord, Reachability};
use super::ticket::{ADDRESSES_MAX, Address};
use crate::base::bounded::List;
use crate::base::codec;
use crate::base::id::{Digest16, Incarnation, Keypair, NodeId};
use crate::base::signed::Signed;
use crate::interface::config::{Config, Enrollment};
use crate::wire::gossip::Joined;
use crate::wire::hello::Hello;

/// The number of incarnations that one fsync reserves.
pub const INCARNATIONS_RESERVED: u64 = 64;
/// A peer that claims an incarnation further ahead than this is wrong, since only this node makes them.
pub const INCARNATION_LEAP_MAX: u64 = 1 << 32;

/// This node's identity.
#[derive(Debug)]
pub struct OwnIdentity {
    config: Config,
    /// The mesh, and the chain of signatures that admits this node.
    pub belonging: Enrollment,
    /// The signed statement of the member that admitted this node.
    pub admission: Option<Signed<Admission>>,
    record: NodeRecord,
    signed: Signed<NodeRecord>,
    /// The highest incarnation that may have been used before the last restart.
    used: Incarnation,
    /// The highest incarnation that is durably reserved.
    reserved: Incarnation,
}

#[doc(hidden)]
pub use self::OwnIdentity as Myself;

impl OwnIdentity {
    /// The identity of a node that may have used incarnations up to `used` before it restarted.
    pub fn new(
        config: Config,
        enrollment: Enrollment,
        admission: Option<Signed<Admission>>,
        used: Incarnation,
    ) -> Self {
        let record = NodeRecord {
            node: config.keypair.public(),
            incarnation: Incarnation(used.0 + 1),
            cell: config.cell,
            name: config.name.clone(),
            board: config.board.clone(),
            addresses: List::new(),
            reachability: Reachability::Unknown,
            link_cost: 1,
            labels: config.labels.clone(),
            extensions: List::new(),
        };
        let signed = seal(&config, &record);
        Self { config, belonging: enrollment, admission, record, signed, used, reserved: used }
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.record.node
    }

    /// This node's key.
    pub fn keypair(&self) -> &Keypair {
        &self.config.keypair
    }

    /// The configuration of this node.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// This node's record.
    pub fn record(&self) -> &NodeRecord {
        &self.record
    }

    /// The same record with its signature.
    pub fn signed(&self) -> &Signed<NodeRecord> {
        &self.signed
    }

    /// Whether this process has used this incarnation.
    pub fn is_of_this_life(&self, incarnation: Incarnation) -> bool {
        self.used < incarnation && incarnation <= self.record.incarnation
    }

    /// If few reserved incarnations are left: the incarnation up to which to reserve now.
    pub fn wants_reserve(&self) -> Option<Incarnation> {
        let left = self.reserved.0.saturating_sub(self.record.incarnation.0);
        (left < INCARNATIONS_RESERVED / 2)
            .then_some(Incarnation(self.record.incarnation.0 + INCARNATIONS_RESERVED))
    }

    /// Incarnations up to `upto` are durably reserved.
    pub fn on_reserved(&mut self, upto: Incarnation) {
        self.reserved = self.reserved.max(upto);
    }

    /// Signs the record with an incarnation above `above`, if one is reserved.
    ///
    /// # Errors
    /// No reserved incarnation is left. Reserve up to the returned one, then call again.
    pub fn rise_above(&mut self, above: Incarnation) -> Result<(), Incarnation> {
        let next = Incarnation(self.record.incarnation.max(above).0.saturating_add(1));
        if next > self.reserved {
            return Err(Incarnation(next.0.saturating_add(INCARNATIONS_RESERVED)));
        }
        self.record.incarnation = next;
        self.signed = seal(&self.config, &self.record);
        Ok(())
    }

    /// Sets the addresses of this node. Returns whether they have changed; then announce the record with a
    /// new incarnation.
    pub fn set_addresses(&mut self, addresses: List<Address, ADDRESSES_MAX>) -> bool {
        if self.record.addresses == addresses {
            return false;
        }
        self.record.addresses = addresses;
        self.signed = seal(&self.config, &self.record);
        true
    }

    /// Sets how others reach this node. Returns whether that has changed, as [`OwnIdentity::set_addresses`] does.
    pub fn set_reach(&mut self, reachability: Reachability, link_cost: u16) -> bool {
        if (self.record.reachability, self.record.link_cost) == (reachability, link_cost) {
            return false;
        }
        (self.record.reachability, self.record.link_cost) = (reachability, link_cost);
        self.signed = seal(&self.config, &self.record);
        true
    }

    /// Sets the memory that other programs use. Announce the record with a new incarnation then.
    pub(crate) fn set_other_memory(&mut self, mib: u32) {
        self.record.set_other_memory(mib);
        self.signed = seal(&self.config, &self.record);
    }

    /// Sets why memory limits have no effect here. Announce the record with a new incarnation then.
    pub(crate) fn set_memory_limit_fault(&mut self, fault: MemoryLimitFault) {
        self.record.set_extension(ExtensionKind::MemoryLimitFault, Some(vec![fault as u8]));
        self.signed = seal(&self.config, &self.record);
    }

    /// Sets the commit of this program. Announce the record with a new incarnation then.
    pub(crate) fn set_commit(&mut self, commit: &str) {
        self.record.set_commit(commit);
        self.signed = seal(&self.config, &self.record);
    }

    /// Sets the hash of the profile. Announce the record with a new incarnation then.
    pub(crate) fn set_profile(&mut self, digest: Digest16) {
        self.record.set_extension(ExtensionKind::Profile, Some(digest.0.to_vec()));
        self.signed = seal(&self.config, &self.record);
    }

    /// Sets the health of this board. Returns whether that has changed, as [`OwnIdentity::set_addresses`] does.
    pub(crate) fn set_health(&mut self, health: &Health) -> bool {
        if self.record.health() == *health {
            return false;
        }
        self.record.set_health(health);
        self.signed = seal(&self.config, &self.record);
        true
    }

    /// Sets the failed drills of this board. Returns whether that has changed, as [`OwnIdentity::set_addresses`] does.
    pub(crate) fn set_failed_drills(&mut self, failed: &FailedDrills) -> bool {
        if self.record.failed_drills() == *failed {
            return false;
        }
        self.record.set_failed_drills(failed);
        self.signed = seal(&self.config, &self.record);
        true
    }

    /// Sets what this node says about power. Returns whether that has changed, as [`OwnIdentity::set_addresses`] does.
    pub(crate) fn set_power(&mut self, claims: &PowerClaims) -> bool {
        if self.record.power() == *claims {
            return false;
        }
        let bytes = codec::encode(claims).ok().filter(|_| *claims != PowerClaims::default());
        self.record.set_extension(ExtensionKind::Power, bytes);
        self.signed = seal(&self.config, &self.record);
        true
    }

    /// The first message on a connection. `answer`: the peer has reconnected and sent its hello again.
    pub fn hello(&self, answer: bool) -> Hello {
        Hello {
            wire: self.record.board.wire,
            mesh: self.belonging.mesh,
            cell: self.config.cell,
            record: self.signed.clone(),
            credential: self.belonging.credential.clone(),
            admission: self.admission.clone(),
            answer,
        }
    }

    /// The first message to a peer that may be a stranger: only the proof that this node is a member. The record in
    /// it has the incarnation 0, which no process uses.
    pub fn bare_hello(&self) -> Hello {
        Hello { record: self.bare_record(None), ..self.hello(false) }
    }

    /// Sets the clones that this node names. Returns whether that has changed, as [`OwnIdentity::set_addresses`] does.
    pub(crate) fn set_statement(&mut self, statement: Option<&Statement>) -> bool {
        if self.record.statement().as_ref() == statement {
            return false;
        }
        self.record.set_statement(statement);
        self.signed = seal(&self.config, &self.record);
        true
    }

    /// A record that tells only the boot of this node, and the statement.
    pub(crate) fn bare_record(&self, statement: Option<&Statement>) -> Signed<NodeRecord> {
        let Board { wire, boot_id, .. } = self.record.board;
        let mut record = NodeRecord {
            node: self.id(),
            incarnation: Incarnation(0),
            cell: self.config.cell,
            name: Name::capped(&self.id().short()),
            board: Board { wire, boot_id, ..Board::default() },
            addresses: List::new(),
            reachability: Reachability::Unknown,
            link_cost: 1,
            labels: List::new(),
            extensions: List::new(),
        };
        record.set_statement(statement);
        seal(&self.config, &record)
    }

    /// This node's record and credentials, for the other members.
    pub fn joined(&self) -> Joined {
        Joined {
            record: self.signed.clone(),
            credential: self.belonging.credential.clone(),
            admission: self.admission.clone(),
        }
    }

    /// The signed statement that this node let `admission.node` in.
    pub fn admit(&self, admission: &Admission) -> Signed<Admission> {
        Signed::seal(admission, &self.config.keypair).expect("an admission is far below the limit")
    }

    /// The signed statement that this node leaves the mesh.
    pub fn leave(&self) -> Signed<Leave> {
        let leave = Leave { node: self.id(), incarnation: self.record.incarnation };
        Signed::seal(&leave, &self.config.keypair).expect("a leave is far below the limit")
    }
}

fn seal(config: &Config, record: &NodeRecord) -> Signed<NodeRecord> {
    // The limit is 4 KiB. 8 addresses and 8 labels at their limits take about 2.5 KiB. The extensions of this
    // version add less than 1.2 KiB.
    Signed::seal(record, &config.keypair).expect("a record is below the limit")
}
