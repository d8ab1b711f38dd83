//! Fuzzes the sequences that a volume reads: the parts of a state, the records of a guard, and a write log.

use std::fs;
use std::sync::Arc;

use hedgerow_replication::CkptId;
use hedgerow_replication::log::Position;
use hedgerow_replication::vfs::MemVfs;
use hedgerow_volume::follow::Tail;
use hedgerow_volume::fs::MemFs;
use hedgerow_volume::parts::{Import, Part, Parts};
use hedgerow_volume::scan::Scan;
use hedgerow_volume::tree::Trees;
use hedgerow_volume::volume::Volume;
use hedgerow_volume::{Error, Result, state};

use super::{CHANGES_MAX, SAMPLE, assert_holds, build, flip_bits, fold};
use crate::bytes::Bytes;
use crate::log::{change, framed};
use crate::restore::Sandbox;

/// Changed parts give an error or a valid state. Each piece of the input changes one part.
pub(super) fn parts(mut input: Bytes<'_>) -> Result<()> {
    let trees = Trees::open(Arc::new(MemVfs::new(0)))?;
    let (old, new) = (build(&trees, &SAMPLE.old)?, build(&trees, &SAMPLE.new)?);
    let mut parts = Parts::new(&new, STATE, b"")?.with_memory(input.short().into());
    let mut import = Import::new(&trees, &old)?;
    while let Ok((part, _)) = parts.next_part() {
        let mut bytes = part.encode().into_owned();
        flip_bits(&mut bytes, Bytes(input.piece()));
        let part = Part::decode(&bytes)?;
        Part::decode(&part.encode()).expect("a decoded part can be sent on");
        import.add(&part)?;
    }
    state::check(&state::empty(&trees)?, &import.finish()?).expect("the parts were accepted");
    Ok(())
}

/// No file of a guard fails a capture, changes its result, or costs a kept state.
pub(super) fn guard(mut input: Bytes<'_>) -> Result<()> {
    let (mut volume, sandbox, mut bytes) = (empty_volume()?, Sandbox::new(), Vec::new());
    let kept = build(volume.trees(), &SAMPLE.old)?;
    fold(&mut volume, &kept)?;
    volume.keep(STATE)?;
    for _ in 0..=input.below(CHANGES_MAX) {
        // The index is near one end of its range.
        let (inode, index) = (u64::from(input.byte()), i64::from(input.byte() as i8));
        let len = u32::from(input.short());
        let body = [&inode.to_be_bytes()[..], &index.to_be_bytes(), &len.to_be_bytes()].concat();
        bytes.extend([&body[..], &blake3::hash(&body).as_bytes()[..12]].concat());
        if len > 0 {
            bytes.resize((bytes.len() + len as usize).next_multiple_of(4096), input.byte());
        }
    }
    flip_bits(&mut bytes, input);
    fs::write(sandbox.0.join("1"), bytes)?;
    let hot = volume.hot_list(&sandbox.0)?.expect("the guard has no gap");
    let mut scan = Scan::default();
    scan.hot = &hot;
    volume.track(&scan, Some(&sandbox.0))?;
    assert!(volume.settle(b"", None)?.is_empty());
    assert!(state::diff(&kept, volume.head()).next().is_none());
    Ok(())
}

/// A log is refused, or gives a valid state that can be folded to, and back from. The first log makes the base of the
/// second one.
pub(super) fn tails(mut input: Bytes<'_>) -> Result<()> {
    let (mut volume, sandbox) = (empty_volume()?, Sandbox::new());
    for seq in [1, 2] {
        let (id, base) = (CkptId { seq, ..STATE }, volume.head().clone());
        volume.keep(id)?;
        let mut log = framed(Position::of(id), &[1, 1]);
        for _ in 0..input.below(CHANGES_MAX) {
            let at = Position { state: id, offset: log.len() as u64 };
            log.extend(framed(at, &change(&mut input)));
        }
        fs::write(sandbox.0.join(id.to_string()), log)?;
        let next = match Tail::read(volume.trees(), &base, &sandbox.0, id, None) {
            Err(Error::Invalid(_) | Error::Io(_)) => break,
            tail => tail?.into_state(&mut volume)?,
        };
        state::check(&base, &next)?;
        volume.fold(&next, b"")?;
        assert_holds(&mut volume, &next)?;
    }
    let base = volume.kept().values().next_back().expect("each base is kept").clone();
    volume.fold(&base, b"")?;
    assert_holds(&mut volume, &base)
}

pub(super) fn empty_volume() -> Result<Volume> {
    let mut volume = Volume::open(Arc::new(MemVfs::new(0)), Arc::new(MemFs::new(0)))?;
    volume.rescan(&Scan::default())?;
    Ok(volume)
}

const STATE: CkptId = CkptId { epoch: 1, seq: 1 };
