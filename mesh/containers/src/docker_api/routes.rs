//! The supported requests of the Docker API. All other requests are refused.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::Json;
use axum::body::Body;
use axum::extract::Query;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt as _, stream};
use serde::Deserialize;
use serde_json::{Value, json};

use super::filters::{CONTAINER_KEYS, EVENT_KEYS, FilterError, Filters, NETWORK_KEYS};
use super::json;
use super::stats::{self, Samples};
use super::view::{Entry, View, Views, changes, id};
use crate::supervisor_socket::AgentLink;

/// Clients list the containers, and then subscribe to events. A client that subscribes within this time also gets the
/// events since the list.
const REPLAY_WINDOW: Duration = Duration::from_secs(2);
/// The maximum number of refused requests that are logged.
const REFUSALS_MAX: usize = 16;
/// The maximum number of characters of a request in a message.
const CALL_CHARS_MAX: usize = 120;

/// The API of one container.
pub(super) struct Api {
    agent_link: Arc<AgentLink>,
    container: String,
    hostname: String,
    views: Views,
    /// The time and the view of the last list response.
    listed: Mutex<Option<(Instant, View)>>,
    refused: Mutex<BTreeSet<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Parameters {
    all: String,
    filters: String,
    until: String,
    stream: Option<String>,
    #[serde(rename = "one-shot")]
    one_shot: String,
}

impl Api {
    pub(super) fn new(
        agent_link: Arc<AgentLink>,
        container: String,
        hostname: String,
        views: Views,
    ) -> Self {
        Self {
            agent_link,
            container,
            hostname,
            views,
            listed: Mutex::default(),
            refused: Mutex::default(),
        }
    }

    pub(super) async fn answer(&self, method: &Method, uri: &Uri) -> Response {
        let mut response = match Query::try_from_uri(uri) {
            Ok(Query(query)) => self.route(method, uri.path(), &query).await.into_response(),
            Err(why) => error(StatusCode::BAD_REQUEST, &why.body_text()),
        };
        for (name, value) in [("api-version", json::API_VERSION), ("ostype", "linux")] {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }

    async fn route(
        &self,
        method: &Method,
        path: &str,
        query: &Parameters,
    ) -> Result<Response, FilterError> {
        if ![Method::GET, Method::HEAD].contains(method) {
            return Ok(self.refuse(method, path));
        }
        let value = match segments(path)[..] {
            ["_ping"] => return Ok("OK".into_response()),
            ["version"] => json::version(),
            ["info"] => json::info(&self.view().await),
            ["containers", "json"] => self.containers(query).await?,
            ["containers", name, part @ ("json" | "stats")] => match self
                .find(&self.view().await, name)
            {
                Some(entry) if part == "stats" => {
                    return Ok(self.stats(entry, query).await.unwrap_or_else(no_stats));
                }
                Some(entry) => json::details(entry),
                None => {
                    return Ok(error(StatusCode::NOT_FOUND, &format!("No such container: {name}")));
                }
            },
            ["events"] => return self.events(query).await,
            ["networks"] => networks(&self.view().await, query)?,
            ["networks", name] => match network(&self.view().await, name) {
                Some(network) => network,
                None => {
                    return Ok(error(StatusCode::NOT_FOUND, &format!("network {name} not found")));
                }
            },
            _ => return Ok(self.refuse(method, path)),
        };
        Ok(Json(value).into_response())
    }

    /// With Docker, the host name of a container is the start of its id, so programs inspect themselves by that name.
    fn find<'a>(&self, view: &'a [Entry], name: &str) -> Option<&'a Entry> {
        let is_own = |it: &&Entry| {
            it.description.labels.get("com.docker.compose.service") == Some(&self.container)
        };
        view.iter().find(is_own).filter(|_| name == self.hostname).or_else(|| find(view, name))
    }

    async fn view(&self) -> View {
        let mut views = self.views.clone();
        views.wait_for(Option::is_some).await.ok().and_then(|it| it.clone()).unwrap_or_default()
    }

    async fn containers(&self, query: &Parameters) -> Result<Value, FilterError> {
        let (filters, view) = (Filters::read(&query.filters, CONTAINER_KEYS)?, self.view().await);
        let wants_all = is_on(&query.all) || filters.has("status");
        let wanted = view.iter().filter(|it| wants_all || it.description.condition.runs);
        let list = wanted.filter(|it| filters.matches_container(it)).map(json::summary).collect();
        *self.listed.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), view));
        Ok(list)
    }

    /// None: the container cannot be measured.
    async fn stats(&self, entry: &Entry, query: &Parameters) -> Option<Response> {
        if !entry.description.condition.runs {
            return Some(Json(stats::empty(entry)).into_response());
        }
        let mut samples = Samples::new(self.agent_link.clone(), entry.clone());
        let first = samples.next().await?;
        if !query.stream.as_deref().is_none_or(is_on) {
            // A client needs two samples to compute the CPU load.
            let sample = if is_on(&query.one_shot) { first } else { samples.next().await? };
            return Some(Json(sample).into_response());
        }
        let later = stream::unfold(samples, |mut it| async move { Some((it.next().await?, it)) });
        let lines =
            stream::iter([first]).chain(later).map(|it| Ok::<_, Infallible>(format!("{it}\n")));
        Some(([(CONTENT_TYPE, "application/json")], Body::from_stream(lines)).into_response())
    }

    /// Streams one line for each event. A slow reader gets the difference to the newest view, so no queue grows.
    async fn events(&self, query: &Parameters) -> Result<Response, FilterError> {
        let filters = Filters::read(&query.filters, EVENT_KEYS)?;
        let kind = [(CONTENT_TYPE, "application/json")];
        // `until` asks for past events, which are not stored.
        if !query.until.is_empty() {
            return Ok((kind, "").into_response());
        }
        let listed = self.listed.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let first = match listed.filter(|(at, _)| at.elapsed() < REPLAY_WINDOW) {
            Some((_, view)) => view,
            None => self.view().await,
        };
        let next = |(mut old, mut views, filters): (View, Views, Filters)| async move {
            loop {
                let new = views.borrow_and_update().clone()?;
                let mut lines = String::new();
                for (action, entry) in changes(&old, &new) {
                    if filters.matches_event(action, entry) {
                        lines += &format!("{}\n", json::event(action, entry));
                    }
                }
                old = new;
                if !lines.is_empty() {
                    return Some((Ok::<_, Infallible>(lines), (old, views, filters)));
                }
                views.changed().await.ok()?;
            }
        };
        let lines = stream::unfold((first, self.views.clone(), filters), next);
        Ok((kind, Body::from_stream(lines)).into_response())
    }

    fn refuse(&self, method: &Method, path: &str) -> Response {
        let call: String = format!("{method} {path}").chars().take(CALL_CHARS_MAX).collect();
        let why = format!(
            "`{}` is refused: Hedgerow's Docker API only lists containers. For Docker's own socket, run the service with \
             `--local /var/run/docker.sock`",
            call.escape_debug()
        );
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        if refused.len() < REFUSALS_MAX && refused.insert(call) {
            let last = if refused.len() == REFUSALS_MAX {
                ". Further refusals are not logged"
            } else {
                ""
            };
            eprintln!("hedgerow: container {}: {why}{last}", self.container);
        }
        error(StatusCode::FORBIDDEN, &why)
    }
}

fn is_on(parameter: &str) -> bool {
    !["", "0", "no", "false", "none"].contains(&&*parameter.to_lowercase())
}

fn no_stats() -> Response {
    let why = "no statistics: the container is restarting, or its board does not report them. If an older release of \
               Hedgerow has started its service, update that board and restart the service";
    error(StatusCode::SERVICE_UNAVAILABLE, why)
}

/// The parts of a path, without the version of the API.
fn segments(path: &str) -> Vec<&str> {
    let mut segments = path.split('/').filter(|segment| !segment.is_empty()).peekable();
    segments
        .next_if(|segment| segment.strip_prefix("v1.").is_some_and(|it| it.parse::<u8>().is_ok()));
    segments.collect()
}

/// The container with this name, or else the only one whose id has this prefix.
fn find<'a>(view: &'a [Entry], name: &str) -> Option<&'a Entry> {
    let mut by_id = view.iter().filter(|it| it.id.starts_with(name));
    let by_id = by_id.next().filter(|_| by_id.next().is_none());
    // A full id wins over a name, because another board can choose any name for its containers.
    by_id.filter(|it| it.id == name).or_else(|| view.iter().find(|it| it.name == name)).or(by_id)
}

fn networks(view: &[Entry], query: &Parameters) -> Result<Value, FilterError> {
    let filters = Filters::read(&query.filters, NETWORK_KEYS)?;
    let all: BTreeMap<_, _> = view.iter().flat_map(|it| &it.networks).collect();
    let wanted = all.into_iter().filter(|(name, _)| filters.matches_network(name, &id(&[name])));
    Ok(wanted.map(|(name, net)| json::network(name, net)).collect())
}

fn network(view: &[Entry], wanted: &str) -> Option<Value> {
    let mut all = view.iter().flat_map(|it| &it.networks);
    let found = all.find(|(name, _)| *name == wanted || id(&[name]) == wanted);
    found.map(|(name, net)| json::network(name, net))
}

impl IntoResponse for FilterError {
    fn into_response(self) -> Response {
        error(StatusCode::BAD_REQUEST, &self.to_string())
    }
}

fn error(status: StatusCode, message: &str) -> Response {
    (status, Json(json!({ "message": message }))).into_response()
}
