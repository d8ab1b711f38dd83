//! Does the work of a request on a thread of its own, and answers with JSON or with events.
//!
//! Orders read keys and parse files with blocking calls, and the server has one thread for all its connections.

use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use aide::generate::GenContext;
use aide::openapi::{MediaType, Operation, ReferenceOr, Response as Described};
use aide::{OperationInput, OperationOutput};
use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures::future::LocalBoxFuture;
use futures::{Stream, StreamExt as _, stream};
use hedgerow::orders::Progress;
use hedgerow_sys::tasks::SpawnTask as _;
use hedgerow_sys::threads::SpawnThread as _;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, oneshot};
use tokio::time::timeout;

use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::output::OrderResult;
use crate::web::guard::{EVENT_STREAM, busy};
use crate::web::problem::{Problem, object};

/// The maximum number of concurrent orders. Unlike the limit in `guard`, this also counts orders whose callers have
/// disconnected.
const ORDERS_MAX: usize = 8;
/// Further slots for [urgent](Order::urgent) orders.
const URGENT_MAX: usize = 4;
/// The maximum number of concurrent requests about revisions and logs. Further requests wait.
const READS_MAX: usize = 4;
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of events that are buffered for a slow caller. Further progress is dropped; the result never is.
pub(super) const EVENTS_MAX: usize = 256;
/// The maximum number of warnings in one response.
const WARNINGS_MAX: usize = 100;
/// The minimum time between two events about a download.
const DOWNLOAD_EVENT_INTERVAL: Duration = Duration::from_millis(200);

static ORDERS: Semaphore = Semaphore::const_new(ORDERS_MAX);
static URGENT: Semaphore = Semaphore::const_new(URGENT_MAX);
static READS: Semaphore = Semaphore::const_new(READS_MAX);
static BACKUP_READS: Semaphore = Semaphore::const_new(1);

/// A request that gives an order.
pub(super) struct Order {
    context: Context,
    wants_events: bool,
    is_urgent: bool,
}

/// A body of JSON that may be left out.
pub(super) struct Optional<T>(pub(super) T);

/// The result of an order.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Done{T}")]
pub(super) struct Done<T> {
    /// What has happened, for people.
    done: String,
    /// What may not work as expected.
    warnings: Vec<String>,
    #[serde(flatten)]
    rest: T,
}

/// An order without fields of its own.
#[derive(Serialize, JsonSchema)]
pub(super) struct Plain {}

/// One value, or server-sent events.
pub(super) enum Reply<T> {
    Single(T),
    Events(Response),
}

/// What the handler of an order answers.
pub(super) type Ordered<T = Plain> = Result<Reply<Done<T>>, Problem>;

/// The event `progress`.
#[derive(Serialize, PartialEq, Clone)]
struct Step {
    kind: &'static str,
    text: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    of: Option<u64>,
}

/// The progress that an order has reported so far.
#[derive(Default)]
struct ProgressLog {
    warnings: Vec<String>,
    state: String,
    image: String,
    bytes_at: Option<Instant>,
}

impl Order {
    /// Marks an order that stops or revokes something. It must get a slot even while other orders are waiting, because
    /// it may be what ends their wait.
    pub(super) fn urgent(self) -> Self {
        Self { is_urgent: true, ..self }
    }

    /// Runs an order. The order continues if its caller disconnects.
    pub(super) async fn give<T: Serialize + Send + 'static>(
        self,
        work: impl AsyncFnOnce(&Context) -> Outcome<OrderResult<T>> + Send + 'static,
    ) -> Ordered<T> {
        let permit = ORDERS
            .try_acquire()
            .or_else(|full| if self.is_urgent { URGENT.try_acquire() } else { Err(full) })
            .map_err(|_| busy("too-many-orders", ORDERS_MAX, "orders are under way"))?;
        let (sender, steps) = mpsc::channel(EVENTS_MAX);
        let progress_log = Arc::new(Mutex::new(ProgressLog::default()));
        let shared_log = Arc::clone(&progress_log);
        let context = self.context.for_caller(move |progress| {
            let step = shared_log.lock().unwrap_or_else(PoisonError::into_inner).step(progress);
            drop(step.map(|step| sender.try_send(step)));
        });
        let result = on_own_thread(permit, async move || {
            let OrderResult { value, sentence } = work(&context).await?;
            let warnings =
                progress_log.lock().unwrap_or_else(PoisonError::into_inner).warnings.clone();
            Ok(Done { done: sentence, warnings, rest: value })
        });
        if !self.wants_events {
            return result.await.map(Reply::Single);
        }
        let end = async {
            match result.await {
                Ok(done) => event("done", &done),
                Err(problem) => event("error", &problem),
            }
        };
        Ok(Reply::events(each(steps).map(|it| event("progress", &it)).chain(stream::once(end))))
    }

    /// As [`Order::give`], for an order that answers only with its sentence.
    pub(super) async fn give_plain<T>(
        self,
        work: impl AsyncFnOnce(&Context) -> Outcome<OrderResult<T>> + Send + 'static,
    ) -> Ordered {
        self.give(async |context| Ok(plain(work(context).await?.sentence))).await
    }
}

pub(super) fn plain(sentence: String) -> OrderResult<Plain> {
    OrderResult { value: Plain {}, sentence }
}

/// Answers a request that changes nothing.
pub(super) async fn ask<T: Send + 'static>(
    context: &Context,
    work: impl AsyncFnOnce(&Context) -> Outcome<T> + Send + 'static,
) -> Result<T, Problem> {
    let permit = timeout(READ_TIMEOUT, READS.acquire()).await.ok().and_then(Result::ok);
    let permit = permit.ok_or_else(|| busy("busy", READS_MAX, "requests wait for boards"))?;
    let context = context.for_caller(|_| {});
    on_own_thread(permit, async move || work(&context).await).await
}

/// As [`ask`], for a request that opens backups. It has a slot of its own, so a slow target delays no other request.
pub(super) async fn ask_backups<T: Send + 'static>(
    context: &Context,
    work: impl AsyncFnOnce(&Context) -> Outcome<T> + Send + 'static,
) -> Result<T, Problem> {
    let permit = BACKUP_READS.try_acquire();
    let permit = permit.map_err(|_| busy("busy", 1, "request reads backups"))?;
    let context = context.for_caller(|_| {});
    on_own_thread(permit, async move || work(&context).await).await
}

/// Starts the work at once. The work is cancelled only when the runtime shuts down.
pub(super) fn on_own_thread<T: Send + 'static, W: AsyncFnOnce() -> Outcome<T> + Send + 'static>(
    permit: SemaphorePermit<'static>,
    work: W,
) -> impl Future<Output = Result<T, Problem>> + Send + use<T, W> {
    let (sender, result) = oneshot::channel();
    let spawned = spawn_request(Box::new(move || {
        Box::pin(async move {
            let done = work().await;
            // The slot must be free before the caller can send its next request.
            drop(permit);
            drop(sender.send(done));
        })
    }));

    async move {
        let why = spawned.err().map(|error| format!(": {error}")).unwrap_or_default();
        let message = format!("the work has ended without a result{why}");
        let lost = |_| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "failed", message);
        Ok(result.await.map_err(lost)??)
    }
}

/// This function is not generic, so it is compiled once and not for each route.
fn spawn_request(work: Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>) -> io::Result<()> {
    // A runtime waits for its own blocking threads when it ends, but it drops its tasks.
    let runtime = Handle::current();
    let (mut alive, ended) = oneshot::channel::<Infallible>();
    runtime.spawn_boxed(async move { alive.closed().await });

    let run = move || {
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = ended => {}
                () = work() => {}
            }
        });
    };
    std::thread::Builder::new().name("request".to_owned()).spawn_boxed(run).map(drop)
}

pub(super) fn event(name: &str, value: &impl Serialize) -> Event {
    Event::default().event(name).data(serde_json::to_string(value).unwrap_or_default())
}

pub(super) fn each<T: Send>(mut all: mpsc::Receiver<T>) -> impl Stream<Item = T> + Send {
    stream::poll_fn(move |task| all.poll_recv(task))
}

impl ProgressLog {
    /// None: the progress adds nothing new.
    fn step(&mut self, progress: Progress<'_>) -> Option<Step> {
        let step = |kind, text: &str| Step { kind, text: text.to_owned(), bytes: None, of: None };
        match progress {
            Progress::Warning(text) => {
                self.warnings.extend((self.warnings.len() < WARNINGS_MAX).then(|| text.to_owned()));
                Some(step("warning", text))
            }
            Progress::Note(text) => Some(step("note", text)),
            Progress::Began(text) => Some(step("step", text)),
            Progress::Instance(it) => {
                let state = format!("{} is {} on {}", it.instance, it.state, it.active);
                (std::mem::replace(&mut self.state, state) != self.state)
                    .then(|| step("state", &self.state))
            }
            Progress::Downloading(image) => {
                image.clone_into(&mut self.image);
                Some(step("step", &format!("downloading {image}")))
            }
            Progress::Bytes { bytes, of } => {
                if bytes < of
                    && self.bytes_at.is_some_and(|at| at.elapsed() < DOWNLOAD_EVENT_INTERVAL)
                {
                    return None;
                }
                self.bytes_at = Some(Instant::now());
                Some(Step { bytes: Some(bytes), of: Some(of), ..step("bytes", &self.image) })
            }
            _ => None,
        }
    }
}

impl<T> Reply<T> {
    pub(super) fn events(events: impl Stream<Item = Event> + Send + 'static) -> Self {
        let events = Sse::new(events.map(Ok::<_, Infallible>));
        Self::Events(events.keep_alive(KeepAlive::default()).into_response())
    }
}

impl<T: Serialize> IntoResponse for Reply<T> {
    fn into_response(self) -> Response {
        match self {
            Self::Single(value) => Json(value).into_response(),
            Self::Events(response) => response,
        }
    }
}

impl<T: JsonSchema> OperationOutput for Reply<T> {
    type Inner = T;

    fn inferred_responses(
        context: &mut GenContext,
        operation: &mut Operation,
    ) -> Vec<(Option<u16>, Described)> {
        let described = Json::<T>::operation_response(context, operation).map(|mut it| {
            it.content.insert(EVENT_STREAM.to_owned(), MediaType::default());
            (Some(200), it)
        });
        described.into_iter().collect()
    }
}

impl FromRequestParts<Context> for Order {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, context: &Context) -> Result<Self, Infallible> {
        let accept = parts.headers.get(header::ACCEPT).and_then(|it| it.to_str().ok());
        let wants_events = accept.is_some_and(|it| it.trim_start().starts_with(EVENT_STREAM));
        Ok(Self { context: context.clone(), wants_events, is_urgent: false })
    }
}

impl OperationInput for Order {
    fn operation_input(_: &mut GenContext, operation: &mut Operation) {
        operation.description = Some(
            "With `Accept: text/event-stream`, the answer is a stream: events `progress` with `kind`, `text` and perhaps \
             `bytes` and `of`, and then `done` or `error`. The order continues if its caller disconnects."
                .to_owned(),
        );
    }
}

impl<S: Send + Sync, T: DeserializeOwned + Default> FromRequest<S> for Optional<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        let bytes = Bytes::from_request(request, state).await;
        let bytes = bytes.map_err(|it| Problem::new(it.status(), "bad-body", it.body_text()))?;
        if bytes.is_empty() {
            return Ok(Self(T::default()));
        }
        object(&bytes).map(Self)
    }
}

impl<T: JsonSchema> OperationInput for Optional<T> {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        Json::<T>::operation_input(context, operation);
        if let Some(ReferenceOr::Item(body)) = &mut operation.request_body {
            body.required = false;
        }
    }
}
