//! The scan against a capture, and the editor against the kernel.

mod open;

use std::cell::Cell;
use std::fs;
use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;

use hedgerow_replication::chunk::MemChunks;
use hedgerow_replication::log::Stamp;
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::{CaptureOptions, CkptId, Layer, capture};
use rustix::fs::{CWD, FileType, Mode, RenameFlags, XattrFlags, lsetxattr, mknodat, renameat_with};

use super::*;
use crate::fs::{MemFs, New, OsFs};
use crate::manifest::entries;
use crate::state::random::Edits;
use crate::state::tests::{all, seeds, start};
use crate::state::{CHUNK, Editor, Kind, check, chunk_id};

struct Index {
    trees: Trees,
    state: Root,
    inodes: Root,
}

impl Index {
    fn new() -> Self {
        let (trees, state) = start();
        Self { trees, state, inodes: Root::default() }
    }

    fn scan(&mut self, fs: &dyn Fs, options: Scan<'_>) -> Result<Scanned> {
        let scanned = scan(&self.trees, fs, &self.state, &self.inodes, &options)?;
        check(&self.state, &scanned.state).unwrap();
        (self.state, self.inodes) = (scanned.state.clone(), scanned.inodes.clone());
        Ok(scanned)
    }

    fn read_bytes(&mut self, fs: &dyn Fs) -> u64 {
        self.scan(fs, Scan::default()).unwrap().read_bytes
    }

    fn number(&self, path: &str) -> Number {
        self.state.resolve(path.as_bytes()).unwrap().unwrap()
    }

    fn compare_with_capture(&mut self, folder: &Path) {
        let limbo = tempfile::tempdir().unwrap();
        let fs = OsFs::open(folder, limbo.path(), RestoreOptions::default()).unwrap();
        let Scanned { state, special, .. } = self.scan(&fs, Scan::default()).unwrap();
        let (ckpt, layer) = (CkptId::default(), Layer::Instance);
        let options =
            CaptureOptions { ckpt, layer, page_bytes: 4096, now_ns: 0, previous: None, full: true };
        let captured = capture(folder, &options, &mut MemChunks::default()).unwrap();
        assert_eq!(all(entries(&state)), captured.manifest.entries);
        assert_eq!(state.meta(ROOT).unwrap(), captured.manifest.root);
        assert_eq!(special, captured.report.special.len() as u64);
        assert_eq!(self.scan(&fs, Scan::default()).unwrap().state, state);
    }
}

/// Tries one operation on a folder and in an editor. Both must do it, or both refuse.
fn operate(random: &mut Edits, top: &Path, editor: &mut Editor) {
    let paths = ["a", "b", "c", "a-b", "d", "a/a", "a/b", "b/a", "c/a", "a/a/a", "a/b/a", "b/a/b"];
    let (from, to, operation) = (random.pick(&paths), random.pick(&paths), random.below(8));
    let (a, b, text) = (top.join(from), top.join(to), random.below(1000).to_string());
    let done = match operation {
        0 | 1 => fs::create_dir(&a),
        2 | 3 => fs::write(&a, &text),
        4 => fs::remove_file(&a).or_else(|_| fs::remove_dir(&a)),
        5 => fs::hard_link(&a, &b),
        6 => fs::rename(&a, &b),
        _ => renameat_with(CWD, &a, CWD, &b, RenameFlags::EXCHANGE).map_err(Into::into),
    };
    let edited = editor.locate(from.as_bytes()).and_then(|a| {
        let (number, b) = (editor.resolve(from.as_bytes())?, editor.locate(to.as_bytes()));
        match operation {
            0 | 1 => editor.create(&a, Kind::Folder, Stamp::default()).map(drop),
            2 | 3 => {
                let new = || editor.create(&a, Kind::File, Stamp::default());
                let number = number.map_or_else(new, Ok)?;
                editor.resize(number, text.len() as u64)?;
                editor.set_chunk(number, 0, chunk_id(text.as_bytes()))
            }
            4 => editor.remove(&a),
            5 => editor.link(number.unwrap_or(0), &b?).map(drop),
            6 => editor.rename(&a, &b?),
            _ => editor.exchange(&a, &b?),
        }
    });
    assert_eq!(done.is_ok(), edited.is_ok(), "{operation} {from} {to}: {done:?}, {edited:?}");
}

#[test]
fn the_editor_a_scan_and_a_capture_agree_after_random_operations() {
    for seed in seeds(15) {
        let (mut index, mut random) = (Index::new(), Edits::new(seed));
        let folder = tempfile::tempdir().unwrap();
        for _ in 0..10 {
            let mut editor = Editor::new(&index.trees, &index.state).unwrap();
            (0..25).for_each(|_| operate(&mut random, folder.path(), &mut editor));
            let edited = editor.finish().unwrap();
            check(&index.state, &edited).unwrap();
            index.compare_with_capture(folder.path());
            let shape = |state| all(entries(state).map(|it| it.map(|it| (it.path, it.kind))));
            assert_eq!(shape(&edited), shape(&index.state), "seed {seed}");
            for (_, number) in all(index.inodes.range(crate::tree::Keys::prefix(b"i"))) {
                let number = u64::from_be_bytes(number.try_into().unwrap());
                assert!(index.state.node(number).unwrap().is_some(), "seed {seed}");
            }
        }
    }
}

#[test]
fn a_scan_sees_unusual_entries_as_a_capture_does() {
    let (mut index, folder) = (Index::new(), tempfile::tempdir().unwrap());
    let at = |path| folder.path().join(path);
    fs::create_dir_all(at("lost+found/a")).unwrap();
    fs::create_dir_all(at("a/lost+found")).unwrap();
    symlink("a", at("link")).unwrap();
    fs::hard_link(at("link"), at("second link")).unwrap();
    fs::write(at("pipe"), vec![0; 40_000]).unwrap();
    let sparse = fs::File::create(at("sparse")).unwrap();
    sparse.write_all_at(b"across", (1 << 36) - 3).unwrap();
    sparse.set_len((1 << 37) + 5).unwrap();
    fs::hard_link(at("sparse"), at("lost+found/sparse")).unwrap();
    // These need rights, or support by the file system.
    _ = mknodat(CWD, at("whiteout"), FileType::CharacterDevice, Mode::empty(), 0);
    for name in ["user.a", "trusted.overlay.opaque", "trusted.other"] {
        _ = ["", "a", "link"].map(|path| lsetxattr(at(path), name, b"y", XattrFlags::empty()));
    }
    index.compare_with_capture(folder.path());
    fs::remove_file(at("pipe")).unwrap();
    mknodat(CWD, at("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    fs::remove_file(at("link")).unwrap();
    symlink("b", at("link")).unwrap();
    _ = rustix::fs::lremovexattr(at("a"), "user.a");
    index.compare_with_capture(folder.path());
}

fn create(fs: &MemFs, path: &str, len: u64) {
    fs.create(&Spot::live(path), New::File).unwrap();
    fs.edit(&Spot::live(path)).unwrap().write_at(0, &vec![1; len as usize]).unwrap();
}

#[test]
fn written_zeros_cause_few_searches_for_holes() {
    let fs = MemFs::new(0);
    create(&fs, "zeros", 0);
    let zeros = vec![0; 256 * CHUNK as usize];
    fs.edit(&Spot::live("zeros")).unwrap().write_at(0, &zeros).unwrap();

    Index::new().read_bytes(&fs);
    assert!((1..=9).contains(&fs.counts().seeks), "{:?}", fs.counts());
}

#[test]
fn numbers_follow_inodes_and_then_names() {
    let (mut index, fs) = (Index::new(), MemFs::new(0));
    fs.create(&Spot::live("a"), New::Folder).unwrap();
    [("a/photo", 5000), ("log", 1), ("saved", 1)].iter().for_each(|it| create(&fs, it.0, it.1));
    assert_eq!([index.read_bytes(&fs), index.read_bytes(&fs)], [5002, 0]);
    let numbers = ["a", "a/photo", "log", "saved"].map(|path| index.number(path));
    create(&fs, "next", 1);
    for (from, to) in [("a", "z"), ("log", "z/log"), ("saved", "old"), ("next", "saved")] {
        fs.rename(&Spot::live(from), &Spot::live(to)).unwrap();
    }
    fs.create(&Spot::live("a"), New::Folder).unwrap();
    create(&fs, "log", 1);
    fs.remove(&Spot::live("old")).unwrap();
    assert!(index.read_bytes(&fs) <= 3);
    assert_eq!(["z", "z/photo", "z/log", "saved"].map(|path| index.number(path)), numbers);
    let state = index.state.clone();
    index.inodes = Root::default();
    assert_eq!((index.read_bytes(&fs), index.state), (5003, state));
}

#[test]
fn a_scan_reads_what_times_do_not_prove() {
    let (mut index, fs, spot) = (Index::new(), MemFs::new(0), Spot::live("db"));
    create(&fs, "db", 3 * CHUNK);
    let status = || fs.status(&spot).unwrap().unwrap();
    let meta = status().meta(Vec::new());
    let write = |offset| {
        fs.edit(&spot).unwrap().write_at(offset, b"new").unwrap();
        fs.set_meta(&spot, &meta).unwrap();
    };
    // The change time is not before the start of the scan.
    let first = Cell::new(true);
    let cancelled = &|| {
        first.take().then(|| write(0));
        false
    };
    index.scan(&fs, Scan { cancelled, ..Scan::default() }).unwrap();
    assert_eq!([index.read_bytes(&fs), index.read_bytes(&fs)], [3 * CHUNK, 0]);
    // Only the change time differs.
    write(5);
    assert_eq!(index.read_bytes(&fs), 3 * CHUNK);
    // Nothing differs, as after a power cut.
    write(2 * CHUNK - 1);
    let (mut inodes, number) = (Inodes::new(&index.trees, &index.inodes), index.number("db"));
    inodes.record(number, &status()).unwrap();
    index.inodes = inodes.finish().unwrap();
    let hot = &[(99, 0..1), (number, 2 * CHUNK - 1..u64::MAX), (ROOT, 0..1)];
    let partly = index.scan(&fs, Scan { hot, ..Scan::default() }).unwrap();
    let fully = index.scan(&fs, Scan { full: true, ..Scan::default() }).unwrap();
    assert_eq!([partly.read_bytes, fully.read_bytes], [2 * CHUNK, 3 * CHUNK]);
    assert_eq!(partly.state, fully.state);
}

#[test]
fn a_scan_ends_inside_a_file_if_it_is_cancelled_or_the_file_changes() {
    let (mut index, fs) = (Index::new(), MemFs::new(0));
    create(&fs, "a", 3 * CHUNK);
    let cancelled = &|| fs.counts().read_bytes > 0;
    let error = index.scan(&fs, Scan { cancelled, ..Scan::default() }).unwrap_err();
    assert_eq!(io::Error::from(error).kind(), io::ErrorKind::Interrupted);
    assert_eq!(fs.counts().read_bytes, CHUNK);
    let cancelled = &|| fs.edit(&Spot::live("a")).unwrap().write_at(0, b"x").is_err();
    let error = index.scan(&fs, Scan { cancelled, ..Scan::default() }).unwrap_err();
    assert!(error.to_string().contains("./a changed during a scan"), "{error}");
}
