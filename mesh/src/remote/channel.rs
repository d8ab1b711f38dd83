//! The frames of one remote command, in both directions.
//!
//! A frame is a u32 LE length and a value in the node's codec. Each side sends at most a window of frames that the
//! other side has not acknowledged. So the stream itself is always read: a stalled pager cannot block the connection
//! that leases use, and each side notices at once when the other side has gone.
//!
//! The window is [`NARROW`], as in release 0.3.0. For a task that this release does not know, the target offers a [`WIDE`]
//! one, and the other side answers with its own offer. A [`Pace`] decides how much of it is used, so that heartbeats do not
//! wait behind a transfer.

use std::collections::VecDeque;

use hedgerow_core::base::bounded::{Blob, Text};
use hedgerow_core::base::codec;
use hedgerow_core::trust::remote::{
    Challenge, REQUEST_BYTES_MAX, ServiceTask, SignedRequest, Task,
};
use hedgerow_network::pace::Pace;
use hedgerow_sys::tasks::spawn;
use hedgerow_sys::{clock, frame};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinHandle;

/// The maximum number of bytes of input or output in one frame.
pub const CHUNK_BYTES_MAX: usize = 16 * 1024;

/// Bytes in both directions.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// A message of either side.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Frame {
    /// Acknowledges one frame. The channel sends and handles this frame by itself.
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
    /// The task was refused or aborted.
    Failed {
        /// The reason for programs.
        code: Text<32>,
        /// The reason for people.
        message: Text<512>,
    },
    /// In place of [`Frame::Request`]: a task that a board gives in its own name.
    OfMember(Box<ServiceTask>),
    /// The sender can buffer this many frames. The channel sends and handles this frame by itself.
    Window(u16),
    /// The terminal has a new size.
    Resize {
        /// Its height.
        rows: u16,
        /// Its width.
        columns: u16,
    },
    /// The program shall get the signal with this number.
    Signal(u8),
    /// In place of [`Frame::Request`]: what a member of a federation asks of a gateway, as JSON.
    Errand(Text<512>),
}

/// The other side has gone, or has broken the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the connection ended")]
pub struct Closed;

/// One end of a remote command. Dropping it closes the stream at once. A call that is cancelled leaves no partial frame.
#[derive(Debug)]
pub struct Channel {
    outbox: mpsc::Sender<Frame>,
    inbox: Mutex<mpsc::Receiver<Frame>>,
    flow: watch::Sender<Flow>,
    /// A fair lock for senders, so that much output does not hold back an error message.
    send_lock: Mutex<()>,
    task: JoinHandle<()>,
}

/// The windows of both directions.
#[derive(Debug)]
struct Flow {
    /// The number of frames that this side can buffer.
    own_window: usize,
    /// The number of frames that the other side can buffer.
    window: usize,
    /// Whether this side answers an offer of a wide window with its own.
    answers_offer: bool,
    pace: Pace,
    /// For each unacknowledged frame, the bytes that were sent up to its end.
    unacked: VecDeque<u64>,
}

impl Channel {
    /// Starts to read and write the stream, on the current tokio runtime.
    pub fn new(stream: impl Stream) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        // The queue holds a window of frames, as many acknowledgements, and the offer.
        let (outbox, mut unsent) = mpsc::channel(2 * WIDE + 1);
        let (arrived, inbox) = mpsc::channel(WIDE);
        let flow = watch::Sender::new(Flow {
            own_window: NARROW,
            window: NARROW,
            answers_offer: false,
            pace: Pace::new(),
            unacked: VecDeque::new(),
        });
        let (shared, answers) = (flow.clone(), outbox.clone());
        let task = spawn(async move {
            // After a failed write, the last frames of the other side are still read.
            tokio::select! {
                _ = read(reader, &arrived, &shared, &answers) => {}
                Some(()) = write(writer, &mut unsent) => {}
            }
        });
        Self { outbox, inbox: Mutex::new(inbox), flow, send_lock: Mutex::new(()), task }
    }

    /// On the target: offers the wide window, if the side that gives this task knows it.
    pub(crate) fn offer_window(&self, task: &Task) {
        if matches!(task, Task::Service(_) | Task::Control) {
            self.flow.send_modify(|flow| flow.offer(&self.outbox));
        }
    }

    /// On the side that gives the task: agrees to a wide window if the target offers one.
    #[cfg(feature = "net")]
    pub(super) fn expect_window(&self) {
        self.flow.send_modify(|flow| flow.answers_offer = true);
    }

    /// Sends a frame when the window of the other side allows it.
    ///
    /// # Errors
    /// The stream has ended.
    pub async fn send(&self, frame: Frame) -> Result<(), Closed> {
        let _guard = self.send_lock.lock().await;
        let mut flow = self.flow.subscribe();
        tokio::select! {
            () = async { drop(flow.wait_for(Flow::can_send).await) } => {}
            () = self.closed() => return Err(Closed),
        }
        let permit = self.outbox.reserve().await.map_err(|_| Closed)?;
        self.flow.send_modify(|flow| flow.on_sent(&frame));
        permit.send(frame);
        Ok(())
    }

    /// The next frame.
    ///
    /// # Errors
    /// The stream has ended, and all its frames were taken.
    pub async fn receive(&self) -> Result<Frame, Closed> {
        let frame = self.inbox.lock().await.recv().await.ok_or(Closed)?;
        // The outbox is never full as long as the other side respects its window.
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

impl Flow {
    fn can_send(&self) -> bool {
        self.unacked.len() < self.window && self.pace.available() > 0
    }

    fn offer(&mut self, outbox: &mpsc::Sender<Frame>) {
        (self.own_window, self.answers_offer) = (WIDE, false);
        let _ = outbox.try_send(Frame::Window(WIDE as u16));
    }

    fn on_offer(&mut self, frames: u16, outbox: &mpsc::Sender<Frame>) {
        self.window = usize::from(frames).clamp(NARROW, WIDE);
        if self.answers_offer {
            self.offer(outbox);
        }
    }

    fn on_sent(&mut self, frame: &Frame) {
        let bytes = match frame {
            Frame::Input(bytes) | Frame::Output(bytes) | Frame::Errors(bytes) => bytes.len(),
            _ => 0,
        };
        // `Pace` identifies frames by their end offsets, so each frame counts as at least one byte.
        self.pace.on_sent(bytes.max(1) as u64, clock::now_ns());
        self.unacked.push_back(self.pace.sent());
    }

    /// Returns false if no frame was in flight.
    ///
    /// The window of `Pace` grows only by what is acknowledged while it is full. So acknowledgements that arrive
    /// together are reported once, with the last one.
    fn on_taken(&mut self, is_last: bool) -> bool {
        let end = self.unacked.pop_front();
        end.is_some_and(|end| !is_last || self.pace.on_consumed(end, clock::now_ns()).is_ok())
    }
}

/// Reads until the stream ends or breaks a rule.
async fn read(
    stream: impl AsyncRead + Unpin,
    arrived: &mpsc::Sender<Frame>,
    flow: &watch::Sender<Flow>,
    outbox: &mpsc::Sender<Frame>,
) -> Option<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut prefix = [0; frame::PREFIX_BYTES];
        stream.read_exact(&mut prefix).await.ok()?;
        let mut body = vec![0; frame::body_len(prefix, FRAME_BYTES_MAX).ok()?];
        stream.read_exact(&mut body).await.ok()?;
        match codec::decode(&body).ok()? {
            Frame::Taken => {
                let is_last = !stream.buffer().starts_with(&TAKEN);
                flow.send_if_modified(|flow| flow.on_taken(is_last)).then_some(())?;
            }
            Frame::Window(frames) => flow.send_modify(|flow| flow.on_offer(frames, outbox)),
            _ if WIDE - arrived.capacity() >= flow.borrow().own_window => return None,
            frame => arrived.try_send(frame).ok()?,
        }
    }
}

/// Returns None if a write fails.
async fn write(
    mut stream: impl AsyncWrite + Unpin,
    unsent: &mut mpsc::Receiver<Frame>,
) -> Option<()> {
    let mut frames = Vec::new();
    while unsent.recv_many(&mut frames, WRITTEN_TOGETHER_MAX).await > 0 {
        let mut bytes = Vec::new();
        for frame in frames.drain(..) {
            frame::append(&mut bytes, &codec::encode(&frame).ok()?);
        }
        stream.write_all(&bytes).await.ok()?;
        stream.flush().await.ok()?;
    }
    Some(())
}

/// The bytes of [`Frame::Taken`], with their length.
const TAKEN: [u8; 5] = [1, 0, 0, 0, 0];
/// The window at the start, in frames.
const NARROW: usize = 4;
/// The largest window, in frames: 1 MiB. That is twice as much as QUIC lets one stream have in flight.
const WIDE: usize = 64;
/// The maximum number of frames in one write.
const WRITTEN_TOGETHER_MAX: usize = 8;
/// A request with its credential is the largest frame.
const FRAME_BYTES_MAX: usize = REQUEST_BYTES_MAX + 12 * 1024;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_peer_that_breaks_a_rule_ends_the_channel() {
        let framed = |frame| [vec![1, 0, 0, 0], codec::encode(&frame).unwrap()].concat();
        assert_eq!(framed(Frame::Taken), TAKEN);
        let beyond_the_window = framed(Frame::InputEnd).repeat(NARROW + 1);
        let (oversize, unknown) = (vec![0, 0, 1, 0], vec![1, 0, 0, 0, 99]);
        // An offer from the other side does not enlarge the window of this side.
        let offered = [&[2, 0, 0, 0][..], &codec::encode(&Frame::Window(64)).unwrap()].concat();
        let after_an_offer = [offered, beyond_the_window.clone()].concat();
        for bytes in [beyond_the_window, after_an_offer, framed(Frame::Taken), oversize, unknown] {
            let (near, mut far) = tokio::io::duplex(1024);
            let channel = Channel::new(near);
            far.write_all(&bytes).await.unwrap();
            tokio::time::timeout(Duration::from_secs(30), channel.closed()).await.unwrap();
        }
    }

    /// How many small frames `from` sends while nobody takes them.
    #[cfg(feature = "net")]
    fn frames_until_blocked(from: &Channel) -> usize {
        use futures::FutureExt as _;
        let send = || tokio::task::unconstrained(from.send(Frame::InputEnd)).now_or_never();
        std::iter::from_fn(send).take_while(Result::is_ok).count()
    }

    #[cfg(feature = "net")]
    #[tokio::test]
    async fn only_tasks_that_old_boards_do_not_know_get_the_wide_window() {
        for (task, window) in [(Task::Status, NARROW), (Task::Control, WIDE)] {
            let (near, far) = tokio::io::duplex(1024);
            let (asker, target) = (Channel::new(near), Channel::new(far));
            asker.expect_window();
            target.offer_window(&task);
            // Each offer and each receipt arrives before the next frame of its side.
            for (from, to) in [(&target, &asker), (&asker, &target), (&target, &asker)] {
                from.send(Frame::InputEnd).await.unwrap();
                to.receive().await.unwrap();
            }
            assert_eq!(frames_until_blocked(&asker), window);
            target.receive().await.unwrap();
            assert_eq!(frames_until_blocked(&target), window);
        }
    }

    #[cfg(feature = "net")]
    #[tokio::test]
    async fn a_wide_window_is_not_filled_with_bytes_at_once() {
        use futures::FutureExt as _;
        let (near, _far) = tokio::io::duplex(1024);
        let channel = Channel::new(near);
        channel.flow.send_modify(|flow| flow.window = WIDE);
        let full = || Frame::Output(vec![0; CHUNK_BYTES_MAX].try_into().unwrap());
        assert_eq!(std::iter::from_fn(|| channel.send(full()).now_or_never()).count(), NARROW);
    }
}
