//! The [pieces](super::pieces) of one stream as plain bytes. Only the end mark is an end of file, and a broken link is an
//! error.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::AsyncWriteExt as _;
use hedgerow_sys::tasks::SpawnTask as _;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;

use super::pieces::{self, PIECE_BYTES};

/// How long a dropped pipe waits for the capacity to send its end mark.
const LINGER: Duration = Duration::from_secs(60);
const LENGTH_BYTES: usize = size_of::<u16>();

trait Duplex: futures::AsyncRead + futures::AsyncWrite + Send + Sync + Unpin {}
impl<T: futures::AsyncRead + futures::AsyncWrite + Send + Sync + Unpin> Duplex for T {}

/// A stream of an application. As with TCP, a write needs no flush, and dropping the stream closes it.
pub struct Pipe {
    inner: Box<dyn Duplex>,
    /// The bytes of the next length that have arrived.
    length: Vec<u8>,
    /// The rest of the piece that is being read. None after the end mark.
    unread: Option<usize>,
    /// The rest of a length that is partly written.
    unwritten_length: Vec<u8>,
    /// The rest of the piece that is being written. None after the end mark.
    unwritten: Option<usize>,
    permit: Option<OwnedSemaphorePermit>,
    runtime: Handle,
}

impl Pipe {
    pub(super) fn new(
        inner: impl futures::AsyncRead + futures::AsyncWrite + Send + Sync + Unpin + 'static,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Self {
        Self {
            inner: Box::new(inner),
            length: Vec::new(),
            unread: Some(0),
            unwritten_length: Vec::new(),
            unwritten: Some(0),
            permit,
            runtime: Handle::current(),
        }
    }

    fn read(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        futures::AsyncRead::poll_read(Pin::new(&mut self.inner), cx, into).map(unless_broken)
    }

    fn write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        futures::AsyncWrite::poll_write(Pin::new(&mut self.inner), cx, bytes).map(unless_broken)
    }

    fn finish_length(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten_length.is_empty() {
            let count = ready!(self.write(cx, &self.unwritten_length.clone()))?;
            self.unwritten_length.drain(..count);
        }
        Poll::Ready(Ok(()))
    }

    /// Within a piece there can be no end mark. The reader then gets an error, since a write was given up.
    fn end(&mut self) {
        if self.unwritten.take() == Some(0) {
            self.unwritten_length = vec![0; LENGTH_BYTES];
        }
    }
}

impl AsyncRead for Pipe {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread == Some(0) {
            let bytes = &mut [0; LENGTH_BYTES][self.length.len()..];
            let count = ready!(self.read(cx, bytes))?;
            self.length.extend(&bytes[..count]);
            if let [low, high] = self.length[..] {
                self.unread = Some(u16::from_le_bytes([low, high]).into()).filter(|it| *it > 0);
                self.length.clear();
            }
        }
        if let Some(unread) = self.unread.filter(|_| into.remaining() > 0) {
            let count =
                ready!(self.read(cx, into.initialize_unfilled_to(unread.min(into.remaining()))))?;
            into.advance(count);
            self.unread = Some(unread - count);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut written = 0;
        while written == 0 && !bytes.is_empty() {
            ready!(self.finish_length(cx))?;
            let mut unwritten = self.unwritten.ok_or(io::ErrorKind::BrokenPipe)?;
            if unwritten > 0 {
                written = ready!(self.write(cx, &bytes[..unwritten.min(bytes.len())]))?;
            } else {
                unwritten = bytes.len().min(PIECE_BYTES);
                let piece = pieces::encode(&bytes[..unwritten])?;
                let count = ready!(self.write(cx, &piece))?;
                self.unwritten_length = piece[count.min(LENGTH_BYTES)..LENGTH_BYTES].to_vec();
                written = count.saturating_sub(LENGTH_BYTES);
            }
            self.unwritten = Some(unwritten - written);
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        futures::AsyncWrite::poll_flush(Pin::new(&mut self.inner), cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.end();
        ready!(self.finish_length(cx))?;
        futures::AsyncWrite::poll_close(Pin::new(&mut self.inner), cx)
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.end();
        let mut inner =
            std::mem::replace(&mut self.inner, Box::new(futures::io::Cursor::new(Vec::new())));
        let (rest, permit) = (std::mem::take(&mut self.unwritten_length), self.permit.take());
        self.runtime.spawn_boxed(async move {
            let _ = tokio::time::timeout(LINGER, inner.write_all(&rest)).await;
            drop(permit);
        });
    }
}

impl std::fmt::Debug for Pipe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Pipe(..)")
    }
}

fn unless_broken(result: io::Result<usize>) -> io::Result<usize> {
    let why = "the other board has dropped the stream, or its link is broken";
    result
        .ok()
        .filter(|count| *count > 0)
        .ok_or_else(|| io::Error::new(io::ErrorKind::ConnectionReset, why))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;
    use crate::swarm::Compat;

    #[tokio::test]
    async fn bytes_pass_through_any_window_and_only_the_end_mark_ends_them() {
        let bytes: Vec<u8> = (0..5000_u32).flat_map(u32::to_le_bytes).collect();
        for (window, is_broken) in [(1, false), (2, false), (999, false), (999, true)] {
            let (near, far) = duplex(window);
            let [mut near, mut far] = [near, far].map(|it| Pipe::new(Compat(it), None));
            let (sent, mut arrived) = (bytes.clone(), Vec::new());
            tokio::spawn(async move {
                near.write_all(&sent).await.unwrap();
                near.unwritten.take_if(|_| is_broken);
            });
            assert_eq!(far.read_to_end(&mut arrived).await.is_err(), is_broken);
            assert!(arrived == bytes);
        }
    }
}
