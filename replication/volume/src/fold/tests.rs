//! A volume on simulated or real disks, and the comparison of its folder with a model.

mod costs;
mod downgrade;
mod histories;
pub(crate) mod real;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::log::Stamp;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::vfs::{Loss, MemVfs};
use hedgerow_replication::{ChunkId, CkptId};

use crate::fs::{Area, Fs, MemFs, New, Spot, Type};
use crate::scan::Scan;
use crate::state::random::Edits;
use crate::state::{CHUNK, Editor, Kind, Number, ROOT, View};
use crate::tree::{Keys, Root, Trees};
use crate::volume::{Slot, Volume};
use crate::{Error, Result};

/// The work between two checks for a cancellation.
const BATCH_CHUNKS: usize = 4;

impl Volume {
    /// Stages what `target` lacks from `source`, and folds. Returns false if it was cancelled.
    ///
    /// The stage is saved also after a cancellation or an error. The next call uses it, whatever its target is.
    fn fold_from(
        &mut self,
        target: &Root,
        label: &[u8],
        source: &dyn ChunkSource,
        cancelled: &dyn Fn() -> bool,
    ) -> Result<bool> {
        self.aim(target)?;
        let result = match self.fetch(target, source, cancelled) {
            Ok(true) => self.fold(target, label).map(|()| true),
            unfinished => unfinished.and(self.save()).map(|()| false),
        };
        if matches!(result, Err(Error::Full(_))) && !self.must_reopen() {
            // Garbage must not block the next try.
            self.collect()?;
        }
        result
    }

    fn fetch(
        &mut self,
        target: &Root,
        source: &dyn ChunkSource,
        cancelled: &dyn Fn() -> bool,
    ) -> Result<bool> {
        let mut next = Some(Slot::default());
        while let Some(from) = next {
            if cancelled() {
                return Ok(false);
            }
            let lacking;
            (lacking, next) = self.lacking(target, from, BATCH_CHUNKS)?;
            let mut chunks = Vec::new();
            for chunk in lacking {
                chunks.push((chunk, source.read_chunk(&chunk.id).map_err(std::io::Error::other)?));
            }
            self.put_all(&chunks)?;
        }
        Ok(true)
    }
}

#[test]
fn a_run_with_one_wrong_chunk_is_refused() {
    let (mut board, bytes) = (Board::new(1, None), vec![7; CHUNK as usize]);
    let id = hedgerow_replication::ChunkId::of(&bytes);
    let chunk = |index| crate::volume::Chunk { slot: Slot::new(9, index), id, len: bytes.len() };

    let run = [(chunk(0), bytes.clone()), (chunk(1), vec![8; bytes.len()])];
    board.volume.put_all(&run).unwrap_err();
    assert_eq!(board.volume.unsaved_bytes(), 0);
}

#[test]
fn a_failed_write_behind_discards_the_unsaved_stage() {
    let (mut board, bytes) = (Board::new(1, None), [7; CHUNK as usize]);
    board.volume.put(Slot::new(9, 0), &bytes).unwrap();
    board.disk.fail_step(board.disk.counts().steps + 1);
    board.volume.put(Slot::new(9, 1), &bytes).unwrap_err();
    assert!(board.volume.save().is_err(), "the first chunk may be lost, too");
    board.reopen().unwrap();
    assert_eq!(board.volume.stage.next_file(0).unwrap(), None);
}

struct Board {
    volume: Volume,
    vfs: MemVfs,
    fs: Arc<dyn Fs>,
    /// The same as `fs`, unless that is real.
    disk: MemFs,
    source: Source,
}

struct Source {
    edits: Edits,
    reads: Cell<u64>,
}

impl ChunkSource for Source {
    fn read_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        self.reads.set(self.reads.get() + 1);
        Ok(self.edits.chunks[id].clone())
    }
}

impl Board {
    fn new(seed: u64, real: Option<Arc<dyn Fs>>) -> Self {
        let (vfs, disk) = (MemVfs::new(seed), MemFs::new(seed));
        let fs = real.unwrap_or_else(|| Arc::new(disk.clone()));
        let mut volume = Volume::open(Arc::new(vfs.clone()), fs.clone()).unwrap();
        volume.set_compression(seed % 2 == 1);
        volume.rescan(&Scan::default()).unwrap();
        let source = Source { edits: Edits::new(seed), reads: Cell::new(0) };
        Self { volume, vfs, fs, disk, source }
    }

    fn reopen(&mut self) -> Result<()> {
        self.volume = Volume::open(Arc::new(self.vfs.clone()), self.fs.clone())?;
        Ok(())
    }

    fn cut(&self, loss: Loss) {
        self.vfs.crash(loss);
        if loss == Loss::Nothing { self.disk.revive() } else { self.disk.crash() }
    }

    fn fold(&mut self, target: &Root) -> Result<bool> {
        self.volume.fold_from(target, &target.hash(), &self.source, &|| false)
    }

    fn head(&self) -> Root {
        self.volume.head().clone()
    }

    fn edited(&self, state: &Root, edit: impl FnOnce(&mut Editor) -> Result<()>) -> Root {
        let mut editor = Editor::new(self.volume.trees(), state).unwrap();
        edit(&mut editor).unwrap();
        editor.finish().unwrap()
    }

    /// `state` with a file that has one chunk for each letter. A space is a hole.
    fn with_file(&mut self, state: &Root, path: &str, letters: &str) -> Root {
        let chunks = letters.bytes().map(|letter| vec![letter; CHUNK as usize]);
        self.source.edits.chunks.extend(chunks.clone().map(|it| (ChunkId::of(&it), it)));
        self.edited(state, |editor| {
            let stamp = Stamp { mode: 0o644, ..editor.node(ROOT)?.unwrap().stamp };
            let number = match editor.resolve(path.as_bytes())? {
                Some(number) => number,
                None => editor.create(&editor.locate(path.as_bytes())?, Kind::File, stamp)?,
            };
            editor.resize(number, letters.len() as u64 * CHUNK)?;
            (0..).zip(chunks).try_for_each(|(index, it)| {
                editor.set_chunk(number, index, (it[0] != b' ').then(|| ChunkId::of(&it)))
            })
        })
    }

    /// The folder is exactly the head, and each kept state reads whole.
    fn check(&self) {
        self.check_entry(ROOT, &Spot::live(""), &mut BTreeMap::new());
        let mut reader = self.volume.reader();
        for state in self.volume.kept().values() {
            for number in ROOT..state.totals().unwrap().next {
                for (index, id) in state.chunks(number, 0..u64::MAX).map(Result::unwrap) {
                    let bytes = reader.read(state, Slot::new(number, index)).unwrap();
                    assert!(bytes == self.source.edits.chunks[&id]);
                }
            }
        }
    }

    fn check_entry(&self, number: Number, at: &Spot, inodes: &mut BTreeMap<Number, u64>) {
        let (fs, head) = (&self.fs, self.volume.head());
        let status = fs.status(at).unwrap().unwrap();
        assert_eq!(status.meta(fs.xattrs(at).unwrap()), head.meta(number).unwrap(), "{at}");
        assert_eq!(*inodes.entry(number).or_insert(status.inode), status.inode, "{at}");
        match head.node(number).unwrap().unwrap().kind {
            Kind::File => {
                let mut bytes = vec![0; status.size as usize];
                fs.open(at).unwrap().read_at(0, &mut bytes).unwrap();
                assert!(bytes == self.source.edits.content(head, number).unwrap(), "{at} differs");
                assert_eq!(status.links, head.links(number).count() as u64, "{at}");
            }
            Kind::Folder => {
                assert_eq!(fs.list(at).unwrap().count(), head.children(number).count(), "{at}");
                for (name, child) in head.children(number).map(Result::unwrap) {
                    self.check_entry(child, &at.join(&name), inodes);
                }
            }
            Kind::Symlink(text) => assert_eq!(fs.link_text(at).unwrap(), text),
            Kind::Whiteout => assert_eq!(status.kind, Type::Whiteout),
        }
    }
}

fn id(seq: u64) -> CkptId {
    CkptId { epoch: 1, seq }
}
