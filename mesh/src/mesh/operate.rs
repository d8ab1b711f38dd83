//! The operator's commands as methods. `hedgerow --home DATA_DIR …` does the same from a shell.

use std::time::Duration;

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::base::id::{Incarnation, NodeId};
use hedgerow_core::interface::io::{Command, MoveView, Reply};
use hedgerow_core::service::order::SignedOrder;
use tokio::time::timeout;

use super::admission::unless_refused;
use super::{
    Action, ExtendedStatus, Mesh, MeshError, OperatorKey, POLL_INTERVAL, RefusalCode, Status,
};
use crate::agent::{AskError, Client};
use crate::board::operator::random_nonce;

/// How long an order waits for a master.
const MASTER_TIMEOUT: Duration = Duration::from_secs(30);

impl Mesh {
    /// The mesh as this board sees it, every service, and what is wrong with this board.
    ///
    /// # Errors
    /// [`MeshError::Gone`].
    pub async fn status(&self) -> Result<Status, MeshError> {
        Ok(self.client.status().await?)
    }

    /// As [`Mesh::status`], with the newer fields. A new field in [`Status`] would break programs, so it goes here.
    ///
    /// # Errors
    /// [`MeshError::Gone`].
    pub async fn extended_status(&self) -> Result<ExtendedStatus, MeshError> {
        Ok(self.client.extended_status().await?)
    }

    /// Everything that this board knows about a service or a member, in sentences, the most important first. `object` is a
    /// name or the prefix of a member's id.
    ///
    /// # Errors
    /// Nothing has this name, or [`MeshError::Gone`].
    pub async fn why(&self, object: &str) -> Result<Vec<String>, MeshError> {
        Ok(self.client.why(Text::capped(object)).await?.findings)
    }

    /// Orders a board to hand over all its services and its vote. The board gets no new services until
    /// [`Mesh::undrain`].
    ///
    /// This returns when the order is accepted. Before you switch the board off, wait until [`Mesh::status`] shows it as
    /// drained.
    ///
    /// # Errors
    /// [`MeshError::NoOperator`], or the order is refused.
    pub async fn drain(&self, board: NodeId) -> Result<(), MeshError> {
        self.order(Action::Drain { node: board, drained: true }).await
    }

    /// Lets a drained board run services and decide again.
    ///
    /// # Errors
    /// As for [`Mesh::drain`].
    pub async fn undrain(&self, board: NodeId) -> Result<(), MeshError> {
        self.order(Action::Drain { node: board, drained: false }).await
    }

    /// Takes a board that is gone permanently out of the mesh, as if it had left. If it returns after all, it is a member again.
    ///
    /// # Errors
    /// As for [`Mesh::drain`]; or the board is not down, or a service has no other board to run on.
    pub async fn forget(&self, board: NodeId) -> Result<(), MeshError> {
        let nodes = self.status().await?.seen.nodes;
        let Some(known) = nodes.iter().find(|view| view.node == board) else {
            let message = format!("no board has the id {board}; `Mesh::members` lists the boards");
            return Err(RefusalCode::NotFound.error(message));
        };

        let incarnation = Incarnation(known.incarnation);
        self.order(Action::Forget { node: board, incarnation }).await
    }

    /// The moves that would spread the services better, in their order. Nothing moves: give [`Action::MoveTo`] for each one to
    /// [`Mesh::order`].
    ///
    /// # Errors
    /// No master answers, or the mesh has older boards.
    pub async fn plan_moves(&self) -> Result<Vec<MoveView>, MeshError> {
        match self.client.answer(Command::PlanMoves).await? {
            Reply::Moves(moves) => Ok(moves),
            _ => Err(AskError::bug().into()),
        }
    }

    /// Lets this board decide alone, because these boards are **gone permanently** and too few others are left. Other boards
    /// then take part in decisions again. If one of the named boards still runs, a service may run twice.
    ///
    /// # Errors
    /// As for [`Mesh::drain`]; or the others can still decide.
    pub async fn recover(&self, dead: &[NodeId]) -> Result<(), MeshError> {
        let begins = self.status().await?.recoveries + 1;
        let dead = List::capped(dead.iter().copied());
        self.order(Action::RecoverMesh { dead, begins, alone: Some(self.id) }).await
    }

    /// Leaves the mesh permanently. The services of this board move first. Returns when the board has left; then call
    /// [`Mesh::shutdown`]. To come back, the board needs a new ticket.
    ///
    /// # Errors
    /// The mesh needs this board, and the message says why.
    pub async fn leave(&self) -> Result<(), MeshError> {
        self.client.check_outboxes_are_empty().await.map_err(crate::agent::AskError::Refused)?;
        self.client.answer(Command::Leave { force: false }).await?;
        Ok(())
    }

    /// Gives any order of an operator.
    ///
    /// # Errors
    /// As for [`Mesh::drain`].
    pub async fn order(&self, action: Action) -> Result<(), MeshError> {
        order(&self.client, self.operator.as_ref(), action).await
    }
}

/// Gives an order and waits until it is accepted.
pub(super) async fn order(
    client: &Client,
    operator: Option<&OperatorKey>,
    action: Action,
) -> Result<(), MeshError> {
    let order = signed(operator, random_nonce(), action)?;
    let accepted = unless_refused(client, submit(client, order));

    timeout(MASTER_TIMEOUT, accepted).await.map_err(|_| {
        let seconds = MASTER_TIMEOUT.as_secs();
        RefusalCode::NoMaster.error(format!(
            "no master has answered within {seconds} s: is a majority of the voters up?"
        ))
    })?
}

pub(super) fn signed(
    operator: Option<&OperatorKey>,
    nonce: [u8; 16],
    action: Action,
) -> Result<SignedOrder, MeshError> {
    operator.ok_or(MeshError::NoOperator)?.sign(nonce, action)
}

/// Gives an order. While there is no master, waits for one.
pub(super) async fn submit(client: &Client, order: SignedOrder) -> Result<(), MeshError> {
    loop {
        let command = Command::Order(Box::new(order.clone()));
        match client.answer(command).await {
            Ok(_) => return Ok(()),
            Err(AskError::Refused(error)) if is_transient(&error.code) => {
                tokio::time::sleep(POLL_INTERVAL * 10).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

fn is_transient(code: &str) -> bool {
    matches!(code, "no-master" | "not-master" | "not-running" | "busy" | "conflict")
}
