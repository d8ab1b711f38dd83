//! Connections from this program to a service, wherever it runs.

use std::time::Duration;

use hedgerow_core::interface::io::ResolvedView;
use hedgerow_core::trust::record::Name;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use super::admission::unless_refused;
use super::connections::Streams;
use super::resolve::instances;
use super::route::TIMEOUT;
use super::{Mesh, MeshError, RefusalCode};
use crate::agent::{AskError, Client};

/// The pause between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Connects to one service; made by [`Mesh::client`]. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Caller {
    pub(super) client: Client,
    streams: Streams,
    pub(super) service: Name,
    port: Option<String>,
    pub(super) timeout: Duration,
}

impl Mesh {
    /// A client of a service. It finds the board that runs the service, and the next one after a takeover.
    ///
    /// Connections are spread over replicas and shards by their weights. If an instance refuses or does not answer, the
    /// connection goes to another one. A name such as `web.2` means one instance, and `web.0` the first.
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
        let client = self.client.clone();
        let streams = self.streams.clone();
        Caller { client, streams, service, port: None, timeout: TIMEOUT }
    }
}

impl Caller {
    /// Uses the port with that name. The default is `http`, or else the first one.
    pub fn port(mut self, name: &str) -> Self {
        self.port = Some(name.to_owned());
        self
    }

    /// Sets how long a call may take, and how long a connection waits for the service. The default is 10 s.
    pub fn timeout(mut self, longest: Duration) -> Self {
        self.timeout = longest;
        self
    }

    #[doc(hidden)]
    pub fn patience(self, longest: Duration) -> Self {
        self.timeout(longest)
    }

    /// Opens a connection. While another board takes over, this waits. When a connection breaks, call it again.
    ///
    /// Between boards, the bytes are encrypted. The port itself is plain TCP for any computer that reaches it; a service
    /// for members only uses [`Caller::open`] or [`Caller::call`] instead.
    ///
    /// The stream ends with the epoch of its instance, even if its board cannot close it after a power cut. Reads and
    /// writes then fail, the first one with [`ConnectionReset`](std::io::ErrorKind::ConnectionReset), and the log says why. A
    /// request without an answer may have been executed or not.
    ///
    /// # Errors
    /// The service could not be reached in time, and the last reason. Or [`MeshError::NotAdmitted`].
    pub async fn connect(&self) -> Result<TcpStream, MeshError> {
        unless_refused(&self.client, self.connect_with_retries()).await
    }

    async fn connect_with_retries(&self) -> Result<TcpStream, MeshError> {
        let begun = Instant::now();
        loop {
            let failed = match self.try_connect().await {
                Ok(stream) => return Ok(stream),
                Err(MeshError::Gone) => return Err(MeshError::Gone),
                Err(failed) => failed,
            };

            if begun.elapsed() >= self.timeout {
                return Err(failed);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn try_connect(&self) -> Result<TcpStream, MeshError> {
        let serving = instances(&self.client, self.service.clone()).await?;
        let port = serving.first().and_then(|first| self.port_of(first)).unwrap_or_default();
        let picker = self.client.tunnels().picker(&self.service, port);

        match picker.connect(serving, |instance| self.connect_to(instance)).await {
            Ok((stream, _)) => Ok(stream),
            Err(error) => Err(error.unwrap_or_else(|| AskError::bug().into())),
        }
    }

    fn port_name(&self) -> &str {
        self.port.as_deref().unwrap_or("http")
    }

    /// The name of the port to use. None: the instance lacks it.
    fn port_of<'a>(&self, instance: &'a ResolvedView) -> Option<&'a str> {
        // Only a caller that has named no port takes the first one.
        let any = || instance.endpoints.first_key_value().filter(|_| self.port.is_none());
        instance.endpoints.get_key_value(self.port_name()).or_else(any).map(|(name, _)| &**name)
    }

    async fn connect_to(&self, instance: ResolvedView) -> Result<TcpStream, MeshError> {
        let ResolvedView { service, name: board, endpoints, .. } = &instance;
        let name = self.port_name();
        let Some(port) = self.port_of(&instance) else {
            let known: Vec<&str> = endpoints.keys().map(String::as_str).collect();
            let message =
                format!("`{service}` has no port called `{name}`; it has: {}", known.join(", "));
            return Err(MeshError::Refused { code: "no-such-port".to_owned(), message });
        };

        let connected = self.client.tunnels().connect(&instance, port).await;
        let watched = |stream| self.streams.watch(&stream, &instance).map(|()| stream);
        connected.and_then(watched).map_err(|error| {
            let message = format!("`{service}` on {board} does not answer: {error}");
            RefusalCode::NotServing.error(message)
        })
    }
}
