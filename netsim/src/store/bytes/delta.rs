//! Sends and receives deltas with one store, in the steps of a real board.
//!
//! A real board chooses the compression effort of each frame by measuring its processor and its link. Here the effort
//! and the length of each frame are random, so two attempts to send a delta have different frames.

use std::fmt;

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::ManifestHash;
use hedgerow_replication::delta::{DeltaError, DeltaReceiver, Effort, Encoder, Head, Index};
use hedgerow_replication::store::StoreError;

use super::{Bytes, INSTANCE, Receiving, ckpt};
use crate::store::content::STATE_BYTES;

/// A real delta of up to this many bytes has one frame.
const ONE_FRAME_BYTES: u64 = 128 << 10;

/// A delta that a board is sending.
pub(crate) struct Sending {
    encoder: Encoder,
    /// The simulated size of the delta on the link. The real delta is much smaller.
    link_bytes: u64,
}

/// A frame in transit.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) bytes: Vec<u8>,
    /// The simulated size of the frame on the link.
    pub(crate) link_bytes: u64,
}

impl Sending {
    pub(crate) fn head(&self) -> Vec<u8> {
        self.encoder.head().to_bytes()
    }

    /// True after the last frame.
    pub(crate) fn is_done(&self) -> bool {
        self.encoder.is_done()
    }

    /// Skips the chunks that the receiver already has.
    pub(crate) fn resume_at(&mut self, done: u32) {
        self.encoder.resume_at(done);
    }

    /// The part of `link_bytes` that comes before the next frame.
    fn sent_bytes(&self) -> u64 {
        self.link_bytes * u64::from(self.encoder.done()) / u64::from(self.encoder.head().chunks())
    }
}

impl fmt::Debug for Sending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sending({:?} after {} chunks)", self.encoder.head(), self.encoder.done())
    }
}

impl Bytes {
    /// Begins the delta from the newest state that both boards have.
    pub(crate) fn begin_delta(
        &mut self,
        id: CheckpointId,
        theirs: &[ManifestHash],
        link_bytes: u64,
    ) -> Result<Sending, DeltaError> {
        let (store, index) = self.store_and_index()?;
        let (new, old) =
            store.state_and_ancestor(INSTANCE, ckpt(id), |hash| theirs.contains(hash))?;
        let encoder = Encoder::new(&new, old.as_ref());
        encoder.update_index_in_part(index, &store.chunks(INSTANCE));
        Ok(Sending { encoder, link_bytes })
    }

    /// Makes the next frame. Frames are scaled down like the state, so a delta with a large simulated size has several
    /// frames.
    pub(crate) fn next_frame(&mut self, sending: &mut Sending) -> Result<Frame, DeltaError> {
        let effort = self.rng.pick(&Effort::ALL);
        let new_bytes_max = match sending.link_bytes {
            ..=ONE_FRAME_BYTES => usize::MAX,
            more => 1 + self.rng.below(1 + STATE_BYTES * ONE_FRAME_BYTES / more) as usize,
        };
        let (store, index) = self.store_and_index()?;
        let before = sending.sent_bytes();
        let chunks = store.chunks(INSTANCE);
        let bytes = sending.encoder.short_frame(index, &chunks, effort, new_bytes_max)?;
        Ok(Frame { bytes, link_bytes: sending.sent_bytes() - before })
    }

    /// Frees the index, because no board may fetch from this store.
    pub(crate) fn drop_index(&mut self) {
        self.index = Index::default();
    }

    /// Begins or resumes to receive a delta. `is_one_frame`: its only frame comes with the head. Returns the number of
    /// chunks that have arrived before.
    pub(crate) fn open_delta(
        &mut self,
        head: &[u8],
        is_one_frame: bool,
    ) -> Result<u32, DeltaError> {
        self.receiving = None;
        let head = Head::open(head)?;
        let opened = DeltaReceiver::open(self.store()?, INSTANCE, head);
        self.without_ancestor |= matches!(opened, Err(DeltaError::AncestorMissing { .. }));
        let mut receiver = self.track_delta(opened)?;
        if is_one_frame {
            receiver.rewind();
        }
        let done = receiver.done();
        self.receiving = Some(Receiving::Frames(receiver));
        Ok(done)
    }

    /// Takes the next frame. Returns true if it was the last one.
    pub(crate) fn accept_frame(&mut self, frame: &[u8]) -> Result<bool, DeltaError> {
        let mut receiver = self.take_receiver()?;
        let accepted = receiver.accept(frame);
        self.track_delta(accepted)?;
        let is_complete = receiver.is_complete();
        self.receiving = Some(Receiving::Frames(receiver));
        Ok(is_complete)
    }

    /// Applies the delta, verifies the state and makes it durable.
    pub(crate) fn finish_delta(&mut self) -> Result<(), DeltaError> {
        let finished = self.take_receiver()?.finish(self.store()?).map(drop);
        match &finished {
            Ok(()) => (self.without_ancestor, self.failed_deltas) = (false, 0),
            Err(error) => {
                let base_is_bad = error.blames_old_state();
                self.without_ancestor |= base_is_bad;
                self.failed_deltas += u32::from(is_damage(error));
            }
        }
        self.track_delta(finished)
    }

    /// The deltas that failed on damaged data since the last state arrived, bits flipped, or the agent started.
    pub(crate) fn failed_deltas(&self) -> u32 {
        self.failed_deltas
    }

    /// Fails if the node has removed the store since the delta began.
    fn take_receiver(&mut self) -> Result<DeltaReceiver, DeltaError> {
        match self.receiving.take() {
            Some(Receiving::Frames(receiver)) => Ok(receiver),
            _ => Err(DeltaError::Unfinished { done: 0, chunks: 0 }),
        }
    }

    fn track_delta<T>(&mut self, done: Result<T, DeltaError>) -> Result<T, DeltaError> {
        self.refresh_status(match &done {
            Err(DeltaError::Store(error)) => Some(error),
            _ => None,
        });
        done
    }
}

/// Whether stored bytes are wrong or missing. A failed write does not count as damage.
fn is_damage(error: &DeltaError) -> bool {
    match error {
        DeltaError::Store(error) => {
            error.is_loss() || matches!(error, StoreError::Incomplete { .. })
        }
        _ => true,
    }
}
