//! Sends a delta while it is made. Each frame is one job on the store's thread, so captures continue between frames.
//!
//! ```text
//! make ──frames──▶ write ───frames in flight───▶ confirm
//!   ▲ level                                         │ speed of the link
//!   └────────────────── Compression ◀───────────────┘
//! ```

use std::sync::{Arc, Mutex};
use std::time::Instant;

use hedgerow_core::base::bounded::Blob;
use hedgerow_network::pace::Pace;
use hedgerow_replication::delta::Encoder;
use tokio::sync::{Notify, mpsc};

use super::source::Source;
use super::{PackError, Refusal, Sending, credited, locked, paced, refuse, while_waiting};
use crate::compression::{Compression, Feed};
use crate::messages::{Incoming, Outgoing, Request, Response, SILENCE_TIMEOUT, WireError};
use crate::worker::StoreWorker;

/// Frames that are sent and not confirmed. The window is the usual limit.
const UNCONFIRMED_MAX: usize = 256;

impl Sending<'_> {
    pub(super) async fn frames(
        &self,
        incoming: &mut Incoming,
        outgoing: &mut Outgoing,
        pace: &mut Pace,
    ) -> Result<(), WireError> {
        let (want, compression, feed) =
            (self.want.clone(), self.server.compression.clone(), self.feed());
        let begun = self.pack(move |worker| {
            let (source, encoder) = Source::open(worker, &want)?;
            source.read(worker, |index, chunks| encoder.update_index_in_part(index, chunks))?;
            Ok((next_frame(worker, &source, encoder, &compression, &feed, true)?, source))
        });
        let (mut encoder, mut first, source) = match while_waiting(outgoing, begun).await? {
            Ok(((encoder, frame), source)) => (encoder, Some(frame), Arc::new(source)),
            Err(why) => return refuse(outgoing, &why).await,
        };
        let head = Blob::try_from(encoder.head().to_bytes()).expect("a head is within its limit");
        outgoing.send(&Response::Delta { head, all: encoder.is_done() }).await?;
        if !encoder.is_done() {
            match incoming.receive(SILENCE_TIMEOUT).await? {
                Some(Request::Done(0)) => {}
                Some(Request::Done(done)) if done < encoder.head().chunks() => {
                    encoder.resume_at(done);
                    first = None;
                }
                Some(_) => return Err(WireError::Garbled("no place to go on from".to_owned())),
                None => return Ok(()),
            }
        }
        let (made, frames) = mpsc::channel(1);
        let make = async {
            self.make(source, encoder, first, made).await;
            Ok(())
        };
        tokio::try_join!(make, self.send(frames, incoming, outgoing, pace)).map(drop)
    }

    /// Makes all further frames, or says why not.
    async fn make(
        &self,
        source: Arc<Source>,
        mut encoder: Encoder,
        first: Option<Vec<u8>>,
        made: mpsc::Sender<Result<Vec<u8>, Refusal>>,
    ) {
        // A send fails only if the stream broke. Then this future is dropped.
        if let Some(first) = first {
            let _ = made.send(Ok(first)).await;
        }
        while !encoder.is_done() {
            let (compression, feed) = (self.server.compression.clone(), self.feed());
            let next = match self.server.may_fetch(self.want, &self.peer) {
                true => {
                    let source = source.clone();
                    self.pack(move |worker| {
                        next_frame(worker, &source, encoder, &compression, &feed, false)
                    })
                    .await
                }
                false => Err(Refusal::NotAllowed),
            };
            let frame;
            (encoder, frame) = match next {
                Ok(next) => next,
                Err(why) => return drop(made.send(Err(why)).await),
            };
            let _ = made.send(Ok(frame)).await;
        }
    }

    /// Sends frames, and measures the link. Returns when the peer has consumed all frames.
    async fn send(
        &self,
        mut frames: mpsc::Receiver<Result<Vec<u8>, Refusal>>,
        incoming: &mut Incoming,
        outgoing: &mut Outgoing,
        pace: &mut Pace,
    ) -> Result<(), WireError> {
        let (pace, credit) = (&Mutex::new(pace), &Notify::new());
        let (sent, mut unconfirmed) = mpsc::channel(UNCONFIRMED_MAX);
        let write = async move {
            while let Some(frame) = while_waiting(outgoing, frames.recv()).await? {
                let frame = match frame {
                    Ok(frame) => frame,
                    Err(why) => return refuse(outgoing, &why).await,
                };
                let start = locked(pace).sent();
                let _ = sent.send((start..start + frame.len() as u64, Instant::now())).await;
                outgoing.send(&Response::Frame { bytes: frame.len() as u32 }).await?;
                paced(outgoing, pace, credit, &frame).await?;
            }
            Ok(())
        };
        let confirm = async {
            let mut free_since = Instant::now();
            while let Some((span, began)) = unconfirmed.recv().await {
                let bytes = span.end - span.start;
                credited(incoming, pace, credit, span).await?;
                let busy = began.max(free_since).elapsed();
                free_since = Instant::now();
                self.server.compression.on_delivered(&self.feed(), bytes, busy);
            }
            Ok(())
        };
        tokio::try_join!(write, confirm).map(drop)
    }

    pub(super) fn feed(&self) -> Feed {
        (self.want.instance.clone(), self.peer)
    }
}

fn next_frame(
    worker: &mut StoreWorker,
    source: &Source,
    mut encoder: Encoder,
    compression: &Compression,
    feed: &Feed,
    is_first: bool,
) -> Result<(Encoder, Vec<u8>), PackError> {
    let frame = compression.measured(feed, is_first, |level| {
        Ok::<_, PackError>((
            source.read(worker, |index, chunks| encoder.frame(index, chunks, level))??,
            level,
        ))
    })?;
    Ok((encoder, frame))
}
