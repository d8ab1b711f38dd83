//! The requests that the API answers. It refuses all others.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::Json;
use axum::body::Body;
use axum::extract::Query;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use futures::stream;
use serde::Deserialize;
use serde_json::{Value, json};

use super::filters::{FilterError, Filters, OF_CONTAINERS, OF_EVENTS, OF_NETWORKS};
use super::json;
use super::view::{Shown, View, Views, changes, id};

/// Clients list the containers first, and ask for events then. Within this time, they also get the events in between.
const LISTED_MAX: Duration = Duration::from_secs(2);
/// The maximum number of refused requests that the log names.
const REFUSALS_MAX: usize = 16;
/// The maximum number of characters of a request in a message.
const CALL_CHARS_MAX: usize = 120;

/// The API of one container.
pub(super) struct Api {
    container: String,
    views: Views,
    /// The last list that was given out.
    listed: Mutex<Option<(Instant, View)>>,
    refused: Mutex<BTreeSet<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Parameters {
    all: String,
    filters: String,
    until: String,
}

impl Api {
    pub(super) fn new(container: String, views: Views) -> Self {
        Self { container, views, listed: Mutex::default(), refused: Mutex::default() }
    }

    pub(super) async fn answer(&self, method: &Method, uri: &Uri) -> Response {
        let mut response = match Query::try_from_uri(uri) {
            Ok(Query(given)) => self.route(method, uri.path(), &given).await.into_response(),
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
        given: &Parameters,
    ) -> Result<Response, FilterError> {
        if ![Method::GET, Method::HEAD].contains(method) {
            return Ok(self.refuse(method, path));
        }
        let value = match steps(path)[..] {
            ["_ping"] => return Ok("OK".into_response()),
            ["version"] => json::version(),
            ["info"] => json::info(&self.view().await),
            ["containers", "json"] => self.containers(given).await?,
            ["containers", name, "json"] => match find(&self.view().await, name) {
                Some(shown) => json::details(shown),
                None => {
                    return Ok(error(StatusCode::NOT_FOUND, &format!("No such container: {name}")));
                }
            },
            ["events"] => return self.events(given).await,
            ["networks"] => networks(&self.view().await, given)?,
            _ => return Ok(self.refuse(method, path)),
        };
        Ok(Json(value).into_response())
    }

    async fn view(&self) -> View {
        let mut views = self.views.clone();
        views.wait_for(Option::is_some).await.ok().and_then(|it| it.clone()).unwrap_or_default()
    }

    async fn containers(&self, given: &Parameters) -> Result<Value, FilterError> {
        let (filters, view) = (Filters::read(&given.filters, OF_CONTAINERS)?, self.view().await);
        let is_off = ["", "0", "no", "false", "none"].contains(&&*given.all.to_lowercase());
        let wants_all = !is_off || filters.has("status");
        let wanted = view.iter().filter(|it| wants_all || it.description.condition.runs);
        let list = wanted.filter(|it| filters.take_container(it)).map(json::summary).collect();
        *self.listed.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), view));
        Ok(list)
    }

    /// A line for each event. A slow reader gets the difference to the newest view, so nothing piles up.
    async fn events(&self, given: &Parameters) -> Result<Response, FilterError> {
        let filters = Filters::read(&given.filters, OF_EVENTS)?;
        let kind = [(CONTENT_TYPE, "application/json")];
        // Such a client wants events of the past, and none are kept.
        if !given.until.is_empty() {
            return Ok((kind, "").into_response());
        }
        let listed = self.listed.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let first = match listed.filter(|(at, _)| at.elapsed() < LISTED_MAX) {
            Some((_, view)) => view,
            None => self.view().await,
        };
        let next = |(mut old, mut views, filters): (View, Views, Filters)| async move {
            loop {
                let new = views.borrow_and_update().clone()?;
                let mut lines = String::new();
                for (action, shown) in changes(&old, &new) {
                    if filters.take_event(action, shown) {
                        lines += &format!("{}\n", json::event(action, shown));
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

/// The parts of a path, without the version of the API.
fn steps(path: &str) -> Vec<&str> {
    let mut steps = path.split('/').filter(|step| !step.is_empty()).peekable();
    steps.next_if(|step| step.strip_prefix("v1.").is_some_and(|it| it.parse::<u8>().is_ok()));
    steps.collect()
}

/// The container with this name, or else the only one whose id has this prefix.
fn find<'a>(view: &'a [Shown], name: &str) -> Option<&'a Shown> {
    let mut by_id = view.iter().filter(|it| it.id.starts_with(name));
    let by_id = by_id.next().filter(|_| by_id.next().is_none());
    // No name hides a whole id: a board chooses the names of its containers.
    by_id.filter(|it| it.id == name).or_else(|| view.iter().find(|it| it.name == name)).or(by_id)
}

fn networks(view: &[Shown], given: &Parameters) -> Result<Value, FilterError> {
    let filters = Filters::read(&given.filters, OF_NETWORKS)?;
    let all: BTreeMap<_, _> = view.iter().flat_map(|it| &it.networks).collect();
    let wanted = all.into_iter().filter(|(name, _)| filters.take_network(name, &id(&[name])));
    Ok(wanted.map(|(name, place)| json::network(name, place)).collect())
}

impl IntoResponse for FilterError {
    fn into_response(self) -> Response {
        error(StatusCode::BAD_REQUEST, &self.to_string())
    }
}

fn error(status: StatusCode, message: &str) -> Response {
    (status, Json(json!({ "message": message }))).into_response()
}
