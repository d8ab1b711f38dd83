//! Lets a file server compare a live folder with the last commit of its volume.
//!
//! A mismatch is only a suspicion: the owner of the volume decides with a [scrub](super::Volume::check_slice). The same
//! notes tell a scan without a log what to read. If it read the whole file, it would take old damage for a change.

mod changes;
mod marks;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hedgerow_replication::ChunkId;

use self::changes::{Changed, Changes};
use self::marks::Marks;
use super::ingest::hot_extents;
use super::offline::read_commit;
use super::{Chunk, Slot, file};
use crate::fs::Status;
use crate::guard::{EXTENT, Extent, evict};
use crate::scan::Inodes;
use crate::state::{CHUNK, Node, Number, View};
use crate::tree::Root;

/// Knows which chunks of the head a service has not changed. Tell it of each change.
pub struct Verifier {
    guard: PathBuf,
    /// Read at its first use. The inner `None`: there is nothing to compare with.
    head: Mutex<Option<Option<Arc<Head>>>>,
    notes: Mutex<Notes>,
    marks: Mutex<Marks>,
}

struct Head {
    state: Root,
    inodes: Inodes,
}

#[derive(Default)]
struct Notes {
    /// What earlier servers have changed.
    inherited: Changes,
    before_hold: Changes,
    since_hold: Changes,
    /// Whether the notes are complete since the last hold, and since the scan of the head.
    covers_hold: bool,
    covers_head: bool,
    /// What a power cut may have changed without new times. `None`: anything.
    unsure: Option<BTreeSet<Extent>>,
}

impl Verifier {
    /// For a new file server. `guard` is the folder of the [guard](crate::guard), beside that of the index.
    pub fn start(guard: &Path) -> Self {
        let verifier = Self::of_ended(guard);
        let has_ended_cleanly = std::fs::remove_file(guard.join(SAVED)).is_ok();
        if has_ended_cleanly {
            // Operators edit files after a clean end, and the saved notes are exact.
            lock(&verifier.marks).clear();
        }
        let hot = || hot_extents(guard).ok()?.filter(|(_, has_gap)| !has_gap).map(|it| it.0);
        let unsure = has_ended_cleanly.then(BTreeSet::new).or_else(hot);
        if unsure.as_ref().is_none_or(|it| !it.is_empty()) {
            let _ = std::fs::File::create(guard.join(LOST));
        }
        lock(&verifier.notes).unsure = unsure;
        verifier
    }

    /// Whether a server may have ended without its notes since the last [`Verifier::on_settled`].
    pub fn has_lost_notes(guard: &Path, has_server: bool) -> bool {
        guard.join(LOST).exists() || !has_server && !guard.join(SAVED).exists()
    }

    /// Call this after the commit of a scan.
    pub fn on_settled(guard: &Path) {
        let _ = std::fs::remove_file(guard.join(LOST));
    }

    /// For a scan while no file server runs.
    pub fn of_ended(guard: &Path) -> Self {
        let marks = Marks::load(guard);
        let inherited = Changes::load(&guard.join(SAVED)).or_else(|| recover_notes(guard, &marks));
        let notes = Notes { inherited: inherited.unwrap_or_default(), ..Notes::default() };
        let (notes, marks) = (Mutex::new(notes), Mutex::new(marks));
        Self { guard: guard.to_owned(), head: Mutex::default(), notes, marks }
    }

    /// Call this before these bytes of a file change. For a change of metadata, the range is empty.
    ///
    /// Returns whether the file was edited behind the mount. The change hides that, so the next scan must read all of it.
    #[must_use]
    pub fn before_change(&self, file: impl AsFd, inode: u64, bytes: Range<u64>) -> bool {
        let notes = &mut *lock(&self.notes);
        let is_full = notes.before_hold.weight() + notes.since_hold.weight() > WEIGHT_MAX;
        let Some(status) = status_of(file).filter(|_| !is_full) else {
            *notes = Notes { unsure: notes.unsure.take(), ..Notes::default() };
            return false;
        };
        let is_edited = self.differs(notes, inode, status.mtime_ns);
        notes.since_hold.add(status, if is_edited { 0..u64::MAX } else { bytes });
        if is_edited {
            lock(&self.marks).remove(inode);
        }
        is_edited
    }

    /// Whether a file with these times was edited behind the mount. The service may have changed it again since then.
    pub fn is_edited(&self, inode: u64, mtime_ns: i64, ctime_ns: i64) -> bool {
        let notes = lock(&self.notes);
        notes.last(inode).is_none_or(|it| it.ctime_ns < ctime_ns)
            && self.differs(&notes, inode, mtime_ns)
    }

    /// Whether the service is known to have left another modification time.
    fn differs(&self, notes: &Notes, inode: u64, mtime_ns: i64) -> bool {
        let in_head = || notes.covers_head.then(|| self.head()?.file(inode)).flatten();
        let known = notes.last(inode).map(|it| it.mtime_ns);
        known.or_else(|| Some(in_head()?.1.stamp.mtime_ns)).is_some_and(|it| it != mtime_ns)
    }

    /// Call this after that change, with the new times.
    pub fn after_change(&self, inode: u64, mtime_ns: i64, ctime_ns: i64) {
        let mut notes = lock(&self.notes);
        notes.since_hold.set_times(inode, mtime_ns, ctime_ns);
        // Any change makes all of a smaller file hot, so its mark would prove nothing.
        let is_large = notes.since_hold.get(inode).is_some_and(|file| file.first.size > EXTENT);
        drop(notes);

        if is_large && lock(&self.marks).is_due(inode, ctime_ns) {
            // The notes of an edited file cover all of it, but the guard knows only the writes of the service.
            let is_explained = self.next_change(inode, ctime_ns, 0).is_some()
                && !lock(&self.notes).covers_whole_file(inode);
            lock(&self.marks).update(inode, ctime_ns, is_explained);
        }
    }

    /// A new file may have the inode of a removed one.
    pub fn created(&self, inode: u64) {
        let Notes { inherited, before_hold, since_hold, .. } = &mut *lock(&self.notes);
        [inherited, before_hold, since_hold].into_iter().for_each(|it| it.remove(inode));
        lock(&self.marks).remove(inode);
    }

    /// All changes are held back, for a scan.
    pub fn on_hold(&self) {
        let notes = &mut *lock(&self.notes);
        notes.before_hold.append(std::mem::take(&mut notes.since_hold));
        notes.covers_hold = true;
    }

    /// The committed head is what the folder held at the last hold.
    pub fn on_commit(&self) {
        *lock(&self.head) = None;
        let notes = &mut *lock(&self.notes);
        if notes.covers_hold {
            (notes.inherited, notes.before_hold) = Default::default();
            (notes.covers_head, notes.unsure) = (true, Some(BTreeSet::new()));
        }
    }

    /// The next comparison uses the newest commit.
    pub fn reload(&self) {
        *lock(&self.head) = None;
    }

    /// Compares one chunk of a file with the head, and returns its slot if they differ. `read` is called only if the
    /// content is known. It gives `None` for a bad sector.
    pub fn mismatch<B: AsRef<[u8]>>(
        &self,
        (file, inode): (impl AsFd, u64),
        index: u64,
        read: impl FnOnce() -> Option<B>,
    ) -> Option<Slot> {
        if lock(&self.notes).may_differ(inode, index) {
            return None;
        }
        let head = self.head()?;
        let (number, node) = head.file(inode)?;
        let chunk = Chunk::new(number, &node, index, head.state.chunk(number, index).ok()??);
        if read().is_some_and(|bytes| ChunkId::of(bytes.as_ref()) == chunk.id) {
            return None;
        }
        let now = status_of(file).filter(|it| it.links > 0)?;
        let first = lock(&self.notes).first_status(inode).unwrap_or(now);
        let (is_from_head, notes) = (self.was_in_head(&first)?, lock(&self.notes));
        let is_known = is_from_head || notes.inherits(inode, first.ctime_ns);
        (is_known && !notes.may_differ(inode, index)).then_some(chunk.slot)
    }

    /// The first changed chunks of a file from the index `from` on. The last range ends at `u64::MAX`, and may be empty.
    /// `None` if the notes do not explain the change time.
    pub fn next_change(&self, inode: u64, ctime_ns: i64, from: u64) -> Option<Range<u64>> {
        let first = lock(&self.notes).first_status(inode);
        let is_from_head = first.is_some_and(|it| self.was_in_head(&it).unwrap_or(false));
        let notes = lock(&self.notes);
        let last = notes.last(inode);
        let is_known =
            is_from_head || notes.inherits(inode, first.map_or(ctime_ns, |it| it.ctime_ns));
        (is_known
            && notes.first_status(inode) == first
            && last.is_none_or(|it| ctime_ns <= it.ctime_ns))
        .then(|| notes.next_change(inode, from))
    }

    /// Leaves the notes to the next scan or server. Call it when no change can follow.
    pub fn save(&self) -> io::Result<()> {
        self.on_hold();
        let mut own = lock(&self.notes).before_hold.clone();
        own.retain(|inode, it| {
            it.first.size > 0 && self.next_change(inode, it.ctime_ns, 0).is_some()
        });
        let mut all = lock(&self.notes).inherited.clone();
        all.append(own);
        all.save(&self.guard.join(SAVED))
    }

    fn was_in_head(&self, status: &Status) -> Option<bool> {
        let head = self.head()?;
        let (number, node) = head.file(status.inode)?;
        // While no server runs, an edit can keep size and modification time.
        let is_watched = lock(&self.notes).covers_head && has_content_of(status, &node);
        Some(is_watched || head.inodes.is_unchanged(number, status).ok()?)
    }

    fn head(&self) -> Option<Arc<Head>> {
        let read = || {
            let (trees, record) = read_commit(&self.guard.with_file_name(evict::INDEX)).ok()?;
            let inodes = Inodes::new(&trees, &record.inodes);
            (self.guard.is_dir() && !record.kept.is_empty())
                .then(|| Arc::new(Head { state: record.head, inodes }))
        };
        lock(&self.head).get_or_insert_with(read).clone()
    }
}

impl Head {
    fn file(&self, inode: u64) -> Option<(Number, Node)> {
        let number = self.inodes.number(inode).ok()??;
        Some((number, file(&self.state, number).ok()??))
    }
}

impl Notes {
    /// The status of a file before its first noted change by this server.
    fn first_status(&self, inode: u64) -> Option<Status> {
        self.before_hold.get(inode).or(self.since_hold.get(inode)).map(|it| it.first)
    }

    fn last(&self, inode: u64) -> Option<&Changed> {
        self.since_hold.get(inode).or(self.before_hold.get(inode))
    }

    fn inherits(&self, inode: u64, ctime_ns: i64) -> bool {
        self.inherited.get(inode).is_some_and(|it| it.ends_at(ctime_ns))
    }

    fn covers_whole_file(&self, inode: u64) -> bool {
        let all = [&self.inherited, &self.before_hold, &self.since_hold];
        all.into_iter().filter_map(|changes| changes.get(inode)).any(Changed::is_whole)
    }

    fn next_change(&self, inode: u64, from: u64) -> Range<u64> {
        let all = [&self.inherited, &self.before_hold, &self.since_hold];
        let next = all.into_iter().filter_map(|it| Some(it.get(inode)?.next(from)));
        next.min_by_key(|it| it.start).unwrap_or(u64::MAX..u64::MAX)
    }

    fn may_differ(&self, inode: u64, index: u64) -> bool {
        let extent = Extent { inode, index: index / (EXTENT / CHUNK) };
        self.next_change(inode, index).start == index
            || self.unsure.as_ref().is_none_or(|it| it.contains(&extent))
    }
}

/// Replaces the notes that a power cut has taken: in a marked file, the service has changed at most the hot extents, and
/// what it has added since the last cut.
fn recover_notes(guard: &Path, marks: &Marks) -> Option<Changes> {
    if marks.all().len() == 0 {
        return None;
    }
    let (hot, _) = hot_extents(guard).ok()?.filter(|(_, has_gap)| !has_gap)?;
    let (trees, record) = read_commit(&guard.with_file_name(evict::INDEX)).ok()?;
    let inodes = Inodes::new(&trees, &record.inodes);
    let at_cut = Some(&record.live.at_cut).filter(|it| !it.is_empty()).unwrap_or(&record.head);

    let mut changes = Changes::default();
    for (inode, mark_ns) in marks.all() {
        let Some(number) = inodes.number(inode).ok()? else { continue };
        let size_in = |state| Some(file(state, number).ok()?.map_or(0, |node| node.size));
        let guarded_bytes = size_in(at_cut)?.min(size_in(&record.head)?);
        let extents = hot.range(Extent { inode, index: 0 }..=Extent { inode, index: u64::MAX });
        changes.add_marked(inode, mark_ns, extents.map(|extent| extent.bytes()), guarded_bytes);
        if changes.weight() > WEIGHT_MAX {
            changes.remove(inode);
            break;
        }
    }
    Some(changes)
}

fn has_content_of(status: &Status, node: &Node) -> bool {
    (status.size, status.mtime_ns) == (node.size, node.stamp.mtime_ns)
}

fn status_of(file: impl AsFd) -> Option<Status> {
    Status::of(file).ok()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The file with the notes of ended servers, in the folder of the guard.
pub(crate) const SAVED: &str = "changes";
/// An empty file beside it: a server has overwritten data, and has saved no notes.
pub(crate) const LOST: &str = "lost-changes";
/// The limit of the notes, in chunks: about 5 MB. Beyond it, changed files are not compared until the next scan.
const WEIGHT_MAX: usize = if cfg!(test) { 64 } else { 1 << 18 };
