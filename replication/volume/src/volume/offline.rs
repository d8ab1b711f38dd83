//! Reads kept states without any write to their disk, and without the process that owns the volume.
//!
//! That process may have died in a fold, or may still run, and a service may have changed the folder since the last
//! commit. So a chunk is looked for in each place where it can be, and its hash decides.

mod read_only;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hedgerow_replication::log::Touched;
use hedgerow_replication::path::PATH_BYTES_MAX;
use hedgerow_replication::vfs::{OsVfs, Vfs};
use hedgerow_replication::{ChunkId, CkptId};
use hedgerow_sys::beneath::Folder;

use self::read_only::ReadOnly;
use super::ingest::hot_extents;
use super::{Chunk, HotList, Record, Slot, file, spot};
use crate::delta::States;
use crate::follow::Tail;
use crate::fs::OsFs;
use crate::guard::{self, EXTENT, Extent, Generation};
use crate::packs::Packs;
use crate::scan::{Inodes, Scan, scan};
use crate::state::{CHUNK, Number, View};
use crate::tree::{Keys, Root, Trees};
use crate::{Error, Result};

/// The states that a volume kept when this was opened. Nothing stops its owner from dropping them.
pub struct Offline {
    index: PathBuf,
    guard: PathBuf,
    folder: Option<Folder>,
    limbo: Option<Folder>,
    first: Snapshot,
    /// The commit at the last miss.
    latest: Option<Snapshot>,
    /// The chunks that a log has changed.
    logged: Option<Packs>,
    /// The generation and the position of the bytes that the guard has saved.
    saved: BTreeMap<Extent, Vec<(u64, Range<u64>)>>,
    /// The files that are not where the head has them, with their paths in the folder or in limbo.
    moved: BTreeMap<Number, PathBuf>,
    last: Option<(Number, File)>,
}

/// A running service whose changes are delayed, for [`Offline::with_folder`].
#[doc(hidden)]
pub struct Held {
    /// Its changes since the kept state. None: only the times of its files tell them.
    pub touched: Option<Touched>,
    /// Lets it continue. Fails if the delay has ended before.
    pub release: Box<dyn FnOnce() -> io::Result<()>>,
}

/// One commit.
struct Snapshot {
    record: Record,
    packs: Packs,
    inodes: Inodes,
}

impl Offline {
    /// Opens the last commit in the folder `index`. `folder` is `None` if the volume's folder is missing.
    pub fn open(index: &Path, limbo: &Path, guard: &Path, folder: Option<Folder>) -> Result<Self> {
        Ok(Self {
            first: Snapshot::read(index, HELD_FILES_MAX)?,
            index: index.to_owned(),
            guard: guard.to_owned(),
            folder,
            limbo: guard::found(Folder::open(limbo))?,
            latest: None,
            logged: None,
            saved: BTreeMap::new(),
            moved: BTreeMap::new(),
            last: None,
        })
    }

    /// When the volume with this index last kept a state, in Unix seconds.
    pub fn last_kept_at(index: &Path) -> Result<Option<u64>> {
        Ok(Snapshot::read(index, 0)?.record.times.into_values().max())
    }

    /// As [`Volume::kept`](super::Volume::kept).
    pub fn kept(&self) -> &BTreeMap<CkptId, Root> {
        &self.first.record.kept
    }

    /// As [`Volume::kept_at`](super::Volume::kept_at).
    pub fn kept_at(&self, id: CkptId) -> Option<u64> {
        self.first.record.times.get(&id).copied().filter(|time| *time > 0)
    }

    /// The state at the end of the log behind the kept state `id`. The empty `scratch` gets its rows and changed chunks.
    pub fn with_tail(&mut self, id: CkptId, log: &Path, scratch: Arc<dyn Vfs>) -> Result<Root> {
        let (trees, base) = self.copy_rows(id, scratch.clone())?;
        self.add_tail((&trees, &base), id, log, scratch)
    }

    /// The first half of [`Offline::with_tail`]: the kept state `id` in a new index, where it can be edited.
    pub fn copy_rows(&self, id: CkptId, scratch: Arc<dyn Vfs>) -> Result<(Trees, Root)> {
        let base =
            self.kept().get(&id).ok_or_else(|| Error::invalid(format!("{id} is not kept")))?;
        let trees = Trees::open(scratch)?;
        let base = copy(base, &trees)?;
        Ok((trees, base))
    }

    /// The second half of [`Offline::with_tail`].
    pub fn add_tail(
        &mut self,
        (trees, base): (&Trees, &Root),
        id: CkptId,
        log: &Path,
        scratch: Arc<dyn Vfs>,
    ) -> Result<Root> {
        let mut packs = Packs::open(scratch, trees.edit(&Root::default()))?;
        let tail = Tail::read(trees, base, log, id, None)?;
        let state = tail.into_packs(&mut |state, slot| self.read(state, slot), &mut packs)?;
        self.logged = Some(packs);
        Ok(state)
    }

    /// As [`Offline::with_tail`], but the changes since the state `id` are read from the live folder.
    ///
    /// `hold` delays the changes of a running service, and tells what has changed if it knows that. It returns None if no
    /// file server runs.
    #[doc(hidden)]
    pub fn with_folder(
        &mut self,
        id: CkptId,
        scratch: &Path,
        hold: impl FnOnce() -> io::Result<Option<Held>>,
    ) -> Result<Root> {
        let Record { head, inodes, kept, .. } = &self.first.record;
        let base = kept.get(&id).ok_or_else(|| Error::invalid(format!("{id} is not kept")))?;
        let folder = self.folder.as_ref().ok_or_else(|| Error::invalid("its folder is missing"))?;
        let fs = OsFs::to_scan(folder.folder("")?, scratch)?;

        let vfs = Arc::new(OsVfs::new(scratch)?);
        let trees = Trees::open(vfs.clone())?;
        let (head, inodes) = (copy(head, &trees)?, copy(inodes, &trees)?);
        let packs = RefCell::new(Packs::open(vfs, trees.edit(&Root::default()))?);

        // The guard protects only the chunks of the kept state.
        let on_chunk = |_, slot: Slot, chunk: &ChunkId, bytes: &[u8]| {
            let is_kept = base.chunk(slot.number, slot.index)? == Some(*chunk);
            if is_kept { Ok(()) } else { packs.borrow_mut().put(chunk, bytes) }
        };
        let held = hold()?;

        // Other files with their old times are not read, so damage in them keeps its right hash.
        let hot = if held.is_some() { Some(Vec::new()) } else { self.hot_list()? };
        let options = Scan {
            touched: held.as_ref().and_then(|held| held.touched.as_ref()),
            hot: hot.as_deref().unwrap_or_default(),
            full: hot.is_none(),
            by_name: false,
            on_chunk: &on_chunk,
            ..Scan::default()
        };
        let state = scan(&trees, &fs, &head, &inodes, &options)?.state;

        held.map_or(Ok(()), |held| (held.release)())?;
        self.logged = Some(packs.into_inner());
        Ok(state)
    }

    /// What a power cut may have changed without new times. None: anything.
    fn hot_list(&self) -> Result<Option<HotList>> {
        let Some((extents, false)) = hot_extents(&self.guard)? else { return Ok(None) };
        let mut list = Vec::new();
        for extent in extents {
            list.extend(self.first.inodes.number(extent.inode)?.map(|it| (it, extent.bytes())));
        }
        Ok(Some(list))
    }

    /// A verified chunk of a kept state, or of the last result of [`Offline::with_tail`]. A hole gives zeros.
    pub fn read(&mut self, state: &Root, slot: Slot) -> Result<Vec<u8>> {
        self.search(state, slot, ATTEMPTS_MAX)
    }

    fn search(&mut self, state: &Root, slot: Slot, attempts: u32) -> Result<Vec<u8>> {
        let Slot { number, index } = slot;
        let node = file(state, number)?
            .ok_or_else(|| Error::invalid(format!("the snapshot has no file {number}")))?;
        let Some(id) = state.chunk(number, index)? else {
            return Ok(vec![0; node.chunk_len(index)]);
        };
        let chunk = Chunk::new(number, &node, index, id);
        for attempt in 0..attempts {
            if attempt > 0 {
                self.reload()?;
            }
            // A walk is slow, so a reload gets two chances first.
            if attempt > 2 {
                self.find_moved()?;
            }
            if let Some(bytes) = self.find(&chunk)? {
                return Ok(bytes);
            }
        }
        let (path, offset) = (spot(state, number)?, slot.offset());
        Err(match self.latest().record.kept == self.first.record.kept {
            true => Error::damaged(format!(
                "the content of {path} at byte {offset} is wrong, missing or not readable"
            )),
            false => Error::invalid(format!(
                "{path} has changed while it was read: try again, or stop the service first"
            )),
        })
    }

    fn latest(&self) -> &Snapshot {
        self.latest.as_ref().unwrap_or(&self.first)
    }

    fn find(&mut self, chunk: &Chunk) -> Result<Option<Vec<u8>>> {
        let number = chunk.slot.number;
        let last = self.last.as_ref().filter(|(last, _)| *last == number);
        if let Some(bytes) = last.and_then(|(_, file)| read_in(file, chunk)) {
            return Ok(Some(bytes));
        }
        let latest = self.latest.as_ref().map(|it| &it.packs);
        for packs in self.logged.iter().chain([&self.first.packs]).chain(latest) {
            if let Some(bytes) = packs.get(&chunk.id)?.filter(|it| it.len() == chunk.len) {
                return Ok(Some(bytes));
            }
        }
        let inode = self.latest().inodes.inode(number)?;
        if let Some((bytes, file)) = self.in_files(chunk, inode)? {
            self.last = Some((number, file));
            return Ok(Some(bytes));
        }
        Ok(inode.and_then(|inode| self.in_guard(chunk, inode)))
    }

    fn in_files(&self, chunk: &Chunk, inode: Option<u64>) -> Result<Option<(Vec<u8>, File)>> {
        let (number, record) = (chunk.slot.number, &self.latest().record);
        let path = |state: &Root| -> Result<_> {
            Ok(state.path(number)?.map(|it| PathBuf::from(OsStr::from_bytes(&it))))
        };
        let places = [
            (&self.folder, path(&record.head)?),
            (&self.limbo, Some(format!("files/{number}").into())),
            (&self.folder, path(&record.target)?),
            (&self.folder, self.moved.get(&number).cloned()),
            (&self.limbo, self.moved.get(&number).cloned()),
        ];
        let named = places.into_iter().filter_map(|(top, path)| top.as_ref()?.file(path?).ok());
        let removed = inode.iter().filter_map(|it| File::open(guard::link(&self.guard, *it)).ok());
        Ok(named.chain(removed).find_map(|file| Some((read_in(&file, chunk)?, file))))
    }

    fn in_guard(&self, chunk: &Chunk, inode: u64) -> Option<Vec<u8>> {
        let offset = chunk.slot.offset();
        self.saved.get(&Extent { inode, index: offset / EXTENT })?.iter().find_map(
            |(number, at)| {
                let mut generation = Generation::open(&self.guard, *number, 0).ok()??;
                // A record may leave out earlier chunks of its extent.
                let skipped = (0..=offset % EXTENT / CHUNK).rev();
                let starts = skipped.map(|count| at.start + count * CHUNK);
                starts.filter(|start| *start < at.end).find_map(|start| {
                    let bytes = generation.read(start..start + chunk.len as u64).ok()?;
                    (ChunkId::of(&bytes) == chunk.id).then_some(bytes)
                })
            },
        )
    }

    /// Bytes move from the guard to the packs, so the guard is read first.
    fn reload(&mut self) -> Result<()> {
        self.saved.clear();
        for number in guard::generations(&self.guard)? {
            let Some(mut generation) = Generation::open(&self.guard, number, 0)? else { continue };
            while let Some((extent, at)) = generation.next_record()? {
                if !at.is_empty() {
                    self.saved.entry(extent).or_default().push((number, at));
                }
            }
        }
        self.latest = Some(Snapshot::read(&self.index, 0)?);
        Ok(())
    }

    /// Finds the files of the head by their inodes. It skips what changes during the walk.
    fn find_moved(&mut self) -> Result<()> {
        let (Snapshot { record, inodes, .. }, mut moved) = (self.latest(), BTreeMap::new());
        let tops = [(&self.folder, ""), (&self.limbo, "transit")];
        let tops = tops.into_iter().filter_map(|(top, path)| Some((top.as_ref()?, path.into())));
        let mut waiting: Vec<(&Folder, PathBuf)> = tops.collect();
        while let Some((top, path)) = waiting.pop() {
            let Ok(names) = top.folder(&path).and_then(|it| it.list()) else { continue };
            for path in names.map_while(|name| Some(path.join(name.ok()?))) {
                let Ok(status) = top.status(&path) else { continue };
                if status.is_folder() && path.as_os_str().len() < PATH_BYTES_MAX {
                    waiting.push((top, path));
                } else if let Some(number) = inodes.number(status.inode)?
                    && record.head.path(number)?.as_deref() != Some(path.as_os_str().as_bytes())
                {
                    moved.insert(number, path);
                }
            }
        }
        self.moved = moved;
        Ok(())
    }
}

impl States for Offline {
    fn root(&self, id: CkptId) -> Option<Root> {
        self.kept().get(&id).cloned()
    }

    /// A delta only saves traffic, so it is not worth a walk through the folder.
    fn chunk(&mut self, state: &Root, slot: Slot) -> Result<Vec<u8>> {
        self.search(state, slot, 2)
    }
}

impl Snapshot {
    fn read(index: &Path, held_max: usize) -> Result<Self> {
        let ((trees, record), vfs) = (read_commit(index)?, ReadOnly::new(index, held_max)?);
        let packs = Packs::open(Arc::new(vfs), trees.edit(&record.places))?;
        Ok(Self { inodes: Inodes::new(&trees, &record.inodes), packs, record })
    }
}

/// The last commit of an index that another process may have open.
pub(super) fn read_commit(index: &Path) -> Result<(Trees, Record)> {
    let mut attempts = 1..ATTEMPTS_MAX;
    let trees = loop {
        match Trees::open_to_read(Arc::new(ReadOnly::new(index, 0)?)) {
            // The owner has just renamed the index.
            Err(Error::Io(it)) if it.kind() == ErrorKind::NotFound && attempts.next().is_some() => {
            }
            trees => break trees?,
        }
    };
    Record::decode(&trees.committed()).map(|record| (trees, record))
}

/// The same rows in another index.
fn copy(root: &Root, into: &Trees) -> Result<Root> {
    let rows = root.range(Keys::all()).map(|row| row.map(|(key, value)| (key, Some(value))));
    into.apply(&Root::default(), rows)
}

fn read_in(file: &File, chunk: &Chunk) -> Option<Vec<u8>> {
    let mut bytes = vec![0; chunk.len];
    file.read_exact_at(&mut bytes, chunk.slot.offset()).ok()?;
    (ChunkId::of(&bytes) == chunk.id).then_some(bytes)
}

const ATTEMPTS_MAX: u32 = 5;
/// The packs that stay readable after the owner has removed them. Each takes a descriptor.
const HELD_FILES_MAX: usize = 256;
