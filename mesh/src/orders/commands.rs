//! [`Orders`] and its public methods, in one file for each group of commands.
//!
//! Each method combines the parts of the layers below. Nothing below uses `Orders`.

mod compose;
mod diff;
mod fetched;
mod leftovers;
mod lifecycle;
mod mounted;
mod moves;
pub(super) mod pull;
mod reset;
mod restore;
mod revisions;
pub(super) mod rollback;
pub(super) mod routing;
mod run;
mod scrub;
mod seconds;
mod states;

use std::fmt::{self, Debug};
use std::path::PathBuf;
use std::sync::Arc;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::service::order::{Action, SignedOrder};
use hedgerow_core::trust::remote::Task;
use hedgerow_sys::random_seed;
use hedgerow_updates::Statement;

use super::operator::cannot_sign;
use super::{Board, Operator, Progress, Result, Session};
use crate::board::home::{Home, KeyFile};
use crate::board::operator::{new_order, random_nonce};
use crate::remote::Channel;

/// Gives orders as the operator of one data folder.
#[derive(Clone)]
pub struct Orders {
    session: Session,
}

impl Orders {
    /// Orders through `board`, whose data folder is `home`.
    pub fn new(
        home: PathBuf,
        board: Arc<dyn Board>,
        progress: impl Fn(Progress<'_>) + Send + Sync + 'static,
    ) -> Self {
        let program = "hedgerow".to_owned();
        let progress = Arc::new(progress);
        Self {
            session: Session { home, board, program, progress, is_member: false, preview: None },
        }
    }

    /// Sets the first words of the commands that errors suggest, such as `hedgerow --home DIR`.
    #[must_use]
    pub fn suggesting(self, program: String) -> Self {
        Self { session: Session { program, ..self.session } }
    }

    /// Reads revisions and states in the name of the board. That works in a job with `reads_all`, and needs no key.
    #[must_use]
    pub fn as_member(self) -> Self {
        Self { session: Session { is_member: true, ..self.session } }
    }

    /// An instance, as the board knows it.
    ///
    /// # Errors
    /// The board does not answer.
    pub async fn find(&self, name: &str) -> Result<Option<InstanceView>> {
        self.session.find(name).await
    }

    /// The instances that a name means in an order: all of a service, or one such as `web.2` or `web.0`.
    ///
    /// # Errors
    /// The board does not answer.
    pub async fn instances_of(&self, name: &str) -> Result<Vec<InstanceView>> {
        self.session.instances_of(name).await
    }

    /// Gives a board a task in the name of the operator. The channel has its input and output.
    ///
    /// # Errors
    /// This folder has no operator's key, or the board cannot be reached.
    pub async fn begin(&self, target: NodeId, task: Task) -> Result<Channel> {
        self.session.begin(target, task).await
    }

    /// Reads the operator's key and credential. With the root key, a missing one is made.
    ///
    /// # Errors
    /// This folder has no operator's key for its mesh, or the board does not answer.
    pub async fn operator(&self) -> Result<Operator> {
        self.session.signer().operator().await
    }

    /// Signs an order and gives it to the board, which passes it to the master.
    ///
    /// # Errors
    /// This folder has no operator's key, the board does not answer, or the order is refused.
    pub async fn order(&self, action: Action) -> Result<()> {
        self.session.signer().order(action).await
    }

    /// Signs [`Action::RecoverMesh`] with the key of the board in this folder. Only the survivor of two boards accepts
    /// that.
    ///
    /// # Errors
    /// The key cannot be read, the board does not answer, or the order is refused.
    #[doc(hidden)]
    pub async fn order_as_survivor(&self, action: Action) -> Result<()> {
        let mesh = self.session.board.status().await?.mesh;
        let key = Home::open(&self.session.home)?.key(KeyFile::Identity)?;
        let order = new_order(mesh, &key, random_nonce(), action);
        let signed =
            SignedOrder::seal_as_survivor(&order, &key, random_seed()).map_err(cannot_sign)?;
        self.session.board.submit(signed).await
    }

    /// Signs a note and gives it to the board, which passes it to all boards. This needs no master.
    ///
    /// # Errors
    /// As for [`Orders::order`].
    pub async fn announce(&self, statement: Statement) -> Result<()> {
        self.session.signer().announce(statement).await
    }
}

impl Debug for Orders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Orders").field("home", &self.session.home).finish_non_exhaustive()
    }
}
