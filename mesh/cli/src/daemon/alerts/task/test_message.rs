//! The calls of the API: the list of the targets, and test messages from any board.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use hedgerow::net::{AlertCall, AskError, random_seed};
use hedgerow_core::base::id::NodeId;
use hedgerow_sys::tasks::SpawnTask as _;

use super::{Alerts, Delivered, Purpose};
use crate::base::settings::alerts::TARGETS_MAX;
use crate::daemon::alerts::deliver::{DELIVERY_TIMEOUT, deliver};
use crate::daemon::alerts::message::Message;
use crate::daemon::alerts::overview::{self, TargetView};
use crate::daemon::alerts::reports::{self, Publication};

/// The maximum number of calls that wait for test messages. A further call replaces the oldest.
const PENDING_TESTS_MAX: usize = 8;
/// With this many deliveries in progress, a board sends no test message and no news.
const DELIVERIES_MAX: usize = 3 * TARGETS_MAX;
const ANSWER_TIMEOUT: Duration = DELIVERY_TIMEOUT.saturating_add(Duration::from_secs(3));

/// A call that waits for the results of its test messages.
pub(super) struct PendingTest {
    number: u64,
    call: AlertCall,
    targets: Vec<TargetView>,
    /// The targets and boards whose results are missing.
    open: BTreeSet<(String, NodeId)>,
    until: Instant,
}

impl Alerts {
    pub(super) async fn answer(&mut self, call: AlertCall) -> Result<(), AskError> {
        let mut targets = overview::targets(&self.status, &self.reports);
        let number = random_seed().iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let mut open = BTreeSet::new();
        for target in targets.iter_mut().filter(|_| call.test) {
            let count = if call.all { usize::MAX } else { 1 };
            let mut boards = Vec::new();
            for board in target.boards.iter_mut().filter(|it| it.up).take(count) {
                (board.tested, board.failure) =
                    (true, Some("the board has not answered".to_owned()));
                open.insert((target.id.clone(), board.node));
                boards.push(board.node);
            }
            if boards.contains(&self.status.node) {
                self.send_test(number, target.id.clone());
            }
            self.publish(&Publication::Test { call: number, target: target.id.clone(), boards })
                .await?;
        }
        let now = Instant::now();
        self.pending_tests.push(PendingTest {
            number,
            call,
            targets,
            open,
            until: now + ANSWER_TIMEOUT,
        });
        self.finish_tests(now);
        Ok(())
    }

    pub(super) fn send_test(&mut self, call: u64, target: String) {
        self.send_once(target, Purpose::Test { call }, |alerts| {
            Message::test(&alerts.status, format!("{call:016x}-{}", alerts.status.node.short()))
        });
    }

    /// Starts one delivery, which is not repeated. Does nothing if this board does not have the target, or if too many
    /// deliveries are in progress.
    pub(super) fn send_once(
        &mut self,
        target: String,
        purpose: Purpose,
        message: impl FnOnce(&Self) -> Message,
    ) {
        let has_capacity = self.deliveries.len() < DELIVERIES_MAX;
        let Some(notifier) = self.notifiers.get(&target).filter(|_| has_capacity) else { return };

        let delivery = deliver(notifier.target.receiver.clone(), message(self));
        self.deliveries.spawn_boxed(async move {
            let failure = delivery.await.err().map(|error| error.to_string());
            Delivered { target, purpose, failure }
        });
    }

    pub(super) fn record_test(
        &mut self,
        call: u64,
        target: &str,
        by: NodeId,
        failure: Option<String>,
    ) {
        let Some(pending_test) = self.pending_tests.iter_mut().find(|it| it.number == call) else {
            return;
        };
        if pending_test.open.remove(&(target.to_owned(), by)) {
            let boards = pending_test
                .targets
                .iter_mut()
                .filter(|it| it.id == target)
                .flat_map(|it| &mut it.boards);
            for board in boards.filter(|it| it.node == by) {
                board.failure = failure.as_deref().map(reports::failure);
            }
            self.poll_soon();
        }
    }

    /// Answers the calls that have all results, or have waited long enough.
    pub(super) fn finish_tests(&mut self, now: Instant) {
        for pending_test in std::mem::take(&mut self.pending_tests).into_iter().rev() {
            if !pending_test.open.is_empty()
                && now < pending_test.until
                && self.pending_tests.len() < PENDING_TESTS_MAX
            {
                self.pending_tests.insert(0, pending_test);
            } else {
                // An error means that the caller has gone.
                let _ = pending_test
                    .call
                    .answer
                    .send(serde_json::to_value(pending_test.targets).unwrap_or_default());
            }
        }
    }
}
