//! What the routes for topics, queues, maps and leaders know about the connection of a request.

use std::sync::Arc;

use axum::http::StatusCode;
use hedgerow_core::service::containers::{CONTAINERS_BYTES_MAX, Right, Rights};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};
use tokio::sync::watch;

use super::{Problem, stop_requested};

/// An extension of each request.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    /// None: the peer may use all names.
    rights: Option<Arc<Rights>>,
    stopped: watch::Receiver<bool>,
}

impl Peer {
    pub(super) fn with_all_rights(stopped: watch::Receiver<bool>) -> Self {
        Self { rights: None, stopped }
    }

    /// Reads the line with which a supervisor begins the connection of a container. None: the line is not valid.
    ///
    /// A process of a service could claim any rights here. It gains nothing, because the control socket gives it all names.
    pub(super) async fn of_container(
        stream: impl AsyncBufRead + Unpin,
        stopped: watch::Receiver<bool>,
    ) -> Option<Self> {
        let mut line = Vec::new();
        stream.take(CONTAINERS_BYTES_MAX as u64).read_until(b'\n', &mut line).await.ok()?;
        Some(Self { rights: Some(Arc::new(serde_json::from_slice(&line).ok()?)), stopped })
    }

    /// Fails unless the peer has this right on this name.
    pub(crate) fn require(&self, right: Right, name: &str) -> Result<(), Problem> {
        if self.rights.as_ref().is_none_or(|rights| rights.allows(right, name)) {
            return Ok(());
        }
        let right = serde_json::json!(right);
        let message = format!(
            "this container lacks the right {right} on {name:?}: add it to `messaging` in the file of its service"
        );
        Err(Problem::new(StatusCode::FORBIDDEN, "not-allowed", message))
    }

    /// Resolves when the server stops.
    pub(crate) async fn stopped(mut self) {
        stop_requested(&mut self.stopped).await;
    }
}
