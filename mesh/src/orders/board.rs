//! The board through which orders are given, and what its views mean.

use std::fmt::Debug;
use std::path::PathBuf;

use futures::future::BoxFuture;
use hedgerow_core::base::id::{Digest16, NodeId};
use hedgerow_core::interface::io::{InstanceView, MoveView, NodeView, StatusView};
use hedgerow_core::interface::views::{BoardState, ExtendedNodeView, ServiceState};
use hedgerow_core::service::containers::{Image, Logins, Seed};
use hedgerow_core::service::order::SignedOrder;
use hedgerow_core::trust::remote::DataTask;
use hedgerow_core::trust::secrets::SecretsKey;

use super::{Error, Result};
use crate::remote::Channel;

/// The answer of a [`Board`].
pub type Answer<'a, T> = BoxFuture<'a, Result<T>>;

/// The board of the data folder: behind its control socket, or in this process.
pub trait Board: Debug + Send + Sync {
    /// The newest wire version that the board speaks.
    fn wire_max(&self) -> Answer<'_, u16>;

    /// The mesh as the board sees it.
    fn status(&self) -> Answer<'_, StatusView>;

    /// All members, with the fields that the status lacks. They serve only for warnings, so the default has none.
    fn extended_nodes(&self) -> Answer<'_, Vec<ExtendedNodeView>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Every instance of every service.
    fn instances(&self) -> Answer<'_, Vec<InstanceView>>;

    /// Passes an order to the master, and waits for its decision.
    fn submit(&self, order: SignedOrder) -> Answer<'_, ()>;

    /// The moves that would spread the services better, as the master sees it.
    fn moves(&self) -> Answer<'_, Vec<MoveView>> {
        Box::pin(async { Err(Error::UpdateFirst { cannot: "plan moves" }) })
    }

    /// The releases and the notes of operators.
    fn updates(&self) -> Answer<'_, hedgerow_updates::Status>;

    /// Passes a signed note to all boards.
    fn spread(&self, note: Vec<u8>) -> Answer<'_, ()>;

    /// Imports the image at an absolute path. The answer is its digest.
    fn import_image(&self, path: PathBuf) -> Answer<'_, String>;

    /// Packs the file or folder at an absolute path for a volume.
    fn import_files(&self, path: PathBuf) -> Answer<'_, Seed>;

    /// Downloads an image. `progress` gets the bytes that are here, and all bytes. A failed download is [`Error::Download`].
    fn pull_image(
        &self,
        image: Image,
        logins: Logins,
        progress: Box<dyn Fn(u64, u64) + Send>,
    ) -> Answer<'_, ()>;

    /// Lets this board execute a task about its data. The answer is JSON.
    fn data(&self, task: DataTask) -> Answer<'_, Vec<u8>>;

    /// Opens a stream for one remote command to a member, which may be this board.
    fn remote(&self, target: NodeId) -> Answer<'_, Channel>;

    /// Whether the data folder is that of a client, and the board is its gateway on another computer.
    fn is_gateway(&self) -> bool {
        false
    }

    /// A gateway derives the key for the secrets with this id. The answer also names the gateway.
    fn secrets_key(&self, _service: String, _id: Digest16) -> Answer<'_, (NodeId, SecretsKey)> {
        Box::pin(async { Err(Error::UpdateFirst { cannot: "serve clients" }) })
    }
}

/// Whether an instance is stopped, or about to stop.
pub(super) fn is_stopped(instance: &InstanceView) -> bool {
    matches!(instance.service_state(), ServiceState::Stopped | ServiceState::Stopping)
}

/// Whether a board may still answer.
pub(super) fn is_reachable(board: &NodeView) -> bool {
    matches!(board.board_state(), BoardState::Up | BoardState::Suspect)
}

/// The board of this name, if it is up.
pub(super) fn find_up<'a>(nodes: &'a [NodeView], name: &str) -> Option<&'a NodeView> {
    nodes.iter().find(|board| board.name == name && board.board_state() == BoardState::Up)
}
