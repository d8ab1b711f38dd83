//! The promises that boards have made to actives, computed from the lease grants that they sent. A board that grants a
//! lease promises not to help another board run the service until the lease has ended.
//!
//! Several invariants use this module. It is not an invariant itself. A grant of length L binds its grantor
//! for L (1+ρ)/(1−ρ) on the grantor's clock, with ρ = 1 %. On any clock within that bound, this is at least
//! L/(1−ρ) of true time. A restart does not end a promise. A new identity has made no promises. A board also
//! grants leases to itself; these are not messages, and bind no other board.
//!
//! A promise does not count once its holder has a record on disk that it gave the epoch up (rule
//! `planned-move`), or has returned the lease (rule `returned-lease-is-void`).

use std::collections::BTreeMap;

use hedgerow_core::base::id::{NodeId, OpId};
use hedgerow_core::interface::io::Effect;
use hedgerow_core::interface::journal::Record;
use hedgerow_core::service::order::Instance;
use hedgerow_core::wire::Message;
use hedgerow_core::wire::failover::Claimed;

use crate::observe::{Observation, SimEvent, kind};
use crate::time::{MILLI, Nanos};

/// A promise.
#[derive(Clone, Copy, Debug)]
pub(super) struct Promised {
    /// The holder.
    pub(super) to: NodeId,
    /// The epoch.
    pub(super) epoch: u64,
    /// The promise binds at least until this true time, ns.
    pub(super) until: Nanos,
    /// The time of the newest granted request, on the clock of the holder.
    sent: u64,
}

/// The kinds of observation that [`Promises`] needs.
pub(super) const WANTS: u16 = kind::LIFECYCLE | kind::SENT | kind::EFFECT | kind::DURABLE;

/// The promises of all boards.
pub(super) struct Promises {
    /// The current identity of each board.
    nodes: Vec<Option<NodeId>>,
    /// For each grantor and instance: the newest promise to each holder and epoch.
    made: BTreeMap<(NodeId, Instance), Vec<Promised>>,
    /// The newest epoch that each holder durably gave up. `pending` has the records about that which are not on
    /// disk yet.
    released: BTreeMap<(NodeId, Instance), u64>,
    pending: BTreeMap<(usize, OpId), (Instance, u64)>,
    /// The epoch and the request up to which each holder has returned its leases.
    returned: BTreeMap<(NodeId, Instance), (u64, u64)>,
}

impl Promises {
    pub(super) fn new(boards: usize) -> Self {
        Self {
            nodes: vec![None; boards],
            made: BTreeMap::new(),
            released: BTreeMap::new(),
            pending: BTreeMap::new(),
            returned: BTreeMap::new(),
        }
    }

    /// The identity of the board in an observation.
    pub(super) fn node(&self, seen: &Observation<'_>) -> Option<NodeId> {
        self.nodes[usize::from(seen.board)]
    }

    /// The promises of `by` that bind at the time `at`.
    pub(super) fn binding(
        &self,
        by: NodeId,
        instance: &Instance,
        at: Nanos,
    ) -> impl Iterator<Item = Promised> + '_ {
        let of = instance.clone();
        self.unexpired(by, instance, at).filter(move |promised| {
            // A board that gives up an epoch runs none of the earlier epochs either.
            let holder = (promised.to, of.clone());
            self.released.get(&holder).is_none_or(|upto| promised.epoch > *upto)
                && self
                    .returned
                    .get(&holder)
                    .is_none_or(|upto| (promised.epoch, promised.sent) > *upto)
        })
    }

    /// The same, but including promises whose holder gave the epoch up. `by` may not know that yet.
    pub(super) fn unexpired(
        &self,
        by: NodeId,
        instance: &Instance,
        at: Nanos,
    ) -> impl Iterator<Item = Promised> + '_ {
        let made = self.made.get(&(by, instance.clone())).into_iter().flatten().copied();
        made.filter(move |promised| promised.until > at)
    }

    /// The time until which the last promise of `by` binds; 0 if it never promised anything.
    pub(super) fn until(&self, by: NodeId) -> Nanos {
        let made = self.made.iter().filter(|((grantor, _), _)| *grantor == by);
        made.flat_map(|(_, made)| made).map(|promised| promised.until).max().unwrap_or(0)
    }

    fn give_up(&mut self, node: NodeId, instance: Instance, epoch: u64) {
        let upto = self.released.entry((node, instance)).or_default();
        *upto = epoch.max(*upto);
    }

    /// Updates the promises.
    pub(super) fn on(&mut self, seen: &Observation<'_>) {
        let board = usize::from(seen.board);
        match seen.what {
            SimEvent::Boot(boot) => {
                self.nodes[board] = Some(boot.node);
                self.pending.retain(|(of, _), _| *of != board);
                // After a reboot its clock begins again, and all earlier requests precede the next one.
                let held = self.made.values_mut().flatten().filter(|it| it.to == boot.node);
                held.for_each(|promised| promised.sent = 0);
                // The record may have reached the disk although the board died before it was confirmed.
                for (instance, assignment) in &boot.durable.assigned {
                    if let Some((epoch, ..)) = assignment.released {
                        self.give_up(boot.node, instance.clone(), epoch.0);
                    }
                }
            }
            SimEvent::DiskLost => self.nodes[board] = None,
            SimEvent::Durable(op) => {
                if let (Some((instance, epoch)), Some(node)) =
                    (self.pending.remove(&(board, op)), self.nodes[board])
                {
                    self.give_up(node, instance, epoch);
                }
            }
            SimEvent::Sent(Effect::Send { to, message: Message::Grant(grant) }, _) => {
                let Some(node) = self.nodes[board] else { return };
                let lasts = u64::from(grant.lease_ms) * MILLI * 100 / 99;
                let (epoch, until) = (grant.epoch.0, seen.at + lasts);
                let made = self.made.entry((node, grant.instance.clone())).or_default();
                made.retain(|promised| promised.until > seen.at);
                match made.iter_mut().find(|known| known.to == *to && known.epoch == epoch) {
                    Some(known) => {
                        (known.until, known.sent) =
                            (known.until.max(until), known.sent.max(grant.sent))
                    }
                    None => made.push(Promised { to: *to, epoch, until, sent: grant.sent }),
                }
            }
            SimEvent::Sent(Effect::Send { message: Message::Renew(renew), .. }, _)
                if renew.lease_ms == 0 =>
            {
                let Some(node) = self.nodes[board] else { return };
                let upto = self.returned.entry((node, renew.instance.clone())).or_default();
                *upto = (renew.epoch.0, renew.sent).max(*upto);
            }
            // The placement table row of that epoch is removed next, so a later instance with the same name is a new
            // instance.
            SimEvent::Sent(Effect::Send { message: Message::Claim(claim), .. }, _)
                if claim.claim == Claimed::Stopped =>
            {
                let Some(node) = self.nodes[board] else { return };
                self.give_up(node, claim.instance.clone(), claim.epoch.0);
            }
            what => {
                if let Some((op, Record::Released { instance, epoch, .. })) = what.record() {
                    self.pending.insert((board, op), (instance.clone(), epoch.0));
                }
            }
        }
    }
}
