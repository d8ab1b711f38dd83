//! The task of `up` that follows the status, talks to the other boards, and starts deliveries.
//!
//! It runs on every board, also without a target, since each board reports the faults that only it knows.

mod news;
mod settings_error;
mod store;
mod test_message;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use hedgerow::control::schema::{Status, ViewState};
use hedgerow::net::{ALERTS_TOPIC, AlertCall, AskError, Client, Home, Observed, Thresholds};
use hedgerow_core::base::bounded::Text;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, Event};
use hedgerow_sys::tasks::{SpawnTask as _, spawn_blocking};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep_until, timeout};

use self::settings_error::SettingsError;
use self::store::{Store, Stored};
use self::test_message::PendingTest;
use super::deliver::{deliver, probe};
use super::ledger::{Entry, Key, Ledger};
use super::message::News;
use super::notifier::{Attempt, Notifier, Snapshot};
use super::overview;
use super::reports::{
    self, ENTRIES_MAX, Publication, Report, Reports, Schedule, is_alive, members,
};
use crate::base::exit::Outcome;
use crate::base::settings;
use crate::base::settings::alerts::{AlertSettings, TARGETS_MAX};

/// Users filter the log by this name.
const LOG_TARGET: &str = "hedgerow::alerts::task";
/// The interval for polling the status and the settings: the minimum, the maximum with a target, and the value without
/// one.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(250);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL_IDLE: Duration = Duration::from_secs(10);
/// The number of polls within the time `after` of a target.
const POLLS_PER_DELAY: u32 = 6;
/// A stalled disk must not keep the board from sending an alert about that disk.
const READ_WAIT: Duration = Duration::from_secs(5);
/// A report in which only numbers have changed is published again after this time.
const NUMBERS_AGE_MAX: Duration = Duration::from_secs(300);

struct Alerts {
    client: Client,
    home: Home,
    status: Status,
    thresholds: Thresholds,
    /// What is wrong with the settings file.
    settings_error: Option<SettingsError>,
    /// A read of the settings file that has not ended in time.
    reading: Option<JoinHandle<Outcome<AlertSettings>>>,
    /// The ledgers of an earlier run, until their targets are read.
    stored_ledgers: BTreeMap<String, Ledger>,
    notifiers: BTreeMap<String, Notifier>,
    reports: Reports,
    reported: Instant,
    schedule: Schedule,
    /// The boards that answered at the last poll, with their incarnations.
    present: BTreeSet<(NodeId, u64)>,
    next_poll: Instant,
    deliveries: JoinSet<Delivered>,
    pending_tests: Vec<PendingTest>,
    store: Store,
}

/// The end of a delivery.
struct Delivered {
    target: String,
    purpose: Purpose,
    failure: Option<String>,
}

enum Purpose {
    Alert(Vec<(Key, Entry)>),
    Probe { began: Instant },
    Test { call: u64 },
    News,
}

/// Starts the task. It ends with the node, or when it is dropped. The sender takes news for all targets.
pub(crate) fn start(
    home: &Home,
    client: Client,
) -> (JoinSet<Result<(), AskError>>, mpsc::Sender<News>) {
    let (mut task, calls, (sender, news)) =
        (JoinSet::new(), client.alert_calls(), mpsc::channel(1));
    task.spawn_boxed(run(home.clone(), client, calls, news));
    (task, sender)
}

async fn run(
    home: Home,
    client: Client,
    mut calls: mpsc::Receiver<AlertCall>,
    mut news: mpsc::Receiver<News>,
) -> Result<(), AskError> {
    let (_, mut events) = client.node_events();
    let mut alerts = Alerts::new(home, client).await?;
    loop {
        let wake = alerts.schedule.next().map_or(alerts.next_poll, |at| at.min(alerts.next_poll));
        tokio::select! {
            () = sleep_until(wake.into()) => alerts.poll().await?,
            Some(Ok(delivered)) = alerts.deliveries.join_next() => alerts.delivered(delivered).await?,
            Some(call) = calls.recv() => {
                alerts.poll().await?;
                alerts.answer(call).await?;
            }
            Some(news) = news.recv() => {
                alerts.poll().await?;
                alerts.spread(news).await?;
            }
            observed = events.next() => match observed {
                Some(Observed::Event(stamped)) => alerts.observe(stamped.event).await?,
                // Events were dropped. The next poll treats all boards as newly arrived, and requests their reports.
                Some(Observed::Lagged(_)) => alerts.present.clear(),
                None => return Ok(()),
            },
        }
    }
}

impl Alerts {
    async fn new(home: Home, client: Client) -> Result<Self, AskError> {
        let (store, Stored { reports, ledgers }) = Store::open(&home).await;
        let now = Instant::now();
        let mut alerts = Self {
            status: client.status().await?,
            client,
            home,
            thresholds: Thresholds::default(),
            settings_error: None,
            reading: None,
            stored_ledgers: ledgers,
            notifiers: BTreeMap::new(),
            reports,
            reported: now,
            schedule: Schedule::default(),
            present: BTreeSet::new(),
            next_poll: now,
            deliveries: JoinSet::new(),
            pending_tests: Vec::new(),
            store,
        };
        alerts.read_settings().await?;
        Ok(alerts)
    }

    async fn poll(&mut self) -> Result<(), AskError> {
        self.read_settings().await?;
        self.status = self.client.status().await?;
        let now = Instant::now();
        self.handle_arrivals(now);
        let snapshot = Snapshot::new(&self.status, &self.reports);
        self.notifiers.iter_mut().for_each(|(id, notifier)| notifier.track(id, &snapshot, now));
        let report = self.report(now);
        let known = self.reports.0.entry(self.status.node).or_default();
        let is_stale = known.faults != report.faults && now - self.reported >= NUMBERS_AGE_MAX;
        if report.differs(known) || is_stale {
            *known = Report { stamp: known.stamp, ..report };
            self.reported = now;
            self.schedule.repeat(now);
        }
        for (id, notifier) in &mut self.notifiers {
            let is_sender =
                self.reports.senders(&self.status, id).first().is_some_and(|it| it.0.me);
            let Some(attempt) = notifier.begin(&snapshot, is_sender, now) else { continue };
            let (target, receiver) = (id.clone(), notifier.target.receiver.clone());
            self.deliveries.spawn_boxed(async move {
                let (result, purpose) = match attempt {
                    Attempt::Probe => (probe(receiver).await, Purpose::Probe { began: now }),
                    Attempt::Deliver(message, entries) => {
                        (deliver(receiver, *message).await, Purpose::Alert(entries))
                    }
                };
                Delivered { target, purpose, failure: result.err().map(|it| it.to_string()) }
            });
        }
        self.announce(now).await?;
        self.show();
        self.finish_tests(now);
        self.store.save(&self.reports, &self.notifiers);
        self.next_poll = now + self.interval();
        Ok(())
    }

    fn interval(&self) -> Duration {
        let afters = self.notifiers.values().map(|it| {
            (it.target.after / POLLS_PER_DELAY).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)
        });
        let has_targets = self.reports.0.values().any(|it| !it.offers.is_empty());
        afters.min().unwrap_or(if has_targets { POLL_INTERVAL_MAX } else { POLL_INTERVAL_IDLE })
    }

    fn poll_soon(&mut self) {
        self.next_poll = self.next_poll.min(Instant::now() + POLL_INTERVAL_MIN);
    }

    /// Reloads the settings. While the file has a mistake, no previous setting is removed.
    async fn read_settings(&mut self) -> Result<(), AskError> {
        let (home, pending) = (self.home.clone(), self.reading.take());
        // Only the first poll waits for a stalled disk.
        let wait = if pending.is_some() { Duration::ZERO } else { READ_WAIT };
        let mut reading =
            pending.unwrap_or_else(|| spawn_blocking(move || settings::alerts(&home)));
        let Ok(ended) = timeout(wait, &mut reading).await else {
            self.reading = Some(reading);
            return Ok(());
        };
        let Ok(read) = ended else { return Ok(()) };
        let settings_error = SettingsError::of(&read);
        if let Some(new) = settings_error.as_ref().filter(|_| settings_error != self.settings_error)
        {
            tracing::warn!(target: LOG_TARGET, "{}", new.details);
        }
        self.settings_error = settings_error;
        let Ok(read) = read else { return Ok(()) };
        let thresholds = read.thresholds(self.thresholds);
        let mut before = std::mem::take(&mut self.notifiers);
        for target in read.targets.0 {
            let id = target.id(&self.status.mesh);
            let notifier = match before.remove(&id) {
                Some(mut notifier) => {
                    notifier.target = target;
                    notifier
                }
                None => {
                    let ledger = self.stored_ledgers.remove(&id).unwrap_or_default();
                    Notifier::new(target, ledger, Instant::now())
                }
            };
            self.notifiers.insert(id, notifier);
        }
        if !read.skipped.is_empty() {
            let free = TARGETS_MAX.saturating_sub(self.notifiers.len());
            self.notifiers.extend(before.into_iter().take(free));
        }
        if self.thresholds != thresholds {
            self.thresholds = thresholds;
            self.client.set_thresholds(self.thresholds).await?;
        }
        Ok(())
    }

    /// Boards that arrive have missed the reports, and this board may have missed theirs.
    fn handle_arrivals(&mut self, now: Instant) {
        let status = &self.status;
        let present = members(status).filter(|it| is_alive(status, it));
        let present: BTreeSet<_> = present.map(|it| (it.node, it.incarnation)).collect();
        let before = std::mem::replace(&mut self.present, present);
        // The incarnation of this board rises when it returns after it was declared down.
        let is_back = !before.contains(&(status.node, status.incarnation));
        let arrived = self.present.iter().filter(|it| is_back || !before.contains(it));
        let arrived: Vec<NodeId> = arrived.map(|it| it.0).filter(|it| *it != status.node).collect();
        let has_report = |node: &NodeId| self.reports.0.get(node).is_some_and(|it| !it.is_empty());
        if !arrived.is_empty() && (has_report(&status.node) || arrived.iter().any(has_report)) {
            self.schedule.asks.extend(arrived.into_iter().filter(has_report));
            self.schedule.repeat(now);
            self.notifiers.values_mut().for_each(Notifier::settle);
        }
        if status.view == ViewState::Whole {
            self.reports.0.retain(|node, _| members(status).any(|it| it.node == *node));
        }
    }

    /// Builds the current report of this board.
    fn report(&self, now: Instant) -> Report {
        let found = self.status.problems.iter().flatten();
        let faults = found.filter(|it| reports::is_local(&self.status, it)).cloned().collect();
        let offers =
            self.notifiers.iter().map(|(id, it)| (id.clone(), it.offer(id, now))).collect();
        Report { stamp: (0, 0), faults, offers }.bounded()
    }

    /// Publishes the report if that is due, and the ledgers that differ from that of another board.
    async fn announce(&mut self, now: Instant) -> Result<(), AskError> {
        let Some(asks) = self.schedule.take_due(now) else { return Ok(()) };
        if self.schedule.next().is_none() {
            // A live board that has never sent the requested report runs a version without alerts, so it must not stay
            // the sender.
            let silent = members(&self.status).filter(|it| asks.contains(&it.node));
            for board in silent.filter(|it| is_alive(&self.status, it)) {
                self.reports.0.remove(&board.node);
            }
        }
        let own = self.reports.0.entry(self.status.node).or_default();
        own.stamp = (self.status.incarnation, own.stamp.1.saturating_add(1));
        let report = own.clone();
        // The ledgers go first: a board that becomes the sender by this report needs them.
        for (id, notifier) in &self.notifiers {
            let (digest, senders) =
                (notifier.ledger.digest(), self.reports.senders(&self.status, id));
            if senders
                .iter()
                .any(|(it, offer)| is_alive(&self.status, it) && offer.digest != digest)
            {
                for entries in Vec::from(notifier.ledger.clone()).chunks(ENTRIES_MAX) {
                    self.publish(&Publication::Entries {
                        target: id.clone(),
                        entries: entries.to_vec(),
                    })
                    .await?;
                }
            }
        }
        self.publish(&Publication::Report { report, asks }).await
    }

    /// A node that has not joined the mesh rejects the publication. Its report is published later, when boards arrive.
    async fn publish(&self, publication: &Publication) -> Result<(), AskError> {
        let Ok(body) = serde_json::to_vec(publication).unwrap_or_default().try_into() else {
            tracing::warn!(target: LOG_TARGET, "a publication about alerts is too long");
            return Ok(());
        };
        self.client.ask(Command::Publish { topic: Text::capped(ALERTS_TOPIC), body }).await?;
        Ok(())
    }

    /// Adds the problems and notices about alerts to the status of the node.
    fn show(&self) {
        let (mut problems, notices) = overview::entries(&self.status, &self.reports);
        problems.extend(self.reports.faults(&self.status, true));
        problems.extend(self.settings_error.as_ref().map(|it| it.problem(&self.status.name)));
        self.client.add_to_status(problems, notices);
    }

    async fn observe(&mut self, event: Event) -> Result<(), AskError> {
        match event {
            Event::Topic { topic, from, body } if topic == ALERTS_TOPIC => {
                if let Ok(publication) = serde_json::from_slice(&body) {
                    self.receive(from, publication).await?;
                }
            }
            Event::Started { .. } | Event::MemberUp { .. } | Event::MemberDown { .. } => {
                self.poll_soon()
            }
            _ => {}
        }
        Ok(())
    }

    async fn receive(&mut self, from: NodeId, publication: Publication) -> Result<(), AskError> {
        match publication {
            Publication::Report { report, asks } => {
                let (report, known) = (report.bounded(), self.reports.0.entry(from).or_default());
                if from == self.status.node || report.stamp <= known.stamp {
                    return Ok(());
                }
                let is_behind = |(id, offer): (&String, &reports::SenderState)| {
                    self.notifiers.get(id).is_some_and(|it| it.ledger.digest() != offer.digest)
                };
                let has_changed = report.faults != known.faults || report.offers != known.offers;
                if asks.contains(&self.status.node)
                    || has_changed && report.offers.iter().any(is_behind)
                {
                    self.schedule.once(Instant::now());
                }
                *known = report;
                self.schedule.asks.remove(&from);
                if has_changed {
                    self.show();
                    self.poll_soon();
                }
            }
            Publication::Entries { target, entries } => {
                if let Some(notifier) = self.notifiers.get_mut(&target) {
                    notifier.ledger.merge(entries);
                    self.poll_soon();
                }
            }
            Publication::Test { call, target, boards } if boards.contains(&self.status.node) => {
                self.read_settings().await?;
                self.send_test(call, target);
            }
            Publication::News { target, board, news } if board == self.status.node => {
                self.send_news(target, &news)
            }
            Publication::Test { .. } | Publication::News { .. } => {}
            Publication::Tested { call, target, failure } => {
                self.record_test(call, &target, from, failure)
            }
        }
        Ok(())
    }

    async fn delivered(&mut self, delivered: Delivered) -> Result<(), AskError> {
        let Delivered { target, purpose, failure } = delivered;
        let Some(notifier) = self.notifiers.get_mut(&target) else { return Ok(()) };
        match (&failure, notifier.target.name(&target)) {
            (Some(why), name) => {
                tracing::warn!(target: LOG_TARGET, "a message to {name} has not arrived: {why}")
            }
            (None, _) if matches!(purpose, Purpose::Probe { .. }) => {}
            (None, name) => tracing::info!(target: LOG_TARGET, "a message to {name} has arrived"),
        }
        match purpose {
            Purpose::Alert(entries) => notifier.end(entries, failure, Instant::now()),
            Purpose::Probe { began } => notifier.probed(began, failure, Instant::now()),
            Purpose::News => {}
            Purpose::Test { call } => {
                notifier.tested(failure.clone(), Instant::now());
                self.record_test(call, &target, self.status.node, failure.clone());
                self.publish(&Publication::Tested { call, target, failure }).await?;
            }
        }
        self.poll().await
    }
}
