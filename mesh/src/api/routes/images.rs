//! The routes by which `hedgerow run` gives this board the images and files of containers.

use std::convert::Infallible;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::response::Response;
use futures::stream;
use hedgerow_core::service::containers::CONTAINERS_BYTES_MAX;
use hedgerow_sys::tasks::spawn;
use tokio::sync::watch;

use super::{Board, PATH_BYTES_MAX, Problem, answer, body_bytes, clean, ndjson};
use crate::api::schema::{Imported, Pull, Pulled};

type BodyResult = Result<Bytes, BytesRejection>;

pub(super) async fn image(
    State(board): State<Board>,
    body: BodyResult,
) -> Result<Response, Problem> {
    let digest = board.node.import_image(path(&board, body)?).await;
    let digest = digest.map_err(|why| Problem::bad_request("image", why))?;
    answer(&Imported { digest })
}

pub(super) async fn files(
    State(board): State<Board>,
    body: BodyResult,
) -> Result<Response, Problem> {
    let seed = board.node.import_files(path(&board, body)?).await;
    answer(&seed.map_err(|why| Problem::bad_request("import", why))?)
}

pub(super) async fn pull(
    State(board): State<Board>,
    body: BodyResult,
) -> Result<Response, Problem> {
    refuse_services(&board)?;
    let Pull { image, logins } =
        serde_json::from_slice(&body_bytes(body, CONTAINERS_BYTES_MAX)?)
            .map_err(|error| Problem::bad_request("bad-body", error.to_string()))?;
    // A slow reader gets only the newest line, and the download continues without a reader.
    let (sender, receiver) = watch::channel(Pulled::default());
    spawn(async move {
        let progress_sender = sender.clone();
        let progress =
            move |bytes, of| drop(progress_sender.send_replace(Pulled { bytes, of, error: None }));
        let pulled = board.node.pull_image(image, logins, progress).await;
        sender.send_modify(|last| last.error = pulled.err());
    });
    Ok(ndjson(Body::from_stream(stream::unfold(receiver, |mut receiver| async move {
        receiver.changed().await.ok()?;
        let line = format!("{}\n", clean(&*receiver.borrow_and_update()));
        Some((Ok::<_, Infallible>(line), receiver))
    }))))
}

fn path(board: &Board, body: BodyResult) -> Result<PathBuf, Problem> {
    refuse_services(board)?;
    let path = PathBuf::from(OsString::from_vec(body_bytes(body, PATH_BYTES_MAX)?.to_vec()));
    if !path.is_absolute() {
        return Err(Problem::bad_request("not-a-path", "the body is not an absolute path"));
    }
    Ok(path)
}

fn refuse_services(board: &Board) -> Result<(), Problem> {
    board.refuse_services(
        "a service may not make its board read files or images: run `hedgerow run` yourself",
    )
}
