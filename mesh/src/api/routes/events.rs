//! `GET /v1/events`.
//!
//! An operator gets the history. A service gets only the last events of the node since its start.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use futures::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::{OwnedSemaphorePermit, watch};

use super::{Board, FOLLOWERS_MAX, clean, ndjson};
use crate::agent::{EventLine, Events, Observed};
use crate::api::problem::Problem;
use crate::api::stop_requested;

#[derive(Deserialize)]
pub(super) struct Follow {
    #[serde(default)]
    follow: bool,
    /// False: the request does not subscribe this board to the topics of applications.
    topics: Option<bool>,
}

/// One open stream of events.
struct Follower {
    live: Live,
    stopped: watch::Receiver<bool>,
    _permit: OwnedSemaphorePermit,
    _topics: Option<Arc<()>>,
}

enum Live {
    OfNode(Events),
    OfHistory(broadcast::Receiver<Arc<str>>),
}

pub(super) async fn events(
    State(board): State<Board>,
    query: Result<Query<Follow>, QueryRejection>,
) -> Result<Response, Problem> {
    let Query(Follow { follow, topics }) = query.map_err(|_| {
        Problem::bad_request("bad-query", "`follow` and `topics` are either true or false")
    })?;
    let (past, live): (String, _) = if board.for_services {
        let (past, live) = board.node.node_events();
        (past.iter().map(|it| line(&EventLine::new(it))).collect(), Live::OfNode(live))
    } else {
        let (past, live) = board.node.history();
        (past.iter().map(|json| line_of_json(json)).collect(), Live::OfHistory(live))
    };
    let topics = (topics != Some(false)).then_some(&board.node.application.topics);
    if !follow {
        topics.inspect(|it| it.poll_all());
        return Ok(ndjson(Body::from(past)));
    }
    let permit = board.followers.clone().try_acquire_owned().map_err(|_| {
        let message =
            format!("{FOLLOWERS_MAX} programs already follow the events; end one of them");
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "too-many-followers", message)
    })?;
    let topics = topics.map(|it| it.follow_all());
    let follower = Follower { live, stopped: board.stopped, _permit: permit, _topics: topics };
    let rest = stream::unfold(follower, |mut follower| async move {
        let line = tokio::select! {
            line = follower.live.next() => line?,
            () = stop_requested(&mut follower.stopped) => return None,
        };
        Some((line, follower))
    });
    Ok(ndjson(Body::from_stream(stream::iter([past]).chain(rest).map(Ok::<_, Infallible>))))
}

impl Live {
    async fn next(&mut self) -> Option<String> {
        Some(match self {
            Self::OfNode(events) => match events.next().await? {
                Observed::Event(stamped) => line(&EventLine::new(&stamped)),
                Observed::Lagged(missed) => lagged(missed),
            },
            Self::OfHistory(lines) => match lines.recv().await {
                Ok(json) => line_of_json(&json),
                Err(RecvError::Lagged(missed)) => lagged(missed),
                Err(RecvError::Closed) => return None,
            },
        })
    }
}

fn lagged(missed: u64) -> String {
    let text = format!("{missed} events were missed, because they were read too slowly");
    let mut event = EventLine::now("lagged", text, &[]);
    event.fields.insert("missed".to_owned(), missed.into());
    line(&event)
}

fn line_of_json(json: &str) -> String {
    line(&serde_json::from_str::<Value>(json).unwrap_or_default())
}

fn line(event: &impl Serialize) -> String {
    format!("{}\n", clean(event))
}
