//! The board behind the control socket, for [`hedgerow::orders`].

use std::path::PathBuf;
use std::time::Duration;

use futures::FutureExt as _;
use hedgerow::control::schema::{DerivedKey, Imported, Pull, Pulled, Status, Version};
use hedgerow::net::remote::Channel;
use hedgerow::net::updates::Request;
use hedgerow::orders::{Answer, Board, Error};
use hedgerow_core::base::codec;
use hedgerow_core::base::id::{Digest16, NodeId};
use hedgerow_core::interface::io::{InstanceView, MoveView, ReplyError, StatusView};
use hedgerow_core::interface::views::ExtendedNodeView;
use hedgerow_core::service::containers::{Image, Logins, Seed};
use hedgerow_core::service::order::SignedOrder;
use hedgerow_core::trust::remote::DataTask;
use hedgerow_core::trust::secrets::SecretsKey;
use serde::de::DeserializeOwned;

use super::{Client, TIMEOUT, segment};
use crate::base::exit::{Exit, Failure, Outcome};

/// The timeout for the import of an image or of files.
const IMPORT_WAIT: Duration = Duration::from_secs(3600);
/// The board may be busy with a large release on a slow disk.
const UPDATER_WAIT: Duration = Duration::from_secs(900);

impl Client {
    /// Gives a request to the updater.
    ///
    /// # Errors
    /// As for [`Client::get`].
    pub(crate) async fn ask_updater(&self, request: &Request) -> Outcome<hedgerow_updates::Status> {
        if let Request::Import { files, contents } = request
            && self.is_gateway()
        {
            return self.upload_update(files, contents).await;
        }
        let body =
            serde_json::to_vec(request).map_err(|error| Failure::failed(error.to_string()))?;
        self.post_with_timeout("/v1/updates", body, UPDATER_WAIT).await
    }

    /// Lets the board read a file or folder.
    async fn import_path<T: DeserializeOwned>(
        &self,
        route: &str,
        path: PathBuf,
    ) -> Result<T, Error> {
        let body = path.into_os_string().into_encoded_bytes();
        self.post_with_timeout(route, body, IMPORT_WAIT).await.map_err(update_first)
    }
}

impl Board for Client {
    fn wire_max(&self) -> Answer<'_, u16> {
        async { Ok(self.get::<Version>("/v1/version").await?.wire_max) }.boxed()
    }

    fn status(&self) -> Answer<'_, StatusView> {
        async { Ok(self.get::<Status>("/v1/status").await?.seen) }.boxed()
    }

    fn extended_nodes(&self) -> Answer<'_, Vec<ExtendedNodeView>> {
        async { Ok(self.get("/v1/nodes").await?) }.boxed()
    }

    fn instances(&self) -> Answer<'_, Vec<InstanceView>> {
        async { Ok(self.get("/v1/instances").await?) }.boxed()
    }

    fn submit(&self, order: SignedOrder) -> Answer<'_, ()> {
        Box::pin(async move {
            let body = codec::encode(&order)
                .map_err(|error| Error::Failed(format!("cannot sign the order: {error}")))?;
            Ok(self.post_long("/v1/order", body).await?)
        })
    }

    fn moves(&self) -> Answer<'_, Vec<MoveView>> {
        async { Ok(self.get("/v1/moves").await?) }.boxed()
    }

    fn updates(&self) -> Answer<'_, hedgerow_updates::Status> {
        async { Ok(self.ask_updater(&Request::Status).await?) }.boxed()
    }

    fn spread(&self, note: Vec<u8>) -> Answer<'_, ()> {
        async { Ok(self.ask_updater(&Request::Note(note)).await.map(drop)?) }.boxed()
    }

    fn import_image(&self, path: PathBuf) -> Answer<'_, String> {
        if self.is_gateway() {
            return async { Ok(self.upload_image(path).await?) }.boxed();
        }
        async { Ok(self.import_path::<Imported>("/v1/image", path).await?.digest) }.boxed()
    }

    fn import_files(&self, path: PathBuf) -> Answer<'_, Seed> {
        if self.is_gateway() {
            return async { Ok(self.upload_files(path).await?) }.boxed();
        }
        self.import_path("/v1/files", path).boxed()
    }

    fn pull_image(
        &self,
        image: Image,
        logins: Logins,
        progress: Box<dyn Fn(u64, u64) + Send>,
    ) -> Answer<'_, ()> {
        Box::pin(async move {
            let json_error = |error: serde_json::Error| Error::Failed(error.to_string());
            let body = serde_json::to_vec(&Pull { image, logins }).map_err(json_error)?;
            let mut lines = self.post_for_stream("/v1/pull", body).await.map_err(update_first)?;
            let mut last = Pulled::default();
            while let Some(line) = lines.next().await? {
                last = serde_json::from_str(&line).map_err(json_error)?;
                progress(last.bytes, last.of);
            }
            last.error.map_or(Ok(()), |why| Err(Error::Download(why)))
        })
    }

    fn remote(&self, target: NodeId) -> Answer<'_, Channel> {
        async move { Ok(Channel::new(self.upgrade(&format!("/v1/remote/{target}")).await?)) }
            .boxed()
    }

    fn is_gateway(&self) -> bool {
        self.gateway.is_some()
    }

    fn secrets_key(&self, service: String, id: Digest16) -> Answer<'_, (NodeId, SecretsKey)> {
        Box::pin(async move {
            let path = format!("/v1/secrets-key/{}/{id}", segment(&service));
            let derived: DerivedKey = self.post_with_timeout(&path, Vec::new(), TIMEOUT).await?;
            Ok((derived.origin, derived.key))
        })
    }

    fn data(&self, task: DataTask) -> Answer<'_, Vec<u8>> {
        Box::pin(async move {
            let json_error = |error: serde_json::Error| Error::Failed(error.to_string());
            let body = serde_json::to_vec(&task).map_err(json_error)?;
            match self.post_with_timeout::<serde_json::Value>("/v1/data", body, IMPORT_WAIT).await {
                Err(failure) if failure.code == "no-such-path" => {
                    Err(Error::UpdateFirst { cannot: "list data that is set aside" })
                }
                answer => serde_json::to_vec(&answer?).map_err(json_error),
            }
        })
    }
}

impl From<Failure> for Error {
    fn from(Failure { exit, code, message }: Failure) -> Self {
        let reply = ReplyError { code: code.into_owned(), message };
        if exit == Exit::NoDaemon { Self::Unreachable(reply) } else { Self::Refused(reply) }
    }
}

fn update_first(failure: Failure) -> Error {
    match &*failure.code {
        "no-such-path" => Error::UpdateFirst { cannot: "take in images" },
        _ => failure.into(),
    }
}
