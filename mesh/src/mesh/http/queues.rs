//! `/v1/queues`.
//!
//! A stream is the receiver of its board. It keeps each batch until a second request acknowledges it. When the stream
//! ends, its batches are dropped, so their senders send them again.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use axum::Extension;
use axum::body::Bytes;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use futures::StreamExt as _;
use hedgerow_core::service::containers::Right;
use serde::de::IgnoredAny;

use super::events::{Event, StreamSlot};
use super::{Answer, Shared, accepted, json_of, value_or_base64};
use crate::api::schema::messaging::{Accepted, QueueBatch, QueueMessage};
use crate::api::{Peer, Problem};
use crate::mesh::{Batch, NodeId, random_id};

/// The batches of each queue that has had a receiver. The stream owns them.
#[derive(Default)]
pub(super) struct Unacknowledged(Mutex<BTreeMap<String, Weak<Batches>>>);

/// The newest batch of each sender, with its receipt. A sender has only one batch under way, so an older one has timed out.
#[derive(Default)]
struct Batches(Mutex<BTreeMap<NodeId, (String, Batch<IgnoredAny>)>>);

pub(super) async fn send(
    State(api): Shared,
    Extension(peer): Extension<Peer>,
    name: Result<Path<String>, PathRejection>,
    body: Bytes,
) -> Answer<Accepted> {
    let Path(name) = name?;
    peer.require(Right::Send, &name)?;

    let message = json_of(&body)?;
    api.messaging.queue(&name)?.send(&message).await?;
    Ok(accepted())
}

pub(super) async fn receive(
    State(api): Shared,
    Extension(peer): Extension<Peer>,
    name: Result<Path<String>, PathRejection>,
) -> Result<Response, Problem> {
    let Path(name) = name?;
    peer.require(Right::Receive, &name)?;
    let slot = StreamSlot::take(&api)?;

    let receiver = api.messaging.queue::<IgnoredAny>(&name)?.receive()?;
    let batches = Arc::new(Batches::default());
    lock(&api.unacknowledged.0).insert(name, Arc::downgrade(&batches));

    Ok(slot.send(peer, receiver.map(move |batch| batches.keep(batch)).boxed()))
}

pub(super) async fn acknowledge(
    State(api): Shared,
    Extension(peer): Extension<Peer>,
    path: Result<Path<(String, String)>, PathRejection>,
) -> Answer<Accepted> {
    let Path((name, receipt)) = path?;
    peer.require(Right::Receive, &name)?;

    let batches = lock(&api.unacknowledged.0).get(&name).and_then(Weak::upgrade);
    let batch = batches.and_then(|batches| batches.take(&receipt)).ok_or_else(|| {
        let message = "no batch waits with this receipt: it is acknowledged already, or its messages come again";
        Problem::new(StatusCode::NOT_FOUND, "not-found", message)
    })?;
    batch.ack();
    Ok(accepted())
}

impl Batches {
    /// Keeps a batch, and returns its event.
    fn keep(&self, batch: Batch<IgnoredAny>) -> Event {
        let messages = batch.messages().iter().map(|message| {
            let (value, base64) = value_or_base64(message.json.as_bytes(), false);
            QueueMessage { id: message.id, value, base64 }
        });
        let described = QueueBatch {
            receipt: format!("{:016x}", random_id()),
            from: batch.sender().to_string(),
            messages: messages.collect(),
        };

        let event = Event::new("batch", &described);
        lock(&self.0).insert(batch.sender(), (described.receipt, batch));
        event
    }

    fn take(&self, receipt: &str) -> Option<Batch<IgnoredAny>> {
        let mut all = lock(&self.0);
        let (_, (_, batch)) = all.extract_if(.., |_, (known, _)| known == receipt).next()?;
        Some(batch)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
