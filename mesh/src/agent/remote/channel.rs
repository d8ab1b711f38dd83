//! The frames of one remote command, in both directions.
//!
//! A frame is a u32 LE length and a value in the node's codec. Each side sends at most [`WINDOW`] frames that the other
//! side has not taken. So the stream itself is always read: a stalled pager cannot fill the connection that carries
//! leases, and each side notices at once when the other side has gone.

use std::sync::Arc;

use hedgerow_core::base::bounded::{Blob, Text};
use hedgerow_core::base::codec;
use hedgerow_core::trust::remote::{Challenge, REQUEST_BYTES_MAX, ServiceTask, SignedRequest};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Mutex, Semaphore, mpsc};
use tokio::task::JoinHandle;

/// The most bytes of input or output in one frame.
pub const CHUNK_BYTES_MAX: usize = 16 * 1024;

/// Bytes in both directions.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// A message of either side.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Frame {
    /// One frame was taken. The channel sends and handles this frame by itself.
    Taken,
    /// The first frame of the target.
    Challenge(Challenge),
    /// The first frame of the operator.
    Request(Box<SignedRequest>),
    /// Standard input.
    Input(Blob<CHUNK_BYTES_MAX>),
    /// The end of standard input.
    InputEnd,
    /// Standard output, or a part of a status or a log.
    Output(Blob<CHUNK_BYTES_MAX>),
    /// Standard error.
    Errors(Blob<CHUNK_BYTES_MAX>),
    /// The task has ended with this exit code; 128 + N after signal N.
    Exit(u8),
    /// The task was refused or broken off.
    Failed {
        /// The reason for programs.
        code: Text<32>,
        /// The reason for people.
        message: Text<512>,
    },
    /// In place of [`Frame::Request`]: a task that a board gives in its own name.
    OfMember(Box<ServiceTask>),
}

/// The other side has gone, or has broken the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the connection ended")]
pub struct Closed;

/// One end of a remote command. Dropping it closes the stream at once. A call that is cancelled tears no frame.
#[derive(Debug)]
pub struct Channel {
    outbox: mpsc::Sender<Frame>,
    inbox: Mutex<mpsc::Receiver<Frame>>,
    credit: Arc<Semaphore>,
    task: JoinHandle<()>,
}

impl Channel {
    /// Starts to read and write the stream, on the current tokio runtime.
    pub fn new(stream: impl Stream) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        let (outbox, mut unsent) = mpsc::channel(2 * WINDOW);
        let (arrived, inbox) = mpsc::channel(WINDOW);
        let credit = Arc::new(Semaphore::new(WINDOW));
        let granted = credit.clone();
        let task = tokio::spawn(async move {
            // After a failed write, the last frames of the other side are still read.
            tokio::select! {
                _ = read(reader, &arrived, &granted) => {}
                Some(()) = write(writer, &mut unsent) => {}
            }
            granted.close();
        });
        Self { outbox, inbox: Mutex::new(inbox), credit, task }
    }

    /// Sends a frame when the other side has room for it.
    ///
    /// # Errors
    /// The stream has ended.
    pub async fn send(&self, frame: Frame) -> Result<(), Closed> {
        self.credit.acquire().await.map_err(|_| Closed)?.forget();
        self.outbox.send(frame).await.map_err(|_| Closed)
    }

    /// The next frame.
    ///
    /// # Errors
    /// The stream has ended, and all its frames were taken.
    pub async fn receive(&self) -> Result<Frame, Closed> {
        let frame = self.inbox.lock().await.recv().await.ok_or(Closed)?;
        // The outbox has room as long as the other side keeps to its window.
        let _ = self.outbox.try_send(Frame::Taken);
        Ok(frame)
    }

    /// Waits for the end of the stream.
    pub async fn closed(&self) {
        self.outbox.closed().await;
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Reads until the stream ends or breaks a rule.
async fn read(
    mut stream: impl AsyncRead + Unpin,
    arrived: &mpsc::Sender<Frame>,
    credit: &Semaphore,
) -> Option<()> {
    loop {
        let length = stream.read_u32_le().await.ok()? as usize;
        let mut body = (length <= FRAME_BYTES_MAX).then(|| vec![0; length])?;
        stream.read_exact(&mut body).await.ok()?;
        match codec::decode(&body).ok()? {
            Frame::Taken if credit.available_permits() >= WINDOW => return None,
            Frame::Taken => credit.add_permits(1),
            frame => arrived.try_send(frame).ok()?,
        }
    }
}

/// Returns None if a write fails.
async fn write(
    mut stream: impl AsyncWrite + Unpin,
    unsent: &mut mpsc::Receiver<Frame>,
) -> Option<()> {
    while let Some(frame) = unsent.recv().await {
        let body = codec::encode(&frame).ok()?;
        let length = u32::try_from(body.len()).ok()?.to_le_bytes();
        stream.write_all(&[&length[..], &body].concat()).await.ok()?;
        stream.flush().await.ok()?;
    }
    Some(())
}

const WINDOW: usize = 4;
/// A request with its credential is the largest frame.
const FRAME_BYTES_MAX: usize = REQUEST_BYTES_MAX + 12 * 1024;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_peer_that_breaks_a_rule_ends_the_channel() {
        let framed = |frame| [vec![1, 0, 0, 0], codec::encode(&frame).unwrap()].concat();
        let beyond_the_window = framed(Frame::InputEnd).repeat(WINDOW + 1);
        let (oversize, unknown) = (vec![0, 0, 1, 0], vec![1, 0, 0, 0, 99]);
        for bytes in [beyond_the_window, framed(Frame::Taken), oversize, unknown] {
            let (near, mut far) = tokio::io::duplex(1024);
            let channel = Channel::new(near);
            far.write_all(&bytes).await.unwrap();
            tokio::time::timeout(Duration::from_secs(30), channel.closed()).await.unwrap();
        }
    }
}
