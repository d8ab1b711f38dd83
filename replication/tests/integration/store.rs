//! Tests of the store: quota, corruption, discarded states and garbage collection.

use std::collections::BTreeSet;
use std::sync::Arc;

use hedgerow_replication::chunk::{ChunkSink, ChunkSource, MemChunks};
use hedgerow_replication::store::{ScrubCursor, SliceStart, StoreError};
use hedgerow_replication::transfer::TransferError;
use hedgerow_replication::vfs::{Loss, MemVfs, OsVfs, Vfs};
use hedgerow_replication::{
    ChunkId, CkptId, Durable, Receiver, SealedManifest, Store, StoreConfig,
};
use hedgerow_testkit::{random_bytes, temp_dir};

use crate::common::{
    CHUNK, SHOP, ckpt, content, encode, first_pack, full_transfer, open, path, receive,
    rewrite_chunk, state,
};

fn seqs(store: &Store) -> Vec<u64> {
    store.states(SHOP).iter().map(|state| state.ckpt.seq).collect()
}

/// Commits states of `count` checkpoints, each of which changes one of eight chunks.
fn commit_states(store: &mut Store, count: u64) -> Vec<Vec<u8>> {
    let mut db = random_bytes(0, 8 * CHUNK);
    let mut all = Vec::new();
    for seq in 1..=count {
        rewrite_chunk(&mut db, seq % 8, seq);
        commit(store, seq, &db);
        all.push(db.clone());
    }
    all
}

fn commit(store: &mut Store, seq: u64, db: &[u8]) {
    let mut chunks = MemChunks::default();
    let state = state(seq, &[("db", db)], &mut chunks);
    assert_eq!(commit_state(store, &state, &chunks).ckpt(), ckpt(seq));
}

fn commit_state(store: &mut Store, state: &SealedManifest, chunks: &MemChunks) -> Durable {
    let mut draft = store.begin(SHOP).unwrap();
    for (id, _) in state.chunks() {
        draft.put(id, &chunks.read_chunk(&id).unwrap()).unwrap();
    }
    draft.commit(state).unwrap()
}

fn read_file(vfs: &MemVfs, name: &str) -> Vec<u8> {
    let file = vfs.open(name).unwrap();
    let mut bytes = vec![0; usize::try_from(file.len_bytes().unwrap()).unwrap()];
    file.read_at(0, &mut bytes).unwrap();
    bytes
}

#[test]
fn the_last_two_states_and_the_pinned_ones_stay() {
    let vfs = MemVfs::new(0);
    let mut store = open(&vfs);
    let contents = commit_states(&mut store, 6);
    assert_eq!(seqs(&store), [1, 2, 3, 4, 5, 6]);
    store.gc(SHOP, &[ckpt(2)]).unwrap();
    assert_eq!(seqs(&store), [2, 5, 6]);
    for seq in [2, 5, 6] {
        assert_eq!(content(&store, seq, "db"), contents[usize::try_from(seq).unwrap() - 1]);
    }
    store.gc(SHOP, &[]).unwrap();
    assert_eq!(seqs(&store), [5, 6]);
    let again = open(&vfs);
    assert_eq!(content(&again, 6, "db"), contents[5]);
    assert!(again.states(SHOP).ends_with(&store.states(SHOP)));
}

#[test]
fn hundreds_of_checkpoints_neither_fill_the_disk_nor_wear_it_out() {
    let vfs = MemVfs::new(0);
    let mut store = open(&vfs);
    let mut db = random_bytes(0, 64 * CHUNK);
    let (mut stored, mut rewritten) = (db.len() as u64, 0);
    for seq in 1..=300 {
        // A growing part and a hot spot: the worst for one pack per checkpoint.
        rewrite_chunk(&mut db, seq * 13 % 50, seq);
        rewrite_chunk(&mut db, 60, seq + 10_000);
        commit(&mut store, seq, &db);
        stored += 2 * CHUNK as u64;
        rewritten += store.gc(SHOP, &[]).unwrap().rewritten_bytes;
    }
    assert_eq!(seqs(&store), [299, 300]);
    assert_eq!(content(&open(&vfs), 300, "db"), db);
    let packs = vfs.list(SHOP).unwrap().len();
    assert!(packs <= 68, "{packs} packs");
    let held = store.used_bytes();
    assert!(held < 3 * db.len() as u64, "{held} bytes for a state of {}", db.len());
    println!("stored {stored}, rewritten {rewritten}, held {held} in {packs} packs");
    assert!(rewritten < stored / 3, "{rewritten} bytes rewritten for {stored} stored");
}

#[test]
fn pinned_states_stay_intact_through_hundreds_of_checkpoints() {
    let vfs = MemVfs::new(0);
    let mut store = open(&vfs);
    let mut db = random_bytes(0, 64 * CHUNK);
    let mut kept: Vec<(u64, Vec<u8>)> = Vec::new();
    for seq in 1..=400 {
        rewrite_chunk(&mut db, seq * 13 % 64, seq);
        commit(&mut store, seq, &db);
        if seq % 10 == 0 {
            kept.push((seq, db.clone()));
            // Unpin the oldest states, and sometimes a state in the middle.
            kept.drain(..kept.len().saturating_sub(24));
            if seq % 70 == 0 {
                kept.remove(kept.len() / 2);
            }
        }
        let pinned: Vec<CkptId> = kept.iter().map(|(seq, _)| ckpt(*seq)).collect();
        store.gc(SHOP, &pinned).unwrap();
    }
    let newest = kept.iter().map(|(seq, _)| *seq).filter(|seq| *seq < 399).chain([399, 400]);
    assert_eq!(seqs(&store), newest.collect::<Vec<_>>());
    let check = |store: &Store| {
        for (seq, expected) in &kept {
            assert_eq!(content(store, *seq, "db"), *expected, "state {seq}");
        }
    };
    check(&store);
    check(&open(&vfs));
}

#[test]
fn a_store_in_use_is_read_without_a_change_on_the_disk() {
    let temp = temp_dir();
    let folder = temp.path().join("store");
    let mut store = open(&OsVfs::new(&folder).unwrap());
    let contents = commit_states(&mut store, 6);
    let names = || {
        let files = std::fs::read_dir(folder.join(SHOP)).unwrap();
        files.map(|file| file.unwrap().file_name()).collect::<BTreeSet<_>>()
    };
    let before = names();
    let reader = Store::open_to_read(&folder).unwrap();
    assert_eq!(names(), before);
    assert!(reader.arrived(SHOP, ckpt(6)).is_some());
    // The process removes the packs that are being read.
    for seq in 7..60 {
        commit(&mut store, seq, &random_bytes(seq, 8 * CHUNK));
        store.gc(SHOP, &[]).unwrap();
    }
    assert!(names().is_disjoint(&before));
    assert_eq!(seqs(&reader), [1, 2, 3, 4, 5, 6]);
    for (seq, expected) in (1..).zip(&contents) {
        assert_eq!(content(&reader, seq, "db"), *expected);
    }
}

#[test]
fn the_ancestor_of_an_unfinished_transfer_stays() {
    let mut store = open(&MemVfs::new(0));
    let mut chunks = MemChunks::default();
    let all: Vec<_> = (1..=5u64)
        .map(|seq| state(seq, &[("db", &random_bytes(seq, 3 * CHUNK))], &mut chunks))
        .collect();
    let _ = receive(&mut store, &encode(&all[0], None, &chunks)).unwrap();
    let slow = encode(&all[4], Some(&all[0]), &chunks);
    let mut receiver = Receiver::open(&mut store, SHOP, slow.header.bytes()).unwrap();
    for one in &all[1..4] {
        let _ = commit_state(&mut store, one, &chunks);
        store.gc(SHOP, &[]).unwrap();
    }
    assert_eq!(seqs(&store), [1, 3, 4]);
    for (index, segment) in (0..).zip(&slow.segments) {
        receiver.accept(index, segment).unwrap();
    }
    let _ = receiver.finish(&mut store).unwrap();
    store.gc(SHOP, &[]).unwrap();
    assert_eq!(seqs(&store), [4, 5]);
}

#[test]
fn a_discarded_state_stays_away_and_harms_no_other() {
    let vfs = MemVfs::new(0);
    let mut store = open(&vfs);
    let contents = commit_states(&mut store, 5);
    store.discard(SHOP, ckpt(4)).unwrap();
    for store in [Some(store), None] {
        let store = store.unwrap_or_else(|| open(&vfs));
        assert_eq!(seqs(&store), [1, 2, 3, 5]);
        assert_eq!(content(&store, 5, "db"), contents[4], "it shares chunks with 4");
    }
    let gone = open(&vfs).discard(SHOP, ckpt(4));
    assert!(matches!(gone, Err(StoreError::UnknownState { .. })));
}

#[test]
fn discarding_is_safe_at_every_step_and_final_once_it_returns() {
    let before = |seed| {
        let vfs = MemVfs::new(seed);
        let contents = commit_states(&mut open(&vfs), 5);
        (vfs, contents)
    };
    for loss in Loss::ALL {
        for seed in 0..30 {
            let (vfs, contents) = before(seed);
            let mut store = open(&vfs);
            // Thirty steps are more than discarding takes: the last seeds crash after it.
            vfs.crash_before_step(vfs.steps() + seed);
            let discarded = store.discard(SHOP, ckpt(4)).is_ok();
            vfs.crash(loss);
            let store = open(&vfs);
            assert!(!discarded || seqs(&store) == [1, 2, 3, 5], "{loss:?} {seed}: it came back");
            assert_eq!(discarded, seed >= 7, "{loss:?} {seed}: fewer or more steps than thought");
            for seq in [1, 2, 3, 5] {
                let wanted = &contents[usize::try_from(seq).unwrap() - 1];
                assert_eq!(&content(&store, seq, "db"), wanted, "{loss:?} {seed}");
            }
        }
    }
}

#[test]
fn a_quota_refuses_clearly_and_before_writing() {
    let vfs = MemVfs::new(0);
    let config = StoreConfig { quota_bytes: 200_000, ..StoreConfig::default() };
    let mut store = Store::open(Arc::new(vfs.clone()), config).unwrap();
    let mut chunks = MemChunks::default();
    let small = state(1, &[("db", &random_bytes(1, 60_000))], &mut chunks);
    let large = state(2, &[("db", &random_bytes(2, 150_000))], &mut chunks);
    let _ = receive(&mut store, &encode(&small, None, &chunks)).unwrap();
    let before = vfs.used_bytes();
    let error = receive(&mut store, &encode(&large, None, &chunks)).unwrap_err();
    assert!(matches!(error, TransferError::Store(StoreError::Quota { .. })), "{error}");
    assert!(error.to_string().contains("of the quota of 200000"), "{error}");
    assert_eq!(vfs.used_bytes(), before);
    let mut draft = store.begin(SHOP).unwrap();
    let put =
        large.chunks().try_for_each(|(id, _)| draft.put(id, &chunks.read_chunk(&id).unwrap()));
    assert!(matches!(put, Err(StoreError::Quota { .. })));
    drop(draft);
    assert_eq!(vfs.used_bytes(), before, "a dropped draft leaves nothing");
    assert_eq!(seqs(&store), [1]);
}

#[test]
fn a_full_disk_is_reported_and_temporary() {
    let vfs = MemVfs::new(0);
    let mut store = open(&vfs);
    let transfer = full_transfer(1, &random_bytes(1, 100_000));
    vfs.set_capacity_bytes(150_000);
    let error = receive(&mut store, &transfer).unwrap_err();
    assert!(matches!(error, TransferError::Store(StoreError::DiskFull { .. })), "{error}");
    assert!(store.states(SHOP).is_empty());
    vfs.set_capacity_bytes(1 << 30);
    let _ = receive(&mut store, &transfer).unwrap();
}

#[test]
fn the_scrub_finds_rot_and_a_peer_repairs_it() {
    let vfs = MemVfs::new(0);
    let mut store = open(&vfs);
    let contents = commit_states(&mut store, 2);
    let file = store.manifest(SHOP, ckpt(2)).unwrap();
    let victim = file.file(&path("db")).unwrap().chunks(16384).nth(5).unwrap().id;
    let bytes = store.chunks(SHOP).read_chunk(&victim).unwrap();
    let pack = first_pack(&vfs);
    let raw = read_file(&vfs, &pack);
    let at = raw.windows(64).position(|window| window == &bytes[..64]).unwrap();
    vfs.flip_bit(&pack, at as u64 + 10, 0);
    let read = store.chunks(SHOP).read_chunk(&victim);
    assert!(matches!(read, Err(StoreError::ChunkRotten { id, .. }) if id == victim));

    let verified = store.verify(SHOP, ckpt(2));
    assert!(matches!(verified, Err(StoreError::ChunkRotten { id, .. }) if id == victim));

    let (mut cursor, mut chunks) = (ScrubCursor::default(), 0);
    let (mut rotten, mut lost) = (Vec::new(), Vec::new());
    loop {
        let step = store.scrub(cursor, 40_000).unwrap();
        rotten.extend(step.rotten);
        lost.extend(step.lost);
        chunks += step.chunks;
        let Some(next) = step.next else { break };
        cursor = next;
    }
    assert_eq!(chunks, 9, "eight and the one that changed");
    assert_eq!(rotten.len(), 1);
    assert_eq!((rotten[0].chunk, rotten[0].instance.as_str()), (victim, SHOP));
    assert_eq!(lost.iter().map(|(_, state)| state.ckpt.seq).collect::<Vec<_>>(), [1, 2]);
    assert!(store.states(SHOP).is_empty(), "a rotten state must not be taken over from");

    let wrong = store.repair(SHOP, &[(victim, vec![1, 2, 3])]);
    assert!(matches!(wrong, Err(StoreError::ChunkRotten { .. })));
    store.repair(SHOP, &[(victim, bytes)]).unwrap();
    store.verify(SHOP, ckpt(2)).unwrap();
    for store in [Some(store), None] {
        let store = store.unwrap_or_else(|| open(&vfs));
        assert_eq!(content(&store, 2, "db"), contents[1]);
        assert_eq!(seqs(&store), [1, 2]);
    }
}

#[test]
fn slices_follow_the_disk_also_past_a_damaged_head_and_change_nothing() {
    let vfs = MemVfs::new(0);
    let mut store = open(&vfs);
    let db = commit_states(&mut store, 1).remove(0);
    let pack = first_pack(&vfs);
    let record = |index: usize| (8 + index * (36 + CHUNK)) as u64;
    vfs.flip_bit(&pack, record(3), 0);
    let mut next = Some(SliceStart::default());
    for (index, chunk) in db.chunks(CHUNK).enumerate() {
        vfs.flip_bit(&pack, record(index) + 100, 0);
        let slice = store.check_slice(SHOP, next.unwrap(), 1).unwrap();
        assert_eq!(slice.damaged, [ChunkId::of(chunk)]);
        next = slice.next;
        commit(&mut store, index as u64 + 2, b"newer");
    }
    assert_eq!(next, None, "newer packs belong to the next pass");
    assert_eq!(seqs(&store)[0], 1);
}

#[test]
fn a_damaged_footer_is_replaced_before_a_restart_loses_its_pack() {
    let vfs = MemVfs::new(0);
    let mut store = open(&vfs);
    let contents = commit_states(&mut store, 2);
    let pack = vfs.list(SHOP).unwrap().remove(0);
    vfs.flip_bit(&format!("{SHOP}/{}", pack.name), pack.len_bytes - 200, 0);
    let slice = store.check_slice(SHOP, SliceStart::default(), u64::MAX).unwrap();
    assert!(slice.has_bad_footer && slice.damaged.is_empty());
    store.rewrite_pack(SHOP, &slice).unwrap();
    let store = open(&vfs);
    assert!(store.report().damaged.is_empty());
    assert_eq!(contents, [content(&store, 1, "db"), content(&store, 2, "db")]);
}

#[test]
fn what_a_condemned_state_lacks_is_written_again_by_the_next() {
    let vfs = MemVfs::new(0);
    let mut store = open(&vfs);
    let contents = commit_states(&mut store, 2);
    assert_eq!(store.condemn(SHOP, ckpt(2)).unwrap(), [], "it can be read");
    assert_eq!(store.condemn(SHOP, ckpt(9)).unwrap(), [ckpt(9)], "it was never there");
    let pack = first_pack(&vfs);
    vfs.flip_bit(&pack, 60_000, 0);
    assert_eq!(store.condemn(SHOP, ckpt(2)).unwrap(), [ckpt(1), ckpt(2)]);
    assert!(store.states(SHOP).is_empty());
    commit(&mut store, 3, &contents[1]);
    // The new state must not use the corrupt chunk, also after a restart.
    for store in [Some(store), None] {
        let store = store.unwrap_or_else(|| open(&vfs));
        assert_eq!(content(&store, 3, "db"), contents[1]);
    }
}

#[test]
fn a_corrupt_manifest_is_noticed_by_the_scrub() {
    let vfs = MemVfs::new(0);
    let mut store = open(&vfs);
    let _ = receive(&mut store, &full_transfer(1, b"one")).unwrap();
    let pack = first_pack(&vfs);
    vfs.flip_bit(&pack, 8 + 36 + 3 + 36 + 20, 0); // head, chunk record, manifest record's head
    assert!(matches!(store.manifest(SHOP, ckpt(1)), Err(StoreError::ManifestRotten { .. })));
    let report = store.scrub(ScrubCursor::default(), u64::MAX).unwrap();
    assert_eq!((report.rotten.len(), report.lost.len(), report.next), (0, 1, None));
    assert!(store.states(SHOP).is_empty() && open(&vfs).states(SHOP).is_empty());
}

#[test]
fn a_damaged_pack_is_reported_and_its_state_can_be_sent_again() {
    let vfs = MemVfs::new(0);
    let transfer = full_transfer(1, &random_bytes(1, 5 * CHUNK));
    let _ = receive(&mut open(&vfs), &transfer).unwrap();
    let pack = first_pack(&vfs);
    let len = vfs.list(SHOP).unwrap()[0].len_bytes;
    vfs.flip_bit(&pack, len - 100, 1);
    let mut store = open(&vfs);
    assert_eq!(store.report().damaged, [pack]);
    assert!(store.states(SHOP).is_empty());
    let _ = receive(&mut store, &transfer).unwrap();
    assert_eq!(seqs(&open(&vfs)), [1]);
}

#[test]
fn a_long_manifest_is_written_in_pieces_and_only_what_changed_in_it() {
    let vfs = MemVfs::new(3);
    let mut store = open(&vfs);
    // 3,000 chunks: a manifest of 96 kB.
    let mut db = random_bytes(1, 3_000 * CHUNK);
    commit(&mut store, 1, &db);
    let first = store.used_bytes();
    assert!(first > db.len() as u64 + (90 << 10));
    db[1_500 * CHUNK] ^= 1;
    commit(&mut store, 2, &db);
    let second = store.used_bytes() - first;
    // Written are the chunk, the manifest piece with its hash, the piece with the checkpoint id, and the ids of the
    // pieces.
    assert!(second < 4 * CHUNK as u64, "{second} bytes for one changed chunk");
    for _ in 0..2 {
        store.gc(SHOP, &[]).unwrap();
        assert_eq!(seqs(&store), [1, 2]);
        assert_eq!(content(&store, 2, "db"), db);
        store = open(&vfs);
    }
    commit(&mut store, 3, &db[..CHUNK]);
    commit(&mut store, 4, &db[..CHUNK]);
    store.gc(SHOP, &[ckpt(2)]).unwrap();
    assert_eq!(content(&open(&vfs), 2, "db"), db, "a pinned state keeps its pieces");
}

#[test]
fn a_corrupt_piece_of_a_manifest_is_not_used_again() {
    let vfs = MemVfs::new(3);
    let mut store = open(&vfs);
    let db = random_bytes(1, 3_000 * CHUNK);
    commit(&mut store, 1, &db);
    let manifest = store.manifest(SHOP, ckpt(1)).unwrap();
    let pack = first_pack(&vfs);
    let raw = read_file(&vfs, &pack);
    let piece = &manifest.bytes()[40_000..40_064];
    let at = raw.windows(64).rposition(|window| window == piece).unwrap();
    vfs.flip_bit(&pack, at as u64, 0);
    assert!(store.manifest(SHOP, ckpt(1)).is_err_and(|error| error.is_loss()));
    assert_eq!(store.condemn(SHOP, ckpt(1)).unwrap(), [ckpt(1)]);
    commit(&mut store, 2, &db);
    assert_eq!(content(&store, 2, "db"), db);
}

#[test]
fn files_of_others_are_left_alone() {
    let vfs = MemVfs::new(0);
    let _ = receive(&mut open(&vfs), &full_transfer(1, b"one")).unwrap();
    for name in ["README", "shop/notes.txt", "shop/zz.pack"] {
        vfs.create(name).unwrap();
    }
    vfs.create("shop/0000000000000099.tmp").unwrap();
    let store = open(&vfs);
    assert_eq!(store.report().foreign, ["README", "shop/notes.txt", "shop/zz.pack"]);
    assert_eq!(store.report().leftovers, ["shop/0000000000000099.tmp"]);
    assert_eq!(seqs(&store), [1]);
}

#[test]
fn instance_names_cannot_leave_the_store() {
    let mut store = open(&MemVfs::new(0));
    for bad in ["", ".", "..", "../etc", "a/b", "a\0", ".hidden", &"x".repeat(101), "é"] {
        assert!(matches!(store.begin(bad), Err(StoreError::BadInstance { .. })), "{bad:?}");
    }
    store.begin("shop-1.a_b@c").unwrap();
}

#[test]
fn forgetting_an_instance_frees_its_space() {
    let vfs = MemVfs::new(0);
    let mut store = open(&vfs);
    commit_states(&mut store, 3);
    store.forget(SHOP).unwrap();
    assert_eq!((store.used_bytes(), vfs.used_bytes()), (0, 0));
    assert!(open(&vfs).states(SHOP).is_empty());
}

#[test]
fn a_state_whose_chunks_are_not_here_is_not_committed() {
    let mut chunks = MemChunks::default();
    let one = state(1, &[("db", &random_bytes(1, 3 * CHUNK))], &mut chunks);
    let mut store = open(&MemVfs::new(0));
    let error = store.begin(SHOP).unwrap().commit(&one).unwrap_err();
    assert!(matches!(error, StoreError::Incomplete { missing: 3, .. }), "{error}");
}
