//! `POST /v1/remote/{node}`: turns the connection into a stream for one [remote command](crate::remote).

use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hedgerow_core::base::id::NodeId;
use hedgerow_sys::tasks::spawn;
use hyper_util::rt::TokioIo;
use tokio::io::{BufReader, copy_buf, split};
use tokio::sync::Semaphore;

use super::problem::Problem;
use crate::agent::Client;
use crate::remote::Stream;

/// An upgraded connection does not count among the connections of the socket, so it has this limit.
static STREAMS: Semaphore = Semaphore::const_new(64);
/// A separate limit for the second node of a gateway, so that its clients cannot use up the streams of the cluster.
static GATEWAY_STREAMS: Semaphore = Semaphore::const_new(256);
/// The size of the buffer for forwarding, in each direction.
const BUFFER_BYTES: usize = 64 << 10;

/// Whether this is the second node of a gateway.
pub(super) fn is_gateway(node: &Client) -> bool {
    node.home().ends_with(crate::federation::FOLDER)
}

/// The job of this board from which a request comes, if it may read all services (rule `jobs-read-by-order`).
pub(super) async fn reader_job<'a>(node: &Client, headers: &'a HeaderMap) -> Option<&'a str> {
    let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let (job, token) = authorization?.strip_prefix("Job ")?.split_once(' ')?;
    node.is_reader_job(job, token).await.then_some(job)
}

pub(super) async fn upgrade(
    node: &Client,
    target: &str,
    request: Request,
) -> Result<Response, Problem> {
    let target = NodeId::parse(target).ok_or_else(|| {
        Problem::bad_request("not-an-id", "the path needs the whole id of a board")
    })?;
    let far = async {
        let far = node.open_remote(target).await;
        far.map_err(|why| Problem::new(StatusCode::BAD_GATEWAY, "unreachable", why))
    };
    join(node, request, far).await
}

/// Upgrades the connection, and joins it with the stream that `far` opens.
pub(super) async fn join(
    node: &Client,
    request: Request,
    far: impl Future<Output = Result<Box<dyn Stream>, Problem>>,
) -> Result<Response, Problem> {
    let Some(protocol) = request.headers().get(header::UPGRADE).cloned() else {
        let message = "this path needs the header `upgrade`; use `hedgerow exec`";
        return Err(Problem::new(StatusCode::UPGRADE_REQUIRED, "no-upgrade", message));
    };
    let streams = if is_gateway(node) { &GATEWAY_STREAMS } else { &STREAMS };
    let permit = streams.try_acquire().map_err(|_| {
        Problem::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "busy",
            "too many remote commands run from this board; wait for one",
        )
    })?;
    let far = far.await?;
    spawn(async move {
        let Ok(near) = hyper::upgrade::on(request).await else { return };
        let ((from_near, mut to_near), (from_far, mut to_far)) =
            (split(TokioIo::new(near)), split(far));
        let mut from_near = BufReader::with_capacity(BUFFER_BYTES, from_near);
        let mut from_far = BufReader::with_capacity(BUFFER_BYTES, from_far);
        // The protocol has no half-closed state: if either side closes, both are closed.
        tokio::select! {
            _ = copy_buf(&mut from_near, &mut to_far) => {}
            _ = copy_buf(&mut from_far, &mut to_near) => {}
        }
        drop(permit);
    });
    Ok((
        StatusCode::SWITCHING_PROTOCOLS,
        [(header::CONNECTION, "upgrade")],
        [(header::UPGRADE, protocol)],
    )
        .into_response())
}
