//! The routes that pass on what the board answers, and `/healthz`.

use std::collections::{BTreeMap, VecDeque};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use aide::OperationOutput;
use aide::axum::ApiRouter;
use aide::axum::routing::get_with;
use aide::generate::GenContext;
use aide::openapi::{Operation, Response as Described};
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use hedgerow::control::schema::{
    Detail, EventLine, ExtendedNodeView, ExtendedStatesView, ExtendedStatus, ExtendedVersion,
    InstanceView, MoveView, ResolvedView, RouteView, Telemetry, TelemetryHistory, WhyView,
};
use hedgerow::federation::Cluster;
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::feed::notable;
use super::problem::{Answer, Path, Problem, Query};
use crate::base::client::segment;
use crate::base::context::Context;
use crate::operations::clusters;

/// `/healthz` needs no token, so it asks the board at most once in this time.
const HEALTH_CACHE_TIME: Duration = Duration::from_secs(1);
const HEALTH_WAIT: Duration = Duration::from_secs(5);
const EVENTS_TAIL: u32 = 200;

/// The raw JSON of the board, so that unknown fields of a newer board are preserved. `T` provides the schema.
struct Relayed<T>(Box<RawValue>, PhantomData<fn() -> T>);

type View<T> = Result<Relayed<T>, Problem>;

/// The time and the result of the last check.
#[derive(Default)]
pub(super) struct Health(Mutex<Option<(Instant, bool)>>);

/// The board answers.
#[derive(Serialize, JsonSchema)]
struct Healthy {
    /// Always `ok`.
    status: &'static str,
}

#[derive(Deserialize, JsonSchema)]
struct Object {
    /// The name of a service or a board, or the beginning of a board's id.
    object: String,
}

#[derive(Deserialize, JsonSchema)]
struct Service {
    /// The name of the service.
    service: String,
}

#[derive(Deserialize, JsonSchema)]
struct OfService {
    /// Only the instances of this service.
    service: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
struct Past {
    /// The name or id of a board. Give this or `service`.
    board: Option<String>,
    /// The name of a service.
    service: Option<String>,
    /// One container of that service.
    container: Option<String>,
    /// How far back. Default: 3600.
    #[schemars(range(min = 1, max = 604_800))]
    seconds: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
struct Tail {
    /// The number of newest events. Default: 200.
    #[schemars(range(max = 4_294_967_295_u32))]
    tail: Option<u32>,
}

pub(super) fn routes() -> ApiRouter<Context> {
    [
        plain::<ExtendedStatus>("/v1/status", "The mesh: boards, services, and what is wrong"),
        plain::<Vec<ExtendedNodeView>>("/v1/nodes", "Every board"),
        plain::<Vec<InstanceView>>("/v1/instances", "Every instance of every service"),
        plain::<Vec<MoveView>>("/v1/moves", "The moves that would spread the services better"),
        plain::<hedgerow_updates::Status>("/v1/updates", "The rollouts"),
        plain::<ExtendedVersion>("/v1/version", "The version of the board"),
        plain::<Telemetry>("/v1/telemetry", "The newest figures of all boards and services"),
        plain::<Vec<RouteView>>("/v1/routes", "The targets of each port, with their shares"),
    ]
    .into_iter()
    .fold(ApiRouter::new(), ApiRouter::merge)
    .api_route(
        "/v1/clusters",
        get_with(clusters, |it| it.summary("The clusters of its federation")),
    )
    .api_route("/v1/details", get_with(details, |it| it.summary("Containers and uptimes")))
    .api_route("/v1/why/{object}", get_with(why, |it| it.summary("All about a board or service")))
    .api_route("/v1/resolve/{service}", get_with(resolve, |it| it.summary("Where a service is")))
    .api_route("/v1/states/{service}", get_with(states, |it| it.summary("Its older snapshots")))
    .api_route("/v1/telemetry/history", get_with(history, |it| it.summary("Past figures")))
    .api_route("/v1/events", get_with(events, |it| it.summary("Past events, oldest first")))
    .api_route("/healthz", get_with(health, |it| it.summary("Whether the board answers")))
}

/// A route without parameters.
fn plain<T: JsonSchema + 'static>(path: &'static str, summary: &str) -> ApiRouter<Context> {
    let handler =
        move |State(context): State<Context>| async move { relay::<T>(&context, path).await };
    ApiRouter::new().api_route(path, get_with(handler, |it| it.summary(summary)))
}

async fn relay<T>(context: &Context, path: &str) -> View<T> {
    Ok(Relayed(context.client().get(path).await?, PhantomData))
}

/// The list is empty outside of a federation.
async fn clusters(State(context): State<Context>) -> Answer<Vec<Cluster>> {
    match clusters::all(&context).await {
        Err(failure) if failure.code == "no-federation" => Ok(Json(Vec::new())),
        all => Ok(Json(all?)),
    }
}

async fn details(
    State(context): State<Context>,
    Query(of): Query<OfService>,
) -> View<BTreeMap<String, Detail>> {
    relay(&context, &with_query("/v1/details", &[("service", of.service)])).await
}

async fn why(State(context): State<Context>, Path(it): Path<Object>) -> View<WhyView> {
    relay(&context, &format!("/v1/why/{}", segment(&it.object))).await
}

async fn resolve(State(context): State<Context>, Path(it): Path<Service>) -> View<ResolvedView> {
    relay(&context, &format!("/v1/resolve/{}", segment(&it.service))).await
}

async fn states(
    State(context): State<Context>,
    Path(it): Path<Service>,
) -> View<ExtendedStatesView> {
    relay(&context, &format!("/v1/states/{}", segment(&it.service))).await
}

async fn history(
    State(context): State<Context>,
    Query(past): Query<Past>,
) -> View<TelemetryHistory> {
    let query = [
        ("board", past.board),
        ("service", past.service),
        ("container", past.container),
        ("seconds", past.seconds.map(|it| it.to_string())),
    ];
    relay(&context, &with_query("/v1/telemetry/history", &query)).await
}

async fn events(
    State(context): State<Context>,
    Query(it): Query<Tail>,
) -> Answer<VecDeque<EventLine>> {
    let (mut lines, mut last) =
        (context.client().stream("/v1/events?topics=false").await?, VecDeque::new());
    while let Some(line) = lines.next().await? {
        last.extend(notable(&line));
        if last.len() > it.tail.unwrap_or(EVENTS_TAIL) as usize {
            last.pop_front();
        }
    }
    Ok(Json(last))
}

async fn health(
    State(context): State<Context>,
    Extension(health): Extension<Arc<Health>>,
) -> Answer<Healthy> {
    let mut last = health.0.lock().await;
    if last.is_none_or(|(at, _)| at.elapsed() >= HEALTH_CACHE_TIME) {
        let answer = timeout(HEALTH_WAIT, context.client().get::<IgnoredAny>("/v1/nodes")).await;
        *last = Some((Instant::now(), matches!(answer, Ok(Ok(_)))));
    }
    // A caller without a token does not get the reason, which names paths.
    let no_answer =
        || Problem::new(StatusCode::SERVICE_UNAVAILABLE, "no-answer", "the board does not answer");
    last.is_some_and(|(_, answers)| answers)
        .then_some(Json(Healthy { status: "ok" }))
        .ok_or_else(no_answer)
}

fn with_query(path: &str, pairs: &[(&str, Option<String>)]) -> String {
    let pair =
        |(key, value): &(&str, Option<String>)| Some(format!("{key}={}", segment(value.as_ref()?)));
    format!("{path}?{}", pairs.iter().filter_map(pair).collect::<Vec<_>>().join("&"))
}

impl<T> IntoResponse for Relayed<T> {
    fn into_response(self) -> Response {
        Json(self.0).into_response()
    }
}

impl<T: JsonSchema> OperationOutput for Relayed<T> {
    type Inner = T;

    fn inferred_responses(
        context: &mut GenContext,
        operation: &mut Operation,
    ) -> Vec<(Option<u16>, Described)> {
        Json::<T>::inferred_responses(context, operation)
    }
}
