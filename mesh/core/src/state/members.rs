//! The list of members. Data without behaviour.
//!
//! Only `membership` writes it; the other parts read it. The list keeps its own hashes up to date. So two
//! boards see in 8 bytes whether their lists are equal, and in 64 hashes where they differ.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::id::{Incarnation, NodeId};
use crate::base::machine::Time;
use crate::base::signed::Signed;
use crate::interface::health::HealthFault;
use crate::service::order::SignedOrder;
use crate::state::table::Table;
use crate::trust::record::{Admission, NodeRecord};
use crate::trust::ticket::{Credential, Revocation, Revoked};
use crate::wire::gossip::{BUCKETS, Entry, Joined, Liveness};

/// The most members of one cell, dead and departed ones included.
pub const MEMBERS_MAX: usize = 4096;
/// The most revocations that are kept.
pub const REVOCATIONS_MAX: usize = 1024;

/// One member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// The member's own record.
    pub record: NodeRecord,
    /// The same record with its signature.
    pub signed: Signed<NodeRecord>,
    /// The chain of signatures that admits the member.
    pub credential: Credential,
    /// The statement of the member that admitted this one.
    pub admission: Option<Signed<Admission>>,
    /// The status: up, down or left.
    pub standing: Liveness,
    /// Since when the member has this status, on this node's clock.
    pub since: Time,
}

/// All members that this node knows, itself included.
#[derive(Clone, Default, Debug)]
pub struct Members {
    /// The members whose entry has changed since [`Members::take_changed`].
    changed: BTreeSet<NodeId>,
    list: BTreeMap<NodeId, Member>,
    revoked: BTreeMap<Revoked, Signed<Revocation>>,
    /// The members that count as left because of an operator's order.
    forgotten: BTreeMap<NodeId, SignedOrder>,
    buckets: Buckets,
    revocations: u64,
    health_changes: u64,
}

#[derive(Clone, Debug)]
struct Buckets([u64; BUCKETS]);

impl Default for Buckets {
    fn default() -> Self {
        Self([0; BUCKETS])
    }
}

impl Member {
    /// The highest incarnation that this node knows.
    pub fn incarnation(&self) -> Incarnation {
        self.record.incarnation
    }

    /// The record and the credentials that another board needs to accept this member.
    pub fn joined(&self) -> Joined {
        Joined {
            record: self.signed.clone(),
            credential: self.credential.clone(),
            admission: self.admission.clone(),
        }
    }

    /// This member's line in the compared list.
    pub fn entry(&self) -> Entry {
        Entry { node: self.record.node, incarnation: self.incarnation(), standing: self.standing }
    }
}

impl Members {
    /// The member with this id.
    pub fn get(&self, node: &NodeId) -> Option<&Member> {
        self.list.get(node)
    }

    /// All members in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, &Member)> {
        self.list.iter()
    }

    /// The members that people are shown: all but the forgotten ones.
    pub(crate) fn listed(&self) -> impl Iterator<Item = (&NodeId, &Member)> {
        self.list.iter().filter(|(node, _)| !self.is_forgotten(node))
    }

    /// The members that are up, this node included.
    pub fn up(&self) -> impl Iterator<Item = (&NodeId, &Member)> {
        self.list.iter().filter(|(_, member)| member.standing == Liveness::Up)
    }

    /// The members that do not speak that wire version yet. Members that are down count too, since they may
    /// come back with the same program. Members that have left do not.
    pub fn below(&self, wire: u16) -> impl Iterator<Item = &Member> {
        let gone = |node: &NodeId| self.has_left(node);
        self.list
            .iter()
            .filter(move |(node, member)| member.record.board.wire.1 < wire && !gone(node))
            .map(|(_, member)| member)
    }

    /// The number of members, in any state.
    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// True until this node has added itself.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Whether `node` is a member that only votes.
    pub(crate) fn is_witness(&self, node: &NodeId) -> bool {
        self.list.get(node).is_some_and(|member| member.record.board.is_witness())
    }

    /// Whether `node` is a member that is up.
    pub fn is_up(&self, node: &NodeId) -> bool {
        self.list.get(node).is_some_and(|member| member.standing == Liveness::Up)
    }

    /// The fault that a member has now. For a member that is down, its last report counts.
    pub fn fault(&self, node: &NodeId) -> Option<HealthFault> {
        let sickness = self.list.get(node)?.record.health().sickness?;
        (!sickness.is_recovering).then_some(sickness.fault)
    }

    /// Whether a member has a fault, or has not been without one for long enough to get new work.
    pub fn is_sick(&self, node: &NodeId) -> bool {
        self.list.get(node).is_some_and(|member| member.record.health().sickness.is_some())
    }

    /// Whether a member is up, and has no fault.
    pub(crate) fn works(&self, node: &NodeId) -> bool {
        self.is_up(node) && self.fault(node).is_none()
    }

    /// Whether a member is up, and can write its journal. On a full disk, the journal uses its reserve.
    pub(crate) fn can_write(&self, node: &NodeId) -> bool {
        self.is_up(node)
            && matches!(self.fault(node), None | Some(HealthFault::Full | HealthFault::Memory))
    }

    /// Whether a majority of the voters could store the next version of this table.
    pub(crate) fn can_change(&self, table: &Table) -> bool {
        table.is_majority(|voter| self.can_write(voter))
    }

    /// A number that rises whenever the health of a member changes.
    pub(crate) fn health_changes(&self) -> u64 {
        self.health_changes
    }

    /// Adds or replaces a member. If the list is full, the member that has been down or gone for longest
    /// is evicted. If all are up, gives the new member back.
    pub fn put(&mut self, member: Member) -> Result<(), Box<Member>> {
        let node = member.record.node;
        if !self.list.contains_key(&node) && self.list.len() >= MEMBERS_MAX {
            let gone = self
                .list
                .iter()
                .filter(|(_, member)| member.standing != Liveness::Up)
                .min_by_key(|(_, member)| member.since)
                .map(|(node, _)| *node);
            let Some(gone) = gone else { return Err(Box::new(member)) };
            self.remove(&gone);
        }
        self.forgotten.remove(&node);
        self.toggle(&member.entry());
        let health = member.record.health();
        if let Some(before) = self.list.insert(node, member) {
            self.health_changes += u64::from(before.record.health() != health);
            self.toggle(&before.entry());
        }
        Ok(())
    }

    /// Sets the status of a member. Returns whether the status has changed.
    pub fn set_standing(&mut self, node: &NodeId, standing: Liveness, now: Time) -> bool {
        let Some(member) = self.list.get_mut(node) else { return false };
        if member.standing == standing {
            return false;
        }
        self.forgotten.remove(node);
        let before = member.entry();
        member.standing = standing;
        member.since = now;
        let after = member.entry();
        self.toggle(&before);
        self.toggle(&after);
        true
    }

    /// Marks a member as left by an operator's order, until the member gets another record or status.
    pub(crate) fn forget(&mut self, node: NodeId, order: SignedOrder, now: Time) {
        self.set_standing(&node, Liveness::Left, now);
        self.forgotten.insert(node, order);
    }

    /// The forgotten members, each with its order.
    pub(crate) fn forgotten(&self) -> &BTreeMap<NodeId, SignedOrder> {
        &self.forgotten
    }

    /// Whether an operator has declared this member permanently gone.
    pub(crate) fn is_forgotten(&self, node: &NodeId) -> bool {
        self.forgotten.contains_key(node)
    }

    /// Removes a member.
    pub fn remove(&mut self, node: &NodeId) -> Option<Member> {
        let member = self.list.remove(node)?;
        self.forgotten.remove(node);
        self.toggle(&member.entry());
        Some(member)
    }

    /// Keeps a revocation. Returns whether it was new. Beyond [`REVOCATIONS_MAX`] it is not kept. If the operator
    /// revoked the same target twice, the earlier date counts on every board.
    ///
    /// A revoked node no longer counts in the hashes. Newer members never receive its record, so the lists would differ
    /// forever.
    pub fn revoke(&mut self, target: Revoked, signed: Signed<Revocation>) -> bool {
        if let Some(known) = self.revoked.get_mut(&target) {
            let earlier = date_of(&signed) < date_of(known);
            if earlier {
                *known = signed;
            }
            return earlier;
        }
        if self.revoked.len() >= REVOCATIONS_MAX {
            return false;
        }
        if let Revoked::Node(node) = target
            && let Some(entry) = self.list.get(&node).map(Member::entry)
        {
            self.toggle(&entry);
        }
        // An operator may revoke the same target twice, with two signatures. So the hash is made of the
        // target and not of the signed bytes.
        self.revocations ^= match target {
            Revoked::Ticket(ticket) => mix(hash_of(&ticket.0)),
            Revoked::Node(node) => hash_of(&node.0),
        };
        self.revoked.insert(target, signed);
        true
    }

    /// Whether this ticket or node was revoked.
    pub fn is_revoked(&self, target: &Revoked) -> bool {
        self.revoked.contains_key(target)
    }

    /// The revocation of this ticket or node.
    pub fn revocation(&self, target: &Revoked) -> Option<&Signed<Revocation>> {
        self.revoked.get(target)
    }

    /// When this ticket or node was revoked, in unix seconds of the operator's clock.
    pub fn revoked_at(&self, target: &Revoked) -> Option<u64> {
        self.revocation(target).and_then(date_of)
    }

    /// Whether this is a member that was not revoked, so that its messages count.
    pub fn is_welcome(&self, node: &NodeId) -> bool {
        self.list.contains_key(node) && !self.is_revoked(&Revoked::Node(*node))
    }

    /// Whether the node has left on purpose, or was revoked or forgotten.
    pub fn has_left(&self, node: &NodeId) -> bool {
        let left = self.list.get(node).is_some_and(|member| member.standing == Liveness::Left);
        left || self.is_revoked(&Revoked::Node(*node))
    }

    /// If the mesh has two members: the one that is not `me`.
    pub(crate) fn only_other(&self, me: &NodeId) -> Option<NodeId> {
        let mut others =
            self.iter().map(|(node, _)| *node).filter(|it| it != me && !self.has_left(it));
        others.next().filter(|_| others.next().is_none())
    }

    /// All revocations.
    pub fn revocations(&self) -> impl Iterator<Item = (&Revoked, &Signed<Revocation>)> {
        self.revoked.iter()
    }

    /// The hash of each bucket, and the hash of the revocations.
    pub fn hashes(&self) -> (&[u64; BUCKETS], u64) {
        (&self.buckets.0, self.revocations)
    }

    /// The lines of some buckets. `buckets` is a bit mask.
    pub fn entries(&self, buckets: u64) -> impl Iterator<Item = Entry> {
        self.list
            .iter()
            .filter(move |(node, _)| buckets & (1 << bucket_of(node)) != 0)
            .filter(|(node, _)| !self.is_revoked(&Revoked::Node(**node)))
            .map(|(_, member)| member.entry())
    }

    /// The nodes of some buckets. `buckets` is a bit mask.
    pub fn nodes_in(&self, buckets: u64) -> BTreeSet<NodeId> {
        self.entries(buckets).map(|entry| entry.node).collect()
    }

    /// Eight bytes that are equal if two boards have equal lists.
    pub fn view_hash(&self) -> u64 {
        self.buckets.0.iter().fold(mix(self.revocations), |hash, bucket| mix(hash ^ bucket))
    }

    /// Only the topics call this.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<NodeId> {
        core::mem::take(&mut self.changed)
    }

    fn toggle(&mut self, entry: &Entry) {
        self.changed.insert(entry.node);
        if self.is_revoked(&Revoked::Node(entry.node)) {
            return;
        }
        let standing = match entry.standing {
            Liveness::Up => 1,
            Liveness::Down => 2,
            Liveness::Left => 3,
        };
        let hash = mix(hash_of(&entry.node.0) ^ mix(entry.incarnation.0) ^ mix(!standing));
        self.buckets.0[bucket_of(&entry.node)] ^= hash;
    }
}

fn date_of(revocation: &Signed<Revocation>) -> Option<u64> {
    revocation.peek().ok().map(|revocation| revocation.at)
}

/// The bucket of a member.
pub fn bucket_of(node: &NodeId) -> usize {
    usize::from(node.0[0]) % BUCKETS
}

fn hash_of(bytes: &[u8]) -> u64 {
    bytes.chunks(8).fold(0, |hash, chunk| {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        mix(hash ^ u64::from_le_bytes(word))
    })
}

/// The finaliser of SplitMix64: it is cheap, reversible, and spreads every bit. It need not resist attacks: a member
/// that forges collisions only delays its own updates.
fn mix(mut x: u64) -> u64 {
    x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}
