//! Puts [deltas](hedgerow_volume::delta) into the frames of a transfer.
//!
//! A delta replaces chunks that the receiver has asked for. A very short one comes with the first frame, and also replaces
//! their hashes: those take 2 kB for each MiB, which is much more than a few changed values.

use std::collections::BTreeSet;
use std::ops::Range;

use hedgerow_replication::delta::Effort;
use hedgerow_volume::delta::{Content, Transfer};
use hedgerow_volume::state::{self, View as _};
use hedgerow_volume::tree::{Difference, Root};
use hedgerow_volume::volume::Slot;

use super::Items;
use crate::messages::items;
use crate::serve::{PackError, Refusal, Sending};
use crate::worker::StoreWorker;

/// A part of a file in which most chunks are new. It fits into one delta.
#[derive(Clone)]
struct Rewrite {
    first_new: Slot,
    indexes: Range<u64>,
    /// The places of its rows among all changed rows.
    rows: Range<usize>,
    /// The length of those rows.
    row_bytes: usize,
}

impl Sending<'_> {
    /// Removes the rows whose content is shorter as a delta, and returns those deltas.
    pub(super) async fn replace_hashes(
        &self,
        rows: &mut Vec<Difference>,
        transfer: &mut Option<Transfer>,
    ) -> Result<Items, Refusal> {
        let (mut deltas, mut replaced) = (Vec::new(), BTreeSet::new());
        for rewrite in rewrites(rows).into_iter().take(items::DELTAS_MAX) {
            let Some(mut encoder) = transfer.take() else { break };
            let part = rewrite.clone();
            let job = self.with_state(move |worker, root| {
                Ok((part.encode(worker, root, &mut encoder), encoder))
            });
            let (delta, encoder) = job.await?;
            *transfer = Some(encoder);

            match delta {
                Some(delta) if delta.len() < rewrite.row_bytes => {
                    deltas.push(delta);
                    replaced.extend(rewrite.rows);
                }
                // The receiver may have this content from the log, so a state wastes the work for one delta at most.
                Some(_) => break,
                None => {}
            }
        }

        let mut places = 0..;
        rows.retain(|_| places.next().is_some_and(|place| !replaced.contains(&place)));
        Ok(deltas)
    }

    /// Makes the answer to [`Pull::Deltas`](crate::messages::Pull::Deltas).
    pub(super) async fn frame_with_deltas(
        &self,
        slots: Vec<Slot>,
        transfer: &mut Option<Transfer>,
    ) -> Result<Vec<u8>, Refusal> {
        let (compression, feed) = (self.server.compression.clone(), self.feed());
        let mut encoder = transfer.take();
        let job = self.with_state(move |worker, root| {
            let bytes = worker.storage.in_place().read_to_send(root, &slots)?;
            let chunks = Vec::from_iter(slots.into_iter().zip(bytes));
            let frame = compression.measured(&feed, false, |effort| {
                pack(worker, root, chunks, encoder.as_mut(), effort)
            });
            Ok((frame?, encoder))
        });

        let frame;
        (frame, *transfer) = job.await?;
        Ok(frame)
    }
}

/// Makes a frame of these chunks. Also returns the compression level that was used.
fn pack(
    worker: &mut StoreWorker,
    root: &Root,
    mut chunks: Vec<Content>,
    mut encoder: Option<&mut Transfer>,
    effort: Effort,
) -> Result<(Vec<u8>, Effort), PackError> {
    let mut reader = worker.storage.volume()?.reader();
    let (mut items, mut deltas) = (Vec::new(), Vec::new());
    for part in chunks.chunk_by_mut(|(a, _), (b, _)| a < b && Transfer::is_same_delta(*a, *b)) {
        let encode = |it: &mut Transfer| it.encode(&mut reader, root, part, effort);
        match encoder.as_deref_mut().map(encode) {
            Some(Ok(Some(delta))) => deltas.push(delta),
            // An error concerns only the old state, so the plain chunks are still right.
            _ => items.extend(part.iter_mut().map(|(_, bytes)| std::mem::take(bytes))),
        }
    }

    let has_deltas = !deltas.is_empty();
    items::append_deltas(&mut items, deltas);
    let (frame, used) = items::pack(&items, effort).map_err(PackError::Compress)?;
    Ok((frame, if has_deltas { effort } else { used }))
}

/// Joins neighbouring rows with mostly new chunks.
fn rewrites(rows: &[Difference]) -> Vec<Rewrite> {
    let mut all = Vec::<Rewrite>::new();
    for (place, row) in rows.iter().enumerate() {
        let Some((first_new, indexes)) = state::rewritten_chunks(row) else { continue };
        let row_bytes = row.new.as_ref().map_or(0, Vec::len);

        let continues = |last: &&mut Rewrite| {
            last.indexes.end == indexes.start && Transfer::is_same_delta(last.first_new, first_new)
        };
        match all.last_mut().filter(continues) {
            Some(last) => {
                (last.indexes.end, last.rows.end) = (indexes.end, place + 1);
                last.row_bytes += row_bytes;
            }
            None => all.push(Rewrite { first_new, indexes, rows: place..place + 1, row_bytes }),
        }
    }

    all.retain(|rewrite| rewrite.row_bytes >= REPLACED_BYTES_MIN);
    all
}

impl Rewrite {
    /// None if no old file has similar content. After an error, a later request for the chunks meets it again.
    fn encode(
        &self,
        worker: &mut StoreWorker,
        root: &Root,
        encoder: &mut Transfer,
    ) -> Option<Vec<u8>> {
        let number = self.first_new.number;
        let listed = root.chunks(number, self.indexes.clone());
        let slots = listed.map(|chunk| Some(Slot::new(number, chunk.ok()?.0)));
        let slots: Vec<Slot> = slots.collect::<Option<_>>()?;

        // Most bulk data resembles nothing, so one chunk is read before the others.
        let mut reader = worker.storage.volume().ok()?.reader();
        let first = (self.first_new, reader.read(root, self.first_new).ok()?);
        let old = encoder.previous_version(&mut reader, root, &first).ok()??;
        if !old.has_sample {
            return None;
        }

        let read = |slot: &Slot| Some((*slot, reader.read(root, *slot).ok()?));
        let chunks: Vec<Content> = slots.iter().map(read).collect::<Option<_>>()?;
        // Only a delta with few literals is used, so a higher compression level would gain little.
        encoder.encode(&mut reader, root, &chunks, Effort::Fast).ok()?
    }
}

/// No delta is much shorter than this.
const REPLACED_BYTES_MIN: usize = 512;
