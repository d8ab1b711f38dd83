//! Keeps the processes of a run frozen, from its end until the start of the next version.
//!
//! ```text
//! Park ─▶ freezes ─▶ offers `Ended` ─┬─▶ accepted: parked ─┬─▶ Yield: the next run gets the shim, and thaws it
//!                                    │                     ├─▶ Retire: they get their stop signal before a fresh start
//!                                    │                     └─▶ anything else: killed
//!                                    └─▶ Retire: they get their stop signal, and the node learns only of their real end
//! ```
//!
//! The node knows nothing of this. A process that is frozen and never thawed is like one that has crashed, so all that
//! the node believes about an instance that has ended stays true. See `docs/design/partial-restarts.md`.

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::time::Instant;

use hedgerow_copies::error::FreezeError;
use hedgerow_copies::folder::links;
use hedgerow_core::base::id::Digest16;
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::{Exit, Report};
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_shim::handle::Handle;
use hedgerow_shim::instance::Files;
use hedgerow_shim::wire::{Message, Notice};
use hedgerow_sys::clock;

use super::offer::{Offer, Outlook};
use super::{ShimState, Thread};
use crate::runtime::backend::Kept;
use crate::runtime::workers::{Order, Worker, locked};

/// What a parked run waits for.
#[derive(Debug)]
pub(in crate::runtime) struct Parked {
    /// The digest of the next version.
    next: Digest16,
    /// Whether all clients are gone, as a trial needs it.
    is_tried: bool,
    kept: Kept,
    offer: Mutex<Offer>,
    is_abandoned: AtomicBool,
    has_yielded: AtomicBool,
}

impl Parked {
    pub(in crate::runtime) fn new(next: Digest16, is_tried: bool, kept: Kept) -> Self {
        let (is_abandoned, has_yielded) = Default::default();
        let offer = Offer::new(Instant::now()).into();
        Self { next, is_tried, kept, offer, is_abandoned, has_yielded }
    }

    /// Whether the node counts this run as ended.
    pub(in crate::runtime) fn is_accepted(&self) -> bool {
        locked(&self.offer).is_accepted()
    }

    /// Decides whether the node gets a report that this run has ended. `worker` is the run that is parked.
    pub(in crate::runtime) fn accept_end(
        &self,
        instance: &Instance,
        worker: &Worker,
        node: &Node,
    ) -> bool {
        let mut offer = locked(&self.offer);
        offer.decide(self.outlook(instance, node), Instant::now());
        if offer.is_refused() {
            worker.send(Order::Retire);
        } else if offer.is_accepted() {
            worker.shared.launched.store(false, Ordering::Release);
        }
        offer.is_accepted()
    }

    /// See [`Offer::repeat`].
    pub(in crate::runtime) fn offer_again(
        &self,
        instance: &Instance,
        node: &Node,
        send: impl FnOnce() -> bool,
    ) {
        locked(&self.offer).repeat(self.outlook(instance, node), Instant::now(), send);
    }

    /// See [`Offer::finish`].
    pub(in crate::runtime) fn needs_last_report(&self) -> bool {
        locked(&self.offer).finish()
    }

    fn outlook(&self, instance: &Instance, node: &Node) -> Outlook {
        let next = node.next_version(instance);
        if !next.is_some_and(|(spec, is_tried)| self.fits(spec.digest(), is_tried)) {
            Outlook::Differs
        } else if !self.is_tried && node.delays_next_start(instance, Time(clock::now_ns())) {
            // A trial always waits before its start, and so keeps only containers that have nothing to save.
            Outlook::Waits
        } else {
            Outlook::Continues
        }
    }

    /// Whether this version can continue with the frozen processes.
    fn fits(&self, version: Digest16, is_tried: bool) -> bool {
        self.next == version && (self.is_tried || !is_tried)
    }

    /// Kills the processes. `worker` is the run that is parked.
    pub(in crate::runtime) fn abandon(&self, worker: &Worker) {
        // Its thread takes no order after this one, so a repetition would fill the queue.
        if !self.is_abandoned.swap(true, Ordering::AcqRel) {
            worker.send(Order::Kill);
        }
    }
}

impl Thread {
    /// Offers the end of this run, whose service is frozen. Returns when the next run has its shim, or when it is dead.
    pub(super) fn stay_parked(
        &self,
        mut handle: Handle,
        parked: Parked,
        state: &mut ShimState,
    ) -> Exit {
        let parked = self.shared.parked.get_or_init(|| parked);
        self.report(Report::Ended { epoch: self.epoch, exit: Exit::Stopped });

        loop {
            // If the shim is gone, its connection says so below.
            let _ = self.send_lease(handle.connection());
            // The next run waits for the answer to its `Yield` until the processes are dead.
            let takes_orders = !state.is_ending || locked(&parked.offer).is_refused();
            let order = if takes_orders { self.orders.try_recv().ok() } else { None };
            let must_end = match order {
                Some(Order::Yield(next)) => {
                    parked.has_yielded.store(true, Ordering::Release);
                    // Without a receiver, the service ends with its lease.
                    let _ = next.try_send(handle);
                    return Exit::Stopped;
                }
                Some(Order::Retire) => state.stop(handle.connection()).is_err(),
                // While the offer is open, its refusal ends the processes gracefully.
                Some(Order::Stop) => parked.is_accepted(),
                Some(Order::Kill | Order::Fail(_)) => true,
                Some(Order::Freeze(answer)) => {
                    let _ = answer.try_send(Err(FreezeError::BeingStarted));
                    false
                }
                Some(Order::Thaw | Order::Finish | Order::Park(_) | Order::Commit { .. }) => false,
                None => match handle.connection().receive() {
                    Ok(Some(Message::Notice(Notice::Exited(_)))) | Err(_) => return Exit::Stopped,
                    // The lease has ended, and the node expects no pause of an instance that does not run.
                    Ok(Some(message)) => matches!(message, Message::Notice(Notice::Paused)),
                    Ok(None) => {
                        self.wait(handle.connection(), None);
                        false
                    }
                },
            };
            if must_end {
                parked.is_abandoned.store(true, Ordering::Release);
                let _ = state.kill(handle.connection());
            }
        }
    }

    /// Whether the processes of this run continue in the next one. Their files must stay then.
    pub(in crate::runtime) fn has_yielded(&self) -> bool {
        self.shared.parked.get().is_some_and(|it| it.has_yielded.load(Ordering::Acquire))
    }

    /// Records that no process of the service in this folder is left, unless they continue in the next run.
    pub(in crate::runtime) fn record_end(&self, folder: &Path) {
        self.end_predecessor();
        if !self.has_yielded() {
            links::ended(folder);
        }
    }

    /// The containers that a parked run has kept for this very start, and the files of their shim.
    pub(in crate::runtime) fn kept_for(
        &self,
        version: Digest16,
        is_tried: bool,
    ) -> Option<(Kept, Files)> {
        let worker = locked(&self.shared.predecessor).clone()?;
        let parked = worker.shared.parked.get()?;
        let fits = worker.epoch == self.epoch
            && parked.fits(version, is_tried)
            && !parked.is_abandoned.load(Ordering::Acquire);
        fits.then_some((parked.kept.clone(), worker.shared.files.get()?.clone()))
    }

    /// Takes the shim of the parked run. None: there is no such run, or its processes are dead now. Blocks.
    pub(in crate::runtime) fn take_predecessor(&self) -> Option<Handle> {
        // It gets the extensions of the lease until then.
        let worker = locked(&self.shared.predecessor).clone()?;
        let (sender, shim) = sync_channel(1);
        worker.send(Order::Yield(sender));
        // Without an answer, the order is dropped when that thread ends.
        let handle = shim.recv().ok();
        *locked(&self.shared.predecessor) = None;
        handle
    }

    /// Ends a parked run before a fresh start. Its containers may save their data, unless a trial or another epoch
    /// has fixed the data of this start. Blocks.
    pub(in crate::runtime) fn retire_predecessor(&self, is_tried: bool) {
        let Some(worker) = locked(&self.shared.predecessor).clone() else { return };
        match worker.shared.parked.get() {
            Some(parked) if is_tried || worker.epoch != self.epoch => parked.abandon(&worker),
            Some(parked) if !parked.is_abandoned.swap(true, Ordering::AcqRel) => {
                worker.send(Order::Retire);
            }
            _ => {}
        }
        self.take_predecessor();
    }

    /// Ends a parked run whose successor has failed or was stopped before it could take the processes. Blocks.
    pub(in crate::runtime) fn end_predecessor(&self) {
        let worker = locked(&self.shared.predecessor).clone();
        let is_tried =
            worker.is_some_and(|it| it.shared.parked.get().is_some_and(|it| it.is_tried));
        self.retire_predecessor(is_tried);
    }
}
