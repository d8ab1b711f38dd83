//! The agent's part of the [history](hedgerow_copies::storage::history): states for a log that no board receives, states of
//! past seconds, and the end of the history on boards that a service has left.

use std::collections::BTreeMap;
use std::time::Duration;

use hedgerow_copies::kept::History;
use hedgerow_copies::kept::undo_list::DAY_S;
use hedgerow_copies::storage::seconds::Point;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::Command;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::specs::SpecHash;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::record::Name;
use hedgerow_core::wire::WIRE_IN_PLACE;
use hedgerow_sys::tasks::spawn;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::states::{row_of, survives_reboot};
use crate::agent::Client;
use crate::remote::pipe::{NO_STATE, Result, error, failed};
use crate::remote::undo::Question;

/// The time between two looks at the services that have left this board.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The default history of such a service stays as long as its daily states would.
const LEFT_TIME: Duration = Duration::from_secs(7 * DAY_S);
/// A service may rename files that the state of a past second needs, while that state is being made.
const ATTEMPTS_MAX: u32 = 3;

impl Client {
    /// Runs until the node stops.
    pub(super) async fn keep_history(self) {
        tokio::join!(self.capture_lone_logs(), self.expire_left_histories());
    }

    async fn capture_lone_logs(&self) {
        let requests = self.query(|services, _| services.copies.feeds.state_requests.subscribe());
        let Ok(mut requests) = requests.await else { return };
        let mut running = BTreeMap::<Instance, JoinHandle<_>>::new();
        loop {
            let instance = tokio::select! {
                request = requests.recv() => request,
                () = self.services.queries.closed() => return,
            };
            let Ok(instance) = instance else { continue };
            running.retain(|_, task| !task.is_finished());
            running
                .entry(instance.clone())
                .or_insert_with(|| spawn(self.clone().begin_chain(instance)));
        }
    }

    /// After a failure, the feed asks again.
    async fn begin_chain(self, instance: Instance) -> Result<()> {
        let of = instance.clone();
        let state = self.query(move |services, node| {
            let (spec, _) = node.ordered(&of)?;
            // Any other service would return to this state after a power cut.
            let is_wanted = survives_reboot(spec) && History::of(spec) != History::Off;
            let is_known_to_all = node.members().below(WIRE_IN_PLACE).next().is_none();
            let state = spec.state.as_ref().filter(|_| is_wanted && is_known_to_all)?.to_string();
            Some((state, services.copies.store_for(&of).ok()?))
        });
        let Some((state, queue)) = state.await.map_err(failed)? else { return Ok(()) };

        if queue.run(move |worker| worker.storage.can_begin_chain(&state)).await.map_err(failed)? {
            self.answer(Command::Capture(instance)).await.map_err(failed)?;
        }
        Ok(())
    }

    async fn expire_left_histories(&self) {
        // When each instance was first seen to have left, and the last order about which its active was asked.
        let mut known = BTreeMap::<Instance, (Instant, Option<SpecHash>)>::new();
        while self.runs_after(POLL_INTERVAL).await {
            let left = self.left_instances().await;
            known.retain(|instance, _| left.contains_key(instance));

            for (instance, (active, order)) in left {
                let (since, asked) =
                    known.entry(instance.clone()).or_insert((Instant::now(), None));
                let (is_expired, mut is_off) = (since.elapsed() >= LEFT_TIME, false);
                // Only the boards of a service get its new file.
                if *asked != Some(order) {
                    let name = instance.to_string();
                    let listing = self.ask_for_undo(active, &name, Question::default()).await;
                    *asked = listing.is_some().then_some(order);
                    is_off = listing.is_some_and(|it| it.is_history_off);
                }
                if !is_off && !is_expired {
                    continue;
                }

                let job = self.scrub_job(&instance, move |worker| {
                    if is_off || worker.storage.catalog.history == History::Unasked {
                        worker.storage.drop_history();
                    }
                    Ok(())
                });
                if job.await.is_err() {
                    *asked = None;
                } else if is_expired {
                    *since = Instant::now();
                }
            }
        }
    }

    /// The instances that have a store here, but no role for this board. Each has its active and its order.
    async fn left_instances(&self) -> BTreeMap<Instance, (NodeId, SpecHash)> {
        let left = self.query(|services, node| {
            let Some(newest) = node.directory().newest() else { return BTreeMap::new() };
            let rows = newest.table.rows.iter().filter(|row| !row.removing);
            let left = rows.filter(|row| newest.table.holders(row).all(|it| it != node.id()));
            let stored = left.filter(|row| services.copies.store(&row.instance()).is_some());
            stored.map(|row| (row.instance(), (row.active, row.spec))).collect()
        });
        left.await.unwrap_or_default()
    }

    /// Serves [`Request::Find`](crate::remote::history::Request::Find).
    pub(in crate::agent) async fn find_point(
        &self,
        name: &Name,
        at: u64,
        now: u64,
    ) -> Result<Option<Point>> {
        let Some(queue) = self.store_queue(name).await? else { return Ok(None) };
        queue
            .run(move |worker| worker.storage.find_point(at, now))
            .await
            .map_err(failed)?
            .map_err(failed)
    }

    /// Serves [`Request::FindEnd`](crate::remote::history::Request::FindEnd).
    pub(in crate::agent) async fn find_end(
        &self,
        name: &Name,
        before_epoch: u64,
    ) -> Result<Option<Point>> {
        let Some(queue) = self.store_queue(name).await? else { return Ok(None) };
        let found = queue.run(move |worker| worker.storage.find_end(before_epoch));
        found.await.map_err(failed)?.map_err(failed)
    }

    /// Serves [`Request::Keep`](crate::remote::history::Request::Keep).
    pub(in crate::agent) async fn keep_point(
        &self,
        name: &Name,
        point: Point,
    ) -> Result<CheckpointId> {
        let gone = || error(NO_STATE, "its history is gone");
        let (queue, name) = (self.store_queue(name).await?.ok_or_else(gone)?, name.clone());
        let found = self.query(move |_, node| {
            let instance = node.directory().instance_named(&name);
            let row = row_of(node, &instance);
            (row.is_some_and(|row| row.active == node.id()), row.map(|row| row.base), instance)
        });
        let (is_active, base, instance) = found.await.map_err(failed)?;

        let known = queue.run(move |worker| worker.storage.state_of_point(point, base));
        if let Some(id) = known.await.map_err(failed)? {
            return Ok(id);
        }

        let mut attempt = 1;
        loop {
            if is_active {
                // Without this state, a change of the service may damage the new one. Its reader would find that.
                let _ = self.capture(&instance).await;
            }
            let kept = queue.run(move |worker| worker.storage.keep_point(point, base));
            match kept.await.map_err(failed)? {
                Err(error) if error.is_loss() && is_active && attempt < ATTEMPTS_MAX => {
                    attempt += 1
                }
                kept => return kept.map_err(failed),
            }
        }
    }
}
