//! Ends a run for a new version, and keeps the processes that the new version can use again.
//!
//! A dedicated thread waits while the other processes end. So the thread of the instance extends the lease and obeys a
//! kill as usual.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;

use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_network::swarm::Swarm;
use hedgerow_sys::threads::SpawnThread as _;

use super::Workloads;
use super::worker::parking::Parked;
use super::workers::Order;

impl Workloads {
    /// Kills an instance, or asks it to end. If it only makes way for another version on this board, it may keep some processes for that.
    /// There is no report if it does not run.
    pub(crate) fn end(&self, instance: &Instance, kill: bool, node: &Node, swarm: &Swarm) {
        if kill {
            self.stop(instance, true);
        } else if node.finishes_clients(instance) {
            self.stop_after_clients(instance);
        } else if self.begin_partial_stop(instance, node, swarm).is_none() {
            self.stop(instance, false);
        }
    }

    fn begin_partial_stop(&self, instance: &Instance, node: &Node, swarm: &Swarm) -> Option<()> {
        let worker = self.workers.of(instance)?;
        let is_first_stop = !worker.shared.is_ending.swap(true, Ordering::AcqRel);
        let (next, is_tried) = node.next_version(instance).filter(|_| is_first_stop)?;
        let (digest, files) = (next.digest(), worker.shared.files.get()?.clone());
        let (backend, job) = self.job(instance, node.decrypt(instance, next), swarm).ok()?;

        self.workers.mark_thawed(instance);
        worker.send(Order::Finish);
        worker.shared.is_ending_in_part.store(true, Ordering::Release);
        let workers = self.workers();
        let stop = move || {
            // The instance may end and start again meanwhile.
            let runs = || {
                workers.of(&job.instance).is_some_and(|it| Arc::ptr_eq(&it.shared, &worker.shared))
            };
            let kept = backend.stop_changed(&job, &files, is_tried, &runs);
            worker.shared.is_ending_in_part.fetch_and(kept.is_some(), Ordering::AcqRel);
            worker.send(match kept {
                Some(kept) => Order::Park(Parked::new(digest, is_tried, kept)),
                None => Order::Stop,
            });
        };
        thread::Builder::new().name("hedgerow-update".to_owned()).spawn_boxed(stop).ok().map(drop)
    }
}
