//! Observation: the one place where the node's events become logs and streams.
//!
//! Log levels: error if the operator must act, warn if the mesh is degraded, info for notable changes, debug for protocol
//! steps.

#[cfg(feature = "net")]
mod history;
mod rate;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::Event;
use hedgerow_network::publish::Places;
use serde::Serialize;
use tokio::sync::{broadcast, watch};
use tracing::Level;

#[cfg(feature = "net")]
pub use self::history::EventLine;
#[cfg(feature = "net")]
use self::history::History;
pub(crate) use self::rate::Kind;
use self::rate::Rate;

/// Events that a slow listener may lag behind before it misses some.
pub const EVENTS_LAG_MAX: usize = 1024;
/// Past events that are kept for later listeners.
pub const EVENTS_KEPT: usize = 256;
/// Maximum number of similar events that are kept: about copies of one instance to one board, or about non-members.
const SIMILAR_KEPT: usize = 8;
/// `ps` reports failed copies after this many in a row. A single one may fail when a board restarts.
const FAILURES_MIN: usize = 3;
/// A failure without a further attempt is no longer shown after this time.
const FAILURE_SHOWN_MS: u64 = 60_000;
/// A subscriber that lags this many messages behind misses none, whatever their size.
pub const TOPIC_LAG_MAX: usize = 64;
/// How many kinds of unknown messages are counted separately.
const SKIPPED_KINDS_MAX: usize = 64;

/// An event and when it happened.
#[derive(Clone, Debug, Serialize)]
pub struct Stamped {
    /// Unix milliseconds by this board's clock.
    pub at_ms: u64,
    /// The event.
    #[serde(flatten)]
    pub event: Event,
    /// The same as a sentence for people. It is not serialized, since an event may have its own field `text`.
    #[serde(skip)]
    pub text: String,
}

/// The sender of events. Only the driver holds it, so the streams end with the driver.
#[derive(Debug)]
pub(crate) struct Observer {
    live: broadcast::Sender<Stamped>,
    kept: Arc<Mutex<Kept>>,
    #[cfg(feature = "net")]
    history: History,
    moves: watch::Sender<u64>,
    places: watch::Sender<Places>,
    skipped: BTreeMap<u16, u64>,
    rate: Mutex<Rate>,
}

/// The receiving side of events. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Watcher {
    live: broadcast::WeakSender<Stamped>,
    kept: Arc<Mutex<Kept>>,
    #[cfg(feature = "net")]
    history: History,
    moves: watch::Receiver<u64>,
    places: watch::Receiver<Places>,
}

/// The last events, each with its number in the history.
type Kept = VecDeque<(u64, Stamped)>;

/// A bounded stream of events, see [`Client::events`](super::Client::events).
#[derive(Debug)]
pub struct Events {
    live: broadcast::Receiver<Stamped>,
    /// Keeps the board subscribed to all topics.
    pub(super) all_topics: Option<Arc<()>>,
}

/// One item of [`Events`].
#[derive(Clone, Debug)]
pub enum Observed {
    /// Something happened.
    Event(Stamped),
    /// The listener was too slow and missed this many events.
    Lagged(u64),
}

impl Observer {
    pub(crate) fn new() -> Self {
        let kept = Arc::new(Mutex::new(VecDeque::new()));
        Self {
            live: broadcast::channel(EVENTS_LAG_MAX).0,
            kept,
            #[cfg(feature = "net")]
            history: History::default(),
            moves: watch::channel(0).0,
            places: watch::Sender::default(),
            skipped: BTreeMap::new(),
            rate: Mutex::default(),
        }
    }

    /// A handle for listeners.
    pub(crate) fn watcher(&self) -> Watcher {
        let (live, kept) = (self.live.downgrade(), self.kept.clone());
        let moves = self.moves.subscribe();
        Watcher {
            live,
            kept,
            #[cfg(feature = "net")]
            history: self.history.clone(),
            moves,
            places: self.places(),
        }
    }

    /// Updates the targets of the published ports.
    pub(crate) fn published_ports(&self, places: Places) {
        self.places.send_if_modified(|known| {
            let has_changed = *known != places;
            if has_changed {
                *known = places;
            }
            has_changed
        });
    }

    /// The published ports and their targets.
    pub(crate) fn places(&self) -> watch::Receiver<Places> {
        self.places.subscribe()
    }

    /// Records the counter of service moves, and wakes the listeners if it has changed. Returns whether it has.
    pub(crate) fn moved(&self, moves: u64) -> bool {
        self.moves.send_if_modified(|known| std::mem::replace(known, moves) != moves)
    }

    /// Sends an event to all listeners. `text` is the event as a sentence. `is_routine`: every planned move causes this
    /// event.
    pub(crate) fn event(&self, event: Event, text: String, is_routine: bool) {
        match Kind::of(&event) {
            Some((kind, node)) => {
                self.log_rate_limited(level(&event, is_routine), kind, node, &text)
            }
            None => log(level(&event, is_routine), &text),
        }
        let stamped = Stamped { at_ms: unix_ms(), event, text };
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        // Some events are so frequent that they would displace all others.
        let similar = |(_, old): &(u64, Stamped)| is_similar(&stamped.event, &old.event);
        if kept.iter().filter(|old| similar(old)).count() >= SIMILAR_KEPT {
            kept.iter().position(similar).map(|oldest| kept.remove(oldest));
        }
        if kept.len() == EVENTS_KEPT {
            kept.pop_front();
        }
        #[cfg(feature = "net")]
        let number = self.history.record(&stamped, is_routine);
        #[cfg(not(feature = "net"))]
        let number = 0;
        kept.push_back((number, stamped.clone()));
        // An error only means that there is no listener.
        let _ = self.live.send(stamped);
    }

    /// Logs a line that a peer can trigger, within a rate limit.
    pub(crate) fn log_rate_limited(&self, level: Level, kind: Kind, node: NodeId, text: &str) {
        let mut rate = self.rate.lock().unwrap_or_else(PoisonError::into_inner);
        if rate.allows(kind, node, text, Instant::now()) {
            log(level, text);
        }
    }

    /// Logs summaries of the suppressed lines. Called periodically.
    pub(crate) fn log_summaries(&self) {
        let mut rate = self.rate.lock().unwrap_or_else(PoisonError::into_inner);
        rate.summaries(Instant::now()).iter().for_each(|text| log(Level::WARN, text));
    }

    /// Counts a skipped message of a later version.
    pub(crate) fn skipped(&mut self, from: NodeId, kind: u16) {
        if self.skipped.len() < SKIPPED_KINDS_MAX || self.skipped.contains_key(&kind) {
            let count = self.skipped.entry(kind).or_default();
            *count += 1;
            tracing::debug!(from = %from.short(), kind, count = *count, "unknown message skipped");
        }
    }
}

#[cfg(feature = "net")]
impl Drop for Observer {
    fn drop(&mut self) {
        self.history.close();
    }
}

impl Watcher {
    #[cfg(feature = "net")]
    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// The history and the last routine events as lines of JSON, and a stream that continues right after them.
    #[cfg(any(feature = "control", all(feature = "net", test)))]
    pub(crate) fn all_and_subscribe(&self) -> (Vec<Arc<str>>, broadcast::Receiver<Arc<str>>) {
        // `event` keeps and sends under this lock.
        let kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let (recent, (lines, live)) = (kept.clone(), self.history.kept_and_subscribe());
        drop(kept);
        (history::merged(lines, recent), live)
    }

    pub(crate) fn subscribe(&self) -> Events {
        // If the driver is gone, the stream has ended.
        let live = self.live.upgrade().unwrap_or_else(|| broadcast::channel(1).0);
        Events { live: live.subscribe(), all_topics: None }
    }

    /// The last events, and a stream that continues right after them: none is missing, none comes twice.
    pub(crate) fn kept_and_subscribe(&self) -> (Vec<Stamped>, Events) {
        // `event` keeps and sends under this lock.
        let kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        (kept.iter().map(|(_, stamped)| stamped.clone()).collect(), self.subscribe())
    }

    /// The last events, oldest first.
    pub(crate) fn kept(&self) -> Vec<Stamped> {
        self.kept_and_subscribe().0
    }

    /// The services whose copies have failed repeatedly lately, and why the last one did.
    pub(crate) fn failing_copies(&self) -> BTreeMap<String, String> {
        let kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let mut failed: BTreeMap<&str, (usize, &str, u64)> = BTreeMap::new();
        for (_, stamped) in kept.iter() {
            match &stamped.event {
                Event::CopyFailed { instance, why } => {
                    let (count, last, at_ms) = failed.entry(instance).or_default();
                    (*count, *last, *at_ms) = (*count + 1, why, stamped.at_ms);
                }
                Event::Copied { instance, .. } | Event::Fetched { instance, .. } => {
                    failed.remove(instance.as_str());
                }
                _ => {}
            }
        }
        let now = unix_ms();
        failed.retain(|_, (count, _, at_ms)| {
            *count >= FAILURES_MIN && now.saturating_sub(*at_ms) < FAILURE_SHOWN_MS
        });
        failed.into_iter().map(|(name, (_, why, _))| (name.to_owned(), why.to_owned())).collect()
    }

    /// The published ports, and the current target of each port.
    pub(crate) fn places(&self) -> Places {
        self.places.borrow().clone()
    }

    /// A counter that changes whenever the address of a service may have changed.
    pub(crate) fn moves(&self) -> watch::Receiver<u64> {
        self.moves.clone()
    }
}

impl Events {
    /// The next event; `None` once the node has stopped.
    pub async fn next(&mut self) -> Option<Observed> {
        match self.live.recv().await {
            Ok(stamped) => Some(Observed::Event(stamped)),
            Err(broadcast::error::RecvError::Lagged(missed)) => Some(Observed::Lagged(missed)),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}

fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Whether both events are about copies of one instance to one board, or are of the same rate-limited kind.
fn is_similar(new: &Event, old: &Event) -> bool {
    match (new, old) {
        (Event::Copied { instance, by, .. }, Event::Copied { instance: of, by: scope, .. }) => {
            instance == of && by == scope
        }
        (Event::Fetched { instance, .. }, Event::Fetched { instance: of, .. })
        | (Event::CopyFailed { instance, .. }, Event::CopyFailed { instance: of, .. }) => {
            instance == of
        }
        (Event::Topic { topic, .. }, Event::Topic { topic: of, .. }) => topic == of,
        _ => Kind::of(new).is_some_and(|(new, _)| Kind::of(old).is_some_and(|(old, _)| new == old)),
    }
}

/// The log level of an event.
fn level(event: &Event, is_routine: bool) -> Level {
    match event {
        Event::Ended { .. } | Event::SteppedDown { .. } if is_routine => Level::INFO,
        Event::CopyFailed { .. } if is_routine => Level::DEBUG,
        Event::JobEnded { run, .. } if run.went_wrong() || run.turn.missed > 0 => Level::WARN,
        // A job may run each minute, and the log may be on an SD card.
        Event::JobEnded { .. } => Level::DEBUG,
        Event::Halted { .. }
        | Event::SplitRan { .. }
        | Event::Orphaned { .. }
        | Event::RecoveredTwice { .. } => Level::ERROR,
        Event::Power { power, .. } if power.failed => Level::WARN,
        Event::Refused { .. }
        | Event::RefusedBy { .. }
        | Event::MemberDown { .. }
        | Event::Isolated { isolated: true, .. }
        | Event::SteppedDown { .. }
        | Event::Revoked { .. }
        | Event::Misbehaved { .. }
        | Event::Stays
        | Event::Stalled { .. }
        | Event::Ended { .. }
        | Event::CopyFailed { .. }
        | Event::Takes { .. }
        | Event::Unable { .. }
        | Event::Protected { standby: None, .. } => Level::WARN,
        Event::Started { .. }
        | Event::Admitted { .. }
        | Event::MemberUp { .. }
        | Event::MemberLeft { .. }
        | Event::Isolated { isolated: false, .. }
        | Event::VotersChanged { .. }
        | Event::MasterIs { .. }
        | Event::Left
        | Event::Power { .. }
        | Event::Runs { .. }
        | Event::Adopted { .. }
        | Event::Appointed { .. }
        | Event::Protected { standby: Some(_), .. } => Level::INFO,
        Event::Suspected { .. }
        | Event::Refuted { .. }
        | Event::TableChosen { .. }
        | Event::Copied { .. }
        | Event::Fetched { .. } => Level::DEBUG,
        Event::Topic { .. } => Level::TRACE,
    }
}

fn log(level: Level, text: &str) {
    match level {
        Level::ERROR => tracing::error!("{text}"),
        Level::WARN => tracing::warn!("{text}"),
        Level::INFO => tracing::info!("{text}"),
        Level::DEBUG => tracing::debug!("{text}"),
        Level::TRACE => tracing::trace!("{text}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_one_part_of_a_topic() {
        for (wanted, topic, matches) in [
            ("telemetry:*:temp", "telemetry:barn:temp", true),
            ("telemetry:*:temp", "telemetry:barn:humidity", false),
            ("telemetry:*", "telemetry:barn:temp", false),
            ("telemetry:*:temp", "telemetry:*:temp", true),
            ("alarm*", "alarms", false),
            ("alarm", "alarm", true),
        ] {
            assert_eq!(
                hedgerow_core::wire::topics::is_match(wanted, topic),
                matches,
                "{wanted} {topic}"
            );
        }
    }
    use hedgerow_core::base::id::Keypair;
    use hedgerow_core::wire::hello::Refusal;

    #[test]
    fn a_serialized_event_has_each_field_once() {
        let node = Keypair::from_seed(&[1; 32]).public();
        let text = "what the other side said".to_owned();
        let event = Event::RefusedBy { node, reason: Refusal::Expired, text };
        let stamped = Stamped { at_ms: 1, event, text: "a sentence".to_owned() };
        let json = serde_json::to_string(&stamped).unwrap();
        assert_eq!(json.matches("\"text\":").count(), 1, "{json}");
    }

    #[test]
    fn a_copy_each_second_displaces_nothing_else_from_what_is_kept() {
        let observer = Observer::new();
        let emit = |event| observer.event(event, String::new(), false);
        let copied = |seq, by| Event::Copied { instance: "kv".to_owned(), epoch: 1, seq, by };
        let (one, two) =
            (Keypair::from_seed(&[1; 32]).public(), Keypair::from_seed(&[2; 32]).public());
        emit(Event::Left);
        for seq in 0..2 * EVENTS_KEPT as u64 {
            emit(copied(seq, one));
        }
        emit(copied(1, two));
        let kept: Vec<Event> = observer.watcher().kept().into_iter().map(|it| it.event).collect();
        let newest =
            (2 * EVENTS_KEPT - SIMILAR_KEPT..2 * EVENTS_KEPT).map(|seq| copied(seq as u64, one));
        let expected: Vec<Event> =
            [Event::Left].into_iter().chain(newest).chain([copied(1, two)]).collect();
        assert_eq!(kept, expected);
    }

    #[test]
    fn copies_that_fail_repeatedly_are_reported_until_one_arrives() {
        let observer = Observer::new();
        let emit = |event| observer.event(event, String::new(), false);
        let fails = |why: usize| {
            let (instance, why) = ("kv".to_owned(), format!("the disk is full {why}"));
            emit(Event::CopyFailed { instance, why });
        };
        let failing = || observer.watcher().failing_copies();
        (1..FAILURES_MIN).for_each(fails);
        assert!(failing().is_empty());
        emit(Event::Left);
        (FAILURES_MIN..2 * EVENTS_KEPT).for_each(fails);
        assert_eq!(failing()["kv"], format!("the disk is full {}", 2 * EVENTS_KEPT - 1));
        assert!(observer.watcher().kept().iter().any(|it| it.event == Event::Left));
        let by = Keypair::from_seed(&[1; 32]).public();
        emit(Event::Copied { instance: "kv".to_owned(), epoch: 1, seq: 1, by });
        assert!(failing().is_empty());
    }
}
