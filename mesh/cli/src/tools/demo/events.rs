//! Collects the events of all boards while they happen.
//!
//! This module follows the event stream of each board, and connects again after a board has died. Only the board that
//! runs the service knows the age of the newest state on another board, so that board is polled. All boards are on this
//! computer and have the same clock.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hedgerow::control::schema::{EventLine, InstanceView};
use hedgerow_sys::tasks::SpawnTask as _;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::caller::ledger::unix_us;
use crate::base::client::Client;
use crate::base::exit::Outcome;

/// The pause before a board that does not answer is asked again.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The time between two requests for the age of the state.
const AGE_EVERY: Duration = Duration::from_millis(100);
/// How many events are kept to detect duplicates. A board replays fewer events to a new listener.
const REPEATED_MAX: usize = 512;

/// The event streams of all boards.
#[derive(Debug)]
pub(super) struct EventLog {
    received: Arc<Mutex<Vec<BoardEvent>>>,
    captured: Arc<Mutex<BTreeMap<u64, u64>>>,
    // Dropping the set ends its tasks.
    _tasks: JoinSet<()>,
}

/// One event of one board.
#[derive(Clone, Debug)]
pub(super) struct BoardEvent {
    /// The event.
    pub(super) line: EventLine,
}

impl BoardEvent {
    /// A field that is a number.
    pub(super) fn number(&self, field: &str) -> Option<u64> {
        self.line.fields.get(field)?.as_u64()
    }

    /// A field that is a text.
    pub(super) fn text(&self, field: &str) -> Option<&str> {
        self.line.fields.get(field)?.as_str()
    }
}

impl EventLog {
    /// Listens to the boards with these folders, and asks for the state of the service `name`.
    pub(super) fn new(homes: &[PathBuf], name: &'static str) -> Self {
        let received = Arc::new(Mutex::new(Vec::new()));
        let captured = Arc::new(Mutex::new(BTreeMap::new()));
        let mut tasks = JoinSet::new();
        for home in homes {
            tasks.spawn_boxed(listen(home.clone(), received.clone()));
            tasks.spawn_boxed(ask_for_age(home.clone(), name, captured.clone()));
        }
        Self { received, captured, _tasks: tasks }
    }

    /// When the newest state of an epoch that another board holds was captured, at the latest. Unix
    /// microseconds.
    pub(super) fn captured_us(&self, epoch: u64) -> Option<u64> {
        self.captured.lock().unwrap_or_else(PoisonError::into_inner).get(&epoch).copied()
    }

    /// All events of that kind from that Unix millisecond on, in order of time.
    pub(super) fn since(&self, from_ms: u64, event: &str) -> Vec<BoardEvent> {
        let received = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        let wanted = |it: &&BoardEvent| it.line.event == event && it.line.at_ms >= from_ms;
        let mut found: Vec<BoardEvent> = received.iter().filter(wanted).cloned().collect();
        found.sort_by_key(|it| it.line.at_ms);
        found
    }

    /// Milliseconds from `from_ms` to the first event of that kind about a later epoch than `epoch`.
    pub(super) fn until_first(&self, from_ms: u64, event: &str, epoch: u64) -> Option<u64> {
        let later = |it: &BoardEvent| it.number("epoch").is_some_and(|reported| reported > epoch);
        let first = self.since(from_ms, event).into_iter().find(later)?;
        Some(first.line.at_ms - from_ms)
    }
}

async fn listen(home: PathBuf, received: Arc<Mutex<Vec<BoardEvent>>>) {
    let client = Client::new(home, String::new());
    let mut recent = VecDeque::new();
    loop {
        // An error means that the board does not run now.
        let _ = follow(&client, &received, &mut recent).await;
        sleep(RETRY_DELAY).await;
    }
}

/// Asks for the age of the newest state on another board, and stores its time by epoch.
async fn ask_for_age(home: PathBuf, name: &'static str, captured: Arc<Mutex<BTreeMap<u64, u64>>>) {
    let client = Client::new(home, String::new());
    loop {
        sleep(AGE_EVERY).await;
        // Taken before the request, so that the state never looks newer than it is.
        let asked = unix_us();
        let Ok(all) = client.get::<Vec<InstanceView>>("/v1/instances").await else { continue };
        let Some(instance) = all.into_iter().find(|it| it.instance == name) else { continue };
        let Some(age_ms) = instance.copy_age_ms else { continue };
        let mut captured = captured.lock().unwrap_or_else(PoisonError::into_inner);
        let at = captured.entry(instance.epoch).or_default();
        *at = (*at).max(asked.saturating_sub((age_ms + 1) * 1000));
    }
}

async fn follow(
    client: &Client,
    received: &Mutex<Vec<BoardEvent>>,
    recent: &mut VecDeque<String>,
) -> Outcome {
    let mut lines = client.stream("/v1/events?follow=true&topics=false").await?;
    while let Some(line) = lines.next().await? {
        let Ok(event) = serde_json::from_str::<EventLine>(&line) else { continue };
        if recent.contains(&line) {
            continue;
        }
        recent.push_back(line);
        if recent.len() > REPEATED_MAX {
            recent.pop_front();
        }
        let mut received = received.lock().unwrap_or_else(PoisonError::into_inner);
        received.push(BoardEvent { line: event });
    }
    Ok(())
}
