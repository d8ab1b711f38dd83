//! The receiving end of `cp`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use hedgerow_sys::beneath::Folder;
use hedgerow_sys::database;
use rustix::fs::{AtFlags, utimensat};
use tar::EntryType;

use super::{CopyError, DEPTH_MAX, locate, overwritten, postgres};
use crate::entries::{Entries, Entry};
use crate::unpack::timestamps;

/// The most SQLite files, sidecars and `PG_VERSION` files in one copy.
const DATABASE_FILES_MAX: usize = 1 << 16;
/// The most files that look like encrypted databases and are remembered. The WAL of a further one is refused.
const MAYBE_ENCRYPTED_MAX: usize = 1 << 20;

/// What a stream holds.
#[derive(Clone, Copy, Debug)]
pub enum Shape<'a> {
    /// One file or folder from [`pack`](super::pack). In a folder that exists, it gets this [name](super::name_of).
    One(&'a str),
    /// Any archive. Its entries go into a folder that exists.
    Archive,
}

/// Unpacks a stream to `path`. Without `keeps_owners`, all new entries belong to the user of this process.
///
/// # Errors
/// The files before the failure stay, and each of them is complete.
pub fn unpack(
    root: &Folder,
    path: &str,
    (shape, keeps_owners): (Shape<'_>, bool),
    from: impl Read,
) -> Result<(), CopyError> {
    unpack_saving(root, path, (shape, keeps_owners), from, None)
}

/// As [`unpack`]. With the empty file `saved`, nothing is lost: a file is overwritten only when its content is durable in
/// that tar archive, and the disk of the copy is synced at the end.
///
/// # Errors
/// As for [`unpack`].
pub fn unpack_saving(
    root: &Folder,
    path: &str,
    (shape, keeps_owners): (Shape<'_>, bool),
    from: impl Read,
    saved: Option<File>,
) -> Result<(), CopyError> {
    unpack_into_data(root, path, (shape, keeps_owners), from, saved, (false, false))
}

/// As [`unpack_saving`]. The [databases](database) in the data of a service stay whole. Unless all of the destination
/// `is_data`, that is what is mounted in `root`. PostgreSQL is replaced only if the service `is_stopped`.
///
/// # Errors
/// As for [`unpack`], or [`CopyError::OpenForWriting`], [`CopyError::PartOfDatabase`], or [`CopyError::SidecarAlone`].
pub fn unpack_into_data(
    root: &Folder,
    path: &str,
    (shape, keeps_owners): (Shape<'_>, bool),
    from: impl Read,
    saved: Option<File>,
    (is_data, is_stopped): (bool, bool),
) -> Result<(), CopyError> {
    let mut entries = Entries::new(from);
    let first = entries.next().map_err(CopyError::Archive)?;
    let first = first.ok_or_else(|| CopyError::Archive(io::Error::other("it is empty")))?;
    let (folder, top, label) = destination(root, path, shape, &first)?;
    let stream_top = match shape {
        Shape::One(_) => clean(&first.name)?,
        Shape::Archive => PathBuf::new(),
    };
    let keeps_owners = keeps_owners && rustix::process::geteuid().is_root();
    let image_device = if is_data { None } else { device_of(root) };
    let mut copy = Unpacker {
        folder,
        top,
        stream_top,
        label,
        keeps_owners,
        saved,
        image_device,
        is_stopped,
        database_files: BTreeSet::new(),
        maybe_encrypted: BTreeSet::new(),
        staged: BTreeSet::new(),
        waiting_sidecars: BTreeMap::new(),
        open: Vec::new(),
    };
    if copy.is_data(&copy.folder)
        && let Some(data_folder) = postgres::data_folder_of(root, &copy.label)
    {
        return Err(CopyError::PartOfDatabase(data_folder.into()));
    }
    if matches!(shape, Shape::One(_)) && first.kind != EntryType::Directory {
        copy.refuse_sidecar()?;
    }

    let copied = copy
        .entries(first, &mut entries)
        .and_then(|()| copy.refuse_waiting_sidecars())
        .and_then(|()| copy.replace_staged(entries.has_end_mark()));
    for data_folder in &copy.staged {
        // The next copy removes what stays.
        let _ = copy.folder.remove_tree(data_folder.join(postgres::STAGING));
    }
    for temporary in copy.waiting_sidecars.values() {
        let _ = copy.folder.remove_file(temporary);
    }

    // The files before a failure stay, so they are synced too. A folder may be writable, but not readable.
    let synced = match (&copy.saved, copy.folder.open_itself()) {
        (Some(_), Ok(folder)) => rustix::fs::syncfs(folder),
        _ => Ok(()),
    };
    copied?;
    synced.map_err(|why| CopyError::Io(copy.label, why.into()))
}

/// The destination folder, the name of the copy in that folder, and the folder's path for errors.
fn destination(
    root: &Folder,
    path: &str,
    shape: Shape<'_>,
    first: &Entry,
) -> Result<(Folder, PathBuf, PathBuf), CopyError> {
    let (target, is_folder) = (Path::new(path), first.kind == EntryType::Directory);
    let missing = match (root.folder(target), shape) {
        (Ok(folder), Shape::One(name)) => {
            return Ok((folder, clean(name.as_bytes())?, target.into()));
        }
        (Ok(folder), Shape::Archive) => return Ok((folder, PathBuf::new(), target.into())),
        (Err(error), _) if error.kind() == ErrorKind::NotFound => true,
        (Err(error), _) if error.kind() == ErrorKind::NotADirectory => false,
        (Err(error), _) => return Err(CopyError::at(target)(error)),
    };
    let needs_folder = matches!(shape, Shape::Archive) || path.ends_with("/.");
    match (missing, needs_folder || path.ends_with('/') && !is_folder) {
        (true, true) => return Err(CopyError::Missing(target.into())),
        (false, wanted) if wanted || is_folder => return Err(CopyError::NoFolder(target.into())),
        _ => {}
    }
    let parent = target.parent().unwrap_or(target);
    let (folder, name) = locate(root, target, true).map_err(CopyError::at(parent))?;
    Ok((folder, name.into(), parent.into()))
}

/// The name of an entry without a leading `/` and without `.`. A name with `..` is refused.
fn clean(name: &[u8]) -> Result<PathBuf, CopyError> {
    let name = Path::new(OsStr::from_bytes(name));
    let parts = name.components().filter_map(|part| match part {
        Component::Normal(part) => Some(Ok(part)),
        Component::ParentDir => Some(Err(CopyError::Outside(name.into()))),
        _ => None,
    });
    parts.collect()
}

fn temporary_name() -> OsString {
    let random = data_encoding::HEXLOWER.encode(&hedgerow_sys::random_seed()[..8]);
    format!(".hedgerow-cp-{random}").into()
}

fn hash_of(path: &Path) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(path)
}

fn device_of(folder: &Folder) -> Option<u64> {
    rustix::fs::fstat(folder).ok().map(|status| status.st_dev)
}

struct Unpacker {
    /// The destination folder. No symlink in this folder is followed.
    folder: Folder,
    /// The name of the copy in that folder, and its name in the stream. Either may be empty.
    top: PathBuf,
    stream_top: PathBuf,
    label: PathBuf,
    keeps_owners: bool,
    /// The archive for the files that are overwritten.
    saved: Option<File>,
    /// The files on this device are no data.
    image_device: Option<u64>,
    is_stopped: bool,
    /// The SQLite files, sidecars and `PG_VERSION` files that this copy has written. They are no signs of an old database.
    database_files: BTreeSet<PathBuf>,
    /// The files of this copy that look like encrypted databases, by the hash of their path. Many other files look so, too.
    maybe_encrypted: BTreeSet<u64>,
    /// The data folders of PostgreSQL for which this copy collects files.
    staged: BTreeSet<PathBuf>,
    /// The sidecars whose database has not arrived yet, and their temporary paths.
    waiting_sidecars: BTreeMap<PathBuf, PathBuf>,
    /// The ancestor folders of the last entry. Each gets its mode and time when its content is complete.
    open: Vec<(PathBuf, u32, (i64, u32))>,
}

impl Unpacker {
    /// The path in `folder` for a name in the stream.
    fn local_path(&self, name: &[u8]) -> Result<PathBuf, CopyError> {
        let name = clean(name)?;
        match name.strip_prefix(&self.stream_top) {
            Ok(inside) if inside.components().count() <= DEPTH_MAX => {
                Ok(self.top.components().chain(inside.components()).collect())
            }
            _ => Err(CopyError::Outside(name)),
        }
    }

    fn entries(&mut self, first: Entry, entries: &mut Entries<impl Read>) -> Result<(), CopyError> {
        let mut next = Some(first);
        while let Some(entry) = next {
            let path = self.local_path(&entry.name)?;
            let staged = self.stage(&path)?;
            self.entry(staged.as_ref().unwrap_or(&path), &entry, entries)?;
            if let Some(staged) = staged.filter(|_| !self.keeps_owners) {
                self.adopt_owner(&staged);
            }
            next = entries.next().map_err(CopyError::Archive)?;
        }
        self.close_folders(Path::new(""))
    }

    /// Where a file waits until the end of the stream, if it belongs to a PostgreSQL database that was there before.
    fn stage(&mut self, path: &Path) -> Result<Option<PathBuf>, CopyError> {
        let is_old = |folder: &&Path| {
            !self.database_files.contains(&folder.join(postgres::VERSION))
                && self.folder.folder(folder).is_ok_and(|folder| self.is_data(&folder))
        };
        let Some(data_folder) = postgres::data_folder_of(&self.folder, path).filter(is_old) else {
            return Ok(None);
        };
        // An idle server may have none of its files open.
        if !self.is_stopped {
            return Err(CopyError::OpenForWriting(self.label.join(data_folder)));
        }

        let staging = data_folder.join(postgres::STAGING);
        if self.staged.insert(data_folder.to_owned()) {
            self.folder.remove_tree(&staging).map_err(CopyError::at(&self.label.join(&staging)))?;
        }
        Ok(path.strip_prefix(data_folder).ok().map(|inside| staging.join(inside)))
    }

    /// Gives a staged file to the owner of its data folder, or the server could not read it. Only root can and must.
    fn adopt_owner(&self, staged: &Path) {
        let data_folder = staged.ancestors().find(|folder| self.staged.contains(*folder));
        if let Some(status) = data_folder.and_then(|folder| self.folder.status(folder).ok()) {
            let _ = self.folder.set_owner(staged, Some(status.uid), Some(status.gid));
        }
    }

    fn replace_staged(&self, is_stream_complete: bool) -> Result<(), CopyError> {
        let Some(archive) = &self.saved else { return Ok(()) };
        for path in &self.staged {
            let label = self.label.join(path);
            let folder = self.folder.folder(path).map_err(CopyError::at(&label))?;
            if !is_stream_complete || !postgres::is_complete(&folder) {
                return Err(CopyError::PartOfDatabase(label));
            }
            postgres::replace(&folder, archive, path).map_err(CopyError::at(&label))?;
        }
        Ok(())
    }

    fn entry(
        &mut self,
        path: &Path,
        entry: &Entry,
        content: &mut impl Read,
    ) -> Result<(), CopyError> {
        let (label, is_folder) = (self.label.join(path), entry.kind == EntryType::Directory);
        let failed = CopyError::at(&label);
        self.close_folders(path)?;
        let Some((parent, name)) = path.parent().zip(path.file_name()) else {
            // The destination itself stays as it is.
            return if is_folder { Ok(()) } else { Err(CopyError::IsFolder(label.clone())) };
        };
        let folder = self.folder.make_folders(parent, 0o755).map_err(&failed)?;
        let existing = folder.status(name).ok().map(|it| it.is_folder());
        match (existing, is_folder) {
            (Some(true), false) => Err(CopyError::IsFolder(label.clone())),
            (Some(false), true) => Err(CopyError::NoFolder(label.clone())),
            // An existing folder keeps its owner and mode. A database does not start if these change.
            (Some(true), true) if !self.keeps_owners => Ok(()),
            (_, true) => {
                if existing.is_none() {
                    folder.create_folder(name, 0o700).map_err(&failed)?;
                }
                self.set_owner(&folder, name, entry).map_err(&failed)?;
                self.open.push((path.to_owned(), self.mode(entry), entry.time));
                Ok(())
            }
            (_, false) => {
                self.check_writers(&folder, path).map_err(&failed)?;
                let original = self.original(entry)?;
                if self.is_data(&folder) && self.belongs_to_old_database(path) {
                    return self.hold_sidecar((&folder, path), (entry, original), content);
                }

                let new = (entry, original, existing.is_some());
                self.replace((&folder, name, path), new, content).map_err(&failed)?;
                self.note_database_file(&folder, path)?;
                self.release_sidecars(path).map_err(&failed)
            }
        }
    }

    /// The target of a hard link.
    fn original(&mut self, entry: &Entry) -> Result<Option<PathBuf>, CopyError> {
        if entry.kind != EntryType::Link {
            return Ok(None);
        }
        let path = self.local_path(&entry.link)?;
        let waiting = self.waiting_sidecars.get(&path).cloned();
        Ok(self.stage(&path)?.or(waiting).or(Some(path)))
    }

    fn is_data(&self, folder: &Folder) -> bool {
        self.saved.is_some() && device_of(folder) != self.image_device
    }

    /// Fails if a program writes into this file of `folder`, or into its database.
    fn check_writers(&self, folder: &Folder, path: &Path) -> io::Result<()> {
        let has_writer = |path| self.folder.file(path).is_ok_and(database::has_writer);
        if self.is_data(folder)
            && (has_writer(path) || database::of_sidecar(path).is_some_and(has_writer))
        {
            return Err(ErrorKind::ExecutableFileBusy.into());
        }
        Ok(())
    }

    /// Fails if the only file of this copy would become the sidecar of a database that is there.
    fn refuse_sidecar(&self) -> Result<(), CopyError> {
        let is_database = |path: &&Path| {
            self.folder.file(path).is_ok_and(|file| database::may_have_sidecars(path, file))
        };
        match database::of_sidecar(&self.top).filter(is_database) {
            Some(database) if self.is_data(&self.folder) => {
                Err(CopyError::SidecarAlone(self.label.join(database)))
            }
            _ => Ok(()),
        }
    }

    /// Whether this is the path of a sidecar of an SQLite file that this copy has not written.
    fn belongs_to_old_database(&self, path: &Path) -> bool {
        database::of_sidecar(path).is_some_and(|database| {
            !self.database_files.contains(database)
                && self.may_be_sqlite(database)
                && !self.maybe_encrypted.contains(&hash_of(database))
        })
    }

    fn may_be_sqlite(&self, path: &Path) -> bool {
        self.folder.file(path).is_ok_and(|file| database::may_be_sqlite(path, file))
    }

    /// Stores a sidecar under a temporary name until its database arrives. It would corrupt the old database.
    fn hold_sidecar(
        &mut self,
        (folder, path): (&Folder, &Path),
        (entry, original): (&Entry, Option<PathBuf>),
        content: &mut impl Read,
    ) -> Result<(), CopyError> {
        let name = temporary_name();
        let temporary = path.with_file_name(&name);
        self.replace((folder, &name, &temporary), (entry, original, false), content)
            .map_err(CopyError::at(&self.label.join(path)))?;

        if let Some(repeated) = self.waiting_sidecars.insert(path.to_owned(), temporary) {
            let _ = self.folder.remove_file(repeated);
        }
        self.check_database_files()
    }

    /// Fails if the stream has ended without the database of a sidecar.
    fn refuse_waiting_sidecars(&self) -> Result<(), CopyError> {
        match self.waiting_sidecars.keys().find_map(|sidecar| database::of_sidecar(sidecar)) {
            Some(database) => Err(CopyError::SidecarAlone(self.label.join(database))),
            None => Ok(()),
        }
    }

    /// Gives the waiting sidecars of a database their names. Call it when that database is in place.
    fn release_sidecars(&mut self, database: &Path) -> io::Result<()> {
        for sidecar in database::sidecars(database) {
            if let Some(temporary) = self.waiting_sidecars.remove(&sidecar) {
                self.folder.rename(temporary, &self.folder, &sidecar)?;
                self.database_files.insert(sidecar);
            }
        }
        Ok(())
    }

    fn note_database_file(&mut self, folder: &Folder, path: &Path) -> Result<(), CopyError> {
        let may_be_sqlite = self.is_data(folder) && self.may_be_sqlite(path);
        let is_sign = database::of_sidecar(path).is_some()
            || path.ends_with(postgres::VERSION)
            || may_be_sqlite && self.folder.file(path).is_ok_and(database::is_sqlite);

        if is_sign {
            self.database_files.insert(path.to_owned());
        } else if may_be_sqlite && self.maybe_encrypted.len() < MAYBE_ENCRYPTED_MAX {
            self.maybe_encrypted.insert(hash_of(path));
        }
        self.check_database_files()
    }

    fn check_database_files(&self) -> Result<(), CopyError> {
        if self.database_files.len() + self.waiting_sidecars.len() > DATABASE_FILES_MAX {
            let why = format!(
                "it has more than {DATABASE_FILES_MAX} files of databases: copy it in parts"
            );
            return Err(CopyError::Archive(io::Error::other(why)));
        }
        Ok(())
    }

    /// Saves the file that `new` is about to replace. Its sidecars go with it, or SQLite would apply them to the new one.
    fn set_aside(
        &self,
        archive: &File,
        (folder, name, path): (&Folder, &OsStr, &Path),
        (new, replaces): (&OsStr, bool),
    ) -> io::Result<()> {
        // A removed database may have left its WAL behind.
        let is_database = folder.file(new).is_ok_and(database::is_sqlite)
            || folder.file(name).is_ok_and(|old| database::may_have_sidecars(path, old));
        let sidecars =
            if is_database && self.is_data(folder) { self.old_sidecars(path) } else { Vec::new() };

        let old_files = || sidecars.iter().map(PathBuf::as_path).chain(replaces.then_some(path));
        if replaces && sidecars.is_empty() {
            overwritten::save(archive, folder, (name, new), path)?;
        } else {
            old_files().try_for_each(|file| {
                overwritten::save_always(archive, &self.folder, file.as_os_str(), file)
            })?;
        }

        // A program may have opened them during the copy.
        old_files().try_for_each(|file| self.check_writers(folder, file))?;
        sidecars.iter().try_for_each(|sidecar| self.folder.remove_file(sidecar))
    }

    /// Without an archive, the old sidecars of a new database stay under names that SQLite ignores.
    fn rename_old_sidecars(&self, path: &Path) -> io::Result<()> {
        self.old_sidecars(path).iter().try_for_each(|sidecar| {
            let mut renamed = sidecar.clone().into_os_string();
            renamed.push(".old");
            self.folder.rename(sidecar, &self.folder, renamed)
        })
    }

    /// The sidecars of this file that were there before the copy.
    fn old_sidecars(&self, path: &Path) -> Vec<PathBuf> {
        let is_old = |sidecar: &PathBuf| {
            !self.database_files.contains(sidecar)
                && self.folder.status(sidecar).is_ok_and(|status| status.is_file())
        };
        database::sidecars(path).into_iter().filter(is_old).collect()
    }

    /// Creates a file or link under a temporary name, and then renames it. `original` is the target of a hard link.
    fn replace(
        &self,
        (folder, name, path): (&Folder, &OsStr, &Path),
        (entry, original, replaces): (&Entry, Option<PathBuf>, bool),
        content: &mut impl Read,
    ) -> io::Result<()> {
        let new = temporary_name();
        let made = match (entry.kind, original) {
            (_, Some(original)) => self.folder.hard_link(original, folder, &new),
            (EntryType::Symlink, _) => {
                let made = folder.symlink(OsStr::from_bytes(&entry.link), &new);
                made.and_then(|()| self.set_owner(folder, &new, entry))
            }
            (EntryType::Regular | EntryType::Continuous, _) => {
                self.write(folder, &new, (entry, replaces), content)
            }
            (EntryType::Char | EntryType::Block | EntryType::Fifo, _) => return Ok(()),
            _ => return Err(io::Error::other("the archive has it in a format that is not known")),
        };
        let saved = made.and_then(|()| match &self.saved {
            Some(archive) => self.set_aside(archive, (folder, name, path), (&new, replaces)),
            None if folder.file(&new).is_ok_and(database::is_sqlite) => {
                self.rename_old_sidecars(path)
            }
            None => Ok(()),
        });
        let renamed = saved.and_then(|()| folder.rename(&new, folder, name));
        // A rename leaves both names if they are hard links to one file.
        if renamed.is_err() || entry.kind == EntryType::Link {
            let _ = folder.remove_file(&new);
        }
        renamed
    }

    fn write(
        &self,
        folder: &Folder,
        name: &OsStr,
        (entry, replaces): (&Entry, bool),
        content: &mut impl Read,
    ) -> io::Result<()> {
        let mut file = folder.create(name, 0o600)?;
        io::copy(content, &mut file)?;
        if self.keeps_owners {
            std::os::unix::fs::fchown(&file, Some(entry.owner), Some(entry.group))?;
        }
        // Some file systems have no modes.
        let _ = rustix::fs::fchmod(&file, rustix::fs::Mode::from_raw_mode(self.mode(entry)));
        rustix::fs::futimens(&file, &timestamps(entry.time))?;
        // A power cut must not lose both the old content and the new content.
        if replaces { file.sync_all() } else { Ok(()) }
    }

    /// Sets the mode and time of the open folders that do not contain `next`.
    fn close_folders(&mut self, next: &Path) -> Result<(), CopyError> {
        let holds = |folder: &Path| next.starts_with(folder) && next != folder;
        while let Some((path, mode, time)) = self.open.pop_if(|(it, ..)| !holds(it)) {
            let _ = self.folder.set_mode(&path, mode);
            let set = self.folder.at(&path, |folder, name| {
                utimensat(folder, name, &timestamps(time), AtFlags::SYMLINK_NOFOLLOW)
            });
            set.map_err(CopyError::at(&self.label.join(path)))?;
        }
        Ok(())
    }

    fn set_owner(&self, folder: &Folder, name: &OsStr, entry: &Entry) -> io::Result<()> {
        match self.keeps_owners {
            true => folder.set_owner(name, Some(entry.owner), Some(entry.group)),
            false => Ok(()),
        }
    }

    /// Drops the setuid and setgid bits if the owner changes, because these bits would grant the rights of the new
    /// owner.
    fn mode(&self, entry: &Entry) -> u32 {
        entry.mode & if self.keeps_owners { 0o7777 } else { 0o1777 }
    }
}
