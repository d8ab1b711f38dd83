//! Deltas: their size for each kind of change, and their transfer into a store despite interruptions and flipped bits.

use std::cell::Cell;
use std::time::Duration;

use hedgerow_replication::chunk::{ChunkSink, ChunkSource, MemChunks};
use hedgerow_replication::delta::{
    Delta, DeltaError, DeltaReceiver, Effort, Encoder, Governor, Head, INDEX_BYTES_MAX, Index,
};
use hedgerow_replication::manifest::{Extent, FileBody, Kind, ManifestBuilder, Meta};
use hedgerow_replication::store::{ScrubCursor, StoreError};
use hedgerow_replication::vfs::{MemVfs, Vfs};
use hedgerow_replication::{ChunkId, Layer};
use hedgerow_testkit::{random_bytes, rounds};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::common::{CHUNK, SHOP, ckpt, content, delta, open, path, receive_delta, state};

type Files<'a> = &'a [(&'a str, &'a [u8])];

/// The length of the delta, which is applied and verified.
fn cost(old: Files<'_>, new: Files<'_>) -> usize {
    let mut sender = MemChunks::default();
    let old = state(1, old, &mut sender);
    let mut receiver = sender.clone();
    let new = state(2, new, &mut sender);
    let delta =
        Delta::make(&new, Some(&old), &sender, &mut Index::default(), Effort::Normal).unwrap();
    assert_eq!(delta.apply(Some(&old), &mut receiver).unwrap().hash(), new.hash());
    delta.len_bytes()
}

#[test]
fn content_that_moved_to_another_file_is_not_sent() {
    let db = random_bytes(1, 40 * CHUNK);
    let wal = [&db[500_001..], b"between", &db[77..200_000]].concat();
    assert!(cost(&[("db", &db)], &[("db", &db), ("wal", &wal)]) < 300);
}

#[test]
fn new_content_is_sent_once() {
    let page = random_bytes(1, 20 * CHUNK);
    assert!(cost(&[], &[("db", &page), ("wal", &page[7..])]) < page.len() + 1000);
}

#[test]
fn neither_names_of_chunks_nor_values_of_counters_are_sent() {
    let old = random_bytes(1, 100 * CHUNK);
    let mut new = old.clone();
    new.iter_mut().step_by(512).for_each(|byte| *byte = byte.wrapping_add(3));
    assert!(cost(&[("db", &old)], &[("db", &new)]) < 600);
}

#[test]
fn old_bytes_help_where_pieces_are_too_short_for_the_index() {
    let old = random_bytes(1, 4 * CHUNK);
    let new: Vec<u8> = old.chunks(24).rev().flatten().copied().collect();
    assert!(cost(&[("db", &old)], &[("db", &new)]) < new.len() / 4);
}

struct Counted<'a>(&'a MemChunks, Cell<usize>);

impl ChunkSource for Counted<'_> {
    fn read_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        self.1.set(self.1.get() + 1);
        self.0.read_chunk(id)
    }
}

#[test]
#[ignore = "exhaustive"]
fn a_kept_index_reads_only_changes_and_stays_good_for_many_rounds_and_two_receivers() {
    let (mut chunks, mut index) = (MemChunks::default(), Index::default());
    let (db, mut fresh) = (random_bytes(0, 50 * CHUNK), random_bytes(1, 4000));
    let mut old = state(0, &[("db", &db), ("wal", &fresh)], &mut chunks);
    Delta::make(&old, None, &chunks, &mut index, Effort::Fastest).unwrap();
    for seq in 2..300 {
        let moved = std::mem::replace(&mut fresh, random_bytes(seq, 4000));
        let wal = [&fresh, &db[seq as usize * 2001..][..4000], &moved].concat();
        let new = state(seq, &[("db", &db), ("wal", &wal)], &mut chunks);
        for _receiver in 0..2 {
            let counted = Counted(&chunks, Cell::new(0));
            let delta =
                Delta::make(&new, Some(&old), &counted, &mut index, Effort::Fastest).unwrap();
            assert!(delta.len_bytes() < 4400 && counted.1.get() < 10, "round {seq}");
        }
        old = new;
    }
}

#[test]
fn the_index_of_a_huge_state_keeps_its_limit() {
    let mut builder = ManifestBuilder::new(ckpt(1), Layer::Instance, 65536);
    let body =
        FileBody { size: 4 << 30, extents: vec![Extent::Data(vec![ChunkId([1; 32]); 65536])] };
    builder.entry(path("db"), Meta::default(), Kind::File(body));
    let mut index = Index::default();
    Encoder::new(&builder.seal().unwrap(), None).update_index(&mut index, &MemChunks::default(), 0);
    assert!((1..=INDEX_BYTES_MAX).contains(&index.len_bytes()));
}

#[test]
fn a_corrupt_old_chunk_of_the_sender_is_skipped() {
    let (mut sender, db) = (MemChunks::default(), random_bytes(1, 3 * CHUNK));
    let old = state(1, &[("db", &db)], &mut sender);
    let mut receiver = sender.clone();
    let new = state(2, &[("db", &db[9..])], &mut sender);
    sender.put(ChunkId::of(&db[..CHUNK]), b"rot").unwrap();
    assert_eq!(
        delta(&new, Some(&old), &sender).apply(Some(&old), &mut receiver).unwrap().hash(),
        new.hash()
    );
}

#[test]
fn a_sender_with_faulty_memory_gets_no_state_stored() {
    struct Faulty(MemChunks);
    impl ChunkSource for Faulty {
        fn read_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
            Ok(self.0.read_chunk(id)?.to_ascii_uppercase())
        }
    }
    let (mut chunks, mut store) = (MemChunks::default(), open(&MemVfs::new(0)));
    let new = state(1, &[("db", b"content")], &mut chunks);
    let refused = receive_delta(&mut store, &delta(&new, None, &Faulty(chunks)));
    assert!(matches!(refused, Err(DeltaError::WrongResult { .. })));
    assert_eq!(store.used_bytes(), 0);
}

#[test]
fn every_flipped_bit_of_a_delta_is_refused_and_the_right_frame_is_taken_afterwards() {
    let (mut chunks, mut store) = (MemChunks::default(), open(&MemVfs::new(0)));
    let sent = delta(&state(1, &[("db", &random_bytes(1, 200))], &mut chunks), None, &chunks);
    let flips = |bytes: Vec<u8>| {
        (0..bytes.len() * 8).map(move |bit| {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            flipped
        })
    };
    assert!(
        flips(sent.head.to_bytes())
            .all(|head| matches!(Head::open(&head), Err(DeltaError::Head(_))))
    );
    let mut receiver = DeltaReceiver::open(&mut store, SHOP, sent.head).unwrap();
    for frame in flips(sent.frames[0].clone()) {
        assert!(matches!(receiver.accept(&frame), Err(DeltaError::Damaged { chunk: 0 })));
    }
    receiver.accept(&sent.frames[0]).unwrap();
    assert_eq!(receiver.finish(&mut store).unwrap().hash(), sent.head.to);
}

#[test]
fn a_flipped_bit_in_any_byte_of_a_pack_is_named_and_the_state_is_fetched_again() {
    let (mut chunks, intact, db) = (MemChunks::default(), MemVfs::new(0), random_bytes(1, 100));
    let sent = delta(&state(1, &[("db", &db)], &mut chunks), None, &chunks);
    let _durable = receive_delta(&mut open(&intact), &sent).unwrap();
    let (pack, mut unread) = (intact.list(SHOP).unwrap().remove(0), 0);
    for byte in 0..pack.len_bytes {
        let disk = intact.copied();
        let running = open(&disk);
        let name = format!("{SHOP}/{}", disk.list(SHOP).unwrap()[0].name);
        disk.flip_bit(&name, byte, (byte % 8) as u8);
        let refusal = running.verify(SHOP, ckpt(1)).err().map(|error| error.to_string());
        let mut store = open(&disk);
        match refusal.as_ref().or(store.report().damaged.first()) {
            Some(refusal) => assert!(refusal.contains(&name), "byte {byte}: {refusal}"),
            None => unread += 1,
        }
        store.scrub(ScrubCursor::default(), u64::MAX).unwrap();
        let _durable = receive_delta(&mut store, &sent).unwrap();
        assert_eq!(content(&store, 1, "db"), db, "byte {byte}");
    }
    // The store never reads the first 8 bytes and the headers of the two records. They only serve a manual repair.
    assert_eq!(unread, 8 + 2 * 36);
}

#[test]
fn after_restarts_of_both_sides_a_delta_resumes_after_its_last_good_frame() {
    let (mut chunks, disk, db) =
        (MemChunks::default(), MemVfs::new(0), random_bytes(1, 44 * CHUNK));
    let (new, mut progress) = (state(1, &[("db", &db)], &mut chunks), Vec::new());
    for effort in Effort::ALL.into_iter().cycle().take(20) {
        let (mut store, mut encoder) = (open(&disk), Encoder::new(&new, None));
        let mut receiver = DeltaReceiver::open(&mut store, SHOP, *encoder.head()).unwrap();
        progress.push(receiver.done());
        encoder.resume_at(receiver.done());
        receiver.accept(&encoder.frame(&mut Index::default(), &chunks, effort).unwrap()).unwrap();
        if progress.len() == 3 {
            let part =
                disk.list(SHOP).unwrap().into_iter().find(|file| file.name.ends_with("part"));
            disk.flip_bit(&format!("{SHOP}/{}", part.unwrap().name), 10 * CHUNK as u64, 0);
        }
        if receiver.finish(&mut store).is_ok() {
            break;
        }
    }
    assert_eq!(progress[..4], [0, 8, 16, 8]);
    assert!(content(&open(&disk), 1, "db") == db);
}

#[test]
fn the_effort_follows_the_link_and_the_spare_processor() {
    let mut governor = Governor::default();
    let mut converge = |mbit: f64, share: f64| {
        for _ in 0..20 {
            let effort = governor.effort();
            let cpu = Duration::from_millis([4, 6, 10, 50][effort as usize]);
            governor.on_frame(effort, 64_000, cpu, cpu.div_f64(share));
            governor.on_delivered(64_000, Duration::from_secs_f64(0.512 / mbit));
        }
        governor.effort()
    };
    assert_eq!(converge(25.0, 1.0), Effort::Normal);
    assert_eq!(converge(5.0, 1.0), Effort::Smallest);
    assert_eq!(converge(25.0, 1.0), Effort::Normal);
    assert_eq!(converge(25.0, 0.5), Effort::Fast);
    assert_eq!(converge(1000.0, 1.0), Effort::Fastest);
}

/// Changes `db` in one of five ways.
fn edit(db: &mut Vec<u8>, (kind, at, from, len): (u8, usize, usize, usize)) {
    let [at, from] = [at, from].map(|offset| offset % (db.len() + 1));
    let span = |start: usize| start..(start + len).min(db.len());
    let (target, source) = (span(at), db[span(from)].to_vec());
    match kind {
        0 => drop(db.drain(target)),
        1 => drop(db.splice(at..at, source)),
        2 => drop(db.splice(at..at, random_bytes(from as u64, len))),
        3 => db[target].fill(from as u8 % 2),
        _ => db[target]
            .iter_mut()
            .step_by(1 + from % 70)
            .for_each(|byte| *byte = byte.wrapping_add(1)),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: rounds(15, 60), rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_series_of_changes_arrives(
        mask in prop::sample::select(&[1u8, 255][..]),
        rounds in prop::collection::vec((
            prop::collection::vec((0..5u8, any::<usize>(), any::<usize>(), prop_oneof![0..99usize, 0..40_000usize]), 0..9),
            prop::sample::select(&[4096u32, 4096, 65536][..]),
        ), 2..5),
    ) {
        let mut db: Vec<u8> = random_bytes(1, 5 * CHUNK).iter().map(|byte| byte & mask).collect();
        let (mut chunks, mut index, mut old) = (MemChunks::default(), Index::default(), None);
        let mut store = open(&MemVfs::new(0));
        for (seq, (edits, page_bytes)) in (1..).zip(rounds) {
            edits.into_iter().for_each(|one| edit(&mut db, one));
            let mut builder = ManifestBuilder::new(ckpt(seq), Layer::Instance, page_bytes);
            builder.file(path("a"), Meta::default(), &db[..db.len() / 3], &mut chunks).unwrap();
            builder.file(path("db"), Meta::default(), &db, &mut chunks).unwrap();
            let new = builder.seal().unwrap();
            let delta = Delta::make(&new, old.as_ref(), &chunks, &mut index, Effort::Fast).unwrap();
            let _durable = receive_delta(&mut store, &delta).unwrap();
            prop_assert!(content(&store, seq, "db") == db);
            old = Some(new);
        }
    }
}
