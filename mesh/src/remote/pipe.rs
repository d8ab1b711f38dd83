//! Messages of any length over a [`Channel`], for tasks that move states and blobs.
//!
//! A message is its length as a u32 LE and its bytes, and it begins with a new frame. An empty frame says that its sender is
//! still at work.

use std::time::Duration;

use hedgerow_core::base::bounded::Blob;
use hedgerow_core::interface::io::ReplyError;
use hedgerow_core::words::plain::clean;
use hedgerow_sys::frame;
pub(crate) use hedgerow_sys::tasks::WORK_MAX;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use super::{CHUNK_BYTES_MAX, Channel, Closed, Frame};

/// How long a board may send nothing.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a board may acknowledge no frame. Its disk may be busy.
const STALL_MAX: Duration = Duration::from_secs(120);
/// How long a board waits for a command, which may write to a pager or read other states first.
const IDLE_MAX: Duration = Duration::from_secs(3600);
/// The interval of keep-alive frames during long work.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The longest message of JSON, bytes: an image has some thousand parts at most.
const JSON_BYTES_MAX: usize = 1 << 20;

pub(crate) type Result<T> = std::result::Result<T, ReplyError>;

/// One end of the message stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pipe<'a> {
    channel: &'a Channel,
    is_target: bool,
    /// How long the work for one message may take.
    work_max: Duration,
}

impl<'a> Pipe<'a> {
    /// The end that has given the task.
    pub(crate) fn of_asker(channel: &'a Channel) -> Self {
        Self { channel, is_target: false, work_max: WORK_MAX }
    }

    pub(crate) fn of_target(channel: &'a Channel) -> Self {
        Self { channel, is_target: true, work_max: WORK_MAX }
    }

    /// For work that the target ends when it stalls. Silence still ends the wait.
    pub(crate) fn without_work_limit(self) -> Self {
        Self { work_max: Duration::MAX, ..self }
    }

    /// Sends a message. The other side must continue taking its frames.
    pub(crate) async fn send(self, message: &[u8]) -> Result<()> {
        let time_limit = if self.is_target { IDLE_MAX } else { STALL_MAX };
        let length = u32::try_from(message.len()).map_err(failed)?.to_le_bytes();
        let (first, rest) = message.split_at(message.len().min(CHUNK_BYTES_MAX - length.len()));
        let first = [&length[..], first].concat();
        for piece in [&first[..]].into_iter().chain(rest.chunks(CHUNK_BYTES_MAX)) {
            match timeout(time_limit, self.frame(piece)).await {
                Ok(Ok(())) => {}
                Ok(Err(Closed)) => return Err(self.close_reason().await),
                Err(_) => return Err(silent()),
            }
        }
        Ok(())
    }

    /// Sends a message that fits one frame, however long the other side takes. The caller limits the time.
    pub(super) async fn send_short(self, message: &[u8]) -> std::result::Result<(), Closed> {
        self.frame(&frame::encode(message)).await
    }

    pub(crate) async fn send_json(self, value: &impl Serialize) -> Result<()> {
        self.send(&serde_json::to_vec(value).map_err(failed)?).await
    }

    /// The next message. None: the task has succeeded, or its input has ended.
    pub(crate) async fn receive(self, bytes_max: usize) -> Result<Option<Vec<u8>>> {
        let Some(first) = self.piece().await? else { return Ok(None) };
        let (length, first) = first.split_first_chunk().ok_or_else(garbled)?;
        let length = frame::body_len(*length, bytes_max).map_err(|_| garbled())?;
        let mut message = first.to_vec();
        while message.len() < length {
            message.extend_from_slice(&self.piece().await?.ok_or_else(garbled)?);
        }
        (message.len() == length).then_some(Some(message)).ok_or_else(garbled)
    }

    /// The next message, which must come.
    pub(crate) async fn expect(self, bytes_max: usize) -> Result<Vec<u8>> {
        self.receive(bytes_max).await?.ok_or_else(garbled)
    }

    pub(crate) async fn expect_json<T: DeserializeOwned>(self) -> Result<T> {
        serde_json::from_slice(&self.expect(JSON_BYTES_MAX).await?).map_err(|_| garbled())
    }

    /// All output of a task that sends plain bytes and no messages. None: it has more than `bytes_max`.
    #[cfg(feature = "orders")]
    pub(crate) async fn read_to_end(self, bytes_max: usize) -> Result<Option<Vec<u8>>> {
        let mut all = Vec::new();
        while let Some(piece) = self.piece().await? {
            all.extend_from_slice(&piece);
            if all.len() > bytes_max {
                return Ok(None);
            }
        }
        Ok(Some(all))
    }

    /// Waits for `work`, and sends keep-alive frames meanwhile.
    pub(crate) async fn keep_alive<T>(self, work: impl Future<Output = T>) -> Result<T> {
        let keepalives = async {
            loop {
                tokio::time::sleep(KEEPALIVE_INTERVAL).await;
                // If the other side is gone, the next message shows that.
                let _ = self.frame(&[]).await;
            }
        };
        tokio::select! {
            done = timeout(self.work_max, work) => done.map_err(|_| failed("the disk does not answer")),
            never = keepalives => never,
        }
    }

    async fn frame(self, bytes: &[u8]) -> std::result::Result<(), Closed> {
        let bytes = bytes.to_vec().try_into().map_err(|_| Closed)?;
        let frame = if self.is_target { Frame::Output(bytes) } else { Frame::Input(bytes) };
        self.channel.send(frame).await
    }

    /// The next frame with bytes.
    async fn piece(self) -> Result<Option<Blob<CHUNK_BYTES_MAX>>> {
        let time_limit = if self.is_target { IDLE_MAX } else { SILENCE_TIMEOUT };
        let begun = Instant::now();
        while begun.elapsed() < self.work_max.saturating_add(time_limit) {
            match timeout(time_limit, self.channel.receive()).await.map_err(|_| silent())? {
                Ok(Frame::Input(bytes) | Frame::Output(bytes)) if bytes.is_empty() => {}
                Ok(Frame::Input(bytes) | Frame::Output(bytes)) => return Ok(Some(bytes)),
                Ok(Frame::Exit(_) | Frame::InputEnd) => return Ok(None),
                Ok(Frame::Failed { code, message }) => return Err(error(&code, &*message)),
                Ok(_) => return Err(garbled()),
                Err(closed) => return Err(error("closed", closed)),
            }
        }
        Err(silent())
    }

    /// Why a channel has ended, if the received frames give a reason.
    async fn close_reason(self) -> ReplyError {
        loop {
            if let Err(error) = self.piece().await {
                return error;
            }
        }
    }
}

/// The board does not have the state, the part, or the volume that was asked for.
pub(crate) const NO_STATE: &str = "no-such-state";
pub(crate) const NO_PART: &str = "no-such-part";
pub(crate) const NO_VOLUME: &str = "no-such-volume";
/// The state does not fit a manifest, and the task has not asked for parts.
pub(crate) const TOO_LARGE: &str = "too-large";

pub(crate) fn error(code: &str, why: impl ToString) -> ReplyError {
    ReplyError { code: clean(code), message: clean(&why.to_string()) }
}

pub(crate) fn failed(why: impl ToString) -> ReplyError {
    error("failed", why)
}

pub(crate) fn garbled() -> ReplyError {
    error("garbled", "the other side has sent damaged or unexpected data")
}

fn silent() -> ReplyError {
    error("unreachable", "the other side does not answer")
}
