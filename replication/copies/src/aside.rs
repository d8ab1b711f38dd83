//! Data that no service uses any more. Hedgerow never deletes it by itself: it keeps it here until an operator prunes it.
//!
//! ```text
//! set-aside/SERVICE.DATE/.note.json   the service, the time, the reason, and where the data is
//! set-aside/SERVICE.DATE/NAME         the data, under the name that it had
//! ```
//!
//! Data is renamed if that is possible. So data on another disk stays on that disk, and only its note is here. The note is
//! written first: a crash may leave a note without data, but never data without a note.
//!
//! All code that removes or replaces the data of a service goes through here first. `tests/removals.rs` lists the other
//! removals.

#![warn(clippy::disallowed_methods)]

mod legacy;
pub mod walk;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::words::plain::date;
use hedgerow_sys::beneath::{Folder, Resolution, Status};
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::layout::{SERVICES, SET_ASIDE};
use hedgerow_sys::places;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::folder::EpochMarker;
use crate::disk::LOST_AND_FOUND;

/// The file name of a note, which holds the metadata of an entry.
const NOTE: &str = ".note.json";
/// No valid note is longer.
const NOTE_BYTES_MAX: u64 = 16 << 10;
/// The name of a copy that is not complete yet.
const PART: &str = ".part";
/// The name of data that had none of its own.
const FILES: &str = "files";
const PRIVATE: u32 = 0o700;

/// The data of one service that is set aside on this board.
#[derive(Clone, Debug)]
pub struct Aside {
    home: PathBuf,
    service: String,
}

/// Why data was set aside.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Why {
    /// A code for programs, kebab-case.
    pub reason: String,
    /// What the data is, for people.
    pub about: String,
    /// Names the order that gets the data back if it runs again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub belongs_to: Option<String>,
    /// Which state of the service the data is, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// The kept state that has the data, if a copy did not fit. The entry then has no files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_state: Option<CheckpointId>,
}

/// One piece of data that is set aside.
#[derive(Debug)]
pub struct Entry {
    /// The name of the folder with its note.
    pub id: String,
    pub note: Note,
    folder: PathBuf,
}

/// What is known about an entry.
#[derive(Debug, Serialize, Deserialize)]
pub struct Note {
    pub service: String,
    /// Unix seconds.
    pub at: u64,
    #[serde(flatten)]
    pub why: Why,
    /// The name of the data.
    name: String,
    /// The folder that holds the data, without links. None: the data is beside the note.
    outside: Option<PathBuf>,
    /// The [file system id](disk_of) of that folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    disk: Option<u64>,
}

/// An entry that is being made. It is not listed meanwhile, and it is removed unless it is [kept](Self::keep).
struct Draft {
    entry: Entry,
    folder: Folder,
    is_kept: bool,
    lock: File,
}

impl Why {
    pub fn new(reason: &str, about: impl Into<String>) -> Self {
        let (reason, about) = (reason.to_owned(), about.into());
        Self { reason, about, belongs_to: None, origin: None, kept_state: None }
    }
}

impl Aside {
    /// For the service with this folder, `HOME/services/NAME`.
    pub fn of(service: &Path) -> Self {
        let home = service.ancestors().nth(2).unwrap_or(service).to_owned();
        Self { home, service: service.file_name().unwrap_or_default().display().to_string() }
    }

    /// The entries of this service, oldest first.
    pub fn entries(&self) -> Vec<Entry> {
        // A service on the first disk must not wait for a further one.
        let mut data_folders = vec![self.home.clone(), places::home_of(&self.home).to_owned()];
        data_folders.dedup();
        let mut all = entries_in(&data_folders);
        all.retain(|entry| entry.note.service == self.service);
        all
    }

    /// The states that stand for entries, see [`Why::kept_state`].
    pub fn kept_states(&self) -> Vec<CheckpointId> {
        self.entries().into_iter().filter_map(|entry| entry.note.why.kept_state).collect()
    }

    /// The folders of those entries. They have only a note.
    pub(crate) fn notes_of_kept_states(&self) -> Vec<PathBuf> {
        let entries = self.entries().into_iter();
        entries.filter(|it| it.note.why.kept_state.is_some()).map(|it| it.folder).collect()
    }

    /// Moves `path` out of `from`. If it is on another disk, it goes to the folder that `holder` gives. If that fails too,
    /// it is copied.
    pub fn take(
        &self,
        (from, path): (&Folder, &Path),
        holder: impl FnOnce() -> io::Result<Folder>,
        why: Why,
    ) -> io::Result<()> {
        let name = path.file_name().ok_or(ErrorKind::InvalidInput)?;
        let from = &from.folder(path.parent().unwrap_or(path))?;
        let plain = name.to_str().map(|name| name.trim_start_matches('.'));
        let plain = plain.filter(|name| !name.is_empty()).unwrap_or(FILES);
        let mut draft = self.draft(plain, why)?;
        if from.rename(name, &draft.folder, plain).is_ok() {
            return draft.keep().sync().and_then(|()| from.sync());
        }
        if let Ok(holder) = holder()
            && let Ok(there) = draft.point_to(&holder)
            && from.rename(name, &holder, there).is_ok()
        {
            draft.keep();
            return holder.sync().and_then(|()| from.sync());
        }
        draft.name(plain, None)?;
        copy(from, &[name.to_owned()], &draft.folder.make_folders(PART, PRIVATE)?)?;
        draft.folder.rename(Path::new(PART).join(name), &draft.folder, plain)?;
        draft.folder.remove_tree(PART)?;
        draft.keep().sync()?;
        from.remove_tree(name).and_then(|()| from.sync())
    }

    /// Empties a folder that must stay itself, such as a mount point.
    pub(crate) fn take_content(&self, from: &Folder, why: Why) -> io::Result<()> {
        let mut names = from.list()?.collect::<io::Result<Vec<_>>>()?;
        names.retain(|name| name != LOST_AND_FOUND);
        let mut draft = self.draft(FILES, why)?;
        // A new `lost+found` would break programs that require an empty folder.
        let on_its_disk = from.folder(LOST_AND_FOUND).and_then(|holder| {
            let there = draft.point_to(&holder)?;
            holder.make_folders(there, PRIVATE)
        });
        if let Ok(into) = on_its_disk {
            draft.keep();
            names.iter().try_for_each(|name| from.rename(name, &into, name))?;
            return into.sync().and_then(|()| from.sync());
        }
        draft.name(FILES, None)?;
        copy(from, &names, &draft.folder.make_folders(PART, PRIVATE)?)?;
        draft.folder.rename(PART, &draft.folder, FILES)?;
        draft.keep().sync()?;
        names.iter().try_for_each(|name| from.remove_tree(name))?;
        from.sync()
    }

    /// Makes an entry with the data that `write` puts at the path that it gets. `write` makes it durable.
    pub fn write<E: From<io::Error>>(
        &self,
        name: &str,
        why: Why,
        write: impl FnOnce(&Path) -> Result<(), E>,
    ) -> Result<(), E> {
        let name = name.trim_start_matches('.');
        let name = if name.is_empty() { FILES } else { name };
        let mut draft = self.draft(name, why)?;
        write(&draft.entry.path())?;
        Ok(draft.keep().sync()?)
    }

    /// Copies some files of `from`, with the folders above them. The files of one folder should follow each other.
    pub(crate) fn copy_files(&self, from: &Folder, paths: &[PathBuf], why: Why) -> io::Result<()> {
        self.write(FILES, why, |to| {
            let top = Folder::open(to.parent().unwrap_or(to))?.make_folders(FILES, PRIVATE)?;
            paths.chunk_by(|a, b| a.parent() == b.parent()).try_for_each(|paths| {
                let above = paths[0].parent().unwrap_or(Path::new(""));
                let names = paths.iter().filter_map(|it| it.file_name().map(OsStr::to_owned));
                copy(&from.folder(above)?, &Vec::from_iter(names), &top.make_folders(above, 0o755)?)
            })
        })
    }

    /// Makes an entry with a file that another process fills and syncs. `hand_over` gets the open file. Blocks until that
    /// is closed everywhere, and returns its path. A file that has stayed empty leaves no entry.
    pub fn collect(
        &self,
        name: &str,
        why: Why,
        hand_over: impl FnOnce(File),
    ) -> io::Result<Option<PathBuf>> {
        let mut draft = self.draft(name, why)?;
        let (theirs, ours) = (draft.folder.create(name, 0o600)?, draft.folder.file(name)?);
        flock(&theirs, FlockOperation::LockExclusive)?;
        draft.folder.sync()?;
        hand_over(theirs);
        let closed = rustix::io::retry_on_intr(|| flock(&ours, FlockOperation::LockShared));
        if closed.is_ok() && ours.metadata().is_ok_and(|it| it.len() == 0) {
            return Ok(None);
        }
        draft.keep();
        Ok(Some(draft.entry.path()))
    }

    /// Moves the data of entries out of `holder`, into the folders of their notes. Then `holder` can be removed.
    pub(crate) fn move_out_of(&self, holder: &Folder) -> io::Result<()> {
        let location = path_of(holder)?;
        for mut entry in self.entries() {
            let name = entry.note.name.clone();
            if entry.note.outside.as_ref() != Some(&location) || !holder.has(&name) {
                continue;
            }
            let folder = Folder::open(&entry.folder)?;
            folder.remove_tree(FILES)?;
            let copied = copy(holder, &[name.clone().into()], &folder.make_folders(PART, PRIVATE)?)
                .and_then(|()| folder.rename(Path::new(PART).join(&name), &folder, FILES));
            folder.remove_tree(PART)?;
            copied?;
            (entry.note.name, entry.note.outside, entry.note.disk) = (FILES.to_owned(), None, None);
            entry.save(&folder)?;
            holder.remove_tree(&name)?;
        }
        Ok(())
    }

    fn draft(&self, name: &str, why: Why) -> io::Result<Draft> {
        self.draft_at(unix_now(), name, why)
    }

    fn draft_at(&self, at: u64, name: &str, why: Why) -> io::Result<Draft> {
        let home = Folder::open(&self.home)?;
        if !home.has(SET_ASIDE) {
            home.make_folders(SET_ASIDE, PRIVATE).and_then(|_| home.sync())?;
        }
        let all = Folder::open(self.home.join(SET_ASIDE))?;
        let first = format!("{}.{}{:02}", self.service, date(at), at % 60);
        let first = first.replace(' ', "_").replace(':', "");
        let (mut id, mut count) = (first.clone(), 1);
        while let Err(error) = all.create_folder(&id, PRIVATE) {
            if error.kind() != ErrorKind::AlreadyExists {
                return Err(error);
            }
            count += 1;
            id = format!("{first}.{count}");
        }
        let folder = all.folder(&id)?;
        let lock = folder.open_itself()?;
        flock(&lock, FlockOperation::LockExclusive)?;
        let note = Note {
            service: self.service.clone(),
            at,
            why,
            name: String::new(),
            outside: None,
            disk: None,
        };
        let entry = Entry { folder: self.home.join(SET_ASIDE).join(&id), id, note };
        let mut draft = Draft { entry, folder, is_kept: false, lock };
        draft.name(name, None)?;
        all.sync().map(|()| draft)
    }
}

impl Draft {
    /// Records where the data is about to be.
    fn name(&mut self, name: &str, outside: Option<&Folder>) -> io::Result<()> {
        let note = &mut self.entry.note;
        (note.name, note.outside) = (name.to_owned(), outside.map(path_of).transpose()?);
        note.disk = outside.map(disk_of).transpose()?;
        self.entry.save(&self.folder)
    }

    /// Records that the data is about to be in `holder`, and returns its name there.
    fn point_to(&mut self, holder: &Folder) -> io::Result<String> {
        let name = format!("{SET_ASIDE}.{}", self.entry.id);
        self.name(&name, Some(holder)).map(|()| name)
    }

    fn keep(&mut self) -> &Folder {
        self.is_kept = true;
        let (Note { service, why, .. }, path) = (&self.entry.note, self.entry.path());
        tracing::warn!("service {service}: set aside as {}: {}", path.display(), why.about);
        &self.folder
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_kept {
            // If the removal fails, the entry is listed, and can be pruned.
            let _ = self.entry.remove_note();
        }
        // Closing is not enough: a child process has a copy of the descriptor until its program starts.
        let _ = flock(&self.lock, FlockOperation::Unlock);
    }
}

impl Entry {
    /// Where the data is.
    pub fn path(&self) -> PathBuf {
        self.note.outside.as_ref().unwrap_or(&self.folder).join(&self.note.name)
    }

    /// Opens the data, if it is a folder.
    pub(crate) fn open(&self) -> io::Result<Folder> {
        self.holder()?.folder(&self.note.name)
    }

    /// The size of its files, as far as they can be read.
    pub fn bytes(&self) -> u64 {
        self.holder().map_or(0, |holder| walk::bytes(&holder, Path::new(&self.note.name)))
    }

    /// Whether an operator has made it the state of a service again, with a link.
    pub fn is_in_use(&self) -> bool {
        let home = self.folder.ancestors().nth(2).unwrap_or(&self.folder);
        touches_state(home, &self.path()) || touches_state(home, &self.folder)
    }

    /// Deletes the data, and then its note. It fails while the data is in use, or its disk is missing.
    pub fn remove(&self) -> io::Result<()> {
        if self.is_in_use() {
            return Err(io::Error::new(ErrorKind::ResourceBusy, "a service has its data there"));
        }
        let holder = self.holder()?;
        if let Some(disk) = self.note.disk
            && !holder.has(&self.note.name)
            && disk_of(&holder)? != disk
        {
            let note = self.folder.display();
            return Err(io::Error::other(format!(
                "its disk is not mounted (if the data is gone permanently, remove {note})"
            )));
        }
        holder.remove_tree(&self.note.name)?;
        self.remove_note()
    }

    /// Removes an entry whose files all have other names. It first becomes `trash` in `into`, so that a crash leaves no
    /// part of it that looks complete.
    pub(crate) fn remove_through(&self, into: &Folder, trash: &str) -> io::Result<()> {
        let holder = self.holder()?;
        into.remove_tree(trash)?;
        if holder.has(&self.note.name) {
            holder.rename(&self.note.name, into, trash)?;
            holder.sync()?;
        }
        self.remove_note().and_then(|()| into.remove_tree(trash))
    }

    /// Moves the data to the unused name `name` in `into`, and removes the entry.
    pub fn put_back(&self, into: &Folder, name: &str) -> io::Result<()> {
        let (holder, own) = (self.holder()?, &self.note.name);
        if holder.rename(own, into, name).is_err() {
            into.remove_tree(PART)?;
            copy(&holder, &[own.into()], &into.make_folders(PART, PRIVATE)?)?;
            // If `into` is the mount of a file server, the copy has only reached that server, which writes to this disk.
            rustix::fs::syncfs(holder.open_itself()?)?;
            into.rename(Path::new(PART).join(own), into, name)?;
            into.remove_tree(PART)?;
        }
        into.sync().and_then(|()| self.remove())
    }

    fn remove_note(&self) -> io::Result<()> {
        Folder::open(self.folder.parent().unwrap_or(&self.folder))?.remove_tree(&self.id)
    }

    fn holder(&self) -> io::Result<Folder> {
        match &self.note.outside {
            // A service may have put a link in the path.
            Some(path) => Folder::open("/")?.folder(path.strip_prefix("/").unwrap_or(path)),
            None => Folder::open(&self.folder),
        }
    }

    fn save(&self, folder: &Folder) -> io::Result<()> {
        folder.replace(NOTE, &serde_json::to_vec_pretty(&self.note)?, 0o600)
    }
}

/// Everything that is set aside on the board with this data folder, oldest first.
pub fn entries(home: &Path) -> Vec<Entry> {
    entries_in(&places::data_folders(home))
}

fn entries_in(data_folders: &[PathBuf]) -> Vec<Entry> {
    let mut found = Vec::from_iter(data_folders.iter().flat_map(|it| read_entries(it)));
    found.sort_by(|one, two| (one.note.at, &one.id).cmp(&(two.note.at, &two.id)));
    found
}

fn read_entries(home: &Path) -> Vec<Entry> {
    let location = home.join(SET_ASIDE);
    let Ok(all) = Folder::open(&location) else { return Vec::new() };
    let read = |id: OsString| {
        let (folder, id) = (all.folder(&id).ok()?, id.into_string().ok()?);
        let note = serde_json::from_slice(&folder.read(NOTE, NOTE_BYTES_MAX).ok()?).ok()?;
        flock(folder.open_itself().ok()?, FlockOperation::NonBlockingLockShared).ok()?;
        Some(Entry { folder: location.join(&id), id, note })
    };
    all.list().into_iter().flatten().flatten().filter_map(read).collect()
}

/// Whether `path` is the real state folder of a service, contains it, or is inside it. `lost+found` is not part of a
/// state.
fn touches_state(home: &Path, path: &Path) -> bool {
    let real = |path: &Path| {
        Resolution::of(path).map_or_else(|_| path.to_owned(), |resolved| resolved.real)
    };
    let (services, path) = (home.join(SERVICES), real(path));
    let names = Folder::open(&services).and_then(|all| all.list());
    names.into_iter().flatten().flatten().any(|name| {
        let service = services.join(name);
        let Ok(Some(mark)) = EpochMarker::read(&service) else { return false };
        let state = real(&service.join(mark.state));
        state.starts_with(&path)
            || path.strip_prefix(&state).is_ok_and(|below| !below.starts_with(LOST_AND_FOUND))
    })
}

/// An id of the file system of a folder. The fsid survives a reboot, but some file systems have only a device number.
fn disk_of(folder: &Folder) -> io::Result<u64> {
    match rustix::fs::fstatvfs(folder.open_itself()?)?.f_fsid {
        0 => Ok(Status::of(folder)?.device),
        id => Ok(id),
    }
}

/// The current path of a folder, without links.
fn path_of(folder: &Folder) -> io::Result<PathBuf> {
    #[expect(clippy::disallowed_methods, reason = "the path names a descriptor of this process")]
    std::fs::read_link(folder.proc_path())
}

/// Copies these names with all their attributes, durably. No program may change them meanwhile.
pub(crate) fn copy(from: &Folder, names: &[OsString], into: &Folder) -> io::Result<()> {
    const NAMES_AT_ONCE: usize = 256;
    let (source, target) = (path_of(from)?, path_of(into)?);
    for names in names.chunks(NAMES_AT_ONCE) {
        cp("-a", names.iter().map(|name| source.join::<&OsStr>(name)), &target)?;
    }
    Ok(rustix::fs::syncfs(into.open_itself()?)?)
}

/// As [`copy`], for paths below `from`. They keep their parents, and the hard links between them.
pub(crate) fn copy_with_parents(from: &Folder, paths: &[PathBuf], into: &Folder) -> io::Result<()> {
    let mut cp = Command::new("cp");
    cp.current_dir(path_of(from)?).args(["-a", "--parents", "--"]).args(paths).arg(path_of(into)?);
    run_cp(cp)?;
    Ok(rustix::fs::syncfs(into.open_itself()?)?)
}

/// Replaces `name` in `into` with a tree of hard links to all files in `from`, durably.
pub(crate) fn link_tree(from: &Folder, into: &Folder, name: &str) -> io::Result<()> {
    into.remove_tree(name)?;
    cp("-al", [path_of(from)?], &path_of(into)?.join(name))?;
    Ok(rustix::fs::syncfs(into.open_itself()?)?)
}

fn cp(options: &str, from: impl IntoIterator<Item = PathBuf>, to: &Path) -> io::Result<()> {
    let mut cp = Command::new("cp");
    cp.args([options, "--"]).args(from).arg(to);
    run_cp(cp)
}

fn run_cp(mut cp: Command) -> io::Result<()> {
    let done = cp.stdin(Stdio::null()).output()?;
    if done.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&done.stderr);
    Err(io::Error::other(stderr.lines().next().unwrap_or("cp failed").to_owned()))
}

/// The reason in the note of the data of a removed service.
pub(crate) const REMOVED_REASON: &str = "removed";
/// The reason in the note of a store. That note has an origin if the newest state could not be unpacked.
pub(crate) const STORE_REASON: &str = "states";

/// Which data of its service an entry has. Epochs also rise from one service of a name to the next, so no clock is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Origin {
    pub epoch: u64,
    /// The number of the state, if the data is a copy. None: it is the folder in which the service ran.
    pub copy: Option<u64>,
    /// Whether the board has lost power since the service ran in that folder.
    pub lost_power: bool,
    /// Whether that run had `commit = "standby"`, and left its folder unsynced. None: that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_unsynced: Option<bool>,
}

impl Why {
    /// For the folder in which a removed service ran.
    pub(crate) fn removed_folder(
        mark: &EpochMarker,
        is_unsynced: Option<bool>,
        about: impl Into<String>,
    ) -> Self {
        let origin =
            Origin { epoch: mark.epoch.0, copy: None, lost_power: mark.lost_power(), is_unsynced };
        Self { origin: Some(origin), ..Self::new(REMOVED_REASON, about) }
    }
}

impl Origin {
    pub(crate) fn of_copy(id: CheckpointId) -> Self {
        Self { epoch: id.epoch.0, copy: Some(id.seq), ..Self::default() }
    }
}

/// Sets a folder aside. A folder on another disk is only renamed within its parent.
pub(crate) fn take_folder(aside: &Aside, folder: &Path, why: Why) -> io::Result<()> {
    let (parent, name) = (open_parent(folder)?, folder.file_name().unwrap_or_default());
    aside.take((&parent, Path::new(name)), || parent.try_clone(), why)
}

pub(crate) fn open_parent(folder: &Path) -> io::Result<Folder> {
    Folder::open(folder.parent().unwrap_or(folder))
}
