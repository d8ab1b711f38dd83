//! The route of the job of `pull --schedule`. The `hedgerow` program does the work, because no job gets an operator's key.

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;

use super::{Board, Problem, answer, service_name};
use crate::api::remote::reader_job;

pub(super) async fn pull(
    State(board): State<Board>,
    Path(service): Path<String>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let Some(job) = reader_job(&board.node, &headers).await else {
        let message = "only the job of `hedgerow pull --schedule` may ask for that";
        return Err(Problem::new(StatusCode::FORBIDDEN, "refused", message));
    };
    let pulled = board.node.call_pull(job, &service_name(&service)?).await;
    answer(&pulled.map_err(|why| Problem::new(StatusCode::CONFLICT, "failed", why))?)
}
