//! The events that an operator cares about. They outlive the agent, and routine events do not displace them.
//!
//! The lines are kept in memory. A dedicated thread copies them into a file, so nobody waits for the disk, and
//! a full disk loses nothing while the agent runs.

mod file;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hedgerow_core::interface::io::Event;
use hedgerow_core::state::power::PowerPhase;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::sync::broadcast;

use super::{EVENTS_LAG_MAX, Stamped, unix_ms};

/// The size of all lines that are kept, bytes. That is about 1,500 events.
const KEPT_BYTES_MAX: usize = 256 << 10;
/// A longer line is not kept, bytes. The texts of the node are shorter.
const LINE_BYTES_MAX: usize = 8 << 10;
/// How many events of one kind about one subject are kept, so that a service that keeps failing displaces nothing else.
const SIMILAR_MAX: usize = 20;
/// An event counts as a frequent repeat if `SIMILAR_MAX` similar events come within this time.
const REPEATED_MS: u64 = 3_600_000;
/// For this time after a failed copy, further failures with the same cause are routine.
const RETRIES_HIDDEN_MS: u64 = 600_000;

/// One line of `GET /v1/events` and of `hedgerow events`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EventLine {
    /// Unix milliseconds by the board's clock.
    pub at_ms: u64,
    /// The kind, such as `member-down` or `taken-over`: docs/reference/status.md lists them. Or `lagged`: the reader was too
    /// slow and missed `missed` events.
    pub event: String,
    /// A sentence for people.
    pub text: String,
    /// The other fields, which depend on the kind. `routine` is true for an event that only `events --verbose` shows.
    #[serde(flatten)]
    pub fields: Map<String, Value>,
}

/// The event history of this board. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct History(Arc<Mutex<Lines>>);

#[cfg(any(feature = "control", test))]
type Numbered = std::collections::BTreeMap<u64, Arc<str>>;

#[derive(Debug)]
struct Lines {
    kept: VecDeque<Line>,
    bytes: usize,
    /// The number of the last event, including routine events.
    count: u64,
    /// All events from now on. None when the node has stopped.
    live: Option<broadcast::Sender<Arc<str>>>,
    /// Wakes the thread that writes the file.
    writer: Option<SyncSender<()>>,
}

#[derive(Debug)]
struct Line {
    number: u64,
    at_ms: u64,
    /// The kind and the subject.
    key: String,
    json: Arc<str>,
}

impl EventLine {
    /// An event with its sentence.
    pub fn new(stamped: &Stamped) -> Self {
        let mut fields = match serde_json::to_value(&stamped.event) {
            Ok(Value::Object(fields)) => fields,
            _ => Map::new(),
        };
        let event = match fields.remove("event") {
            Some(Value::String(event)) => event,
            _ => "unknown".to_owned(),
        };
        // If a peer has refused this board, the line shows this board's sentence and not the peer's text.
        fields.remove("text");
        Self { at_ms: stamped.at_ms, event, text: stamped.text.clone(), fields }
    }

    /// An event that does not come from the node.
    pub(crate) fn now(event: &str, text: String, fields: &[(&str, &str)]) -> Self {
        let fields = fields.iter().map(|(key, value)| ((*key).to_owned(), Value::from(*value)));
        Self { at_ms: unix_ms(), event: event.to_owned(), text, fields: fields.collect() }
    }

    /// Similar events have the same key. The key has no node id, because non-members can choose any id.
    fn key(&self) -> String {
        let subject = ["instance", "name", "package"].iter().find_map(|it| self.fields.get(*it));
        format!("{} {}", self.event, subject.and_then(Value::as_str).unwrap_or_default())
    }

    fn json(&self) -> Arc<str> {
        serde_json::to_string(self).unwrap_or_default().into()
    }
}

impl Default for History {
    fn default() -> Self {
        let live = Some(broadcast::channel(EVENTS_LAG_MAX).0);
        let lines = Lines { kept: VecDeque::new(), bytes: 0, count: 0, live, writer: None };
        Self(Arc::new(Mutex::new(lines)))
    }
}

impl History {
    /// Records an event of the node, and returns its number. `is_planned`: the event is a normal step of a planned
    /// move.
    pub(super) fn record(&self, stamped: &Stamped, is_planned: bool) -> u64 {
        let mut lines = self.lines();
        if !is_planned && is_notable(&stamped.event) && !lines.is_failed_retry(stamped) {
            lines.keep(&EventLine::new(stamped));
            return lines.count;
        }
        lines.count += 1;
        if let Some(live) = lines.live.as_ref().filter(|live| live.receiver_count() > 0) {
            // An error only means that the listener has gone.
            let _ = live.send(routine(stamped));
        }
        lines.count
    }

    /// Records an event that does not come from the node.
    pub(crate) fn add(&self, line: EventLine) {
        self.lines().keep(&line);
    }

    /// The lines by their numbers, and all events from now on.
    #[cfg(any(feature = "control", test))]
    pub(super) fn kept_and_subscribe(&self) -> (Numbered, broadcast::Receiver<Arc<str>>) {
        let lines = self.lines();
        let live = lines.live.as_ref().map_or_else(|| broadcast::channel(1).1, |it| it.subscribe());
        (lines.kept.iter().map(|line| (line.number, line.json.clone())).collect(), live)
    }

    /// Ends the streams, and lets the thread write what is left.
    pub(super) fn close(&self) {
        let mut lines = self.lines();
        (lines.live, lines.writer) = (None, None);
    }

    fn lines(&self) -> MutexGuard<'_, Lines> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lines {
    /// Whether a recent line already says that the copies of this instance fail for this cause.
    fn is_failed_retry(&self, stamped: &Stamped) -> bool {
        if !matches!(stamped.event, Event::CopyFailed { .. }) {
            return false;
        }
        // Each attempt may write another file.
        let cause = |it: &EventLine| {
            it.fields.get("why")?.as_str()?.split(" while writing ").next().map(str::to_owned)
        };
        let new = EventLine::new(stamped);
        let key = new.key();
        self.kept
            .iter()
            .filter(|old| old.key == key && old.at_ms.abs_diff(new.at_ms) < RETRIES_HIDDEN_MS)
            .filter_map(|old| serde_json::from_str::<EventLine>(&old.json).ok())
            .any(|old| cause(&old) == cause(&new))
    }

    fn keep(&mut self, line: &EventLine) {
        let (key, json) = (line.key(), line.json());
        self.count += 1;
        if let Some(live) = &self.live {
            // An error only means that there is no listener.
            let _ = live.send(json.clone());
        }
        if json.len() > LINE_BYTES_MAX {
            return;
        }
        let mut similar = self.kept.iter().enumerate().filter(|(_, old)| old.key == key);
        let oldest = similar.next().map(|(index, _)| index);
        let displaced = oldest.filter(|_| similar.count() + 1 >= SIMILAR_MAX);
        let displaced = displaced.and_then(|index| self.kept.remove(index));
        self.bytes = self.bytes + json.len() - displaced.as_ref().map_or(0, |old| old.json.len());
        self.kept.push_back(Line { number: self.count, at_ms: line.at_ms, key, json });
        while self.bytes > KEPT_BYTES_MAX {
            self.bytes -= self.kept.pop_front().map_or(self.bytes, |old| old.json.len());
        }
        // Frequent repeats wait for the next periodic write, to reduce wear on the SD card.
        let is_repeated = displaced.is_some_and(|old| old.at_ms.abs_diff(line.at_ms) < REPEATED_MS);
        if let Some(writer) = self.writer.as_ref().filter(|_| !is_repeated) {
            // An error means that the thread has been woken already.
            let _ = writer.try_send(());
        }
    }
}

/// The lines of the history, merged in order with the routine events from `recent`.
#[cfg(any(feature = "control", test))]
pub(super) fn merged(mut lines: Numbered, recent: super::Kept) -> Vec<Arc<str>> {
    for (number, stamped) in recent {
        lines.entry(number).or_insert_with(|| routine(&stamped));
    }
    lines.into_values().collect()
}

fn routine(stamped: &Stamped) -> Arc<str> {
    let mut line = EventLine::new(stamped);
    line.fields.insert("routine".to_owned(), Value::Bool(true));
    line.json()
}

/// Whether the history keeps this event. The match has no wildcard, so that each new kind needs a decision.
fn is_notable(event: &Event) -> bool {
    match event {
        Event::JobEnded { run, .. } => run.went_wrong() || run.turn.missed > 0,
        Event::Power { power, .. } => power.phase != PowerPhase::Suspending,
        Event::Started { .. }
        | Event::Admitted { .. }
        | Event::Refused { .. }
        | Event::RefusedBy { .. }
        | Event::MemberUp { .. }
        | Event::MemberDown { .. }
        | Event::MemberLeft { .. }
        | Event::Isolated { .. }
        | Event::MasterIs { .. }
        | Event::Revoked { .. }
        | Event::Ended { .. }
        | Event::CopyFailed { .. }
        | Event::Unable { .. }
        | Event::Misbehaved { .. }
        | Event::Stalled { .. }
        | Event::SplitRan { .. }
        | Event::Orphaned { .. }
        | Event::RecoveredTwice { .. }
        | Event::Left
        | Event::Stays
        | Event::Halted { .. } => true,
        // Each board derives orders, takeovers and moves from the placement table. These events are only their local
        // steps.
        Event::Takes { .. }
        | Event::Appointed { .. }
        | Event::Runs { .. }
        | Event::Adopted { .. }
        | Event::Protected { .. }
        | Event::Suspected { .. }
        | Event::Refuted { .. }
        | Event::SteppedDown { .. }
        | Event::VotersChanged { .. }
        | Event::TableChosen { .. }
        | Event::Copied { .. }
        | Event::Fetched { .. }
        | Event::Topic { .. } => false,
    }
}
