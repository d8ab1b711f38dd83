//! Keeps the processes of a run frozen, from its end until the start of the next version.
//!
//! ```text
//! old run:  Park ─▶ freezes ─▶ reports `Ended` ─▶ parked ─┬─▶ Yield: the next run gets the shim, and thaws it
//!                                                         ├─▶ Retire: the next run is a fresh start, and they get their stop signal
//!                                                         └─▶ anything else: killed
//! ```
//!
//! The node knows nothing of this. A process that is frozen and never thawed is like one that has crashed, so all that
//! the node believes about an instance that has ended stays true. See `docs/design/partial-restarts.md`.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;

use hedgerow_copies::error::FreezeError;
use hedgerow_copies::folder::links;
use hedgerow_core::base::id::Digest16;
use hedgerow_core::interface::io::{Exit, Report};
use hedgerow_shim::handle::Handle;
use hedgerow_shim::instance::Files;
use hedgerow_shim::wire::{Message, Notice};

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
    is_abandoned: AtomicBool,
    has_yielded: AtomicBool,
}

impl Parked {
    pub(in crate::runtime) fn new(next: Digest16, is_tried: bool, kept: Kept) -> Self {
        Self { next, is_tried, kept, is_abandoned: false.into(), has_yielded: false.into() }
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
    /// Reports the end of this run, whose service is frozen. Returns when the next run has its shim, or when it is dead.
    pub(super) fn stay_parked(
        &self,
        mut handle: Handle,
        parked: Parked,
        state: &mut ShimState,
    ) -> Exit {
        let parked = self.shared.parked.get_or_init(|| parked);
        self.shared.launched.store(false, Ordering::Release);
        self.report(Report::Ended { epoch: self.epoch, exit: Exit::Stopped });

        loop {
            // If the shim is gone, its connection says so below.
            let _ = self.send_lease(handle.connection());
            let order = if state.is_ending { None } else { self.orders.try_recv().ok() };
            let must_end = match order {
                Some(Order::Yield(next)) => {
                    parked.has_yielded.store(true, Ordering::Release);
                    // Without a receiver, the service ends with its lease.
                    let _ = next.try_send(handle);
                    return Exit::Stopped;
                }
                Some(Order::Retire) => state.stop(handle.connection()).is_err(),
                Some(Order::Stop | Order::Kill | Order::Fail(_)) => true,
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
            && parked.next == version
            && (parked.is_tried || !is_tried)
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
        let worker = locked(&self.shared.predecessor).clone();
        if let Some(worker) = worker.filter(|it| it.epoch == self.epoch && !is_tried)
            && let Some(parked) = worker.shared.parked.get()
            && !parked.is_abandoned.swap(true, Ordering::AcqRel)
        {
            worker.send(Order::Retire);
        }
        self.end_predecessor();
    }

    /// Kills the processes of a parked run, and waits until they are dead.
    pub(in crate::runtime) fn end_predecessor(&self) {
        let Some(worker) = locked(&self.shared.predecessor).clone() else { return };
        if let Some(parked) = worker.shared.parked.get() {
            parked.abandon(&worker);
        }
        self.take_predecessor();
    }
}
