use std::iter;

use hedgerow_replication::chunk::MemChunks;
use hedgerow_replication::log::Stamp;
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::{CaptureOptions, CkptId, Layer, capture};
use rustix::process::{getegid, geteuid};

use super::*;
use crate::fold::tests::real::scratch;
use crate::manifest::entries;
use crate::state::random::Edits;
use crate::state::tests::{all, seeds, start};
use crate::state::{self, Editor, Link, ROOT, View, check};
use crate::tree::{Root, Trees};

const ID: CkptId = CkptId { epoch: 1, seq: 2 };

fn split(state: &Root, path: &[u8], memory: usize) -> Vec<Part> {
    let mut parts = Parts::new(state, ID, path).unwrap().with_memory(memory);
    let decoded = iter::from_fn(|| parts.next_part().ok()).map(|(part, slots)| {
        for (id, _) in part.manifest.chunks() {
            assert_eq!(state.chunk(slots[&id].number, slots[&id].index).unwrap(), Some(id));
        }
        assert_eq!(SealedManifest::open(&*part.encode()).is_ok(), part.is_whole());
        Part::decode(&part.encode()).unwrap()
    });
    decoded.collect()
}

fn join(trees: &Trees, previous: &Root, parts: &[Part]) -> Result<Root> {
    let mut import = Import::new(trees, previous)?;
    parts.iter().try_for_each(|part| import.add(part).map(drop))?;
    import.finish()
}

/// A sparse file with the names `a`, `v/b` and `v/c`.
fn linked(trees: &Trees, empty: &Root) -> Root {
    let mut editor = Editor::new(trees, empty).unwrap();
    let [file, folder] = [(b"a", state::Kind::File), (b"v", state::Kind::Folder)]
        .map(|(name, kind)| editor.create(&Link::new(ROOT, name), kind, Stamp::default()).unwrap());
    editor.resize(file, 100 * CHUNK).unwrap();
    let chunks = [3, 4, 70].map(|index| Ok((index, ChunkId([index as u8; 32]))));
    editor.set_chunks(file, 0..100, chunks).unwrap();
    for name in [b"b", b"c"] {
        editor.link(file, &Link::new(folder, name)).unwrap();
    }
    editor.finish().unwrap()
}

#[test]
fn parts_of_any_size_give_the_state_back() {
    for seed in seeds(12) {
        let ((trees, empty), mut edits) = (start(), Edits::new(seed));
        let old = edits.edit(&trees, &empty, 40).unwrap();
        let new = edits.edit(&trees, &old, 20).unwrap();
        let (whole, _) = Parts::new(&new, ID, b"").unwrap().into_manifest().unwrap().unwrap();
        assert_eq!((whole.ckpt, &whole.entries), (ID, &all(entries(&new))));
        for memory in [1, 1500, 1 << 24] {
            let parts = split(&new, b"", memory);
            assert_eq!(join(&trees, &new, &parts).unwrap(), new, "all numbers stay");
            let joined = join(&trees, &old, &parts).unwrap();
            check(&empty, &joined).unwrap();
            assert_eq!(all(entries(&joined)), whole.entries);
            assert_eq!(joined.meta(ROOT).unwrap(), whole.root);
        }
    }
}

#[test]
fn a_folder_has_the_content_of_a_file_whose_first_name_is_outside() {
    let (trees, empty) = start();
    let state = linked(&trees, &empty);
    let parts = split(&state, b"v", 1);
    assert_eq!(parts[0].runs, [3..5, 70..71]);
    let inside = all(entries(&join(&trees, &empty, &parts).unwrap()));
    assert_eq!(inside[0].kind, all(entries(&state))[0].kind);
    assert_eq!(inside[1].kind, Kind::HardLink(inside[0].path.clone()));
    assert!(matches!(Parts::new(&state, ID, b"a"), Err(Error::Invalid(_))));
    assert!(split(&empty, b"", 1)[0].is_whole());
}

#[test]
fn missing_or_changed_parts_never_give_an_invalid_state() {
    let (trees, empty) = start();
    let parts = split(&linked(&trees, &empty), b"", 1);
    for at in 0..parts.len() {
        assert!(join(&trees, &empty, &[&parts[..at], &parts[at + 1..]].concat()).is_err());
        assert!(join(&trees, &empty, &[&parts[..=at], &parts[at..]].concat()).is_err());
        for byte in 0..parts[at].encode().len() {
            let (mut bytes, mut changed) = (parts[at].encode().into_owned(), parts.clone());
            assert!(Part::decode(&bytes[..byte]).is_err());
            bytes[byte] ^= 1;
            let Ok(part) = Part::decode(&bytes) else { continue };
            changed[at] = part;
            if let Ok(state) = join(&trees, &empty, &changed) {
                check(&empty, &state).unwrap();
            }
        }
    }
}

#[test]
fn a_restore_writes_all_parts_or_nothing() {
    let scratch = scratch();
    let (target, options) = (scratch.path().join("state"), RestoreOptions::default());
    for seed in seeds(3) {
        let ((trees, empty), mut edits) = (start(), Edits::new(seed));
        edits.owner = (!geteuid().is_root()).then(|| (geteuid().as_raw(), getegid().as_raw()));
        let state = edits.edit(&trees, &empty, 60).unwrap();
        let parts = |of: &Root| Parts::new(of, ID, b"").unwrap().with_memory(1);
        let read = |at: Slot| Ok(edits.chunks[&state.chunk(at.number, at.index)?.unwrap()].clone());
        restore(&mut Kept::new(parts(&state), read), &target, options).unwrap();
        let other = linked(&trees, &empty);
        let mut lost = Kept::new(parts(&other), |_| Err(Error::damaged("a chunk is lost")));
        restore(&mut lost, &target, options).unwrap_err();

        let (layer, previous) = (Layer::Instance, None);
        let how =
            CaptureOptions { ckpt: ID, layer, page_bytes: 4096, now_ns: 0, previous, full: true };
        let found = capture(&target, &how, &mut MemChunks::default()).unwrap().manifest;
        assert_eq!(found.entries, all(entries(&state)));
        assert_eq!(found.root, state.meta(ROOT).unwrap());
        assert_eq!(scratch.path().read_dir().unwrap().count(), 1);
    }
}
