//! `GET /v1/stream`: the topics that a caller chooses, as server-sent events.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use aide::axum::ApiRouter;
use aide::axum::routing::get_with;
use axum::Extension;
use axum::body::{Body, Bytes};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures::{StreamExt as _, stream};
use hedgerow::control::schema::{Readings, Telemetry};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use super::feed::{Feed, TelemetryUpdate, frame};
use super::guard::EVENT_STREAM;
use super::openapi::answers_with;
use super::problem::{Problem, Query};
use crate::base::context::Context;

const TOPICS_MAX: usize = 64;
/// A comment after this time keeps proxies from closing a quiet stream, and shows whether its reader has gone.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
const EVENTS: &str = "Server-sent events with JSON as data. `status`: as `/v1/status`, at once, after each change, and \
    at least every 5 s. `event`: one item of `/v1/events`. `telemetry`: as `/v1/telemetry`, every 2 s. \
    `telemetry:BOARD:METRIC`: `{value}` or `{missing}`. `error`: `{code, message}` while the board does not answer.";

#[derive(Deserialize, JsonSchema)]
struct StreamQuery {
    /// With commas: `status`, `events`, `telemetry`, or `telemetry:BOARD:METRIC`, where `*` means all. Default: `status,events`.
    #[schemars(regex(
        pattern = r"^(status|events|telemetry(:[^:,]+:[^:,]+)?)(,(status|events|telemetry(:[^:,]+:[^:,]+)?)){0,63}$"
    ))]
    topics: Option<String>,
}

#[derive(Default)]
struct Topics {
    status: bool,
    events: bool,
    telemetry: bool,
    /// Boards and metrics.
    metrics: Vec<(String, String)>,
}

pub(super) fn routes() -> ApiRouter<Context> {
    let described = get_with(open, |it| {
        answers_with(
            it.summary("Follow the status, the events and the figures"),
            EVENT_STREAM,
            EVENTS,
        )
    });
    ApiRouter::new().api_route("/v1/stream", described)
}

async fn open(
    Extension(feed): Extension<Arc<Feed>>,
    Query(query): Query<StreamQuery>,
) -> Result<Response, Problem> {
    let topics = Topics::parse(query.topics.as_deref().unwrap_or("status,events"))?;
    let mut sources = Vec::new();
    sources.extend(topics.status.then(|| feed.status()));
    sources.extend(topics.events.then(|| feed.events()));
    if topics.telemetry || !topics.metrics.is_empty() {
        sources.push(feed.telemetry().map(move |it| Ok(topics.choose(&*it?))).boxed());
    }
    // Only the first topic reports errors: a board that is too old for telemetry still answers.
    let frames = sources.into_iter().enumerate().map(|(index, source)| {
        source.filter_map(move |it| {
            ready(it.map_or_else(|error| (index == 0).then_some(error), Some))
        })
    });
    let comments = stream::unfold(Duration::ZERO, |pause| async move {
        tokio::time::sleep(pause).await;
        Some((Bytes::from_static(b":\n\n"), KEEP_ALIVE))
    });
    let all = stream::select(stream::select_all(frames), comments).map(Ok::<_, Infallible>);
    Ok(([(header::CONTENT_TYPE, EVENT_STREAM)], Body::from_stream(all)).into_response())
}

impl Topics {
    fn parse(list: &str) -> Result<Self, Problem> {
        let refuse = |message| Err(Problem::new(StatusCode::BAD_REQUEST, "bad-query", message));
        if list.split(',').count() > TOPICS_MAX {
            return refuse(format!("a stream has at most {TOPICS_MAX} topics"));
        }
        let mut topics = Self::default();
        for topic in list.split(',') {
            match topic.split(':').collect::<Vec<_>>()[..] {
                ["status"] => topics.status = true,
                ["events"] => topics.events = true,
                ["telemetry"] => topics.telemetry = true,
                ["telemetry", board, metric] if !board.is_empty() && !metric.is_empty() => {
                    topics.metrics.push((board.to_owned(), metric.to_owned()));
                }
                _ => {
                    return refuse(format!(
                        "there is no topic {topic:?}: choose status, events, telemetry or \
                         telemetry:BOARD:METRIC"
                    ));
                }
            }
        }
        Ok(topics)
    }

    /// The events for one answer about telemetry.
    fn choose(&self, update: &TelemetryUpdate) -> Bytes {
        if self.metrics.is_empty() {
            return update.frame.clone();
        }
        let full = self.telemetry.then(|| update.frame.clone());
        let boards = update.telemetry.boards.iter().flat_map(|it| {
            self.of_board(&it.name, &it.node.to_string(), it.stale.as_ref(), || it.topics())
        });
        let services =
            self.of_board(Telemetry::MESH, "", None, || update.telemetry.service_topics());
        full.into_iter().chain(boards).chain(services).collect::<Vec<_>>().concat().into()
    }

    fn of_board(
        &self,
        name: &str,
        id: &str,
        stale: Option<&String>,
        readings: impl FnOnce() -> Readings,
    ) -> Vec<Bytes> {
        let chosen = self.metrics.iter().filter(|(it, _)| ["*", name, id].contains(&&**it));
        let chosen: Vec<_> = chosen.collect();
        let readings = if chosen.is_empty() { Readings::default() } else { readings() };
        let all = || readings.values.keys().chain(readings.missing.keys());
        let mut wanted = std::collections::BTreeSet::new();
        for (board, metric) in chosen {
            match metric.as_str() {
                "*" => wanted.extend(all()),
                // Most boards do not run a given instance, and the services have no metric of a board.
                _ if board == "*" && (metric.contains('/') || id.is_empty()) => {
                    wanted.extend(all().find(|it| *it == metric));
                }
                _ => wanted.extend([metric]),
            }
        }
        let event = |metric: &String| {
            let data = match (stale, readings.values.get(metric)) {
                (Some(why), _) => json!({"missing": why}),
                (None, Some(value)) => json!({"value": value}),
                (None, None) => {
                    let why = readings.missing.get(metric).map(String::as_str);
                    json!({"missing": why.unwrap_or("this board has no such metric")})
                }
            };
            frame(&format!("telemetry:{name}:{metric}"), &data)
        };
        wanted.into_iter().map(event).collect()
    }
}
