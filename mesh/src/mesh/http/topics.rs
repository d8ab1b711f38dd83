//! `/v1/topics`.

use axum::Extension;
use axum::body::Bytes;
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use futures::stream::{self, StreamExt as _};
use hedgerow_core::service::containers::Right;

use super::events::{Event, StreamSlot};
use super::{Answer, Api, Shared, accepted, json_of, value_or_base64};
use crate::agent::ALERTS_TOPIC;
use crate::api::schema::messaging::{
    Accepted, Lagged, PublishQuery, RAW_BYTES, SubscribeQuery, TopicMessage,
};
use crate::api::{Peer, Problem};
use crate::mesh::{Heard, Raw, Subscriber, Topic};

pub(super) async fn publish(
    State(api): Shared,
    Extension(peer): Extension<Peer>,
    name: Result<Path<String>, PathRejection>,
    query: Result<Query<PublishQuery>, QueryRejection>,
    headers: HeaderMap,
    body: Bytes,
) -> Answer<Accepted> {
    let Path(name) = name?;
    let topic = topic_to_publish(&api, &peer, &name)?;
    if name.split(':').any(|part| part == "*") {
        let message = "only a subscription can have `*` as a part: name one topic".to_owned();
        return Err(Problem::bad_request("bad-name", message));
    }

    let media_type = headers.get(header::CONTENT_TYPE).map(|value| value.as_bytes());
    if !media_type.is_some_and(|it| it.to_ascii_lowercase().starts_with(RAW_BYTES.as_bytes())) {
        json_of(&body)?;
    }

    let message = Raw(body.into());
    if query?.retain {
        topic.publish_retained(&message).await?;
    } else {
        topic.publish(&message).await?;
    }
    Ok(accepted())
}

pub(super) async fn clear_retained(
    State(api): Shared,
    Extension(peer): Extension<Peer>,
    name: Result<Path<String>, PathRejection>,
) -> Answer<Accepted> {
    topic_to_publish(&api, &peer, &name?)?.clear_retained().await?;
    Ok(accepted())
}

fn topic_to_publish(api: &Api, peer: &Peer, name: &str) -> Result<Topic<Raw>, Problem> {
    peer.require(Right::Publish, name)?;
    if name == ALERTS_TOPIC {
        let message = "the boards use this topic for their alerts: choose another one";
        return Err(Problem::new(StatusCode::FORBIDDEN, "not-allowed", message));
    }
    Ok(api.messaging.topic(name)?)
}

pub(super) async fn subscribe(
    State(api): Shared,
    Extension(peer): Extension<Peer>,
    pattern: Result<Path<String>, PathRejection>,
    query: Result<Query<SubscribeQuery>, QueryRejection>,
) -> Result<Response, Problem> {
    let (Path(pattern), is_raw) = (pattern?, query?.raw);
    peer.require(Right::Subscribe, &pattern)?;
    let slot = StreamSlot::take(&api)?;

    // The publisher may be another program on this board.
    let subscriber = api.messaging.topic::<Raw>(&pattern)?.subscribe_all();
    let events = stream::unfold(subscriber, move |mut subscriber| async move {
        Some((next_event(&mut subscriber, is_raw).await?, subscriber))
    });
    Ok(slot.send(peer, events.boxed()))
}

async fn next_event(subscriber: &mut Subscriber<Raw>, is_raw: bool) -> Option<Event> {
    loop {
        match subscriber.next().await? {
            // A pattern may match the topic of the alerts, which services must not read.
            Heard::Message(..) if subscriber.topic() == ALERTS_TOPIC => {}
            Heard::Message(from, Raw(bytes)) => {
                let (value, base64) = value_or_base64(&bytes, is_raw);
                let message = TopicMessage {
                    topic: subscriber.topic().to_owned(),
                    from: from.to_string(),
                    retained: subscriber.is_retained(),
                    value,
                    base64,
                };
                return Some(Event::new("message", &message));
            }
            Heard::Lagged(missed) => return Some(Event::new("lagged", &Lagged { missed })),
            // Any bytes are a `Raw`.
            Heard::Garbled(..) => {}
        }
    }
}
