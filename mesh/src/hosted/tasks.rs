//! The tasks of a hosted service: one future that contains `run` and everything that the service spawns.
//!
//! The runtime freezes a service before a planned move and drops it when its lease is over. It does both to this one
//! future, so no task is forgotten.

use std::sync::Arc;
use std::task::Poll;

use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::future::FutureExt as _;
use futures::stream::{FuturesUnordered, StreamExt as _};

use super::active::{Active, Right};
use super::{BoxFuture, Fault, Hosted};

/// The queue for the tasks of a service. Cheap to clone.
#[derive(Clone)]
pub(super) struct Tasks(UnboundedSender<BoxFuture<'static, ()>>);

impl Tasks {
    /// The queue of tasks, and its receiver for the future that polls them.
    pub(super) fn new() -> (Self, UnboundedReceiver<BoxFuture<'static, ()>>) {
        let (sender, receiver) = unbounded();
        (Self(sender), receiver)
    }

    /// Adds a task. It is dropped if the service has ended.
    pub(super) fn add(&self, task: BoxFuture<'static, ()>) {
        let _ = self.0.unbounded_send(task);
    }
}

/// The work of a service under this permission: its `run`, and the tasks that it spawns. The result is that of `run`.
pub fn perform(
    service: Arc<dyn Hosted>,
    right: Arc<dyn Right>,
) -> BoxFuture<'static, Result<(), Fault>> {
    let (tasks, mut spawned) = Tasks::new();
    let run = service.run(Active::with(right, tasks));
    // Only `run` has a result.
    let mut all = FuturesUnordered::from_iter([run.map(Some).boxed()]);
    Box::pin(std::future::poll_fn(move |cx| {
        loop {
            while let Poll::Ready(Some(task)) = spawned.poll_next_unpin(cx) {
                all.push(task.map(|()| None).boxed());
            }
            match all.poll_next_unpin(cx) {
                Poll::Ready(Some(Some(end))) => return Poll::Ready(end),
                Poll::Ready(Some(None)) => {}
                Poll::Ready(None) | Poll::Pending => return Poll::Pending,
            }
        }
    }))
}
