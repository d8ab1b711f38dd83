//! Stops a program from waiting forever if the mesh does not admit its board.

use std::future::{Future, pending};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, Event, Reply, ViewState};
use hedgerow_core::wire::hello::Refusal;
use hedgerow_core::words::Terms;

use super::MeshError;
use crate::agent::{Client, Observed};

/// Waits for `work`, unless the mesh refuses the ticket of this board.
pub(super) async fn unless_refused<T>(
    client: &Client,
    work: impl Future<Output = Result<T, MeshError>>,
) -> Result<T, MeshError> {
    tokio::select! {
        biased;
        done = work => done,
        error = refused(client, RefusalScope::Newcomer) => Err(error),
    }
}

/// The boards for which a refusal counts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RefusalScope {
    /// Only a board that no member has admitted yet. A member can keep working with the boards that accept it.
    Newcomer,
    /// Any board, also one that is a member already.
    Anybody,
}

/// Waits until a board has refused this one for a reason that does not end by itself. An earlier refusal counts, too.
pub(super) async fn refused(client: &Client, scope: RefusalScope) -> MeshError {
    let (past, mut events) = client.node_events();
    let mut found = past.iter().rev().find_map(|past| permanent_refusal(&past.event, scope));
    loop {
        if let Some((node, reason)) = found
            && (scope == RefusalScope::Anybody || is_newcomer(client).await)
        {
            let (node, advice) = (node.short(), reason.advice_in(Terms::METHODS));
            return MeshError::NotAdmitted(format!("{node} did not let this board in: {advice}"));
        }
        found = match events.next().await {
            Some(Observed::Event(stamped)) => permanent_refusal(&stamped.event, scope),
            Some(Observed::Lagged(_)) => None,
            // The caller learns why the node has stopped.
            None => pending().await,
        };
    }
}

/// Whether no member has admitted this board yet.
pub(super) async fn is_newcomer(client: &Client) -> bool {
    let status = client.ask(Command::Status).await;
    matches!(status, Ok(Reply::Status(status)) if status.view == ViewState::Joining)
}

fn permanent_refusal(event: &Event, scope: RefusalScope) -> Option<(NodeId, Refusal)> {
    let Event::RefusedBy { node, reason, .. } = event else { return None };
    match reason {
        Refusal::UnknownAdmitter | Refusal::Garbled => None,
        // A board of another mesh on the same LAN says nothing about the ticket.
        Refusal::ForeignMesh if scope == RefusalScope::Newcomer => None,
        _ => Some((*node, *reason)),
    }
}
