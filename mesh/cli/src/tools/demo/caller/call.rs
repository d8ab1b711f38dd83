//! Calls to a service that is known only by its name, or by the port that every board answers on.
//!
//! Any living board can say where the service is. That board may not know yet that the service has moved. If
//! its answer does not help, the next board is asked. With a fixed port, any living board forwards.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Mutex as Lock, PoisonError};
use std::time::{Duration, Instant};

use hedgerow::control::schema::ResolvedView;
use hedgerow_sys::tasks::spawn;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time;

use crate::base::client::Client;
use crate::tools::kv::EPOCH_HEADER;

/// If a board takes longer, the next one is asked.
const BOARD_WAIT: Duration = Duration::from_secs(1);
/// How long a resolved address is cached.
const CACHE_TTL: Duration = Duration::from_millis(10);

/// Finds the service by asking boards.
#[derive(Debug)]
pub(in crate::tools::demo) struct Resolver {
    name: &'static str,
    homes: Vec<PathBuf>,
    /// The addresses of the boards, if these clients know nothing else.
    fixed: Vec<String>,
    last: Mutex<Last>,
    discovered: Lock<BTreeSet<String>>,
}

#[derive(Default, Debug)]
struct Last {
    board: usize,
    cached: Option<(Instant, Option<String>)>,
}

/// An open connection to a service.
#[derive(Debug)]
pub(in crate::tools::demo) struct Connection {
    sender: SendRequest<Full<Bytes>>,
}

/// What a service answered.
#[derive(Clone, Debug)]
pub(in crate::tools::demo) struct Answer {
    /// The HTTP status.
    pub(in crate::tools::demo) status: StatusCode,
    /// The epoch of the service that answered; 0 if it named none.
    pub(in crate::tools::demo) epoch: u64,
    /// The body.
    pub(in crate::tools::demo) body: Bytes,
}

impl Resolver {
    /// Asks the boards with these folders for the service `name`, unless there are fixed addresses.
    pub(in crate::tools::demo) fn new(
        name: &'static str,
        homes: Vec<PathBuf>,
        fixed: Vec<String>,
    ) -> Self {
        Self { name, homes, fixed, last: Mutex::default(), discovered: Lock::default() }
    }

    /// Every address that any board has named.
    pub(in crate::tools::demo) fn discovered(&self) -> Vec<String> {
        self.discovered.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }

    /// The address of the service, from the first board that answers.
    pub(in crate::tools::demo) async fn locate(&self) -> Option<String> {
        let mut last = self.last.lock().await;
        if let Some((at, cached)) = &last.cached
            && at.elapsed() < CACHE_TTL
        {
            return cached.clone();
        }
        let mut found = None;
        for _ in 0..self.homes.len() {
            found = self.ask(&self.homes[last.board]).await;
            if found.is_some() {
                break;
            }
            last.board = (last.board + 1) % self.homes.len();
        }
        if let Some(address) = &found {
            let mut discovered = self.discovered.lock().unwrap_or_else(PoisonError::into_inner);
            discovered.insert(address.clone());
        }
        last.cached = Some((Instant::now(), found.clone()));
        found
    }

    /// Discards the last address, so that the next request goes to another board.
    pub(in crate::tools::demo) async fn invalidate(&self) {
        let mut last = self.last.lock().await;
        if !self.fixed.is_empty()
            || last.cached.as_ref().is_some_and(|(at, _)| at.elapsed() >= CACHE_TTL)
        {
            last.board = (last.board + 1) % self.homes.len();
            last.cached = None;
        }
    }

    /// Opens a connection to the service.
    pub(in crate::tools::demo) async fn connect(&self) -> Option<Connection> {
        let board = self.last.lock().await.board;
        match self.fixed.get(board) {
            Some(address) => Connection::open(address.clone()).await,
            None => Connection::open(self.locate().await?).await,
        }
    }

    async fn ask(&self, home: &std::path::Path) -> Option<String> {
        let client = Client::new(home.to_owned(), String::new());
        let path = format!("/v1/resolve/{}", self.name);
        let resolved =
            time::timeout(BOARD_WAIT, client.get::<ResolvedView>(&path)).await.ok()?.ok()?;
        resolved.endpoints.into_values().next()
    }
}

impl Connection {
    /// A connection to `address`.
    pub(in crate::tools::demo) async fn open(address: String) -> Option<Self> {
        let stream = time::timeout(BOARD_WAIT, TcpStream::connect(&address)).await.ok()?.ok()?;
        let _ = stream.set_nodelay(true);
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
        // The task ends with the connection, and its errors also reach the request.
        spawn(connection);
        Some(Self { sender })
    }

    /// Makes one request. None if the connection broke or the time ran out.
    pub(in crate::tools::demo) async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Option<Answer> {
        let work = async {
            self.sender.ready().await.ok()?;
            let builder = Request::builder().method(method).uri(path).header("host", "kv");
            let request = builder.body(Full::new(body)).ok()?;
            let response = self.sender.send_request(request).await.ok()?;
            let status = response.status();
            let epoch = response.headers().get(EPOCH_HEADER).and_then(|it| it.to_str().ok());
            let epoch = epoch.and_then(|epoch| epoch.parse().ok()).unwrap_or(0);
            let body = response.into_body().collect().await.ok()?.to_bytes();
            Some(Answer { status, epoch, body })
        };
        time::timeout(timeout, work).await.ok()?
    }
}
