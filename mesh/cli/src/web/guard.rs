//! The checks for every request: its origin, its token, its size, and the limits of the work that it causes.
//!
//! A route needs a token unless [`is_open`] names it, so a new route is closed.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures::{StreamExt as _, stream};
use hedgerow::control::schema::messaging::BODY_BYTES_MAX as MESSAGING_BODY_BYTES_MAX;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use super::access::Access;
use super::connections::AuthFlag;
use super::hosts::Hosts;
use super::problem::Problem;
use super::tokens::{Hash, Role};
use super::{assets, feed};

/// The maximum number of concurrent streams of events, logs and messages. Most connections stay free for other requests.
const STREAMS_MAX: usize = 64;
/// The maximum number of concurrent order requests, including their bodies and their progress streams.
const ORDERS_MAX: usize = 16;
/// The maximum number of concurrent read requests to the board. Further requests wait.
const READS_MAX: usize = 8;
/// The maximum number of concurrent requests for topics, queues, maps and leaders. They take no slot of orders or reads.
const MESSAGING_MAX: usize = 64;
/// The largest body of an order, and of a request without a token, bytes.
const BODY_BYTES_MAX: usize = 1 << 20;
const OPEN_BODY_BYTES_MAX: usize = 1024;
/// The timeout for reading a body, and for a read request to get a slot.
const WAIT: Duration = Duration::from_secs(20);
/// How often a stream checks that its token is still valid.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(super) const EVENT_STREAM: &str = "text/event-stream";
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'; \
         object-src 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-resource-policy", "same-origin"),
    // nginx would hold back the events of a stream.
    ("x-accel-buffering", "no"),
];

pub(super) struct Guard {
    hosts: Hosts,
    access: Arc<Access>,
    streams: Arc<Semaphore>,
    orders: Arc<Semaphore>,
    reads: Semaphore,
    messaging: Semaphore,
}

/// Whether a route answers without a token.
pub(super) fn is_open(route: &str) -> bool {
    ["/healthz", "/openapi.json", "/v1/login"].contains(&route) || assets::has(route)
}

fn is_messaging(route: &str) -> bool {
    let prefixes = ["/v1/topics/", "/v1/queues/", "/v1/maps/", "/v1/leaders/"];
    prefixes.iter().any(|prefix| route.starts_with(prefix))
}

pub(super) async fn check(
    State(guard): State<Arc<Guard>>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = guard.pass(request, next).await.unwrap_or_else(Problem::into_response);
    let further: &[_] = match response.status() {
        StatusCode::UNAUTHORIZED => &[("www-authenticate", "Bearer")],
        StatusCode::SERVICE_UNAVAILABLE => &[("retry-after", "2"), ("connection", "close")],
        _ => &[],
    };
    for (name, value) in HEADERS.iter().chain(further) {
        response.headers_mut().entry(*name).or_insert(HeaderValue::from_static(value));
    }
    response
}

impl Guard {
    pub(super) fn new(hosts: Hosts, access: Arc<Access>) -> Self {
        Self {
            hosts,
            access,
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            orders: Arc::new(Semaphore::new(ORDERS_MAX)),
            reads: Semaphore::new(READS_MAX),
            messaging: Semaphore::new(MESSAGING_MAX),
        }
    }

    async fn pass(&self, mut request: Request, next: Next) -> Result<Response, Problem> {
        self.hosts.check(request.headers())?;
        // Without a route, the answer is 404.
        if request.extensions().get::<MatchedPath>().is_none_or(|it| is_open(it.as_str())) {
            return Ok(next.run(buffered(request, OPEN_BODY_BYTES_MAX).await?).await);
        }
        let token = bearer(request.headers()).map(Hash::of).ok_or_else(no_token)?;
        let role = self.access.role(&token).ok_or_else(bad_token)?;
        request.extensions().get::<AuthFlag>().inspect(|auth| auth.set());
        request.extensions_mut().insert(role);

        let is_read = [Method::GET, Method::HEAD].contains(request.method());
        if !is_read && role != Role::Operate {
            let message = "this token may only read; changes need the role `operate`";
            return Err(Problem::new(StatusCode::FORBIDDEN, "read-only", message));
        }
        if request.extensions().get::<MatchedPath>().is_some_and(|it| is_messaging(it.as_str())) {
            return self.relay(request, next, token).await;
        }
        if is_read {
            return self.ask(request, next, token).await;
        }

        // The slot is taken first: an order that has begun cannot be refused.
        let permit = self.orders.clone().try_acquire_owned();
        let permit =
            permit.map_err(|_| busy("too-many-orders", ORDERS_MAX, "orders are under way"))?;
        let response = next.run(buffered(request, BODY_BYTES_MAX).await?).await;
        Ok(if is_stream(&response) { self.watched(response, token, permit) } else { response })
    }

    async fn ask(&self, request: Request, next: Next, token: Hash) -> Result<Response, Problem> {
        let slot = timeout(WAIT, self.reads.acquire()).await;
        let _slot = slot.map_err(|_| busy("busy", READS_MAX, "requests wait for the board"))?;
        self.count_stream(next.run(request).await, token)
    }

    async fn relay(&self, request: Request, next: Next, token: Hash) -> Result<Response, Problem> {
        let slot = self.messaging.try_acquire();
        let _slot = slot.map_err(|_| busy("busy", MESSAGING_MAX, "requests are under way"))?;
        let request = buffered(request, MESSAGING_BODY_BYTES_MAX).await?;
        self.count_stream(next.run(request).await, token)
    }

    /// If the response is a stream, it takes one of the slots of streams.
    fn count_stream(&self, response: Response, token: Hash) -> Result<Response, Problem> {
        if !is_stream(&response) {
            return Ok(response);
        }
        let permit = self.streams.clone().try_acquire_owned();
        let permit =
            permit.map_err(|_| busy("too-many-streams", STREAMS_MAX, "streams are open"))?;
        Ok(self.watched(response, token, permit))
    }

    /// Holds the slot of a stream while it lasts, and ends the stream when its token becomes invalid.
    fn watched(&self, response: Response, token: Hash, permit: OwnedSemaphorePermit) -> Response {
        let access = self.access.clone();
        let removed = Box::pin(async move {
            let _permit = permit;
            while access.role(&token).is_some() {
                sleep(TOKEN_CHECK_INTERVAL).await;
            }
        });
        response.map(|body| {
            let open = Some((body.into_data_stream(), removed));
            Body::from_stream(stream::unfold(open, |open| async move {
                let (mut chunks, mut removed) = open?;
                tokio::select! {
                    biased;
                    () = &mut removed => Some((Ok(feed::frame("error", &bad_token())), None)),
                    chunk = chunks.next() => Some((chunk?, Some((chunks, removed)))),
                }
            }))
        })
    }
}

/// Reads the body, so that no handler waits for a slow client.
async fn buffered(request: Request, bytes_max: usize) -> Result<Request, Problem> {
    let too_large = || {
        let message = format!("the body exceeds {bytes_max} bytes");
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", message)
    };
    let (head, body) = request.into_parts();
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(too_large());
    }
    match timeout(WAIT, Limited::new(body, bytes_max).collect()).await {
        Ok(Ok(body)) => Ok(Request::from_parts(head, body.to_bytes().into())),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(error)) => Err(Problem::new(StatusCode::BAD_REQUEST, "bad-body", error.to_string())),
        Err(_) => {
            let message = format!("the body has not arrived within {} s", WAIT.as_secs());
            Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "too-slow", message))
        }
    }
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

fn is_stream(response: &Response) -> bool {
    let media = response.headers().get(header::CONTENT_TYPE);
    media.is_some_and(|it| it.as_bytes().starts_with(EVENT_STREAM.as_bytes()))
}

fn no_token() -> Problem {
    let message = "send a token as `Authorization: Bearer TOKEN`; `hedgerow token new` makes one";
    Problem::new(StatusCode::UNAUTHORIZED, "no-token", message)
}

fn bad_token() -> Problem {
    let message = "this token is unknown here, has expired, or was removed";
    Problem::new(StatusCode::UNAUTHORIZED, "bad-token", message)
}

pub(super) fn busy(code: &str, count: usize, what: &str) -> Problem {
    let message = format!("{count} {what}, which is the limit; try again later");
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, code, message)
}
