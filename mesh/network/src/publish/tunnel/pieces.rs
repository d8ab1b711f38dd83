//! The framing of one client's bytes in a tunnel. A frame, called a piece, is a length (u16, little endian) and that
//! many bytes.
//!
//! For UDP, a piece is a datagram. For TCP, an empty piece marks the end of one direction. The mark is needed because a
//! broken Yamux stream looks like a closed one, and a client must not mistake a truncated response for a complete one.

use std::io;

use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::publish::traffic::Counters;
use crate::publish::{tcp, udp};

/// The bytes that are read from a TCP connection at once. With its length, such a piece fills one Yamux frame.
pub(in crate::publish) const PIECE_BYTES: usize = 16 * 1024 - 2;

pub(super) fn encode(piece: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(piece.len()).map_err(io::Error::other)?;
    Ok([&length.to_le_bytes(), piece].concat())
}

/// Appends a long message to `head`. An empty piece ends it.
pub(super) fn append_all(mut head: Vec<u8>, bytes: &[u8]) -> Vec<u8> {
    for piece in bytes.chunks(PIECE_BYTES).chain([&[][..]]) {
        head.extend((piece.len() as u16).to_le_bytes());
        head.extend(piece);
    }
    head
}

pub(super) async fn write(to: &mut (impl AsyncWrite + Unpin), piece: &[u8]) -> io::Result<()> {
    to.write_all(&encode(piece)?).await?;
    to.flush().await
}

pub(super) async fn read(
    from: &mut (impl AsyncRead + Unpin),
    piece: &mut Vec<u8>,
) -> io::Result<()> {
    let mut length = [0; 2];
    from.read_exact(&mut length).await?;
    piece.resize(u16::from_le_bytes(length).into(), 0);
    from.read_exact(piece).await
}

/// Writes a long answer, and closes the stream.
pub(super) async fn write_all(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    to.write_all(&append_all(Vec::new(), bytes)).await?;
    to.close().await
}

/// Reads what [`write_all`] has written.
pub(super) async fn read_all(
    from: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    let (mut all, mut piece) = (Vec::new(), Vec::new());
    while all.len() <= bytes_max {
        read(from, &mut piece).await?;
        if piece.is_empty() {
            return Ok(all);
        }
        all.extend(&piece);
    }
    Err(io::ErrorKind::InvalidData.into())
}

/// Forwards a TCP connection until both directions have ended. After an error, the connection closes with a reset.
pub(in crate::publish) async fn proxy(
    socket: &mut TcpStream,
    tunnel: &mut yamux::Stream,
    counters: &Counters,
) -> io::Result<()> {
    let ((mut from_socket, mut to_socket), (mut from_tunnel, mut to_tunnel)) =
        (socket.split(), tunnel.split());
    let outwards = async {
        let mut piece = vec![0; PIECE_BYTES];
        loop {
            let length = from_socket.read(&mut piece).await?;
            write(&mut to_tunnel, &piece[..length]).await?;
            counters.bytes_in.add(length);
            if length == 0 {
                return Ok(());
            }
        }
    };
    let inwards = async {
        let mut piece = Vec::new();
        loop {
            read(&mut from_tunnel, &mut piece).await?;
            if piece.is_empty() {
                return to_socket.shutdown().await;
            }
            counters.bytes_out.add(piece.len());
            to_socket.write_all(&piece).await?;
        }
    };
    if let Err(error) = tokio::try_join!(outwards, inwards) {
        socket.set_zero_linger()?;
        return Err(error);
    }
    tcp::set_graceful_close(socket);
    to_tunnel.close().await
}

/// Forwards the datagrams of one client until the tunnel ends.
pub(in crate::publish) async fn proxy_datagrams(
    server: &udp::Server,
    tunnel: &mut yamux::Stream,
) -> io::Result<()> {
    let (mut from_tunnel, mut to_tunnel) = tunnel.split();
    let outwards = async {
        loop {
            write(&mut to_tunnel, &server.receive().await?).await?;
        }
    };
    let inwards = async {
        let mut datagram = Vec::new();
        loop {
            read(&mut from_tunnel, &mut datagram).await?;
            server.send(&datagram).await;
        }
    };
    tokio::select! {
        ended = outwards => ended,
        ended = inwards => ended,
    }
}
