//! Connections of a hosted service that end with its lease.
//!
//! A web framework runs each connection as a task of its own. Such a task would answer clients after another board has
//! taken the service over. Over a guarded connection it cannot.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::FusedFuture as _;
use futures::future::{Fuse, FutureExt as _};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

use super::{Active, BoxFuture};

/// A listener of a hosted service; see [`Active::guard`].
pub struct Guarded {
    listener: TcpListener,
    active: Active,
}

/// A TCP connection of a hosted service. When the service has ended, every read and write fails.
pub struct Connection {
    stream: TcpStream,
    active: Active,
    // Two tasks may wait for the same connection, one to read and one to write.
    read: End,
    write: End,
}

/// Resolves when the service has ended.
type End = Fuse<BoxFuture<'static, ()>>;

impl Active {
    /// Wraps a listener, so that its connections end when the service does: when `run` returns, or when the lease is over.
    /// With the default features, `axum::serve` takes the result.
    pub fn guard(&self, listener: TcpListener) -> Guarded {
        Guarded { listener, active: self.clone() }
    }

    fn end(&self) -> End {
        let right = self.right.clone();
        let ended: BoxFuture<'static, ()> = Box::pin(async move { right.ended().await });
        ended.fuse()
    }
}

impl Guarded {
    /// Waits for the next connection.
    ///
    /// # Errors
    /// As [`TcpListener::accept`], or the service has ended.
    pub async fn accept(&self) -> io::Result<(Connection, SocketAddr)> {
        tokio::select! {
            () = self.active.right.ended() => Err(ended()),
            accepted = self.listener.accept() => {
                let (stream, from) = accepted?;
                let (read, write) = (self.active.end(), self.active.end());
                Ok((Connection { stream, active: self.active.clone(), read, write }, from))
            }
        }
    }

    /// The address that it listens on.
    ///
    /// # Errors
    /// As [`TcpListener::local_addr`].
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

#[cfg(feature = "control")]
impl axum::serve::Listener for Guarded {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        /// The pause when no file descriptor is free.
        const PAUSE: std::time::Duration = std::time::Duration::from_millis(100);
        loop {
            match Self::accept(self).await {
                Ok(accepted) => return accepted,
                Err(_) if self.active.right.ended().now_or_never().is_some() => {
                    std::future::pending::<()>().await;
                }
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Self::local_addr(self)
    }
}

fn ended() -> io::Error {
    io::Error::new(ErrorKind::ConnectionAborted, "this board may not run the service any more")
}

impl Active {
    /// An error if the service may not act any more. Otherwise the task is woken when the service ends.
    fn still_runs(&self, end: &mut End, cx: &mut Context<'_>) -> io::Result<()> {
        // After a stall of this program, the lease may be over and nobody has noticed yet.
        let is_over = self.right.left().is_zero();
        match is_over || end.is_terminated() || end.poll_unpin(cx).is_ready() {
            true => Err(ended()),
            false => Ok(()),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        this.active.still_runs(&mut this.read, cx)?;
        Pin::new(&mut this.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        this.active.still_runs(&mut this.write, cx)?;
        Pin::new(&mut this.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        this.active.still_runs(&mut this.write, cx)?;
        Pin::new(&mut this.stream).poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl fmt::Debug for Guarded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of {:?}", self.listener, self.active)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.stream.fmt(f)
    }
}
