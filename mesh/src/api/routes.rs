//! The paths of the API.
//!
//! | method | path | answer |
//! |---|---|---|
//! | GET | `/v1/status` | the mesh as this board sees it |
//! | GET | `/v1/nodes` | every member |
//! | GET | `/v1/why/{object}` | everything known about one member or service |
//! | GET | `/v1/ping/{node}` | the path to one member, and one round trip |
//! | GET | `/v1/events`, `?follow=true` | the events so far, one JSON value on each line; with `follow`, also
//! new ones |
//! | GET | `/v1/version` | the version of the running board |
//! | GET | `/v1/revocations` | the revoked tickets and boards: `ticket ID` or `node ID` |
//! | GET | `/v1/instances` | every instance of every service |
//! | GET | `/v1/details`, `?service=NAME` | the containers and the uptime of each instance, as its board tells them |
//! | GET | `/v1/telemetry` | the newest values of all boards and services |
//! | GET | `/v1/telemetry/history`, `?board=NAME` or `?service=NAME` | their past |
//! | GET | `/v1/resolve/{service}` | where a service can be reached |
//! | GET | `/v1/states/{service}` | the states that boards keep |
//! | GET | `/v1/moves` | the moves that would spread the services better |
//! | GET | `/v1/routes` | each port of each service, and how this board spreads its clients |
//! | POST | `/v1/order` | gives an order: the body is an encoded `SignedOrder` |
//! | POST | `/v1/image` | takes in the container image in an archive or folder of this board: the body is its path |
//! | POST | `/v1/files` | packs a file or folder of this board for a volume: the body is its path |
//! | POST | `/v1/pull` | downloads an image; one JSON line for each step |
//! | POST | `/v1/data` | lists or removes data that is set aside, or describes that of a service: the body is a `DataTask` as JSON |
//! | GET, POST | `/v1/updates` | the rollouts; the body of a POST is an `updates::Request` as JSON |
//! | POST | `/v1/leave`, `?force=true` | leaves the mesh when the others can do without this board, or at
//! once; the daemon stops |
//! | POST | `/v1/remote/{node}` | upgrades the connection to a stream for one remote command |
//! | GET, POST | `/v1/alerts`, `/v1/alerts/test?all=true` | the targets of alerts; the same after a test message to each |
//! | POST | `/v1/jobs/pull/{service}` | for the job of `pull --schedule`: tries newer images; the answer is a sentence |
//! | POST | `/v1/revoke` | spreads the body, an encoded `Signed<Revocation>` |
//! | POST | `/v1/publish/{topic}` | publishes the body to every member |
//!
//! The module `mesh::http` has the routes for topics, queues, maps and leaders.
//! [`clusters`] has the routes of a federation, and [`clients`] the differences for clients. Errors are `{"code", "message"}` as `application/problem+json`.

mod alerts;
pub(super) mod clients;
pub(super) mod clusters;
mod events;
mod images;
mod jobs;
mod telemetry;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::rejection::BytesRejection;
use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use hedgerow_core::base::bounded::{Blob, Text};
use hedgerow_core::base::codec;
use hedgerow_core::interface::io::{Command, Reply};
use hedgerow_core::parts::failover::orders::ORDER_TIME_MAX;
use hedgerow_core::service::containers::CONTAINERS_BYTES_MAX;
use hedgerow_core::service::order::ORDER_BYTES_MAX;
use hedgerow_core::trust::record::Name;
use hedgerow_core::wire::gossip::PUBLICATION_BYTES_MAX;
use hedgerow_core::words::plain;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::problem::Problem;
use super::schema::ExtendedVersion;
use crate::agent::Client as NodeClient;
use crate::updates;

/// The largest body of a request, bytes. The largest publication and every revocation fit.
const BODY_BYTES_MAX: usize = PUBLICATION_BYTES_MAX;
/// The largest order with its signature and credential, bytes.
const SIGNED_ORDER_BYTES_MAX: usize = ORDER_BYTES_MAX + 8 * 1024;
/// The longest time from the header of a request to the start of its answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for `remote`, which may dial the other board first, and for a test of the alerts.
const REMOTE_TIMEOUT: Duration = Duration::from_secs(40);
/// The timeout for orders and `leave`, which wait while a service stops or gets an image. The node times out earlier.
const ORDER_TIMEOUT: Duration = ORDER_TIME_MAX.saturating_add(ANSWER_TIMEOUT);
/// The timeout for `image` and `files`: many gigabytes on a slow disk.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(3600);
/// The longest path of an image, bytes.
const PATH_BYTES_MAX: usize = 4096;
/// How long a board that leaves by force waits until its services have moved to their standbys.
const HAND_OVER_MAX: Duration = Duration::from_secs(6);
/// The paths whose answers may take long.
const ORDER: &str = "/v1/order";
const LEAVE: &str = "/v1/leave";
const IMAGE: &str = "/v1/image";
const FILES: &str = "/v1/files";
const DATA: &str = "/v1/data";
const UPDATES: &str = "/v1/updates";
/// The largest request about updates, bytes: all metadata, quoted as JSON.
const UPDATE_BYTES_MAX: usize = 3 * hedgerow_updates::METADATA_BYTES_MAX;
/// The maximum number of streams of events at once, so that streams cannot use up all connections.
const FOLLOWERS_MAX: usize = 16;

#[derive(Clone)]
struct Board {
    node: NodeClient,
    /// Whether the client is a service.
    for_services: bool,
    stopped: watch::Receiver<bool>,
    followers: Arc<Semaphore>,
}

impl Board {
    /// Fails with this message if the caller is a service.
    fn refuse_services(&self, message: &str) -> Result<(), Problem> {
        if self.for_services { Err(Problem::not_for_services(message)) } else { Ok(()) }
    }
}

/// The routes for `node`, for services or for all other clients. Streams end when `stopped` is true.
pub(super) fn router(
    node: NodeClient,
    stopped: watch::Receiver<bool>,
    for_services: bool,
) -> Router {
    let followers = Arc::new(Semaphore::new(FOLLOWERS_MAX));
    let board = Board { node, for_services, stopped, followers };
    Router::new()
        .route("/v1/status", get(status))
        .route("/v1/nodes", get(nodes))
        .route("/v1/why/{object}", get(why))
        .route("/v1/ping/{node}", get(ping))
        .route("/v1/events", get(events::events))
        .route("/v1/version", get(version))
        .route("/v1/revocations", get(revocations))
        .route("/v1/instances", get(instances))
        .route("/v1/details", get(details))
        .route("/v1/telemetry", get(telemetry::current))
        .route("/v1/telemetry/history", get(telemetry::history))
        .route("/v1/resolve/{service}", get(resolve))
        .route("/v1/states/{service}", get(states))
        .route("/v1/moves", get(moves))
        .route("/v1/routes", get(routes))
        .route(ORDER, post(order).layer(DefaultBodyLimit::max(SIGNED_ORDER_BYTES_MAX)))
        .route(IMAGE, post(images::image).layer(DefaultBodyLimit::max(PATH_BYTES_MAX)))
        .route(FILES, post(images::files).layer(DefaultBodyLimit::max(PATH_BYTES_MAX)))
        .route("/v1/pull", post(images::pull).layer(DefaultBodyLimit::max(CONTAINERS_BYTES_MAX)))
        .route(UPDATES, get(rollouts).post(update).layer(DefaultBodyLimit::max(UPDATE_BYTES_MAX)))
        .route(DATA, post(data).layer(DefaultBodyLimit::max(CONTAINERS_BYTES_MAX)))
        .route(LEAVE, post(leave))
        .route("/v1/remote/{node}", post(remote))
        .route("/v1/alerts", get(alerts::list))
        .route(alerts::TEST, post(alerts::test))
        .route("/v1/jobs/pull/{service}", post(jobs::pull))
        .route("/v1/revoke", post(revoke))
        .route("/v1/publish/{topic}", post(publish))
        .fallback(no_such_path)
        .method_not_allowed_fallback(no_such_method)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::from_fn(with_timeout))
        .with_state(board)
}

async fn with_timeout(request: Request, next: Next) -> Response {
    let wait = match request.uri().path() {
        path if path.starts_with("/v1/remote/") || path == alerts::TEST => REMOTE_TIMEOUT,
        ORDER | LEAVE => ORDER_TIMEOUT,
        IMAGE | FILES | DATA | UPDATES => IMPORT_TIMEOUT,
        path if path.starts_with("/v1/jobs/") => IMPORT_TIMEOUT,
        _ => ANSWER_TIMEOUT,
    };
    timeout(wait, next.run(request)).await.unwrap_or_else(|_| {
        let message = "the board has not answered in time; its disk may hang, look at its log";
        Problem::new(StatusCode::GATEWAY_TIMEOUT, "timeout", message).into_response()
    })
}

async fn status(State(board): State<Board>) -> Result<Response, Problem> {
    answer(&board.node.extended_status().await?)
}

async fn instances(State(board): State<Board>) -> Result<Response, Problem> {
    answer(&board.node.instances().await?)
}

#[derive(Deserialize)]
struct OfService {
    service: Option<String>,
    /// Wait for the first answer of a board, even if it is slow.
    #[serde(default)]
    first: bool,
}

async fn details(
    State(board): State<Board>,
    Query(OfService { service, first }): Query<OfService>,
) -> Result<Response, Problem> {
    board.refuse_services("a service may not list the containers of others")?;
    if first {
        return answer(&board.node.first_details(service.as_deref()).await?);
    }
    answer(&board.node.details(service.as_deref()).await?)
}

async fn resolve(
    State(board): State<Board>,
    Path(service): Path<String>,
) -> Result<Response, Problem> {
    match ask(&board, Command::Resolve(service_name(&service)?)).await? {
        Reply::Resolved(view) => answer(&view),
        _ => Err(Problem::bug()),
    }
}

async fn states(
    State(board): State<Board>,
    Path(service): Path<String>,
) -> Result<Response, Problem> {
    answer(&board.node.extended_states(service_name(&service)?).await?)
}

async fn moves(State(board): State<Board>) -> Result<Response, Problem> {
    match ask(&board, Command::PlanMoves).await? {
        Reply::Moves(moves) => answer(&moves),
        _ => Err(Problem::bug()),
    }
}

async fn routes(State(board): State<Board>) -> Result<Response, Problem> {
    answer(&board.node.routes().await?)
}

fn service_name(text: &str) -> Result<Name, Problem> {
    Name::try_from(text).map_err(|over| {
        Problem::bad_request("name-too-long", format!("the service's name: {over}"))
    })
}

async fn order(
    State(board): State<Board>,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Problem> {
    let order = codec::decode(&body_bytes(body, SIGNED_ORDER_BYTES_MAX)?).map_err(|error| {
        Problem::bad_request("not-an-order", format!("the body is not an order: {error}"))
    })?;
    done(ask(&board, Command::Order(Box::new(order))).await?)
}

async fn nodes(State(board): State<Board>) -> Result<Response, Problem> {
    answer(&board.node.extended_nodes().await?)
}

async fn why(State(board): State<Board>, Path(object): Path<String>) -> Result<Response, Problem> {
    let object = Text::try_from(object.as_str()).map_err(|over| {
        Problem::bad_request("object-too-long", format!("the object's name: {over}"))
    })?;
    answer(&board.node.why(object).await?)
}

async fn ping(State(board): State<Board>, Path(node): Path<String>) -> Result<Response, Problem> {
    answer(&board.node.ping(&node).await?)
}

async fn revocations(State(board): State<Board>) -> Result<Response, Problem> {
    match ask(&board, Command::Revocations).await? {
        Reply::Revocations(list) => answer(&list),
        _ => Err(Problem::bug()),
    }
}

async fn version() -> Result<Response, Problem> {
    answer(&ExtendedVersion::of_this())
}

async fn rollouts(State(board): State<Board>) -> Result<Response, Problem> {
    ask_updater(&board.node, updates::Request::Status).await
}

async fn update(
    State(board): State<Board>,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Problem> {
    let request = serde_json::from_slice(&body_bytes(body, UPDATE_BYTES_MAX)?)
        .map_err(|error| Problem::bad_request("bad-body", error.to_string()))?;
    if board.for_services && matches!(request, updates::Request::Import { .. }) {
        let message = "a service may not make its board read files: run the command yourself";
        return Err(Problem::not_for_services(message));
    }
    ask_updater(&board.node, request).await
}

async fn data(
    State(board): State<Board>,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Problem> {
    let message = "a service may not list or remove data: run `hedgerow prune` yourself";
    board.refuse_services(message)?;
    let task = serde_json::from_slice(&body_bytes(body, CONTAINERS_BYTES_MAX)?)
        .map_err(|error| Problem::bad_request("bad-body", error.to_string()))?;
    let json = board.node.data(task).await.map_err(crate::agent::AskError::from)?;
    answer(&serde_json::from_slice::<Value>(&json).map_err(|_| Problem::bug())?)
}

async fn ask_updater(node: &NodeClient, request: updates::Request) -> Result<Response, Problem> {
    let status = node.updates().ask(request).await;
    answer(&status.map_err(|why| Problem::new(StatusCode::CONFLICT, "update", why))?)
}

#[derive(Deserialize)]
struct Force {
    #[serde(default)]
    force: bool,
}

async fn leave(
    State(board): State<Board>,
    Query(Force { force }): Query<Force>,
) -> Result<Response, Problem> {
    let message = "a service may not make its board leave: run `hedgerow leave` yourself";
    board.refuse_services(message)?;
    if force {
        // It does not matter if a service has no standby: the operator wants to leave by force.
        board.node.hand_over(HAND_OVER_MAX).await;
    } else {
        board.node.check_outboxes_are_empty().await?;
    }
    done(ask(&board, Command::Leave { force }).await?)
}

async fn remote(
    State(board): State<Board>,
    Path(node): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    if board.for_services
        && super::remote::reader_job(&board.node, request.headers()).await.is_none()
    {
        let message = "a service may not give commands to boards";
        return Err(Problem::not_for_services(message));
    }
    super::remote::upgrade(&board.node, &node, request).await
}

async fn revoke(
    State(board): State<Board>,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Problem> {
    let signed = codec::decode(&body_bytes(body, BODY_BYTES_MAX)?).map_err(|error| {
        Problem::bad_request("not-a-revocation", format!("the body is not a revocation: {error}"))
    })?;
    done(ask(&board, Command::Revoke(signed)).await?)
}

async fn publish(
    State(board): State<Board>,
    Path(topic): Path<String>,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Problem> {
    if board.for_services && topic == crate::agent::ALERTS_TOPIC {
        return Err(alerts::not_for_services());
    }
    let too_long = |over| Problem::bad_request("topic-too-long", format!("the topic: {over}"));
    let topic = Text::try_from(topic.as_str()).map_err(too_long)?;
    let body = Blob::try_from(body_bytes(body, BODY_BYTES_MAX)?.to_vec()).map_err(|over| {
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", format!("bytes: {over}"))
    })?;
    done(ask(&board, Command::Publish { topic, body }).await?)
}

async fn no_such_path() -> Problem {
    Problem::new(StatusCode::NOT_FOUND, "no-such-path", "there is no such path; see /v1/status")
}

pub(crate) async fn no_such_method() -> Problem {
    Problem::new(
        StatusCode::METHOD_NOT_ALLOWED,
        "no-such-method",
        "this path exists, but not with this method",
    )
}

async fn ask(board: &Board, command: Command) -> Result<Reply, Problem> {
    Ok(board.node.answer(command).await?)
}

fn done(reply: Reply) -> Result<Response, Problem> {
    match reply {
        Reply::Done => answer(&json!({"done": true})),
        _ => Err(Problem::bug()),
    }
}

fn body_bytes(body: Result<Bytes, BytesRejection>, bytes_max: usize) -> Result<Bytes, Problem> {
    body.map_err(|rejection| match rejection.status() {
        StatusCode::PAYLOAD_TOO_LARGE => {
            let message = format!("the body exceeds {bytes_max} bytes");
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", message)
        }
        status => Problem::new(status, "bad-body", rejection.body_text()),
    })
}

fn answer<T: Serialize>(value: &T) -> Result<Response, Problem> {
    let body = clean(value).to_string();
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

/// Removes control characters from texts of other boards. Every answer passes here.
fn clean<T: Serialize>(value: &T) -> Value {
    let mut value = serde_json::to_value(value).unwrap_or_default();
    clean_all(&mut value);
    value
}

fn clean_all(value: &mut Value) {
    match value {
        Value::String(text) => *text = plain::clean(text),
        Value::Array(items) => items.iter_mut().for_each(clean_all),
        Value::Object(fields) => fields.values_mut().for_each(clean_all),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn ndjson(body: Body) -> Response {
    ([(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_has_no_character_that_a_terminal_would_obey() {
        assert_eq!(clean(&json!({"a": ["\u{7}b"], "c": 1})), json!({"a": ["b"], "c": 1}));
    }
}
