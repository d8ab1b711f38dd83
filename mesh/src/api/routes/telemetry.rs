//! The routes of telemetry. They are not for services: the load of a board reveals what other services do.

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::response::Response;
use hedgerow_core::service::spec::is_service_name;
use serde::Deserialize;

use super::{Board, Problem, answer};
use crate::telemetry::history::{SECONDS_MAX, Subject};

/// The length of a history if the caller names none.
const DEFAULT_SECONDS: u64 = 3600;
/// No container has a longer name, bytes.
const CONTAINER_BYTES_MAX: usize = 200;

#[derive(Deserialize)]
pub(super) struct Wanted {
    board: Option<String>,
    service: Option<String>,
    container: Option<String>,
    seconds: Option<u64>,
}

pub(super) async fn current(State(board): State<Board>) -> Result<Response, Problem> {
    refuse_services(&board)?;
    answer(&board.node.telemetry().await?)
}

pub(super) async fn history(
    State(board): State<Board>,
    wanted: Result<Query<Wanted>, QueryRejection>,
) -> Result<Response, Problem> {
    refuse_services(&board)?;
    let bad = |why: &str| Problem::bad_request("bad-query", why);
    let Query(wanted) = wanted.map_err(|rejection| bad(&rejection.body_text()))?;
    let seconds = wanted.seconds.unwrap_or(DEFAULT_SECONDS);
    if !(1..=SECONDS_MAX).contains(&seconds) {
        return Err(bad(&format!("`seconds` must be from 1 to {SECONDS_MAX}")));
    }
    let subject = match (wanted.board, wanted.service, wanted.container) {
        (Some(name), None, None) => {
            return answer(&board.node.history_of_board(&name, seconds).await?);
        }
        (None, Some(service), _) if !is_service_name(&service) => {
            return Err(bad("no service can have this name"));
        }
        (None, Some(_), Some(name)) if name.len() > CONTAINER_BYTES_MAX => {
            return Err(bad("no container can have this name"));
        }
        (None, Some(service), Some(name)) => Subject::Container(service, name),
        (None, Some(service), None) => Subject::Service(service),
        _ => return Err(bad("give either `board`, or `service` and perhaps `container`")),
    };
    answer(&board.node.history_of(subject, seconds).await?)
}

fn refuse_services(board: &Board) -> Result<(), Problem> {
    board.refuse_services("a service may not read the telemetry of boards and other services")
}
