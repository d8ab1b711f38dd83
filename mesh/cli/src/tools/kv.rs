//! `hedgerow kv`: a small key-value store over HTTP. `demo` runs it, and you can run it as a service.
//!
//! | method | path | answer |
//! |---|---|---|
//! | PUT | `/k/{key}` | 204 when the body is stored; 503 if it is unknown whether it was |
//! | GET | `/k/{key}` | the value, or 404 |
//! | DELETE | `/k/{key}` | as PUT, or 404 |
//! | GET | `/healthz` | `ok` |
//! | GET | `/epoch` | `{"epoch", "pid", "started_ms", "keys"}` |
//!
//! A change is stored when it is on the disk in the folder `--data`. With `--commit standby` it must be on
//! another board, too. A store with a lease answers only while the lease is valid, and checks the lease again
//! before it sends an answer, because another board may have newer data afterwards. Each answer names its
//! epoch in the header `hedgerow-epoch`.

mod control;
mod store;
mod writer;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fs, io};

use axum::body::Bytes;
use axum::extract::{self, DefaultBodyLimit, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use clap::ValueEnum;
use hedgerow::workload::lease::LeaseFile;
use hedgerow_sys::tasks::spawn;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};

use self::store::{Change, KEY_BYTES_MAX, Log, VALUE_BYTES_MAX};
use self::writer::Writer;
use crate::base::exit::{self, Exit, Failure, Outcome};

/// The header with the epoch of the store that answered.
pub(crate) const EPOCH_HEADER: &str = "hedgerow-epoch";

/// The maximum number of concurrent connections. Further connections wait in the kernel's backlog.
const CONNECTIONS_MAX: usize = 64;

#[derive(Clone)]
struct Service {
    writer: Writer,
    lease: Option<Arc<Leased>>,
    started_ms: u64,
}

/// The lease of the store.
struct Leased {
    file: LeaseFile,
    epoch: u64,
}

/// Serves the store in `data` at that address and port until the process ends.
///
/// # Errors
/// The data, the lease or the port cannot be used. Or a write failed, and the content of the disk is unknown.
pub(crate) async fn serve(data: &Path, at: (Ipv4Addr, u16), commit: CommitArg) -> Outcome {
    let (log, map) =
        Log::open(data).map_err(|error| exit::fault("open the store in", data, &error))?;
    let (disk_errors, mut failed) = mpsc::channel(1);
    let control = (commit == CommitArg::Standby).then(control).transpose()?;
    let writer = Writer::start(log, map, control, disk_errors)
        .map_err(|error| Failure::failed(format!("cannot start a thread: {error}")))?;
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let service = Service {
        writer,
        lease: lease()?.map(Arc::new),
        started_ms: u64::try_from(since.as_millis()).unwrap_or(u64::MAX),
    };
    let listen_error = |error: io::Error| {
        Failure::new(Exit::Listen, "cannot-listen", format!("{}:{}: {error}", at.0, at.1))
    };
    let listener = TcpListener::bind(at).await.map_err(listen_error)?;
    println!("serving {} on {}", data.display(), listener.local_addr().map_err(listen_error)?);
    tokio::select! {
        error = accept(listener, router(service)) => Err(listen_error(error)),
        Some(error) = failed.recv() => Err(exit::fault("write the store in", data, &error)),
    }
}

fn router(service: Service) -> Router {
    Router::new()
        .route("/k/{key}", get(read).put(write).delete(remove))
        .route("/healthz", get(async || "ok"))
        .route("/epoch", get(epoch))
        .layer(DefaultBodyLimit::max(VALUE_BYTES_MAX))
        .layer(middleware::from_fn_with_state(service.clone(), leased))
        .with_state(service)
}

async fn accept(listener: TcpListener, router: Router) -> io::Error {
    let free = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(permit) = free.clone().acquire_owned().await else {
            return io::Error::other("no more connections");
        };
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => return error,
        };
        // Answers are small, so waiting for more data would only delay them.
        let _ = stream.set_nodelay(true);
        let served = http1::Builder::new()
            .timer(TokioTimer::new())
            .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router.clone()));
        spawn(async move {
            // An error means that the client has disconnected.
            let _ = served.await;
            drop(permit);
        });
    }
}

/// Rejects requests and answers without a valid lease.
async fn leased(State(service): State<Service>, request: Request, next: Next) -> Response {
    let valid = || service.lease.as_ref().is_none_or(|lease| lease.file.valid_now(lease.epoch));
    if !valid() {
        return no_lease();
    }
    let mut response = next.run(request).await;
    if !valid() {
        return no_lease();
    }
    if let Some(lease) = &service.lease {
        response.headers_mut().insert(EPOCH_HEADER, HeaderValue::from(lease.epoch));
    }
    response
}

fn no_lease() -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, "the lease has run out; ask another board\n").into_response()
}

async fn read(
    State(service): State<Service>,
    extract::Path(key): extract::Path<String>,
) -> Response {
    match service.writer.get(&key) {
        Some(value) => {
            ([(header::CONTENT_TYPE, "application/octet-stream")], value).into_response()
        }
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

async fn write(
    State(service): State<Service>,
    extract::Path(key): extract::Path<String>,
    value: Bytes,
) -> Response {
    if key.len() > KEY_BYTES_MAX {
        return StatusCode::URI_TOO_LONG.into_response();
    }
    to_response(service.writer.make(Change::Put(key, value.into())).await)
}

async fn remove(
    State(service): State<Service>,
    extract::Path(key): extract::Path<String>,
) -> Response {
    to_response(service.writer.make(Change::Delete(key)).await)
}

fn to_response(outcome: writer::Outcome) -> Response {
    let unavailable = |text: &'static str| (StatusCode::SERVICE_UNAVAILABLE, text).into_response();
    match outcome {
        writer::Outcome::Stored => StatusCode::NO_CONTENT.into_response(),
        writer::Outcome::NotThere => StatusCode::NOT_FOUND.into_response(),
        writer::Outcome::Unprotected => {
            unavailable("stored on this board only; no standby is ready\n")
        }
        writer::Outcome::Unknown => {
            unavailable("it is unknown whether this was stored; read it again\n")
        }
    }
}

async fn epoch(State(service): State<Service>) -> Json<Value> {
    Json(json!({
        "epoch": service.lease.as_ref().map(|lease| lease.epoch),
        "pid": host_pid(),
        "started_ms": service.started_ms,
        "keys": service.writer.len(),
    }))
}

/// The process id outside the PID namespace of the shim, if `/proc` is that of the computer.
fn host_pid() -> u32 {
    let link = fs::read_link("/proc/self").ok();
    let outside = link.and_then(|link| link.to_str()?.parse().ok());
    outside.unwrap_or_else(std::process::id)
}

fn lease() -> Outcome<Option<Leased>> {
    let Some(path) = std::env::var_os("HEDGEROW_LEASE_FILE").map(PathBuf::from) else {
        return Ok(None);
    };
    let config_error = |what: String| Failure::new(Exit::Config, "lease", what);
    let file = LeaseFile::open(&path).map_err(|error| config_error(error.to_string()))?;
    let epoch = std::env::var("HEDGEROW_EPOCH").ok().and_then(|epoch| epoch.parse().ok());
    let epoch = epoch.ok_or_else(|| config_error("HEDGEROW_EPOCH says no number".to_owned()))?;
    Ok(Some(Leased { file, epoch }))
}

/// The socket for commits.
fn control() -> Outcome<PathBuf> {
    std::env::var_os("HEDGEROW_CONTROL").map(PathBuf::from).ok_or_else(|| {
        let message = "--commit standby needs HEDGEROW_CONTROL: run it as a service";
        Failure::new(Exit::Config, "control", message)
    })
}

/// When a write is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum CommitArg {
    /// Once it is on the disk of the board that runs the service.
    Async,
    /// Once the standby holds it too.
    Standby,
}

impl CommitArg {
    /// The text of this value on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Async => "async",
            Self::Standby => "standby",
        }
    }
}
