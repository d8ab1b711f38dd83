//! The editor, the diff, the check and the import, against simple models.

use std::collections::BTreeMap;
use std::sync::Arc;

use hedgerow_replication::manifest::{Entry, ManifestBuilder, XATTR_BYTES_MAX, XATTRS_MAX};
use hedgerow_replication::vfs::MemVfs;
use hedgerow_replication::{CkptId, Layer, SealedManifest};
pub(crate) use hedgerow_testkit::seeds;

use super::random::Edits;
use super::rows::{Child, Group, Key};
use super::*;
use crate::manifest::entries;
use crate::parts::{Import, Part};
use crate::tree::{Keys, Root, Trees};

type Table = BTreeMap<Vec<u8>, Vec<u8>>;

fn import(trees: &Trees, previous: &Root, manifest: &SealedManifest) -> crate::Result<Root> {
    let mut import = Import::new(trees, previous)?;
    import.add(&Part::whole(manifest.clone()))?;
    import.finish()
}

pub(crate) fn start() -> (Trees, Root) {
    let trees = Trees::open(Arc::new(MemVfs::new(0))).unwrap();
    let state = empty(&trees).unwrap();
    (trees, state)
}

pub(crate) fn all<T>(items: impl Iterator<Item = Result<T>>) -> Vec<T> {
    items.map(Result::unwrap).collect()
}

fn table(state: &Root) -> Table {
    state.range(Keys::all()).map(Result::unwrap).collect()
}

fn tree_of(trees: &Trees, table: &Table) -> Root {
    let rows = table.clone().into_iter().map(|(key, value)| Ok((key, Some(value))));
    trees.apply(&Root::default(), rows).unwrap()
}

fn sealed(state: &Root) -> SealedManifest {
    let mut builder = ManifestBuilder::new(CkptId::default(), Layer::Instance, 4096);
    for Entry { path, meta, kind } in all(entries(state)) {
        builder.entry(path, meta, kind);
    }
    builder.root(state.meta(ROOT).unwrap()).seal().unwrap()
}

/// Two histories with a common beginning.
fn histories(trees: &Trees, edits: &mut Edits) -> [Root; 2] {
    let common = edits.edit(trees, &empty(trees).unwrap(), 15).unwrap();
    [(); 2].map(|()| edits.edit(trees, &common, 15).unwrap())
}

fn create(editor: &mut Editor, parent: Number, name: &str, kind: Kind) -> Result<Number> {
    editor.create(&Link::new(parent, name.as_bytes()), kind, Stamp::default())
}

fn file(editor: &mut Editor, parent: Number, name: &str, bytes: &[u8]) -> Number {
    let number = create(editor, parent, name, Kind::File).unwrap();
    editor.resize(number, bytes.len() as u64).unwrap();
    editor.set_chunk(number, 0, chunk_id(bytes)).unwrap();
    number
}

#[track_caller]
fn refused<T: std::fmt::Debug>(result: Result<T>, words: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(words), "{error}");
}

#[test]
fn a_diff_leads_from_one_history_to_another() {
    for seed in seeds(30) {
        let (trees, _) = start();
        let [old, new] = histories(&trees, &mut Edits::new(seed));
        check(&old, &new).unwrap();
        let mut expected = Vec::new();
        for number in ROOT..50 {
            let [a, b] = [&old, &new].map(|it| all(it.chunks(number, 0..u64::MAX)));
            let [a, b] = [a, b].map(BTreeMap::from_iter);
            let pairs = (0..99).map(|at| (at, a.get(&at).copied(), b.get(&at).copied()));
            let pairs: Vec<_> = pairs.filter(|it| it.1 != it.2).collect();
            let later = &pairs[pairs.partition_point(|it| it.0 < 1)..];
            assert_eq!(all(chunk_diff(&old, &new, number, 1)), later);
            expected.extend(pairs.into_iter().map(|it| (number, it)));
        }
        let (found, mut rows, mut chunks) = (all(diff(&old, &new)), table(&old), Vec::new());
        for (at, (number, difference)) in found.iter().cloned().enumerate() {
            let (key, value) = match &difference {
                Difference::Node { new, .. } => (Key::Node, new.as_ref().map(Node::encode)),
                Difference::Link { link, added } => {
                    (Key::Link(link.parent, &link.name), added.then(Vec::new))
                }
                Difference::Xattr { name, value } => (Key::Xattr(name), value.clone()),
                Difference::Child { name } => {
                    (Key::Child(name), new.get(&Key::Child(name).of(number)).unwrap())
                }
                &Difference::Chunk { index, old: a, new: b } => {
                    assert_eq!(all(diff_from(&old, &new, number, index)), found[at..]);
                    chunks.push((number, (index, a, b)));
                    continue;
                }
            };
            rows.remove(&key.of(number));
            rows.extend(value.map(|value| (key.of(number), value)));
        }
        assert_eq!(chunks, expected, "seed {seed}");
        for row in all(tree_of(&trees, &rows).diff(&new, Keys::all())) {
            assert!(matches!(Key::parse(&row.key).unwrap().1, Key::Totals | Key::Group(_)));
        }
    }
}

#[test]
fn chunks_follow_a_model() {
    let ((trees, state), mut random) = (start(), Edits::new(0));
    let mut editor = Editor::new(&trees, &state).unwrap();
    let (number, mut model, mut size) = (file(&mut editor, ROOT, "a", b""), BTreeMap::new(), 0);
    for step in seeds(500) {
        let (a, b) = (random.below(130), random.below(130));
        if step % 5 == 0 {
            let old = editor.node(number).unwrap().unwrap();
            size = a * CHUNK + b % 3;
            model.retain(|&at, _| old.chunk_len(at) == Node { size, ..old.clone() }.chunk_len(at));
            editor.resize(number, size).unwrap();
        } else {
            let (id, gap) = (ChunkId::of(&step.encode()), random.pick(&[1, 3, 70]));
            let new =
                (a..b.min(size.div_ceil(CHUNK))).filter(|at| at % gap == 0).map(|at| (at, id));
            model.retain(|at, _| !(a..b).contains(at));
            model.extend(new.clone());
            editor.set_chunks(number, a..b, new.map(Ok)).unwrap();
        }
        assert_eq!(BTreeMap::from_iter(all(editor.chunks(number, 0..u64::MAX))), model);
        assert_eq!(editor.chunk(number, a).unwrap(), model.get(&a).copied());
        assert_eq!((editor.totals.bytes, editor.totals.chunks), (size, model.len() as u64));
    }
    editor.resize(number, 1 << 62).unwrap();
    editor.set_chunk(number, (1 << 48) - 1, chunk_id(b"x")).unwrap();
    refused(editor.set_chunk(number, 1 << 48, chunk_id(b"x")), "behind the end");
    editor.punch(number, 0..u64::MAX).unwrap();
    check(&state, &editor.finish().unwrap()).unwrap();
}

/// The rows that a walk from the root implies. A state is valid if it has exactly these.
fn implied(state: &Root) -> Option<Table> {
    let (mut rows, mut stack) = (Table::new(), vec![ROOT]);
    state.node(ROOT).unwrap().filter(|it| it.kind == Kind::Folder)?;
    while let Some(number) = stack.pop() {
        let node = state.node(number).unwrap()?;
        let again = rows.insert(Key::Node.of(number), node.encode()).is_some();
        let beyond = all(state.chunks(number, 0..999)).iter().any(|it| node.chunk_len(it.0) == 0);
        if beyond || (again && node.kind != Kind::File) {
            return None;
        }
        rows.extend(all(state.range(rows::tagged(number, rows::XATTR))));
        rows.extend(all(state.range(rows::groups(number, &(0..999)))));
        for (name, child) in all(state.children(number).filter(|_| node.kind == Kind::Folder)) {
            let is_folder = state.node(child).unwrap()?.kind == Kind::Folder;
            rows.insert(Key::Child(&name).of(number), Child { number: child, is_folder }.encode());
            rows.insert(Key::Link(number, &name).of(child), Vec::new());
            stack.push(child);
        }
    }
    Some(with_totals(rows))
}

/// Right totals keep one rule from hiding all others.
fn with_totals(mut rows: Table) -> Table {
    let mut totals = Totals { next: 999, ..Totals::default() };
    for (key, value) in &rows {
        match Key::parse(key).unwrap().1 {
            Key::Node => totals.bytes += Node::decode(value).unwrap().size,
            Key::Child(_) => totals.entries += 1,
            Key::Group(_) => totals.chunks += Group::decode(value).unwrap().count(),
            _ => {}
        }
    }
    rows.insert(Key::Totals.of(0), totals.encode());
    rows
}

#[test]
fn the_check_of_a_difference_agrees_with_a_walk_of_all_rows() {
    for seed in seeds(25) {
        let ((trees, nothing), mut edits) = (start(), Edits::new(seed));
        let [valid, other] = histories(&trees, &mut edits);
        for row in all(valid.diff(&other, Keys::all())) {
            let mut rows = table(&valid);
            rows.remove(&row.key);
            rows.extend(row.new.map(|value| (row.key, value)));
            let rows = with_totals(rows);
            let new = tree_of(&trees, &rows);
            let is_valid = implied(&new) == Some(rows);
            match check(edits.pick(&[&valid, &valid, &other, &nothing]), &new) {
                Ok(()) => assert!(is_valid, "seed {seed}"),
                Err(Error::BadPeer(why)) => assert!(!is_valid || why.contains("old hash"), "{why}"),
                Err(error) => panic!("seed {seed}: {error}"),
            }
        }
    }
}

#[test]
fn garbled_rows_are_refused_or_make_a_valid_manifest() {
    for seed in seeds(10) {
        let ((trees, _), mut edits) = (start(), Edits::new(seed));
        let [valid, _] = histories(&trees, &mut edits);
        for (mut key, mut value) in all(valid.range(Keys::all())).into_iter().cycle().take(150) {
            let bytes = if edits.below(2) == 0 { &mut key } else { &mut value };
            let at = edits.below(bytes.len() as u64 + 1) as usize;
            match edits.below(3) {
                _ if at == bytes.len() => bytes.push(0),
                0 => bytes.truncate(at.max(1)),
                _ => bytes[at] = edits.pick(&[0, 1, 4, b'/', 255]),
            }
            let new = trees.apply(&valid, [Ok((key, Some(value)))]).unwrap();
            match check(&valid, &new) {
                Ok(()) => assert_eq!(import(&trees, &new, &sealed(&new)).unwrap(), new),
                Err(error) => assert!(matches!(error, Error::BadPeer(_)), "seed {seed}: {error}"),
            }
        }
    }
}

#[test]
fn the_editor_and_the_check_refuse_cycles_bad_names_and_long_paths() {
    let (trees, nothing) = start();
    let mut editor = Editor::new(&trees, &nothing).unwrap();
    let top = create(&mut editor, ROOT, "a", Kind::Folder).unwrap();
    let deeper = |parent, _| create(&mut editor, parent, &"x".repeat(255), Kind::Folder).unwrap();
    let deepest = (0..15).fold(top, deeper);
    let last = file(&mut editor, deepest, &"y".repeat(253), b"x");
    assert_eq!(editor.path(last).unwrap().unwrap().len(), 4095);
    refused(create(&mut editor, deepest, &"y".repeat(254), Kind::File), "4095");
    let small = create(&mut editor, ROOT, "s", Kind::Folder).unwrap();
    let valid = editor.finish().unwrap();
    check(&nothing, &valid).unwrap();
    let names = ["", ".", "..", "b/c", "b\0", "lost+found"].map(|name| (small, ROOT, name));
    let moves = [(top, ROOT, "ab"), (top, top + 1, "b"), (small, small, "b"), (small, last, "b")];
    for (number, parent, name) in names.into_iter().chain(moves) {
        let from = valid.first_link(number).unwrap().unwrap();
        let to = Link::new(parent, name.as_bytes());
        let mut editor = Editor::new(&trees, &valid).unwrap();
        assert!(matches!(editor.rename(&from, &to), Err(Error::Invalid(_))), "{to:?}");
        editor.detach(&from, number).unwrap();
        editor.attach(&to, Child { number, is_folder: true }).unwrap();
        let checked = check(&valid, &editor.finish().unwrap());
        assert!(matches!(checked, Err(Error::BadPeer(_))), "{to:?}");
    }
}

#[test]
fn the_check_refuses_rows_that_are_right_by_themselves() {
    let (trees, nothing) = start();
    let mut editor = Editor::new(&trees, &nothing).unwrap();
    let folder = create(&mut editor, ROOT, "a", Kind::Folder).unwrap();
    let number = file(&mut editor, ROOT, "b", b"x");
    let valid = editor.finish().unwrap();
    let refuses = |words, change: &dyn Fn(&mut Editor)| {
        let mut editor = Editor::new(&trees, &valid).unwrap();
        change(&mut editor);
        refused(check(&valid, &editor.finish().unwrap()), words);
    };
    let (second, child) = (Link::new(ROOT, b"c"), Child { number: folder, is_folder: true });
    refuses("names", &|it| it.attach(&second, child).unwrap());
    refuses("names", &|it| it.detach(&Link::new(ROOT, b"b"), number).unwrap());
    refuses("not a folder", &|it| {
        it.attach(&Link::new(number, b"c"), Child { number, is_folder: false }).unwrap();
    });
    refuses("totals", &|it| it.totals.chunks = 0);
    refuses("next free", &|it| it.totals.next = number);
    refuses("old hash", &|it| {
        it.resize(number, 2).and_then(|()| it.set_chunk(number, 0, chunk_id(b"x"))).unwrap();
    });
    refused(check(&valid, &Root::default()), "malformed");
}

#[test]
fn limits_are_refused_when_they_are_reached() {
    let (trees, nothing) = start();
    let mut editor = Editor::new(&trees, &nothing).unwrap();
    let number = file(&mut editor, ROOT, "a", b"\0");
    let mut set =
        |at, len| editor.set_xattr(number, format!("user.{at}").as_bytes(), Some(&vec![1; len]));
    (0..XATTRS_MAX).for_each(|at| set(at, 1).unwrap());
    set(0, XATTR_BYTES_MAX).unwrap();
    refused(set(0, XATTR_BYTES_MAX + 1), "too long");
    refused(set(XATTRS_MAX, 1), "more than 32");
    refused(editor.set_xattr(ROOT, b"security.selinux", Some(b"x")), "not copied");
    refused(editor.resize(number, 1 << 63), "limit");
    let totals = editor.totals;
    editor.totals = Totals { entries: ENTRIES_MAX, chunks: CHUNKS_MAX, ..totals };
    refused(create(&mut editor, ROOT, "b", Kind::File), "at most 4000000 files");
    refused(editor.set_chunk(number, 0, chunk_id(b"x")), "at most 2 TiB");
    editor.totals = totals;
    let valid = editor.finish().unwrap();
    check(&nothing, &valid).unwrap();
    let more = (Key::Xattr(b"user.more").of(number), Some(Vec::new()));
    refused(check(&valid, &trees.apply(&valid, [Ok(more)]).unwrap()), "too many");
}

#[test]
fn an_import_gives_the_entries_of_its_manifest_from_any_state() {
    for seed in seeds(40) {
        let (trees, nothing) = start();
        let [state, other] = histories(&trees, &mut Edits::new(seed));
        let manifest = sealed(&state);
        assert_eq!(import(&trees, &state, &manifest).unwrap(), state, "seed {seed}");
        for previous in [&nothing, &other] {
            let imported = import(&trees, previous, &manifest).unwrap();
            check(previous, &imported).unwrap();
            assert_eq!(all(entries(&imported)), manifest.entries, "seed {seed}");
            assert_eq!(imported.meta(ROOT).unwrap(), manifest.root);
        }
    }
}

#[test]
fn an_import_keeps_the_numbers_of_changed_files() {
    let (trees, nothing) = start();
    let state = |files: &[(&str, &str)]| {
        let mut editor = Editor::new(&trees, &nothing).unwrap();
        files.iter().for_each(|(name, text)| _ = file(&mut editor, ROOT, name, text.as_bytes()));
        editor.finish().unwrap()
    };
    let old = state(&[("log", "old"), ("db", "1")]);
    let new = state(&[("log", "old"), ("db", "2"), ("next", "new")]);
    assert_eq!(import(&trees, &old, &sealed(&new)).unwrap(), new);
    let large = ManifestBuilder::new(CkptId::default(), Layer::Instance, 65536).seal().unwrap();
    refused(import(&trees, &old, &large), "scan the folder");
}
