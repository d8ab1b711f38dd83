//! Connections from this program to a service, wherever it runs.

use std::io;
use std::time::Duration;

use hedgerow_core::trust::record::Name;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::admission::unless_refused;
use super::places::resolve;
use super::streams::Streams;
use super::{Mesh, MeshError, RefusalCode};
use crate::agent::Client;

/// The time limit for one attempt. A dead board does not answer, and the mesh may not know yet that it is dead.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// The pause between two attempts.
const TRY_AGAIN: Duration = Duration::from_millis(20);
/// How long a caller waits while another board takes over, unless it says otherwise.
const PATIENCE: Duration = Duration::from_secs(10);

/// Connects to one service; made by [`Mesh::client`]. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Caller {
    client: Client,
    streams: Streams,
    service: Name,
    port: Option<String>,
    patience: Duration,
}

impl Mesh {
    /// A client of a service. It finds the board that runs the service, and the next one after a takeover.
    ///
    /// ```no_run
    /// # async fn example(mesh: hedgerow::Mesh) -> anyhow::Result<()> {
    /// use tokio::io::AsyncWriteExt;
    ///
    /// let mut stream = mesh.client("ledger").port("orders").connect().await?;
    /// stream.write_all(b"next\n").await?;
    /// # Ok(()) }
    /// ```
    pub fn client(&self, service: &str) -> Caller {
        let service = Name::capped(service);
        let (client, streams) = (self.client.clone(), self.streams.clone());
        Caller { client, streams, service, port: None, patience: PATIENCE }
    }
}

impl Caller {
    /// Uses the port with that name. The default is `http`, or else the first one.
    pub fn port(mut self, name: &str) -> Self {
        self.port = Some(name.to_owned());
        self
    }

    /// Waits that long while the service cannot be reached. The default is 10 s.
    pub fn patience(mut self, longest: Duration) -> Self {
        self.patience = longest;
        self
    }

    /// Opens a connection. While another board takes over, this waits. When a connection breaks, call it again.
    ///
    /// The stream ends with the epoch of the service, even if its board cannot close it after a power cut. Reads and
    /// writes then fail, the first one with [`ConnectionReset`](io::ErrorKind::ConnectionReset), and the log says why. A
    /// request without an answer may have been carried out or not.
    ///
    /// # Errors
    /// The service could not be reached in time, and the last reason. Or [`MeshError::NotAdmitted`].
    pub async fn connect(&self) -> Result<TcpStream, MeshError> {
        unless_refused(&self.client, self.connect_patiently()).await
    }

    async fn connect_patiently(&self) -> Result<TcpStream, MeshError> {
        let begun = Instant::now();
        loop {
            let failed = match self.try_connect().await {
                Ok(stream) => return Ok(stream),
                Err(MeshError::Gone) => return Err(MeshError::Gone),
                Err(failed) => failed,
            };
            if begun.elapsed() >= self.patience {
                return Err(failed);
            }
            sleep(TRY_AGAIN).await;
        }
    }

    async fn try_connect(&self) -> Result<TcpStream, MeshError> {
        let place = resolve(&self.client, self.service.clone()).await?;
        let name = self.port.as_deref().unwrap_or("http");
        let any = || place.endpoints.values().next().filter(|_| self.port.is_none());
        let Some(address) = place.endpoints.get(name).or_else(any) else {
            let known: Vec<&str> = place.endpoints.keys().map(String::as_str).collect();
            let message = format!(
                "`{}` has no port called `{name}`; it has: {}",
                &*self.service,
                known.join(", ")
            );
            return Err(MeshError::Refused { code: "no-such-port".to_owned(), message });
        };
        let connected = timeout(CONNECT_MAX, TcpStream::connect(address)).await;
        let connected = connected.unwrap_or_else(|late| Err(io::Error::from(late)));
        let watched = |stream| self.streams.watch(&stream, &self.service, &place).map(|()| stream);
        connected.and_then(watched).map_err(|error| {
            let (service, board) = (&self.service, &place.board);
            RefusalCode::NotServing
                .error(format!("`{service}` on {board} does not answer: {error}"))
        })
    }
}
