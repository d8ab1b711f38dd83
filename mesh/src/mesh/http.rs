//! Topics, queues, maps and leaders over HTTP, for programs in any language. `docs/reference/messaging-api.md` lists the routes.
//!
//! The control socket serves these routes beside its own, and the socket for containers serves nothing else. Each handler
//! first asks its [`Peer`](crate::api::Peer) for the one right that it needs. Values keep their text: unlike the other answers
//! of the API, they are not cleaned for terminals.

mod errors;
mod events;
mod leaders;
mod maps;
mod queues;
mod topics;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::{get, post};
use data_encoding::BASE64;
use hedgerow_core::base::promises::Preset;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::messaging::{Messaging, leader_lease};
use crate::agent::Node;
use crate::api::schema::messaging::{Accepted, BODY_BYTES_MAX, Json};
use crate::api::{Control, MESSAGING_REQUESTS_MAX, MESSAGING_STREAMS_MAX, Problem, no_such_method};
use crate::board::home::Home;
use crate::federation::Federation;

/// The longest time for the body of a request.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time from there to the start of the answer. The calls of a map give up earlier.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a daemon that stops waits for the end of its leaderships. After a restart, the next agent must renew the leases
/// of the services in time.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// The control socket of the `hedgerow` daemon, with the topics, queues, maps and leaders of its node.
#[doc(hidden)]
#[derive(Debug)]
pub struct DaemonControl {
    control: Control,
    messaging: Messaging,
}

/// What all handlers share.
struct Api {
    messaging: Messaging,
    requests: Semaphore,
    streams: Arc<Semaphore>,
    lists: Arc<Semaphore>,
    unacknowledged: queues::Unacknowledged,
}

type Shared = State<Arc<Api>>;
type Answer<T> = Result<axum::Json<T>, Problem>;

impl DaemonControl {
    /// Serves `node` on the socket of the folder, and resumes its outboxes. Call this once for a node.
    ///
    /// # Errors
    /// The socket cannot be created.
    pub fn start(
        home: &Home,
        node: &Node,
        preset: Preset,
        federation: &Federation,
    ) -> io::Result<Self> {
        let messaging = Messaging::new(node.client(), node.id(), home.path(), leader_lease(preset));
        let control = serve(home, node, &messaging, federation)?;
        messaging.resume_queues();
        Ok(Self { control, messaging })
    }

    /// Ends the leaderships of this board, and waits for open requests. The node should still run.
    pub async fn stop(self) {
        let _in_time = timeout(STOP_TIMEOUT, self.messaging.prepare_stop()).await;
        self.control.stop().await;
    }
}

/// Starts the control socket of `node`, with the routes for its `messaging`.
pub(super) fn serve(
    home: &Home,
    node: &Node,
    messaging: &Messaging,
    federation: &Federation,
) -> io::Result<Control> {
    Control::start_all(home, node.client(), federation, router(messaging.clone()))
}

fn router(messaging: Messaging) -> Router {
    let api = Arc::new(Api {
        messaging,
        requests: Semaphore::new(MESSAGING_REQUESTS_MAX),
        streams: Arc::new(Semaphore::new(MESSAGING_STREAMS_MAX)),
        lists: Arc::new(Semaphore::new(maps::LISTS_MAX)),
        unacknowledged: queues::Unacknowledged::default(),
    });

    let of_topic = get(topics::subscribe).post(topics::publish).delete(topics::clear_retained);
    Router::new()
        .route("/v1/topics/{topic}", of_topic)
        .route("/v1/queues/{queue}", post(queues::send))
        .route("/v1/queues/{queue}/receive", post(queues::receive))
        .route("/v1/queues/{queue}/ack/{receipt}", post(queues::acknowledge))
        .route("/v1/maps/{map}", get(maps::list).post(maps::transact))
        .route("/v1/maps/{map}/{*key}", get(maps::get).put(maps::put).delete(maps::remove))
        .route("/v1/leaders/{name}", get(leaders::show).post(leaders::lead))
        .route("/v1/leaders/{name}/resign/{receipt}", post(leaders::resign))
        .method_not_allowed_fallback(no_such_method)
        .route_layer(middleware::from_fn_with_state(api.clone(), within_limits))
        .with_state(api)
}

/// Limits the number of requests, their size and their time. A stream counts as a request until it begins.
async fn within_limits(
    State(api): Shared,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let _slot = api.requests.try_acquire().map_err(|_| {
        let message = format!("{MESSAGING_REQUESTS_MAX} requests are under way: try again later");
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "busy", message)
    })?;

    let (head, body) = request.into_parts();
    let request = Request::from_parts(head, read_body(body).await?);

    timeout(ANSWER_TIMEOUT, next.run(request)).await.map_err(|_| {
        let message = "the board has not answered in time. The request may or may not take effect";
        Problem::new(StatusCode::GATEWAY_TIMEOUT, "unknown", message)
    })
}

async fn read_body(body: Body) -> Result<Body, Problem> {
    match timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes().into()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            let message = format!("the body exceeds {BODY_BYTES_MAX} bytes");
            Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", message))
        }
        Ok(Err(error)) => Err(Problem::bad_request("bad-body", error.to_string())),
        Err(_) => {
            let message = format!("the body has not arrived within {} s", BODY_TIMEOUT.as_secs());
            Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "too-slow", message))
        }
    }
}

/// The body of a request as one JSON value, whatever its media type says. `curl --data` names a wrong one.
fn json_of(body: &[u8]) -> Result<Json, Problem> {
    serde_json::from_slice(body).map_err(|error| {
        let message = format!(
            r#"the body is not JSON ({error}); a text needs double quotes, in a shell '"text"'"#
        );
        Problem::bad_request("not-json", message)
    })
}

/// The fields `value` and `base64` of a message. Exactly one is present.
fn value_or_base64(bytes: &[u8], is_raw: bool) -> (Option<Json>, Option<String>) {
    match serde_json::from_slice(bytes) {
        Ok(value) if !is_raw => (Some(value), None),
        _ => (None, Some(BASE64.encode(bytes))),
    }
}

fn accepted() -> axum::Json<Accepted> {
    axum::Json(Accepted { done: true })
}
