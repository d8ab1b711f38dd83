//! Fuzzes a delta from another board, and a pack on a faulty disk.

use std::sync::{Arc, LazyLock};

use hedgerow_replication::chunk::{ChunkSource, MemChunks};
use hedgerow_replication::delta::{Delta, DeltaError, DeltaReceiver, Effort, Head, Index};
use hedgerow_replication::manifest::{ManifestBuilder, Meta};
use hedgerow_replication::path::RelPath;
use hedgerow_replication::store::ScrubCursor;
use hedgerow_replication::vfs::{MemVfs, Vfs};
use hedgerow_replication::{CkptId, Layer, SealedManifest, Store, StoreConfig};

use crate::Seed;
use crate::bytes::{Bytes, put_piece};
use crate::state::{INSTANCE, QUOTA_BYTES, assert_intact};

const SUM_BYTES: usize = 8;

/// Receives a delta from an untrusted board. The store gets the state that the delta's head names, or stays unchanged.
pub fn delta(data: &[u8]) {
    let mut input = Bytes(data);
    let fix_checksums = input.byte() & 1 != 0;
    let mut next = |before: &[u8]| {
        let mut bytes = input.piece().to_vec();
        if fix_checksums && let Some((body, checksum)) = bytes.split_last_chunk_mut::<SUM_BYTES>() {
            checksum
                .copy_from_slice(&blake3::hash(&[before, body].concat()).as_bytes()[..SUM_BYTES]);
        }
        bytes
    };
    let Ok(head) = Head::open(&next(&[])) else { return };
    let (disk, id) = (SAMPLE.disk.copied(), blake3::hash(&head.to_bytes()));
    let mut store = open(&disk);
    let before = store.states(INSTANCE);
    let frame = |done: u32| next(&[id.as_bytes(), &done.to_le_bytes()[..]].concat());
    match receive(&mut store, head, frame) {
        Ok(()) => assert!(store.states(INSTANCE).iter().any(|state| state.hash == head.to)),
        Err(_) => assert_eq!(store.states(INSTANCE), before),
    }
    assert_intact(&store, &disk);
}

/// Uses the bytes as a pack file. The store must open, and after a scrub must list only readable states.
pub fn pack(data: &[u8]) {
    let Some((flags, pack)) = data.split_first() else { return };
    let mut pack = pack.to_vec();
    if flags & 1 != 0 {
        fix_footer(&mut pack);
    }
    let disk = MemVfs::new(1);
    disk.create_folder(INSTANCE).expect("an empty disk");
    let mut file = disk.create(&pack_path()).expect("an empty folder");
    file.write_at(0, &pack).expect("the disk has room");
    let mut store = open(&disk);
    store.scrub(ScrubCursor::default(), u64::MAX).expect("the disk works");
    assert_intact(&store, &disk);
    store.gc(INSTANCE, &[]).expect("the disk works");
    assert_intact(&store, &disk);
}

fn fix_footer(pack: &mut [u8]) -> Option<()> {
    let (body, _magic) = pack.split_last_chunk_mut::<8>()?;
    let (body, checksum) = body.split_last_chunk_mut::<32>()?;
    let footer_at = usize::try_from(u64::from_le_bytes(*body.last_chunk()?)).ok()?;
    *checksum = *blake3::hash(body.get(footer_at..)?).as_bytes();
    Some(())
}

fn pack_path() -> String {
    format!("{INSTANCE}/{:016x}.pack", 1)
}

fn open(disk: &MemVfs) -> Store {
    let config = StoreConfig { quota_bytes: QUOTA_BYTES, ..StoreConfig::default() };
    Store::open(Arc::new(disk.clone()), config).expect("the disk works")
}

fn receive(
    store: &mut Store,
    head: Head,
    mut frame: impl FnMut(u32) -> Vec<u8>,
) -> Result<(), DeltaError> {
    let mut receiver = DeltaReceiver::open(store, INSTANCE, head)?;
    while !receiver.is_complete() {
        receiver.accept(&frame(receiver.done()))?;
    }
    receiver.finish(store).map(drop)
}

struct Sample {
    /// A store with the old state.
    disk: MemVfs,
    deltas: [(&'static str, Delta); 2],
}

/// The new state has an unchanged chunk, moved bytes, incremented counters and new text.
static SAMPLE: LazyLock<Sample> = LazyLock::new(|| {
    let (mut chunks, mut db) = (MemChunks::default(), vec![0; 600]);
    blake3::Hasher::new().finalize_xof().fill(&mut db);
    let old = state(1, [b"kept", &db, b"one line"], &mut chunks);
    db.rotate_left(200);
    db[..200].iter_mut().step_by(40).for_each(|byte| *byte = byte.wrapping_add(1));
    let new = state(2, [b"kept", &db, &b"another line, ".repeat(9)], &mut chunks);
    let make = |new, old, chunks: &dyn ChunkSource| {
        Delta::make(new, old, chunks, &mut Index::default(), Effort::Normal).expect("a small state")
    };
    let (disk, first) = (MemVfs::new(1), make(&old, None, &chunks));
    receive(&mut open(&disk), first.head, |_| first.frames[0].clone()).expect("a genuine delta");
    Sample {
        disk,
        deltas: [("delta", make(&new, Some(&old), &chunks)), ("whole", make(&new, None, &chunks))],
    }
});

fn state(seq: u64, files: [&[u8]; 3], chunks: &mut MemChunks) -> SealedManifest {
    let mut builder = ManifestBuilder::new(CkptId { epoch: 1, seq }, Layer::Instance, 4096);
    for (name, content) in ["config", "db", "log"].into_iter().zip(files) {
        let path = RelPath::new(name).expect("a good path");
        builder.file(path, Meta::default(), content, chunks).expect("memory");
    }
    builder.seal().expect("a good state")
}

pub(crate) fn delta_seeds() -> Vec<Seed> {
    let seed = |(name, delta): &(&str, Delta)| {
        let mut bytes = vec![1];
        put_piece(&mut bytes, &delta.head.to_bytes());
        delta.frames.iter().for_each(|frame| put_piece(&mut bytes, frame));
        ((*name).to_owned(), bytes)
    };
    SAMPLE.deltas.iter().map(seed).collect()
}

pub(crate) fn pack_seeds() -> Vec<Seed> {
    let file = SAMPLE.disk.open(&pack_path()).expect("the first pack");
    let mut bytes = vec![1; 1 + file.len_bytes().expect("memory") as usize];
    file.read_at(0, &mut bytes[1..]).expect("memory");
    vec![("state".to_owned(), bytes)]
}
