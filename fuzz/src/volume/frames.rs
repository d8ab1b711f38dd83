//! Fuzzes both sides of the transfer of a state in place: the frames that a receiver gets, and what it may ask for.

use std::sync::Arc;

use hedgerow_replication::CkptId;
use hedgerow_replication::delta::Effort;
use hedgerow_replication::vfs::MemVfs;
use hedgerow_volume::delta::{self, NEW_CHUNKS_MAX, Window, WindowEncoder};
use hedgerow_volume::state::{self, CHUNK, View};
use hedgerow_volume::tree::Trees;
use hedgerow_volume::volume::Slot;
use hedgerow_volume::{Error, Result, frame};

use super::streams::empty_volume;
use super::{CHANGES_MAX, SAMPLE, build, flip_bits, fold};
use crate::bytes::{Bytes, put_piece};

/// A frame is refused, or keeps its items when it is sent on. Taken as changed rows, they are refused or give a valid
/// state. The input is tried as it is, and as the content of a valid zstd frame.
pub(super) fn rows(input: Bytes<'_>) -> Result<()> {
    let compressed = zstd::bulk::compress(input.0, 1)?;
    for items in [input.0, &compressed].into_iter().filter_map(frame::unpack) {
        assert!(items.len() <= frame::ITEMS_MAX);
        let (again, _) = frame::pack(&items, Effort::Fastest)?;
        assert!(again.len() <= frame::PACKED_BYTES_MAX);
        assert_eq!(frame::unpack(&again).as_ref(), Some(&items));
        let trees = Trees::open(Arc::new(MemVfs::new(0)))?;
        let old = build(&trees, &SAMPLE.old)?;
        let new = trees.apply(&old, frame::to_edits(&items).map(Ok))?;
        state::check(&old, &new)?;
        state::check(&state::empty(&trees)?, &new).expect("its difference was accepted");
    }
    Ok(())
}

/// A request for any page or chunk is answered or refused.
pub(super) fn pulls(mut input: Bytes<'_>) -> Result<()> {
    let mut volume = empty_volume()?;
    let state = build(volume.trees(), &SAMPLE.new)?;
    fold(&mut volume, &state)?;
    for _ in 0..CHANGES_MAX {
        let slot = Slot::new(input.long(), input.long());
        for answer in [volume.read(&state, slot), state.export(input.piece())] {
            match answer {
                Ok(bytes) => assert!(bytes.len() as u64 <= CHUNK),
                Err(Error::Invalid(_) | Error::BadPeer(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// A changed delta is refused, or gives chunks within the limits. Each piece of the input changes one of its items.
pub(super) fn deltas(mut input: Bytes<'_>) -> Result<()> {
    let (mut volume, base) = (empty_volume()?, CkptId { epoch: 1, seq: 1 });
    let state = build(volume.trees(), &SAMPLE.new)?;
    fold(&mut volume, &state)?;
    volume.keep(base)?;

    let has_content = |number: &u64| matches!(state.chunk(*number, 0), Ok(Some(_)));
    let number = (0..state.totals()?.next).find(has_content).expect("the sample has a file");
    let slot = Slot::new(number, 0);
    let moved = [b"new", &volume.read(&state, slot)?[..]].concat();
    let new = [(slot, moved[..moved.len().min(CHUNK as usize)].to_vec())];
    let mut encoder = WindowEncoder::indexed(Window::new(base, number, 0..CHUNK));
    let intact = encoder.encode(&mut volume.reader(), &new, Effort::Fastest)?;

    let mut items = frame::unpack(&intact).expect("a delta is a frame");
    items.iter_mut().for_each(|item| flip_bits(item, Bytes(input.piece())));
    match delta::decode(&mut volume.reader(), &frame::pack(&items, Effort::Fastest)?.0) {
        Ok(chunks) => assert!(chunks.len() <= NEW_CHUNKS_MAX),
        Err(Error::Invalid(_) | Error::BadPeer(_)) => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

/// The rows that differ between the two states of the sample.
pub(super) fn rows_seed() -> Vec<u8> {
    let is_removed = |key: &Vec<u8>| SAMPLE.new.iter().all(|it| it.0 != *key);
    let removed = SAMPLE.old.iter().filter(|it| is_removed(&it.0)).map(|it| (it.0.clone(), None));
    let added = SAMPLE.new.iter().filter(|it| !SAMPLE.old.contains(it));
    let mut edits =
        Vec::from_iter(removed.chain(added.map(|it| (it.0.clone(), Some(it.1.clone())))));
    edits.sort();
    let mut seed = vec![6];
    for item in edits.into_iter().flat_map(frame::from_edit) {
        seed.extend((item.len() as u32).to_le_bytes());
        seed.extend(item);
    }
    seed
}

pub(super) fn pulls_seed() -> Vec<u8> {
    let mut seed = vec![7];
    for (number, (request, _)) in (1..CHANGES_MAX as u64).zip(SAMPLE.pages.iter().cycle()) {
        seed.extend([number, [0, 1, u64::MAX][number as usize % 3]].map(u64::to_le_bytes).concat());
        put_piece(&mut seed, request);
    }
    seed
}
