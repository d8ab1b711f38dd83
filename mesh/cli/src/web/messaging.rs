//! The routes for topics, queues, maps and leaders. The board handles them: this module describes them, and passes the bytes on.

use aide::axum::ApiRouter;
use aide::axum::routing::{get_with, post_with};
use aide::openapi::{MediaType, ReferenceOr};
use aide::transform::TransformOperation as Operation;
use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use hedgerow::control::schema::messaging::{
    Accepted, BODY_BYTES_MAX, GetQuery, LeaderView, ListQuery, MapEntry, MapTransaction,
    MapWritten, PublishQuery, PutQuery, RAW_BYTES, RemoveQuery, SubscribeQuery,
};
use schemars::JsonSchema;
use serde_json::Value;

use super::guard::EVENT_STREAM;
use super::openapi::{answers_with, text};
use super::problem::{Path, Problem, Query};
use crate::base::context::Context;

const NAME: &str = r"^[A-Za-z0-9_:-][A-Za-z0-9._:-]{0,62}$";

const TOPIC_EVENTS: &str = "Server-sent events with JSON as data. `message`: `{topic, from, retained}` with `value`, or with \
    `base64` for other bytes than JSON. `lagged`: `{missed}`, after a loss.";
const QUEUE_EVENTS: &str = "Server-sent events with JSON as data. `batch`: `{receipt, from, messages: [{id, value}]}`. The \
    next batch of that board follows the acknowledgement. Without one, the batch comes again.";
const MAP_EVENTS: &str = "The keys in their order. With `follow`, server-sent events: `put` with one key as data, and \
    `remove` with a key that lacks `value`.";
const LEADER_EVENTS: &str = "Server-sent events with JSON as data. `leading`: `{epoch, receipt, time_left_ms, until_ms}`, from the \
    election on, about ten times in each lease. `fenced`: `{epoch}`, at the end. `error`: `{code, message}`. After the \
    end of the stream, the lease expires.";

#[derive(JsonSchema)]
#[expect(dead_code, reason = "it only describes the path")]
struct Topic {
    /// Up to 128 bytes. In a subscription, `*` stands for any one part between colons.
    topic: String,
}

#[derive(JsonSchema)]
#[expect(dead_code, reason = "it only describes the path")]
struct Queue {
    /// The name of the queue.
    #[schemars(regex(pattern = NAME))]
    queue: String,
}

#[derive(JsonSchema)]
#[expect(dead_code, reason = "it only describes the path")]
struct Receipt {
    /// The field `receipt` of the event.
    receipt: String,
}

#[derive(JsonSchema)]
#[expect(dead_code, reason = "it only describes the path")]
struct Map {
    /// The name of the map.
    #[schemars(regex(pattern = NAME))]
    map: String,
}

#[derive(JsonSchema)]
#[expect(dead_code, reason = "it only describes the path")]
struct Key {
    /// Up to 256 bytes. It may contain slashes.
    key: String,
}

#[derive(JsonSchema)]
#[expect(dead_code, reason = "it only describes the path")]
struct Leadership {
    /// The name of the leadership.
    #[schemars(regex(pattern = NAME))]
    name: String,
}

/// Receiving and leading change the mesh, so they use `POST`, which needs the role `operate`.
pub(super) fn routes() -> ApiRouter<Context> {
    topics().merge(queues()).merge(maps()).merge(leaders())
}

fn topics() -> ApiRouter<Context> {
    let methods = get_with(relay, |it| {
        let it = about(it, "subscribe", "Receive the messages of a topic");
        answers_with(it.input::<(Path<Topic>, Query<SubscribeQuery>)>(), EVENT_STREAM, TOPIC_EVENTS)
    })
    .post_with(relay, |it| {
        about(it, "publish", "Publish a message: JSON, or any bytes")
            .input::<(Path<Topic>, Query<PublishQuery>, Json<Value>)>()
            .with(also_takes_bytes)
            .response::<200, Json<Accepted>>()
    })
    .delete_with(relay, |it| {
        about(it, "clear_retained", "Clear the message that this board retains on a topic")
            .input::<Path<Topic>>()
            .response::<200, Json<Accepted>>()
    });
    ApiRouter::new().api_route("/v1/topics/{topic}", methods)
}

fn queues() -> ApiRouter<Context> {
    let send = post_with(relay, |it| {
        about(it, "queue_send", "Store a message in the outbox of this board")
            .input::<(Path<Queue>, Json<Value>)>()
            .response::<200, Json<Accepted>>()
    });
    let receive = post_with(relay, |it| {
        let it = about(it, "queue_receive", "Make this board a receiver of a queue");
        answers_with(it.input::<Path<Queue>>(), EVENT_STREAM, QUEUE_EVENTS)
    });
    let acknowledge = post_with(relay, |it| {
        about(it, "queue_ack", "Let the sender delete a batch")
            .input::<(Path<Queue>, Path<Receipt>)>()
            .response::<200, Json<Accepted>>()
    });
    ApiRouter::new()
        .api_route("/v1/queues/{queue}", send)
        .api_route("/v1/queues/{queue}/receive", receive)
        .api_route("/v1/queues/{queue}/ack/{receipt}", acknowledge)
}

fn maps() -> ApiRouter<Context> {
    let of_map = get_with(relay, |it| {
        about(it, "map_list", "List or watch the keys with a prefix")
            .input::<(Path<Map>, Query<ListQuery>)>()
            .response_with::<200, Json<Vec<MapEntry>>, _>(|mut response| {
                response.inner().content.insert(EVENT_STREAM.to_owned(), text());
                response.description(MAP_EVENTS)
            })
    })
    .post_with(relay, |it| {
        about(it, "map_transact", "Change several keys, if they have the expected versions")
            .input::<(Path<Map>, Json<MapTransaction>)>()
            .response::<200, Json<MapWritten>>()
    });

    let of_key = get_with(relay, |it| {
        about(it, "map_get", "Read a key")
            .input::<(Path<Map>, Path<Key>, Query<GetQuery>)>()
            .response::<200, Json<MapEntry>>()
    })
    .put_with(relay, |it| {
        about(it, "map_put", "Set a key")
            .input::<(Path<Map>, Path<Key>, Query<PutQuery>, Json<Value>)>()
            .response::<200, Json<MapWritten>>()
    })
    .delete_with(relay, |it| {
        about(it, "map_remove", "Remove a key")
            .input::<(Path<Map>, Path<Key>, Query<RemoveQuery>)>()
            .response::<200, Json<MapWritten>>()
    });
    ApiRouter::new().api_route("/v1/maps/{map}", of_map).api_route("/v1/maps/{map}/{*key}", of_key)
}

fn leaders() -> ApiRouter<Context> {
    let methods = get_with(relay, |it| {
        about(it, "leader", "Who leads")
            .input::<Path<Leadership>>()
            .response::<200, Json<LeaderView>>()
    })
    .post_with(relay, |it| {
        let it = about(it, "lead", "Wait for the election, and lead while the stream is open");
        answers_with(it.input::<Path<Leadership>>(), EVENT_STREAM, LEADER_EVENTS)
    });
    let resign = post_with(relay, |it| {
        about(it, "resign", "Let the next candidate lead at once")
            .input::<(Path<Leadership>, Path<Receipt>)>()
            .response::<200, Json<Accepted>>()
    });
    ApiRouter::new()
        .api_route("/v1/leaders/{name}", methods)
        .api_route("/v1/leaders/{name}/resign/{receipt}", resign)
}

/// Passes on the method, the path, the media type and the body, but not the token.
async fn relay(State(context): State<Context>, request: Request) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let body = to_bytes(body, BODY_BYTES_MAX).await;
    let body =
        body.map_err(|it| Problem::new(StatusCode::BAD_REQUEST, "bad-body", it.to_string()))?;

    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    let mut forwarded = Request::builder().method(head.method).uri(path);
    if let Some(media_type) = head.headers.get(header::CONTENT_TYPE) {
        forwarded = forwarded.header(header::CONTENT_TYPE, media_type);
    }
    let (answer, body) = context.client().relay(forwarded, body.into()).await?.into_parts();

    // On TCP, errors are plain JSON, too.
    let is_stream = answer.headers.get(header::CONTENT_TYPE).is_some_and(|it| it == EVENT_STREAM);
    let media_type = if is_stream { EVENT_STREAM } else { "application/json" };
    Ok((answer.status, [(header::CONTENT_TYPE, media_type)], Body::new(body)).into_response())
}

fn about<'a>(operation: Operation<'a>, id: &str, summary: &str) -> Operation<'a> {
    operation.id(id).summary(summary).tag("messaging")
}

fn also_takes_bytes(mut operation: Operation<'_>) -> Operation<'_> {
    if let Some(ReferenceOr::Item(body)) = &mut operation.inner_mut().request_body {
        body.content.insert(RAW_BYTES.to_owned(), MediaType::default());
    }
    operation
}
