//! The pollers behind the event streams.
//!
//! All streams share one poller for each topic, so many open pages put no more load on the board than one. A poller
//! starts with its first listener and ends with its last listener.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use axum::body::Bytes;
use axum::http::StatusCode;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use hedgerow::control::schema::{EventLine, Telemetry};
use hedgerow_sys::tasks::spawn;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::problem::Problem;
use crate::base::client::Client;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::operations::events;

/// The pause between two requests for the status. It grows up to [`POLL_INTERVAL`] if the board answers slowly.
const STATUS_PAUSE: Duration = Duration::from_millis(300);
/// An unchanged status is sent after this time, and so is an error if the board takes that long.
const HEARTBEAT: Duration = Duration::from_secs(4);
/// The time between two requests for telemetry, and between two tries to follow the events.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of events that are buffered for a slow listener.
const EVENTS_LAG_MAX: usize = 256;
/// This many events are recognized when a board replays its past events. A board keeps fewer.
const EVENTS_KNOWN_MAX: usize = 4096;

/// What a poller has found. `Err` is an event `error`, ready to send.
pub(super) type Polled<T> = Result<T, Bytes>;

pub(super) struct Feed {
    client: Client,
    status: Shared<watch::Receiver<Option<Polled<Bytes>>>>,
    telemetry: Shared<watch::Receiver<Option<Polled<Arc<TelemetryUpdate>>>>>,
    events: Shared<broadcast::Sender<Polled<Bytes>>>,
}

/// One answer about telemetry.
pub(super) struct TelemetryUpdate {
    pub(super) telemetry: Telemetry,
    /// The server-sent event with the complete telemetry.
    pub(super) frame: Bytes,
}

struct Shared<C>(Mutex<Weak<Poller<C>>>);

struct Poller<C> {
    channel: C,
    task: AbortHandle,
}

/// One server-sent event. Compact JSON has no line break.
pub(super) fn frame(name: &str, data: &impl Serialize) -> Bytes {
    let data = serde_json::to_string(data).unwrap_or_default();
    format!("event: {}\ndata: {data}\n\n", name.replace(char::is_control, "")).into()
}

/// The event in a line of the board, unless it is routine.
pub(super) fn notable(line: &str) -> Option<EventLine> {
    serde_json::from_str(line).ok().filter(|event| !events::is_routine(event))
}

impl Feed {
    pub(super) fn new(client: Client) -> Self {
        Self { client, status: Shared::new(), telemetry: Shared::new(), events: Shared::new() }
    }

    /// The present status, and each later one that differs in more than its times.
    pub(super) fn status(&self) -> BoxStream<'static, Polled<Bytes>> {
        newest(self.status.join(|| {
            let (sender, receiver) = watch::channel(None);
            (receiver, poll_status(self.client.clone(), sender))
        }))
    }

    pub(super) fn telemetry(&self) -> BoxStream<'static, Polled<Arc<TelemetryUpdate>>> {
        newest(self.telemetry.join(|| {
            let (sender, receiver) = watch::channel(None);
            (receiver, poll_telemetry(self.client.clone(), sender))
        }))
    }

    /// The events from this moment on.
    pub(super) fn events(&self) -> BoxStream<'static, Polled<Bytes>> {
        let poller = self.events.join(|| {
            let sender = broadcast::Sender::new(EVENTS_LAG_MAX);
            (sender.clone(), poll_events(self.client.clone(), sender))
        });
        stream::unfold((poller.channel.subscribe(), poller), |(mut events, poller)| async move {
            let event = match events.recv().await {
                Ok(event) => event,
                Err(RecvError::Lagged(missed)) => Ok(lagged(missed)),
                Err(RecvError::Closed) => return None,
            };
            Some((event, (events, poller)))
        })
        .boxed()
    }
}

impl<C> Shared<C> {
    fn new() -> Self {
        Self(Mutex::default())
    }

    /// The poller that runs, or a new one.
    fn join<F>(&self, start: impl FnOnce() -> (C, F)) -> Arc<Poller<C>>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut running = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        running.upgrade().unwrap_or_else(|| {
            let (channel, work) = start();
            let poller = Arc::new(Poller { channel, task: spawn(work).abort_handle() });
            *running = Arc::downgrade(&poller);
            poller
        })
    }
}

impl<C> Drop for Poller<C> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A slow listener skips values, so nothing piles up for it.
fn newest<T: Clone + Send + Sync + 'static>(
    poller: Arc<Poller<watch::Receiver<Option<T>>>>,
) -> BoxStream<'static, T> {
    // The poller's own receiver has seen no value, so its clone begins with the present one.
    stream::unfold((poller.channel.clone(), poller), |(mut values, poller)| async move {
        values.changed().await.ok()?;
        let value = values.borrow_and_update().clone()?;
        Some((value, (values, poller)))
    })
    .boxed()
}

async fn poll_status(client: Client, sender: watch::Sender<Option<Polled<Bytes>>>) {
    let mut sent: Option<(Option<Value>, Instant)> = None;
    loop {
        let began = Instant::now();
        let answer = ask(&client, "/v1/status", &sender).await;
        let stable = answer.clone().ok().map(without_times);
        if sent.as_ref().is_none_or(|(last, at)| *last != stable || at.elapsed() >= HEARTBEAT) {
            sender.send_replace(Some(answer.map(|status| frame("status", &status))));
            sent = Some((stable, Instant::now()));
        }
        sleep(began.elapsed().clamp(STATUS_PAUSE, POLL_INTERVAL)).await;
    }
}

async fn poll_telemetry(
    client: Client,
    sender: watch::Sender<Option<Polled<Arc<TelemetryUpdate>>>>,
) {
    loop {
        let began = Instant::now();
        let update = ask(&client, "/v1/telemetry", &sender).await.map(|all| TelemetryUpdate {
            frame: frame("telemetry", &all),
            telemetry: serde_json::from_value(all).unwrap_or_default(),
        });
        sender.send_replace(Some(update.map(Arc::new)));
        sleep_until((began + POLL_INTERVAL).max(Instant::now() + STATUS_PAUSE)).await;
    }
}

/// Asks the board. While it hangs, the listeners get errors.
async fn ask<T>(
    client: &Client,
    path: &str,
    sender: &watch::Sender<Option<Polled<T>>>,
) -> Polled<Value> {
    let mut request = pin!(client.get::<Value>(path));
    loop {
        if let Ok(answer) = timeout(HEARTBEAT, &mut request).await {
            return answer.map_err(|failure| frame("error", &Problem::from(failure)));
        }
        let late =
            Problem::new(StatusCode::GATEWAY_TIMEOUT, "no-answer", "the board does not answer");
        sender.send_replace(Some(Err(frame("error", &late))));
    }
}

/// Removes what differs in each answer: ages, round trips, and the metrics of copies.
fn without_times(mut value: Value) -> Value {
    fn strip(value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(strip),
            Value::Object(fields) => {
                fields.retain(|key, _| {
                    !key.ends_with("_ms") && !key.ends_with("_us") && key != "deltas"
                });
                fields.values_mut().for_each(strip);
            }
            _ => {}
        }
    }
    strip(&mut value);
    value
}

async fn poll_events(client: Client, sender: broadcast::Sender<Polled<Bytes>>) {
    let mut known = None;
    loop {
        let Err(failure) = follow(&client, &sender, &mut known).await;
        let _ = sender.send(Err(frame("error", &Problem::from(failure))));
        sleep(POLL_INTERVAL).await;
    }
}

/// The board's stream first replays past events, and does not mark where they end. So `known` has the hashes of the
/// events so far.
async fn follow(
    client: &Client,
    sender: &broadcast::Sender<Polled<Bytes>>,
    known: &mut Option<VecDeque<blake3::Hash>>,
) -> Outcome<Infallible> {
    let known = match known {
        Some(known) => known,
        None => {
            let (mut lines, mut past) =
                (client.stream("/v1/events?topics=false").await?, VecDeque::new());
            while let Some(line) = lines.next().await? {
                is_new(&mut past, &line);
            }
            known.insert(past)
        }
    };
    let mut lines = client.stream("/v1/events?follow=true&topics=false").await?;
    while let Some(line) = lines.next().await? {
        if let Some(event) = notable(&line).filter(|_| is_new(known, &line)) {
            let _ = sender.send(Ok(frame("event", &event)));
        }
    }
    Err(Failure::new(Exit::NoDaemon, "hung-up", "the board has stopped"))
}

fn is_new(known: &mut VecDeque<blake3::Hash>, line: &str) -> bool {
    let hash = blake3::hash(line.as_bytes());
    if known.iter().any(|it| it.as_bytes() == hash.as_bytes()) {
        return false;
    }
    known.truncate(EVENTS_KNOWN_MAX - 1);
    known.push_front(hash);
    true
}

fn lagged(missed: u64) -> Bytes {
    let text = format!("{missed} events were missed, because they were read too slowly");
    let at_ms = jiff::Timestamp::now().as_millisecond();
    frame("event", &json!({"at_ms": at_ms, "event": "lagged", "text": text, "missed": missed}))
}
