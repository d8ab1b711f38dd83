//! Server-sent events. Each event has a name, and one line of JSON as its data.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures::stream::{self, BoxStream, StreamExt as _};
use serde::Serialize;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use super::Api;
use crate::api::{MESSAGING_STREAMS_MAX, Peer, Problem};

/// A quiet stream gets a comment after this time. So both ends notice a dead connection, and no proxy closes it.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
const COMMENT: &str = ":\n\n";

/// The text of one event.
pub(super) struct Event(String);

/// The right to one open stream.
pub(super) struct StreamSlot(OwnedSemaphorePermit);

impl Event {
    pub(super) fn new(name: &'static str, data: &impl Serialize) -> Self {
        let data = serde_json::to_string(data).expect("all keys are texts");
        // A line break would end the data. In JSON, it can only stand between two tokens, where a space means the same.
        Self(format!("event: {name}\ndata: {}\n\n", data.replace(['\r', '\n'], " ")))
    }

    pub(super) fn error(problem: impl Into<Problem>) -> Self {
        Self::new("error", &problem.into().body)
    }
}

impl StreamSlot {
    /// Call this first, so that a refused stream has no effect.
    pub(super) fn take(api: &Api) -> Result<Self, Problem> {
        api.streams.clone().try_acquire_owned().map(Self).map_err(|_| {
            let message =
                format!("this board has {MESSAGING_STREAMS_MAX} open streams: close one of them");
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "too-many-streams", message)
        })
    }

    /// Sends the events until they end, the peer closes the connection, or the server stops. Then `events` is dropped.
    pub(super) fn send(self, peer: Peer, events: BoxStream<'static, Event>) -> Response {
        let texts = stream::unfold((events, self.0), async |(mut events, slot)| {
            let text = match timeout(KEEP_ALIVE, events.next()).await {
                Ok(event) => event?.0,
                Err(_) => COMMENT.to_owned(),
            };
            Some((text, (events, slot)))
        });

        // Some clients show nothing, not even the header, before the first bytes of the body.
        let texts = stream::iter([COMMENT.to_owned()]).chain(texts).take_until(peer.stopped());
        let body = Body::from_stream(texts.map(Ok::<_, Infallible>));
        ([(header::CONTENT_TYPE, "text/event-stream")], body).into_response()
    }
}
