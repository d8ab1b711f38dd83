use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_testkit::random_bytes;

use super::*;
use crate::fold::tests::real::scratch;
use crate::fs::OsFs;
use crate::scan::Scan;
use crate::volume::Volume;

const BASE: CkptId = CkptId { epoch: 1, seq: 1 };

/// A volume whose state [`BASE`] has some files.
struct Board {
    volume: Volume,
    live: PathBuf,
    _top: tempfile::TempDir,
}

impl Board {
    fn with(files: &[(&str, &[u8])]) -> Self {
        let top = scratch();
        let [index, limbo, live] = ["index", "limbo", "live"].map(|name| top.path().join(name));
        [&limbo, &live].into_iter().for_each(|folder| fs::create_dir(folder).unwrap());
        files.iter().for_each(|(name, bytes)| fs::write(live.join(name), bytes).unwrap());

        let disk = Arc::new(OsFs::open(&live, &limbo, RestoreOptions::default()).unwrap());
        let mut volume = Volume::open(Arc::new(OsVfs::new(&index).unwrap()), disk).unwrap();
        volume.rescan(&Scan::default()).unwrap();
        volume.keep(BASE).unwrap();
        Self { volume, live, _top: top }
    }

    /// Saves a file. Returns the deltas for those of its chunks that `is_wanted`, and checks that they decode.
    fn save(&mut self, name: &str, bytes: &[u8], is_wanted: fn(u64) -> bool) -> Vec<Vec<u8>> {
        self.volume.secure(b"").unwrap();
        fs::write(self.live.join(name), bytes).unwrap();
        self.volume.rescan(&Scan::default()).unwrap();

        let target = self.volume.head();
        let number = target.resolve(name.as_bytes()).unwrap().unwrap();
        let chunks = (0..).zip(bytes.chunks(CHUNK as usize)).filter(|(index, _)| is_wanted(*index));
        let chunks = Vec::from_iter(chunks.map(|(at, it)| (Slot::new(number, at), it.to_vec())));

        let (mut transfer, mut reader) = (Transfer::new(BASE), self.volume.reader());
        let parts = chunks.chunk_by(|a, b| Transfer::is_same_delta(a.0, b.0));
        let deltas = parts.filter_map(|part| {
            let delta = transfer.encode(&mut reader, target, part, Effort::Fast).unwrap()?;
            assert!(decode(&mut reader, &delta).unwrap() == part);
            Some(delta)
        });
        deltas.collect()
    }
}

/// Letters that compress to about half of their length.
fn text(seed: u64, length: usize) -> Vec<u8> {
    random_bytes(seed, length).iter().map(|byte| b'a' + byte % 16).collect()
}

fn inserted(old: &[u8], offset: usize, new: &[u8]) -> Vec<u8> {
    [&old[..offset], new, &old[offset..]].concat()
}

fn total_bytes(deltas: &[Vec<u8>]) -> usize {
    deltas.iter().map(Vec::len).sum()
}

#[test]
fn moved_content_is_found_in_a_neighbour_with_another_name() {
    let (old, other) = (text(1, 3_000_000), text(2, 100_000));
    let mut board = Board::with(&[("a", &other), ("dump", &old), ("temp-1", &other)]);
    let deltas = board.save("temp-2", &inserted(&old, 99, b"new"), |_| true);
    assert!(deltas.len() == 2 && total_bytes(&deltas) < 700, "{}", total_bytes(&deltas));
}

#[test]
fn the_rest_of_a_file_that_was_captured_while_it_was_saved_is_found() {
    let old = text(1, 1_000_000);
    let new = inserted(&old, 99, b"new");
    let mut board = Board::with(&[("dump", &old), ("temp", &new[..80_000])]);
    let deltas = board.save("temp", &new, |index| index >= 4);
    assert!(deltas.len() == 1 && total_bytes(&deltas) < 400, "{}", total_bytes(&deltas));
}

#[test]
fn content_is_found_after_a_long_insertion() {
    let old = random_bytes(1, 10_000_000);
    let mut board = Board::with(&[("dump", &old)]);
    let deltas = board.save("dump", &inserted(&old, 30_000, &[7; 3_000_000]), |_| true);
    assert!(deltas.len() == 7 && total_bytes(&deltas) < 5000, "{}", total_bytes(&deltas));
}

#[test]
fn scattered_pages_cost_only_their_changes() {
    let mut db = text(1, 1_000_000);
    let mut board = Board::with(&[("db", &db)]);
    db.iter_mut().step_by(5 * CHUNK as usize).for_each(|byte| *byte = 0);
    let deltas = board.save("db", &db, |index| index % 5 == 0);
    assert!(deltas.len() == 1 && total_bytes(&deltas) < 500, "{}", total_bytes(&deltas));
}

#[test]
fn new_photos_new_texts_and_appends_get_no_delta() {
    let log = text(1, 400_000);
    let mut board = Board::with(&[("log", &log[..80_000]), ("photo", &random_bytes(2, 90_000))]);
    assert!(board.save("photo", &random_bytes(3, 90_000), |_| true).is_empty());
    assert!(board.save("letter", &text(4, 90_000), |_| true).is_empty());
    assert!(board.save("log", &log, |index| index >= 4).is_empty());
}

#[test]
fn a_search_skips_files_after_many_misses_until_it_finds_one() {
    let (old, unrelated) = (text(1, 10_000), text(2, 10_000));
    let board = Board::with(&[("dump", &old)]);
    let mut search = Search::new(BASE);
    let mut is_found = |bytes: &[u8]| {
        let sample = Sample { path: b"new", offset: 0, bytes };
        search.similar_file(&mut board.volume.reader(), sample).unwrap().is_some()
    };

    assert!(!(0..20).any(|_| is_found(&unrelated)));
    assert_eq!((0..20).filter(|_| is_found(&old)).count(), 9);
}

#[test]
fn a_delta_gives_the_right_bytes_or_none() {
    let old = text(1, 100_000);
    let mut sender = Board::with(&[("dump", &old)]);
    let delta = sender.save("dump.new", &inserted(&old, 99, b"new"), |_| true).remove(0);
    let receiver = Board::with(&[("dump", &old)]);
    let right = decode(&mut receiver.volume.reader(), &delta).unwrap();

    let items = frame::unpack(&delta).unwrap();
    for (item, offset) in
        (0..items.len()).flat_map(|it| (0..items[it].len()).map(move |at| (it, at)))
    {
        let mut changed = items.clone();
        changed[item][offset] ^= 0x41;
        let (changed, _) = frame::pack(&changed, Effort::Fastest).unwrap();
        if let Ok(chunks) = decode(&mut receiver.volume.reader(), &changed) {
            assert!(chunks.iter().map(|it| &it.1).eq(right.iter().map(|it| &it.1)));
        }
    }

    let other = Board::with(&[("dump", &text(2, 100_000))]);
    assert!(decode(&mut other.volume.reader(), &delta).is_err(), "the same name, other content");
    let file = fs::File::options().write(true).open(receiver.live.join("dump")).unwrap();
    file.write_all_at(b"?", 50_000).unwrap();
    assert!(decode(&mut receiver.volume.reader(), &delta).is_err(), "a damaged old file");
}

#[test]
fn a_delta_of_too_many_chunks_is_refused() {
    let board = Board::with(&[("dump", b"old")]);
    let number = board.volume.head().resolve(b"dump").unwrap().unwrap();
    let is_decoded = |count: usize| {
        let chunks = (0..count as u64).map(|at| (Slot::new(9, at), vec![7; CHUNK as usize]));
        let (chunks, mut reader) = (Vec::from_iter(chunks), board.volume.reader());
        let mut encoder = WindowEncoder::aligned(Window::new(BASE, number, 0..3));
        let delta = encoder.encode(&mut reader, &chunks, Effort::Fastest).unwrap();
        decode(&mut reader, &delta).is_ok()
    };
    assert!(is_decoded(NEW_CHUNKS_MAX) && !is_decoded(NEW_CHUNKS_MAX + 1));
}
