//! Byte streams between the applications of two boards.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use hedgerow_network::publish::Pipe;
use hedgerow_network::publish::named::Channel;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;

use super::limit::checked_name;
use super::route::{self, TIMEOUT, Target};
use super::{Caller, Mesh, MeshError, NodeId};
use crate::agent::Client;

/// An encrypted stream to a member, with tokio's `AsyncRead` and `AsyncWrite`; see [`Mesh::open`].
///
/// As with TCP, `shutdown` ends one direction, and dropping the stream ends both. If the link breaks, reads and writes
/// fail with [`ConnectionReset`](io::ErrorKind::ConnectionReset). After a power cut, that takes about 15 s.
#[derive(Debug)]
pub struct PeerStream {
    peer: NodeId,
    pipe: Pipe,
}

/// A [`Stream`](futures::Stream) of the streams that members open under one name; see [`Mesh::accept`]. It ends when this
/// board stops. Dropping it frees the name.
#[derive(Debug)]
pub struct Listener(mpsc::Receiver<(NodeId, Pipe)>);

impl Mesh {
    /// Accepts the streams that members [open](Mesh::open) under this name. No port is opened, so only members get here.
    ///
    /// ```no_run
    /// # async fn example(mesh: hedgerow::Mesh) -> anyhow::Result<()> {
    /// use futures::StreamExt;
    /// use tokio::io::AsyncWriteExt;
    ///
    /// let mut streams = mesh.accept("camera")?;
    /// while let Some(mut stream) = streams.next().await {
    ///     println!("{} wants a picture", stream.peer().short());
    ///     tokio::spawn(async move { stream.write_all(b"...").await });
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`MeshError::InvalidName`] or [`MeshError::InUse`].
    pub fn accept(&self, name: &str) -> Result<Listener, MeshError> {
        let streams = self.client.tunnels().accept_streams(checked_name(name)?);
        streams.map(Listener).ok_or_else(|| MeshError::InUse(name.to_owned()))
    }

    /// Opens a stream to the application on a board, also across NATs, or on this board. [`Caller::open`] finds the board
    /// of a service.
    ///
    /// # Errors
    /// [`MeshError::NotDelivered`], after 10 s at most. [`MeshError::InvalidName`] or [`MeshError::Limit`].
    pub async fn open(&self, board: NodeId, name: &str) -> Result<PeerStream, MeshError> {
        open(&self.client, Target::Board(board), name, TIMEOUT).await
    }
}

impl Caller {
    /// As [`Mesh::open`], to the board that runs the service. It waits during a takeover. The service needs no port: its
    /// `run` calls [`Mesh::accept`], and handles each stream in a task of `Active::spawn`.
    ///
    /// # Errors
    /// As [`Mesh::open`], after the [timeout](Caller::timeout).
    pub async fn open(&self, name: &str) -> Result<PeerStream, MeshError> {
        open(&self.client, Target::Service(&self.service), name, self.timeout).await
    }
}

async fn open(
    client: &Client,
    to: Target<'_>,
    name: &str,
    timeout: std::time::Duration,
) -> Result<PeerStream, MeshError> {
    let name = checked_name(name)?;
    let exchange = |peer, channel: Channel| async move {
        let answer = channel.open(name).await.map_err(route::broken)?;
        let pipe = answer.map_err(|status| route::refusal(status, name, &[]))?;
        Ok(PeerStream { peer, pipe })
    };

    // A stream that the caller never got has carried no data, so the attempt can be repeated.
    route::send(client, to, timeout, true, exchange).await.map_err(MeshError::without_effect)
}

impl PeerStream {
    /// The board at the other end. It has proven its key.
    pub fn peer(&self) -> NodeId {
        self.peer
    }
}

impl futures::Stream for Listener {
    type Item = PeerStream;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<PeerStream>> {
        let accepted = ready!(self.0.poll_recv(cx));
        Poll::Ready(accepted.map(|(peer, pipe)| PeerStream { peer, pipe }))
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_read(cx, into)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.pipe).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_shutdown(cx)
    }
}
