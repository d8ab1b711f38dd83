//! Connects the library's [`Orders`] to the control socket of a board, to test steps that have no command of their own.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use hedgerow::control::ShortPath;
use hedgerow::net::remote::Channel;
use hedgerow::net::updates::Request;
use hedgerow::orders::{Answer, Board, Error, Orders};
use hedgerow_core::base::codec;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{InstanceView, ReplyError, StatusView};
use hedgerow_core::service::containers::{Image, Logins, Seed};
use hedgerow_core::service::order::SignedOrder;
use hedgerow_core::trust::remote::DataTask;
use hedgerow_core::wire::WIRE_VERSION;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// The data folder of a board, and a hook that is called with that folder just before each order.
#[derive(Debug)]
struct Socket(PathBuf, fn(&Path));

pub(crate) fn orders(board: &hedgerow_testkit::Board) -> Orders {
    orders_after(board, |_| {})
}

/// Like `orders`, but calls `before` with the data folder just before each order.
pub(crate) fn orders_after(board: &hedgerow_testkit::Board, before: fn(&Path)) -> Orders {
    Orders::new(board.home.clone(), Arc::new(Socket(board.home.clone(), before)), |_| {})
}

impl Socket {
    /// Sends a request, and reads the head of its answer.
    async fn open(&self, request: &[u8]) -> (bool, UnixStream) {
        let name = ShortPath::of(&self.0.join("api.sock")).unwrap();
        let (mut socket, mut head) = (UnixStream::connect(name.path()).await.unwrap(), Vec::new());
        socket.write_all(request).await.unwrap();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(socket.read_u8().await.unwrap());
        }
        (matches!(head["HTTP/1.0 ".len()], b'1' | b'2'), socket)
    }

    async fn ask<T: DeserializeOwned>(&self, what: &str, body: Vec<u8>) -> Result<T, Error> {
        let head = format!("{what} HTTP/1.0\r\ncontent-length: {}\r\n\r\n", body.len());
        let (is_success, mut socket) = self.open(&[head.as_bytes(), &body].concat()).await;
        let mut text = String::new();
        socket.read_to_string(&mut text).await.unwrap();
        let answer: Value = serde_json::from_str(&text).unwrap_or_default();
        match is_success {
            true => Ok(serde_json::from_value(answer).unwrap()),
            false => Err(refused(answer["code"].as_str().unwrap(), &text)),
        }
    }
}

impl Board for Socket {
    fn wire_max(&self) -> Answer<'_, u16> {
        Box::pin(async { Ok(WIRE_VERSION) })
    }

    fn status(&self) -> Answer<'_, StatusView> {
        Box::pin(self.ask("GET /v1/status", Vec::new()))
    }

    fn instances(&self) -> Answer<'_, Vec<InstanceView>> {
        Box::pin(self.ask("GET /v1/instances", Vec::new()))
    }

    fn submit(&self, order: SignedOrder) -> Answer<'_, ()> {
        self.1(&self.0);
        let body = codec::encode(&order).unwrap();
        Box::pin(async { self.ask::<Value>("POST /v1/order", body).await.map(drop) })
    }

    fn updates(&self) -> Answer<'_, hedgerow_updates::Status> {
        Box::pin(self.ask("POST /v1/updates", serde_json::to_vec(&Request::Status).unwrap()))
    }

    fn data(&self, task: DataTask) -> Answer<'_, Vec<u8>> {
        let body = serde_json::to_vec(&task).unwrap();
        Box::pin(async { Ok(self.ask::<Value>("POST /v1/data", body).await?.to_string().into()) })
    }

    fn remote(&self, target: NodeId) -> Answer<'_, Channel> {
        let headers = "host: board\r\nconnection: upgrade\r\nupgrade: hedgerow";
        let request = format!("POST /v1/remote/{target} HTTP/1.1\r\n{headers}\r\n\r\n");
        Box::pin(async move {
            match self.open(request.as_bytes()).await {
                (true, socket) => Ok(Channel::new(socket)),
                (false, _) => Err(refused("unreachable", "no connection")),
            }
        })
    }

    fn spread(&self, _: Vec<u8>) -> Answer<'_, ()> {
        unimplemented!()
    }

    fn import_image(&self, _: PathBuf) -> Answer<'_, String> {
        unimplemented!()
    }

    fn import_files(&self, _: PathBuf) -> Answer<'_, Seed> {
        unimplemented!()
    }

    fn pull_image(&self, _: Image, _: Logins, _: Box<dyn Fn(u64, u64) + Send>) -> Answer<'_, ()> {
        unimplemented!()
    }
}

fn refused(code: &str, message: &str) -> Error {
    Error::Refused(ReplyError { code: code.to_owned(), message: message.to_owned() })
}
