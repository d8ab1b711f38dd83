//! Copies: which board holds which state of an instance, and what to fetch.
//!
//! The active captures its state repeatedly. It offers each capture to its *targets*: the standby, and the future
//! standby (`Row::fill`) if there is one. A follower gets the same offers. A target fetches the state, makes it durable, and only then answers `Stored`.
//! A takeover starts from a stored state; the mesh ignores all other states. The driver transfers and verifies the
//! bytes, which never pass through the node.
//!
//! - `source`: the active's side: when to capture, which board gets an offer, when a commit is answered.
//! - `logged`: when a service with the write log is captured.
//! - `target`: the receiver's side: what to fetch, and whether an arrived state still counts.
//!
//! One state at a time is in transit to a board (rule `one-copy-in-flight`), so a slow disk makes copies
//! rarer and no queue grows. The standby's copy comes from Das & Sidhanta, section III; what a commit means
//! is rule `commit-on-standby`.
//!
//! A service may want older states to be kept, too (`history`).

mod history;
mod logged;
mod source;
mod target;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use self::source::Capturing;
pub use self::source::{COMMITS_MAX, Source};
use self::target::Fetching;
use super::call_context::CallContext;
use crate::base::id::{Epoch, NodeId};
use crate::base::machine::{Time, Timeout};
use crate::interface::io::{Effect, STATES_KEPT_MAX};
use crate::service::order::Instance;
/// Release 0.1.0 has this type here.
#[doc(hidden)]
pub use crate::state::hosting::Hosting;
use crate::state::table::CheckpointId;

/// States that a board fetches at the same time, one for each instance.
pub const FETCHES_MAX: usize = 64;

/// States of one instance that are being made on one board at a time: one capture and one fetch.
const IN_PROGRESS_MAX: usize = 2;

/// The copies that this node makes and fetches.
#[derive(Debug, Default)]
pub struct Copies {
    /// Instances whose active is this board.
    sources: BTreeMap<Instance, Source>,
    /// Captures that still run although this board is no longer the active.
    left_over: BTreeMap<Instance, Capturing>,
    /// When older states of each instance were deleted to free space on this board's disk.
    evicted_at: BTreeMap<Instance, Time>,
    /// States that this board is fetching.
    fetching: BTreeMap<Instance, Fetching>,
    /// Offers that may have arrived before their row of the placement table: the state, the sender, and the time of
    /// arrival.
    early: BTreeMap<Instance, (CheckpointId, NodeId, Time)>,
    notices: Vec<Notice>,
}

/// A task that this part gives to the node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Notice {
    /// A board holds a newer state of this instance.
    Progress(Instance),
    /// The last state before a handover: complete in this board's store, or `None` if the capture failed.
    Final(Instance, Option<CheckpointId>),
    /// The state of this instance cannot be captured, and why. Empty: captures work again.
    Trouble(Instance, String),
    /// The catch-up capture for a joining board has ended: the epoch and the number of the request, and the state.
    Proof(Instance, (Epoch, u64), CheckpointId),
}

impl Copies {
    /// The tasks since the last call.
    pub(crate) fn take_notices(&mut self) -> Vec<Notice> {
        core::mem::take(&mut self.notices)
    }

    pub(crate) fn poll_timeout(&self) -> Option<Timeout> {
        let at = self.sources.values().filter_map(Source::due).min()?;
        Some(Timeout { at, reason: "checkpoint" })
    }

    /// The captures, offers and commits of an instance whose active is this board.
    pub fn source(&self, instance: &Instance) -> Option<&Source> {
        self.sources.get(instance)
    }

    /// When older states of an instance were last deleted to free space on this board's disk.
    pub(crate) fn evicted_at(&self, instance: &Instance) -> Option<Time> {
        self.evicted_at.get(instance).copied()
    }

    /// States of an instance that are being captured or fetched. The store may have finished such a state without
    /// having reported it yet.
    fn in_progress(&self, instance: &Instance) -> impl Iterator<Item = CheckpointId> {
        let captured = self.sources.get(instance).and_then(Source::capturing);
        let captured = captured.or(self.left_over.get(instance)).map(|capturing| capturing.id);
        captured.into_iter().chain(self.fetching.get(instance).map(|fetching| fetching.id))
    }

    /// Tells the store which states to keep, if it holds others too.
    fn keep(&self, ctx: &mut CallContext<'_>, instance: &Instance, mut wanted: Vec<CheckpointId>) {
        wanted.sort_unstable();
        wanted.dedup();
        // If there are ever more than fit, the newest ones matter most.
        let states: Vec<CheckpointId> = ctx
            .holdings
            .own(instance)
            .filter(|id| wanted.contains(id))
            .rev()
            .take(STATES_KEPT_MAX - IN_PROGRESS_MAX)
            .collect();
        if ctx.holdings.own(instance).count() > states.len() {
            ctx.holdings.keep(instance, &states);
            // A removed service keeps nothing, not even a state that is still arriving. A service that a
            // recovered mesh does not know keeps its newest state.
            let newest = ctx.directory.newest();
            let known = newest.is_some_and(|newest| newest.table.row(instance).is_some());
            let stays = known || !states.is_empty();
            let coming = stays.then(|| self.in_progress(instance)).into_iter().flatten();
            let states = crate::base::bounded::List::capped(states.into_iter().chain(coming));
            ctx.out.push(Effect::Keep { instance: instance.clone(), states });
        }
    }
}
