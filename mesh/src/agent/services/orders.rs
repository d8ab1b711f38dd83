//! Orders from the agent's own process go to its node without the control socket.

use std::path::PathBuf;

use futures::FutureExt as _;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, InstanceView, Reply, ReplyError, StatusView};
use hedgerow_core::interface::views::ExtendedNodeView;
use hedgerow_core::service::containers::{Image, Logins, Seed};
use hedgerow_core::service::order::SignedOrder;
use hedgerow_core::trust::remote::DataTask;
use hedgerow_core::wire::WIRE_VERSION;

use crate::agent::{AskError, Client};
use crate::orders::{Answer, Board, Error};
use crate::remote::Channel;
use crate::updates::Request;

impl Board for Client {
    fn wire_max(&self) -> Answer<'_, u16> {
        async { Ok(WIRE_VERSION) }.boxed()
    }

    fn status(&self) -> Answer<'_, StatusView> {
        Box::pin(async {
            match self.answer(Command::Status).await? {
                Reply::Status(status) => Ok(status),
                _ => Err(AskError::bug().into()),
            }
        })
    }

    fn extended_nodes(&self) -> Answer<'_, Vec<ExtendedNodeView>> {
        async { Ok(Client::extended_nodes(self).await?) }.boxed()
    }

    fn instances(&self) -> Answer<'_, Vec<InstanceView>> {
        async { Ok(Client::instances(self).await?) }.boxed()
    }

    fn submit(&self, order: SignedOrder) -> Answer<'_, ()> {
        async { Ok(self.answer(Command::Order(Box::new(order))).await.map(drop)?) }.boxed()
    }

    fn updates(&self) -> Answer<'_, hedgerow_updates::Status> {
        async { Client::updates(self).ask(Request::Status).await.map_err(refused("update")) }
            .boxed()
    }

    fn spread(&self, note: Vec<u8>) -> Answer<'_, ()> {
        let spread = Client::updates(self).ask(Request::Note(note));
        async { spread.await.map(drop).map_err(refused("update")) }.boxed()
    }

    fn import_image(&self, path: PathBuf) -> Answer<'_, String> {
        async { Client::import_image(self, path).await.map_err(refused("image")) }.boxed()
    }

    fn import_files(&self, path: PathBuf) -> Answer<'_, Seed> {
        async { Client::import_files(self, path).await.map_err(refused("import")) }.boxed()
    }

    fn pull_image(
        &self,
        image: Image,
        logins: Logins,
        progress: Box<dyn Fn(u64, u64) + Send>,
    ) -> Answer<'_, ()> {
        let pulled = Client::pull_image(self, image, logins, progress);
        async { pulled.await.map_err(Error::Download) }.boxed()
    }

    fn data(&self, task: DataTask) -> Answer<'_, Vec<u8>> {
        async { Ok(Client::data(self, task).await.map_err(AskError::from)?) }.boxed()
    }

    fn remote(&self, target: NodeId) -> Answer<'_, Channel> {
        async move { self.open_remote(target).await.map(Channel::new).map_err(refused("unreachable")) }
            .boxed()
    }
}

impl From<AskError> for Error {
    fn from(error: AskError) -> Self {
        match error {
            AskError::Refused(reply) => Self::Refused(reply),
            AskError::Gone(gone) => Self::Unreachable(ReplyError {
                code: "stopped".to_owned(),
                message: gone.to_string(),
            }),
        }
    }
}

/// The codes are those of the control socket.
fn refused(code: &'static str) -> impl FnOnce(String) -> Error {
    move |message| Error::Refused(ReplyError { code: code.to_owned(), message })
}
