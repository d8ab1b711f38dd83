//! Monitors the services of the whole mesh.
//!
//! The node has events only about the instances of its own board. This task compares each state of the mesh with the one
//! before, and writes the differences into the history. It also remembers what a single poll cannot show: how long a start
//! has lasted, and that a service which runs at this moment has failed repeatedly.

mod changes;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::ServiceState;
use hedgerow_sys::tasks::spawn;
use hedgerow_updates::RolloutState;
use tokio::time::{sleep, timeout};

use self::changes::{Changes, Placed};
use crate::agent::problems::{Examined, Record, awaits_lease, is_in_transition};
use crate::agent::{AskError, Client};
use crate::board::home::HomeLock;
use crate::remote::undo::{Advice, Question};
use crate::updates::Request;

/// The least time between two checks. A takeover changes the placement table many times in a row.
const PAUSE: Duration = Duration::from_millis(250);
/// The longest time between two checks. Rollouts and services that run everywhere change without a new table.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The updater may be busy with a large release.
const UPDATER_WAIT: Duration = Duration::from_secs(1);
/// After this time, a failure counts as persistent.
const FAILING_MIN: Duration = Duration::from_secs(2);
/// A service counts as recovered when it has not failed for this long.
const RECOVERY_TIME: Duration = Duration::from_secs(30);

/// What the task remembers. Cheap to clone.
#[derive(Clone, Default, Debug)]
pub(in crate::agent) struct Monitor(Arc<Mutex<Past>>);

#[derive(Default, Debug)]
struct Past {
    instances: BTreeMap<String, InstanceHistory>,
    /// The packages whose rollout has halted, and why.
    halted: BTreeMap<String, String>,
}

/// The recent history of one instance.
#[derive(Default, Debug)]
struct InstanceHistory {
    in_transition_since: Option<Instant>,
    without_lease_since: Option<Instant>,
    /// The first and the last failure, with no recovery between them.
    failed: Option<(Instant, Instant)>,
    /// Whether the entire instance had exited at the last failure.
    had_ended: bool,
    /// Whether the instance had exited at the last check.
    is_ended: bool,
    /// The number of starts at the first of these failures. Only the board of the instance knows that number.
    first_starts: Option<u64>,
    /// Whether the instance has ended twice. A single exit followed by a slow start also looks like a long failure.
    has_ended_again: bool,
    /// How to undo its last update, and when its board was asked for that. Only an instance that fails has them.
    undo: Option<Advice>,
    undo_asked_at: Option<Instant>,
}

impl Monitor {
    /// The record of each instance, and the rollouts that have halted.
    pub(in crate::agent) fn read(&self) -> (BTreeMap<String, Record>, BTreeMap<String, String>) {
        let (past, now) = (self.past(), Instant::now());
        let records = past.instances.iter().map(|(name, it)| (name.clone(), it.record(now)));
        (records.collect(), past.halted.clone())
    }

    /// How to undo the last update of an instance, if the instance fails.
    pub(super) fn undo(&self, view: &InstanceView) -> Option<Advice> {
        let past = self.past();
        let history = past.instances.get(&view.instance)?;
        let fails = view.failing || history.record(Instant::now()).keeps_failing;
        // A trial undoes itself.
        history.undo.filter(|_| fails && view.update.is_none())
    }

    fn past(&self) -> MutexGuard<'_, Past> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl InstanceHistory {
    fn observe(&mut self, it: &Examined, now: Instant) {
        self.in_transition_since =
            is_in_transition(it).then(|| self.in_transition_since.unwrap_or(now));
        self.without_lease_since =
            awaits_lease(it).then(|| self.without_lease_since.unwrap_or(now));
        let state = it.view.service_state();
        let is_ended = it.view.failing && state == ServiceState::Starting;
        if self.failed.is_none() {
            (self.first_starts, self.has_ended_again) = (it.view.starts, false);
        } else {
            // The instance may start and exit between two checks.
            let starts = self.first_starts.zip(it.view.starts);
            self.has_ended_again |= is_ended && !self.is_ended && self.had_ended
                || starts.is_some_and(|(first, last)| last.saturating_sub(first) > 1);
        }
        self.is_ended = is_ended;
        if matches!(state, ServiceState::Stopping | ServiceState::Stopped | ServiceState::Removing)
        {
            self.failed = None;
        } else if it.view.failing {
            self.failed = Some((self.failed.map_or(now, |(first, _)| first), now));
            self.had_ended = is_ended;
        } else {
            self.failed =
                self.failed.filter(|(_, last)| self.had_ended && now - *last < RECOVERY_TIME);
        }
    }

    fn record(&self, now: Instant) -> Record {
        let persists = |(first, last)| last - first >= FAILING_MIN && now - last < RECOVERY_TIME;
        Record {
            in_transition: self.in_transition_since.map_or(Duration::ZERO, |since| now - since),
            without_lease: self.without_lease_since.map_or(Duration::ZERO, |since| now - since),
            keeps_failing: self.had_ended
                && self.has_ended_again
                && self.failed.is_some_and(persists),
        }
    }
}

impl Client {
    /// Reads the events of earlier runs, and follows the mesh until the node stops. Call it before the driver runs.
    pub(in crate::agent) fn begin_history(
        &self,
        lock: &Arc<HomeLock>,
        is_first_start: bool,
    ) -> std::io::Result<()> {
        self.watcher.history().keep_in(&self.home, Arc::downgrade(lock))?;
        let client = self.clone();
        spawn(async move {
            tokio::select! {
                () = client.clone().run_monitor(Changes::new(is_first_start)) => {}
                _ = client.inspect_folders() => {}
            }
        });
        Ok(())
    }

    async fn run_monitor(self, mut changes: Changes) {
        let mut moves = self.moves();
        while self.poll_changes(&mut changes).await.is_ok() {
            sleep(PAUSE).await;
            if let Ok(Err(_)) = timeout(POLL_INTERVAL, moves.changed()).await {
                return;
            }
        }
    }

    /// Asks the board of a failing instance how to undo its last update. Only the boards of a service have its revisions.
    fn refresh_undo(&self, view: &InstanceView, history: &mut InstanceHistory, now: Instant) {
        let Some(&board) = view.boards.first().filter(|_| history.failed.is_some()) else {
            (history.undo, history.undo_asked_at) = (None, None);
            return;
        };
        if history.undo_asked_at.is_some_and(|at| now - at < POLL_INTERVAL) {
            return;
        }
        history.undo_asked_at = Some(now);
        let (client, name) = (self.clone(), view.instance.clone());
        spawn(async move {
            let listing = client
                .ask_for_undo(board, &name, Question { wants_advice: true, wants_space: false })
                .await;
            let mut past = client.services.monitor.past();
            // The instance may have another version by now.
            let history = past.instances.get_mut(&name).filter(|it| it.undo_asked_at == Some(now));
            if let Some((history, listing)) = history.zip(listing) {
                history.undo = listing.advice;
            }
        });
    }

    async fn poll_changes(&self, changes: &mut Changes) -> Result<(), AskError> {
        let placed = self.query(|_, node| Placed::of(node)).await?;
        let instances = self.coded_instances().await?;
        let (mut events, now) = (Vec::new(), Instant::now());
        let terms = self.terms;
        let findings = self.query(move |_, node| {
            let all = node.board_findings(terms).into_iter();
            all.map(|it| (node.name_of(&it.node), it)).collect::<Vec<_>>()
        });
        changes.of_boards(findings.await?, &mut events);
        let shortened = self.query(|services, _| services.copies.take_shorter_histories()).await?;
        changes.of_histories(&shortened, &mut events);
        let replaced =
            placed.map(|placed| changes.of_table(placed, &mut events)).unwrap_or_default();
        {
            let mut past = self.services.monitor.past();
            let mut before = std::mem::take(&mut past.instances);
            // The failures of the former version say nothing about the new one.
            before.retain(|name, _| !replaced.contains(name));
            for it in &instances {
                let mut history = before.remove(&it.view.instance).unwrap_or_default();
                history.observe(it, now);
                self.refresh_undo(&it.view, &mut history, now);
                changes.of_instance(it, history.failed.is_some(), &mut events);
                past.instances.insert(it.view.instance.clone(), history);
            }
            changes.retain(|name| past.instances.contains_key(name));
        }
        events.drain(..).for_each(|line| self.watcher.history().add(line));
        if let Ok(Ok(status)) = timeout(UPDATER_WAIT, self.updates().ask(Request::Status)).await {
            let halted = status.releases.iter().filter(|it| {
                matches!(it.rollout_state(), RolloutState::Halted | RolloutState::Stuck)
            });
            self.services.monitor.past().halted = halted
                .map(|it| {
                    (it.release.name.clone(), format!("its rollout is {}: {}", it.state, it.why))
                })
                .collect();
            changes.of_updates(&status, &mut events);
        }
        events.into_iter().for_each(|line| self.watcher.history().add(line));
        self.measure_thresholds(&instances).await
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::interface::reason::{Reason, ServiceReason};

    use super::*;

    #[test]
    fn the_time_of_a_download_does_not_count_as_a_wait_for_a_lease() {
        let (begun, mut history) = (Instant::now(), InstanceHistory::default());
        let waits = [(0, 0), (5, 0), (10, 900), (600, 0), (670, 0)].map(|(second, lease_ms)| {
            let view = InstanceView { lease_ms: Some(lease_ms), ..InstanceView::default() };
            let (now, reason) =
                (begun + Duration::from_secs(second), ServiceReason::Starting.into());
            history.observe(&Examined { view, reason, remarks: Vec::new() }, now);
            history.record(now).without_lease.as_secs()
        });
        assert_eq!(waits, [0, 5, 0, 0, 70]);
    }

    #[test]
    fn a_service_that_runs_between_two_failures_keeps_failing_until_it_has_recovered() {
        let (begun, mut history) = (Instant::now(), InstanceHistory::default());
        let mut at = |second, state, failing| {
            let view = InstanceView { state, failing, ..InstanceView::default() };
            let now = begun + Duration::from_secs(second);
            history.observe(&Examined { view, reason: Reason::Nothing, remarks: Vec::new() }, now);
            history.record(now).keeps_failing
        };
        assert!(!at(0, "starting", true) && !at(1, "running", false), "one failure is over");
        assert!(at(5, "starting", true) && at(6, "running", false) && at(34, "running", false));
        assert!(!at(35, "running", false));
        assert!(!at(36, "starting", true) && !at(40, "starting", true), "one slow start");
        assert!(!at(41, "running", false));
        assert!(at(42, "starting", true) && !at(43, "stopped", false));
    }
}
