//! Receives a delta frame by frame, and makes its state durable.

use hedgerow_core::interface::io::Transferred;
use hedgerow_replication::delta::{DeltaError, DeltaReceiver, FRAME_BYTES_MAX, Head};

use super::{Channel, FetchError, Job, store_state};
use crate::layout::STATES;
use crate::messages::Request;
use crate::queue::Queue;
use crate::state::to_checkpoint_id;
use crate::worker::StoreWorker;

pub(super) async fn receive(
    queue: &Queue,
    job: &Job,
    channel: &mut Channel,
    head: &[u8],
    all: bool,
) -> Result<Transferred, FetchError> {
    let head = Head::open(head)?;
    if to_checkpoint_id(head.ckpt) != job.id {
        return Err(FetchError::OtherState(to_checkpoint_id(head.ckpt)));
    }
    // The sender measures the link by this frame, so it is read before anything waits for the disk.
    let only = if all { Some(channel.frame(FRAME_BYTES_MAX).await?) } else { None };
    let mut receiver = queue.run(move |worker| open(worker, head)).await??;
    if let Some(frame) = only {
        receiver.rewind();
        receiver = accept(queue, receiver, frame).await?;
    } else {
        channel.outgoing.send(&Request::Done(receiver.done())).await?;
        while !receiver.is_complete() {
            receiver = accept(queue, receiver, channel.frame(FRAME_BYTES_MAX).await?).await?;
        }
    }
    let state_bytes = store_state(queue, move |worker| {
        let finished = receiver.finish(worker.storage.manifests.store()?);
        if finished.as_ref().is_err_and(DeltaError::blames_old_state) {
            worker.storage.manifests.without_ancestor = true;
            worker.storage.check_newest();
        }
        Ok(finished?)
    })
    .await?;
    Ok(Transferred { wire_bytes: channel.incoming.bytes, state_bytes, full: head.from.is_none() })
}

fn open(worker: &mut StoreWorker, head: Head) -> Result<DeltaReceiver, FetchError> {
    let opened = DeltaReceiver::open(worker.storage.manifests.store()?, STATES, head);
    worker.storage.manifests.without_ancestor |=
        matches!(opened, Err(DeltaError::AncestorMissing { .. }));
    Ok(opened?)
}

async fn accept(
    queue: &Queue,
    mut receiver: DeltaReceiver,
    frame: Vec<u8>,
) -> Result<DeltaReceiver, FetchError> {
    Ok(queue.run(move |_| receiver.accept(&frame).map(|()| receiver)).await??)
}
