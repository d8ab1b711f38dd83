//! Receives a state from a board that knows only version 1 of the bulk protocol.

use hedgerow_core::base::bounded::Blob;
use hedgerow_core::interface::io::Transferred;
use hedgerow_replication::transfer::{HEADER_BYTES_MAX, TransferError};
use hedgerow_replication::{Durable, Receiver};

use super::{Channel, FetchError, Job, store_state};
use crate::layout::STATES;
use crate::messages::{Request, WireError};
use crate::queue::Queue;
use crate::state::to_checkpoint_id;
use crate::worker::StoreWorker;

pub(super) async fn receive(
    queue: &Queue,
    job: &Job,
    channel: &mut Channel,
    header_bytes: usize,
    all: bool,
) -> Result<Transferred, FetchError> {
    if header_bytes > HEADER_BYTES_MAX {
        return Err(WireError::Garbled(format!("a header of {header_bytes} bytes")).into());
    }
    let header = channel.take(header_bytes).await?;
    let opened = queue.run(move |worker| open(worker, header)).await?;
    let mut receiver = opened?;
    let id = to_checkpoint_id(receiver.header().ckpt);
    if id != job.id {
        return Err(FetchError::OtherState(id));
    }
    let full = receiver.header().from.is_none();
    let lengths: Vec<usize> =
        receiver.header().segments.iter().map(|s| s.packed_bytes as usize).collect();
    let wanted: Vec<u32> = match all {
        true => (0..).take(lengths.len()).collect(),
        false => receiver.missing().collect(),
    };
    if !all {
        channel.credit().await?;
        let mut bits = vec![0; lengths.len().div_ceil(8)];
        wanted.iter().for_each(|index| bits[*index as usize / 8] |= 1_u8 << (index % 8));
        let bits = Blob::try_from(bits).map_err(|error| WireError::Garbled(error.to_string()))?;
        channel.outgoing.send(&Request::Missing(bits)).await?;
    }
    for index in wanted {
        let segment = channel.take(lengths[index as usize]).await?;
        let accepted;
        (receiver, accepted) = queue
            .run(move |_| {
                let accepted = receiver.accept(index, &segment);
                (receiver, accepted)
            })
            .await?;
        accepted?;
    }
    channel.credit().await?;
    let state_bytes = store_state(queue, move |worker| finish(worker, receiver)).await?;
    Ok(Transferred { wire_bytes: std::mem::take(&mut channel.incoming.bytes), state_bytes, full })
}

fn open(worker: &mut StoreWorker, header: Vec<u8>) -> Result<Receiver, FetchError> {
    let opened = Receiver::open(worker.storage.manifests.store()?, STATES, header);
    worker.storage.manifests.without_ancestor |=
        matches!(opened, Err(TransferError::AncestorMissing { .. }));
    Ok(opened?)
}

fn finish(worker: &mut StoreWorker, mut receiver: Receiver) -> Result<Durable, FetchError> {
    let finished = receiver.finish(worker.storage.manifests.store()?);
    // A segment that this disk damaged is fetched again. Other errors make the received segments useless, and the next
    // attempt should not use the same ancestor.
    if !matches!(finished, Ok(_) | Err(TransferError::CorruptSegment { .. })) {
        if let Err(error) = receiver.abandon(worker.storage.manifests.store()?) {
            tracing::warn!(%error, "cannot remove an unused transfer");
        }
        worker.storage.manifests.without_ancestor = true;
    }
    Ok(finished?)
}
