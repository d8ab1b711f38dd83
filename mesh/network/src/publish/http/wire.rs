//! The connection to an instance as a stream of bytes, whether it is direct or leads through a tunnel.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::{AsyncRead as _, AsyncWrite as _};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::publish::tcp::{self, Server};
use crate::publish::tunnel::pieces::PIECE_BYTES;
use crate::publish::tunnel::session;

pub(super) enum Wire {
    Direct(TcpStream),
    Tunnel(Box<Pieces>),
}

/// Reads and writes the bytes of a TCP connection in a tunnel as length-prefixed frames, called
/// [pieces](crate::publish::tunnel::pieces).
pub(super) struct Pieces {
    stream: session::Stream,
    reading: Reading,
    /// The part of a piece that has not been written to the stream yet.
    unsent: Vec<u8>,
    has_sent_end: bool,
}

#[derive(Clone, Copy)]
enum Reading {
    /// The length prefix of the next piece, and how many bytes of the prefix have been read.
    Length([u8; 2], usize),
    /// This many bytes of a piece are left.
    Piece(usize),
    Ended,
}

impl From<Server> for Wire {
    fn from(server: Server) -> Self {
        match server {
            Server::Direct(stream) => {
                tcp::set_graceful_close(&stream);
                Self::Direct(stream)
            }
            Server::Tunnel(stream) => Self::Tunnel(Box::new(Pieces {
                stream,
                reading: Reading::Length([0; 2], 0),
                unsent: Vec::new(),
                has_sent_end: false,
            })),
        }
    }
}

impl Pieces {
    fn poll_read(&mut self, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // A stream that ends without the empty piece has broken.
        let mut read = |into: &mut [u8]| {
            Poll::Ready(match ready!(Pin::new(&mut self.stream.bytes).poll_read(cx, into))? {
                0 => Err(io::Error::from(io::ErrorKind::ConnectionReset)),
                count => Ok(count),
            })
        };
        loop {
            self.reading = match self.reading {
                Reading::Length([0, 0], 2) => Reading::Ended,
                Reading::Length(length, 2) => Reading::Piece(u16::from_le_bytes(length).into()),
                Reading::Length(mut length, have) => {
                    let count = ready!(read(&mut length[have..]))?;
                    Reading::Length(length, have + count)
                }
                Reading::Piece(0) => Reading::Length([0; 2], 0),
                Reading::Piece(left) if to.remaining() > 0 => {
                    let count = ready!(read(to.initialize_unfilled_to(left.min(to.remaining()))))?;
                    to.advance(count);
                    self.reading = Reading::Piece(left - count);
                    return Poll::Ready(Ok(()));
                }
                Reading::Piece(_) | Reading::Ended => return Poll::Ready(Ok(())),
            };
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_unsent(cx))?;
        let piece = &bytes[..bytes.len().min(PIECE_BYTES)];
        // An empty piece would signal the end of the stream.
        if !piece.is_empty() {
            self.unsent.extend(u16::try_from(piece.len()).map_err(io::Error::other)?.to_le_bytes());
            self.unsent.extend(piece);
        }
        Poll::Ready(Ok(piece.len()))
    }

    fn poll_unsent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream.bytes).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.unsent.drain(..count),
            };
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !std::mem::replace(&mut self.has_sent_end, true) {
            self.unsent.extend([0, 0]);
        }
        self.poll_unsent(cx)
    }
}

impl AsyncRead for Wire {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Direct(stream) => Pin::new(stream).poll_read(cx, bytes),
            Self::Tunnel(pieces) => pieces.poll_read(cx, bytes),
        }
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Direct(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Tunnel(pieces) => pieces.poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Direct(stream) => Pin::new(stream).poll_flush(cx),
            // No flush is needed: the session sends all bytes that were written to the stream.
            Self::Tunnel(pieces) => pieces.poll_unsent(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Direct(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tunnel(pieces) => pieces.poll_shutdown(cx),
        }
    }
}
