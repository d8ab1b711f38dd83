//! Fuzzes what a peer or a disk can give to a volume: pages, rows, the index file, [`frames`] and [`streams`].

mod frames;
mod streams;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use hedgerow_replication::CkptId;
use hedgerow_replication::log::Stamp;
use hedgerow_replication::vfs::{MemVfs, Vfs};
use hedgerow_volume::fs::MemFs;
use hedgerow_volume::scan::Scan;
use hedgerow_volume::state::random::Edits;
use hedgerow_volume::state::{self, Editor, Kind, View};
use hedgerow_volume::tree::{Commit, Hash, Keys, Root, Row, Trees};
use hedgerow_volume::volume::{Slot, Volume};
use hedgerow_volume::{Error, Result, manifest};

use crate::Seed;
use crate::bytes::{Bytes, put_piece};

/// Takes the bytes as the pages of a peer, as changes of a state's rows, as damage to an index or to the parts of a
/// state, as the file of a guard, as a write log, as a frame of a transfer, as the requests of a receiver, or as
/// changes of a delta.
pub fn volume(data: &[u8]) {
    let mut input = Bytes(data);
    match input.below(9) {
        0 => assert!(matches!(pages(input), Ok(()) | Err(Error::BadPeer(_)))),
        1 => changed_rows(input).expect("a checked state can be used"),
        2 => assert!(matches!(damaged_index(input), Ok(()) | Err(Error::Damaged(_)))),
        3 => assert!(matches!(
            streams::parts(input),
            Ok(()) | Err(Error::Invalid(_) | Error::BadPeer(_))
        )),
        4 => streams::guard(input).expect("a damaged record only ends its file"),
        5 => streams::tails(input).expect("an accepted log can be used"),
        6 => assert!(matches!(
            frames::rows(input),
            Ok(()) | Err(Error::Invalid(_) | Error::BadPeer(_))
        )),
        7 => frames::pulls(input).expect("no request makes a sender doubt its volume"),
        _ => frames::deltas(input).expect("no delta makes a receiver doubt its volume"),
    }
}

/// An import gives the one tree that its rows have. Children come before their parents in the input.
fn pages(mut input: Bytes<'_>) -> Result<()> {
    let (mut pages, mut hashes) = (BTreeMap::new(), Vec::<Hash>::new());
    let mut top = Vec::new();
    while !input.is_empty() && hashes.len() < CHANGES_MAX {
        let request = input.piece();
        top = input.piece().to_vec();
        // The hashes of changed children are corrected.
        for ((_, sample), hash) in SAMPLE.pages.iter().zip(&hashes) {
            let old = blake3::hash(sample);
            if let Some(at) = top.windows(hash.len()).position(|it| it == old.as_bytes()) {
                top[at..][..hash.len()].copy_from_slice(hash);
            }
        }
        hashes.push(blake3::hash(&top).into());
        pages.insert(request, top.clone());
    }
    let trees = Trees::open(Arc::new(MemVfs::new(0)))?;
    let (base, target) = (build(&trees, &SAMPLE.old)?, blake3::hash(&top).into());
    pages.keys().try_for_each(|request| base.export(request).map(drop))?;
    let mut import = trees.import(&base, target, 1 << 20);
    while let Some(request) = import.wanted().pop() {
        import = import.receive(&request, pages.get(&request[..]).unwrap_or(&top))?;
    }
    assert_eq!(build(&trees, &rows(&import.finish()?)?)?.hash(), target);
    Ok(())
}

/// The check of a difference agrees with that of all rows. A state that passes can be folded to, and back from.
fn changed_rows(mut input: Bytes<'_>) -> Result<()> {
    let mut changed = SAMPLE.new.clone();
    for _ in 0..CHANGES_MAX {
        if input.is_empty() || changed.is_empty() {
            break;
        }
        change_row(&mut changed, &mut input);
    }
    let mut volume = Volume::open(Arc::new(MemVfs::new(0)), Arc::new(MemFs::new(0)))?;
    let (old, new) = (build(volume.trees(), &SAMPLE.old)?, build(volume.trees(), &changed)?);
    let verdict = state::check(&old, &new);
    assert_eq!(
        verdict.is_ok(),
        state::check(&state::empty(volume.trees())?, &new).is_ok(),
        "{verdict:?}"
    );
    if let Err(Error::BadPeer(_) | Error::Invalid(_)) = verdict {
        return Ok(());
    }
    verdict?;
    assert_eq!(manifest::paths(&new).count() as u64, new.totals()?.entries);
    volume.rescan(&Scan::default())?;
    fold(&mut volume, &old)?;
    volume.keep(CkptId { epoch: 1, seq: 1 })?;
    match fold(&mut volume, &new) {
        // A hash may be unknown, or belong to a chunk of another length.
        Err(Error::BadPeer(_) | Error::Invalid(_)) => assert_holds(&mut volume, &old)?,
        folded => folded.and_then(|()| assert_holds(&mut volume, &new))?,
    }
    volume.fold(&old, b"")?;
    assert_holds(&mut volume, &old)
}

fn change_row(rows: &mut Vec<Row>, input: &mut Bytes<'_>) {
    let (action, at) = (input.below(7), input.below(rows.len()));
    let (other, byte) = (input.below(rows.len()), input.byte());
    let (key, value) = &mut rows[at];
    match action {
        0 => value.get_mut(other).into_iter().for_each(|it| *it = byte),
        1 => key.get_mut(other).into_iter().for_each(|it| *it = byte),
        2 => value.resize(other, byte),
        3 => key.resize(other, byte),
        4 => rows[at].1 = rows[other].1.clone(),
        5 => rows.push(SAMPLE.old[other % SAMPLE.old.len()].clone()),
        _ => drop(rows.remove(at)),
    }
}

fn fold(volume: &mut Volume, target: &Root) -> Result<()> {
    volume.aim(target)?;
    for chunk in volume.lacking(target, Slot::default(), usize::MAX)?.0 {
        if let Some(bytes) = SAMPLE.edits.chunks.get(&chunk.id) {
            volume.put(chunk.slot, bytes)?;
        }
    }
    volume.fold(target, b"")
}

fn assert_holds(volume: &mut Volume, state: &Root) -> Result<()> {
    let mut scan = Scan::default();
    scan.full = true;
    volume.rescan(&scan)?;
    let difference = state::diff(state, volume.head()).next();
    assert!(difference.is_none(), "{difference:?}");
    Ok(())
}

/// A damaged index gives an error or the rows of its last commit.
fn damaged_index(input: Bytes<'_>) -> Result<()> {
    let (mut bytes, disk) = (SAMPLE.index.clone(), MemVfs::new(0));
    flip_bits(&mut bytes, input);
    disk.create(INDEX)?.write_at(0, &bytes)?;
    let trees = Trees::open(Arc::new(disk))?;
    assert_eq!(rows(&trees.committed().root("state"))?, SAMPLE.new);
    trees.compact()
}

/// Also cuts the end off. `bytes` must not be empty.
fn flip_bits(bytes: &mut Vec<u8>, mut input: Bytes<'_>) {
    while input.0.len() > 2 {
        let at = usize::from(input.short()) % bytes.len();
        bytes[at..].iter_mut().zip(input.piece()).for_each(|(byte, flips)| *byte ^= flips);
    }
    bytes.truncate(bytes.len().saturating_sub(input.short().into()));
}

fn build(trees: &Trees, rows: &[Row]) -> Result<Root> {
    trees.apply(&Root::default(), rows.iter().cloned().map(|(key, value)| Ok((key, Some(value)))))
}

fn rows(root: &Root) -> Result<Vec<Row>> {
    root.range(Keys::all()).collect()
}

/// Two states of one history.
struct Sample {
    edits: Edits,
    old: Vec<Row>,
    new: Vec<Row>,
    /// The requests and pages of the new state, children first.
    pages: Vec<Row>,
    /// The file after a commit of each state.
    index: Vec<u8>,
}

fn sample() -> Result<Sample> {
    let (disk, mut edits) = (MemVfs::new(0), Edits::new(1));
    let trees = Trees::open(Arc::new(disk.clone()))?;
    let mut editor = Editor::new(&trees, &edits.edit(&trees, &state::empty(&trees)?, 40)?)?;
    // Long names fill several pages with few entries.
    for letter in b'd'..=b'u' {
        editor.create(&editor.locate(&[letter; 200])?, Kind::Folder, Stamp::default())?;
    }
    let old = edits.edit(&trees, &editor.finish()?, 20)?;
    let new = edits.edit(&trees, &old, 15)?;
    for state in [&old, &new] {
        trees
            .commit(Commit { roots: [("state".into(), state.clone())].into(), blob: Vec::new() })?;
    }
    let mut index = vec![0; trees.file_bytes() as usize];
    disk.open(INDEX)?.read_at(0, &mut index)?;
    let (mut import, mut pages) =
        (trees.import(&Root::default(), new.hash(), u64::MAX), Vec::new());
    while let Some(request) = import.wanted().pop() {
        let page = new.export(&request)?;
        import = import.receive(&request, &page)?;
        pages.insert(0, (request, page));
    }
    assert!(pages.len() > 1, "the sample must have two levels");
    Ok(Sample { edits, old: rows(&old)?, new: rows(&new)?, pages, index })
}

pub(crate) fn seeds() -> Vec<Seed> {
    let mut pages = vec![0];
    for (request, page) in &SAMPLE.pages {
        put_piece(&mut pages, request);
        put_piece(&mut pages, page);
    }
    vec![
        ("frame".to_owned(), frames::rows_seed()),
        ("pulls".to_owned(), frames::pulls_seed()),
        ("pages".to_owned(), pages),
        ("delta".to_owned(), vec![8, 0, 0, 5, 0, 60, 0, 1, 0, 1]),
        ("other-owner".to_owned(), vec![1, 0, 1, 7, 9]),
        ("copied-values".to_owned(), vec![1, 4, 20, 20, 0, 4, 40, 40, 0]),
        ("damaged-head".to_owned(), vec![2, 20, 16, 1, 0, 1]),
        ("damaged-page".to_owned(), vec![2, 0, 48, 2, 0, 1, 1]),
        ("parts".to_owned(), vec![3, 0, 8, 5, 0, 20, 0, 1, 0, 1, 5, 0, 90, 0, 1, 0, 0]),
        ("smallest-parts".to_owned(), vec![3, 1, 0, 0, 0, 5, 0, 12, 0, 1, 0, 0]),
        ("guard".to_owned(), vec![4, 2, 5, 0, 0, 0, 6, 0, 0, 80, 7, 8, 1, 9, 0, 7, 0, 16, 1, 0, 1]),
        (
            "tails".to_owned(),
            vec![
                5, 2, 3, 0, 0, 164, 3, 1, 0, 0, 9, 0, 2, 4, 1, 0, 0, 9, 3, 2, 0, 1, 0, 12, 0, 4, 4,
                0, 1, 6, 0,
            ],
        ),
    ]
}

static SAMPLE: LazyLock<Sample> = LazyLock::new(|| sample().expect("memory"));
const INDEX: &str = "index-0";
const CHANGES_MAX: usize = 32;
