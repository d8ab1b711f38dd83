//! The API for clients. They get all routes of the socket, apart from those that refer to this computer (rule
//! `clients-name-no-path`). They upload what a command on a board gives as a path.
//!
//! | method | path | answer |
//! |---|---|---|
//! | POST | `/v1/upload/image` | as `/v1/image`: the body is the archive |
//! | POST | `/v1/upload/files` | as `/v1/files`: the body is the packed part |
//! | POST | `/v1/upload/update` | as `/v1/updates`: the body is a line with an import as JSON, and then the contents. Their offsets
//! count from the end of that line |
//! | POST | `/v1/secrets-key/{service}/{id}` | the key for the secrets with this id |

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::rejection::BytesRejection;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{any, get, post};
use data_encoding::HEXLOWER;
use futures::StreamExt as _;
use hedgerow_core::base::id::Digest16;
use hedgerow_core::trust::secrets::SecretsKey;
use hedgerow_sys::files::RESERVED;
use hedgerow_sys::random_seed;
use hedgerow_sys::tasks::{spawn, spawn_blocking};
use tokio::io::{AsyncSeekExt as _, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use super::{
    DATA, FILES, IMAGE, LEAVE, NodeClient, Problem, UPDATE_BYTES_MAX, UPDATES, answer, ask_updater,
    body_bytes, service_name,
};
use crate::api::schema::{DerivedKey, Imported};
use crate::board::home::{Home, KeyFile};
use crate::updates::Request;

/// The largest upload, bytes.
const UPLOAD_BYTES_MAX: u64 = 32 << 30;
/// What an upload leaves free on the disk, bytes.
const LEFT_FREE_BYTES: u64 = 64 << 20;
/// An upload ends after this time without a byte.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone)]
struct Gateway {
    home: Home,
    node: NodeClient,
    /// Uploads run one at a time, so that the free space that was measured for one is still there.
    upload_slot: Arc<Semaphore>,
}

/// An upload in a file without a name, which not even a crash leaves behind.
struct Upload {
    file: File,
    _permit: OwnedSemaphorePermit,
}

/// The routes for clients. Streams end when `stopped` is true.
pub(in crate::api) fn router(
    home: Home,
    node: NodeClient,
    stopped: watch::Receiver<bool>,
) -> Router {
    // The setting `remote` controls access to data, so clients must use a remote command instead of `DATA`.
    let refused = [IMAGE, FILES, DATA, LEAVE].into_iter();
    refused
        .fold(Router::new(), |router, path| router.route(path, any(async || not_for_clients())))
        .route(UPDATES, get(rollouts).post(update).layer(DefaultBodyLimit::max(UPDATE_BYTES_MAX)))
        .route("/v1/upload/image", post(upload_image))
        .route("/v1/upload/files", post(upload_files))
        .route("/v1/upload/update", post(upload_update))
        .route("/v1/secrets-key/{service}/{id}", post(secrets_key))
        .fallback_service(super::router(node.clone(), stopped, false))
        .with_state(Gateway { home, node, upload_slot: Arc::new(Semaphore::new(1)) })
}

fn not_for_clients() -> Problem {
    let message = "this works only on the board itself, and not from a client";
    Problem::new(StatusCode::FORBIDDEN, "not-for-clients", message)
}

async fn rollouts(State(gateway): State<Gateway>) -> Result<Response, Problem> {
    ask_updater(&gateway.node, Request::Status).await
}

async fn update(
    State(gateway): State<Gateway>,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Problem> {
    match serde_json::from_slice(&body_bytes(body, UPDATE_BYTES_MAX)?).map_err(bad_body)? {
        Request::Import { .. } => Err(not_for_clients()),
        request => ask_updater(&gateway.node, request).await,
    }
}

async fn upload_image(State(gateway): State<Gateway>, body: Body) -> Result<Response, Problem> {
    let upload = gateway.receive(body).await?;
    let path = upload.path();
    let digest = gateway.node.import_image(path.clone()).await.map_err(|why| {
        Problem::bad_request("image", why.replace(&*path.to_string_lossy(), "the file"))
    })?;
    answer(&Imported { digest })
}

async fn upload_files(State(gateway): State<Gateway>, body: Body) -> Result<Response, Problem> {
    let Upload { file, _permit } = gateway.receive(body).await?;
    let seed = gateway.node.take_files(file).await;
    answer(&seed.map_err(|why| Problem::bad_request("import", why.to_string()))?)
}

async fn upload_update(State(gateway): State<Gateway>, body: Body) -> Result<Response, Problem> {
    let upload = gateway.receive(body).await?;
    let (upload, line) = blocking(move || {
        let mut line = Vec::new();
        BufReader::new((&upload.file).take(UPDATE_BYTES_MAX as u64))
            .read_until(b'\n', &mut line)?;
        Ok((upload, line))
    })
    .await?;
    let mut request = serde_json::from_slice(&line).map_err(bad_body)?;
    if let Request::Import { contents, .. } = &mut request {
        for (path, offset) in contents.values_mut() {
            (*path, *offset) = (upload.path(), offset.saturating_add(line.len() as u64));
        }
    }
    // The updater opens the path later, so the file must stay open even if the client goes away.
    let task = spawn(async move { (ask_updater(&gateway.node, request).await, upload).0 });
    task.await.map_err(|_| Problem::bug())?
}

async fn secrets_key(
    State(gateway): State<Gateway>,
    Path((service, id)): Path<(String, String)>,
) -> Result<Response, Problem> {
    let id = Digest16::parse(&id)
        .ok_or_else(|| Problem::bad_request("not-an-id", "the path needs the id of secrets"))?;
    let me =
        blocking(move || gateway.home.key(KeyFile::Identity).map_err(io::Error::other)).await?;
    let key = SecretsKey::derive(&me, &service_name(&service)?, id);
    answer(&DerivedKey { origin: me.public(), key })
}

impl Gateway {
    async fn receive(&self, body: Body) -> Result<Upload, Problem> {
        let bytes = body.size_hint().exact().filter(|it| *it <= UPLOAD_BYTES_MAX);
        let bytes = bytes.ok_or_else(|| {
            let message =
                format!("an upload must declare its length, at most {UPLOAD_BYTES_MAX} bytes");
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", message)
        })?;
        let permit = self.upload_slot.clone().acquire_owned().await.map_err(|_| Problem::bug())?;
        let folder = self.home.path().to_owned();
        let (file, free) = blocking(move || make_file(&folder)).await?;
        // Twice the size, because the store makes a copy of its own.
        let needed = 2 * bytes + LEFT_FREE_BYTES;
        if free < needed {
            let (free, needed) = (free / 1_000_000, needed.div_ceil(1_000_000));
            let message = format!(
                "the upload needs {needed} MB on the gateway, which has {free} MB free: free some \
                 space there, or choose another board with --via"
            );
            return Err(Problem::new(StatusCode::INSUFFICIENT_STORAGE, "no-room", message));
        }
        let (mut file, mut pieces) = (tokio::fs::File::from_std(file), body.into_data_stream());
        while let Some(piece) = timeout(IDLE_TIMEOUT, pieces.next()).await.map_err(bad_body)? {
            file.write_all(&piece.map_err(bad_body)?).await.map_err(disk_fault)?;
        }
        file.flush().await.and(file.rewind().await).map_err(disk_fault)?;
        Ok(Upload { file: file.into_std().await, _permit: permit })
    }
}

impl Upload {
    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.file.as_raw_fd()).into()
    }
}

/// A file without a name, and the bytes that are free on its disk.
fn make_file(folder: &std::path::Path) -> io::Result<(File, u64)> {
    let path = folder.join(format!("{RESERVED}-upload-{}", HEXLOWER.encode(&random_seed()[..8])));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(&path)?;
    let disk = rustix::fs::fstatvfs(&file)?;
    Ok((file, disk.f_bavail.saturating_mul(disk.f_frsize)))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Problem> {
    spawn_blocking(work).await.map_err(|_| Problem::bug())?.map_err(disk_fault)
}

fn disk_fault(error: impl std::fmt::Display) -> Problem {
    let message = format!("the entry board cannot use its data folder: {error}");
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "data-folder", message)
}

fn bad_body(error: impl std::fmt::Display) -> Problem {
    Problem::bad_request("bad-body", error.to_string())
}
