//! The targets of alerts, and their test. The `hedgerow` program makes the answers.

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::Deserialize;

use super::{Board, Problem, answer};

pub(super) const TEST: &str = "/v1/alerts/test";

#[derive(Deserialize)]
pub(super) struct All {
    #[serde(default)]
    all: bool,
}

pub(super) async fn list(State(board): State<Board>) -> Result<Response, Problem> {
    call(&board, false, false).await
}

pub(super) async fn test(
    State(board): State<Board>,
    Query(All { all }): Query<All>,
) -> Result<Response, Problem> {
    call(&board, true, all).await
}

pub(super) fn not_for_services() -> Problem {
    Problem::not_for_services("a service has no access to alerts")
}

async fn call(board: &Board, test: bool, all: bool) -> Result<Response, Problem> {
    if board.for_services {
        return Err(not_for_services());
    }
    answer(&board.node.call_alerts(test, all).await.ok_or_else(|| {
        let message = "this board sends no alerts: it is starting, or it is part of an application";
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "no-alerts", message)
    })?)
}
