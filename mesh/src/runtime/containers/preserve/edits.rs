//! Applies the [edits](crate::remote::edits) of an order to a volume, and undoes them for an earlier order.
//!
//! Each step can be repeated after a power cut. A file that is replaced or removed is set aside, unless it is as an operator
//! has sent it and an undo keeps it.

#![warn(clippy::disallowed_methods)]

use std::error::Error;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use hedgerow_copies::aside::Why;
use hedgerow_copies::folder::EpochMarker;
use hedgerow_core::service::containers::{Containers, VOLUMES};
use hedgerow_images::ImageError;
use hedgerow_sys::beneath::{Folder, Status};
use hedgerow_sys::database::{may_have_sidecars, sidecars};
use serde::{Deserialize, Serialize};

use super::{MARKERS, Volumes, is_empty};
use crate::remote::edits::{
    self, CHANGES, CHANGES_MAX, Change, Entry, FILES, Form, Gaps, HEADER, Header, LISTING, Lines,
    Live, NewRights, RIGHTS, Walk, merge_listing, read_lines,
};

/// In the records of a volume: its [`History`], the edits that are being unpacked, and the files that will be set aside.
const HISTORY: &str = "history";
const NEW: &str = "new";
const REPLACED: &str = "replaced";
/// In an undo: the entries of the edits that it cannot take back.
const LASTING: &str = "lasting";
/// A service keeps as many revisions.
const UNDOS_MAX: usize = 20;
/// The most bytes of replaced files that one undo keeps in the state.
const UNDO_BYTES_MAX: u64 = 4 << 20;
/// How much of an import is read for its listing. That delays the first start.
const HASHED_BYTES_MAX: u64 = 256 << 20;
const RECORD_BYTES_MAX: u64 = 16 * 1024;

/// Unpacks the archive of edits into a folder.
pub(in crate::runtime::containers) type Unpack<'a> = &'a dyn Fn(&Path) -> Result<(), ImageError>;

/// The [versions](edits::version_of) that a volume has had, oldest first. Each one but the first has an undo.
#[derive(Default, Serialize, Deserialize)]
struct History {
    versions: Vec<String>,
    /// Whether the volume may have only a part of the last version.
    is_partial: bool,
    #[serde(default)]
    gaps: Gaps,
}

/// A volume that gets edits.
pub(crate) struct Editable {
    name: String,
    pub(crate) files: Folder,
    /// The path of its records in the state.
    records: PathBuf,
    volumes: Volumes,
}

impl Volumes {
    /// None: the volume does not exist.
    pub(in crate::runtime::containers) fn editable(
        &self,
        name: &str,
    ) -> io::Result<Option<Editable>> {
        let files = match self.state.folder.folder(name) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            files => files?,
        };
        let volumes = Self::open(&self.service).map_err(io::Error::other)?;
        let (records, volumes) = (records_of(name), volumes.with_store(self.store.clone()));
        Ok(Some(Editable { name: name.to_owned(), files, records, volumes }))
    }

    /// Starts the records of a volume right after its import.
    pub(in crate::runtime::containers) fn record_import(
        &self,
        name: &str,
        all: &Containers,
    ) -> io::Result<()> {
        self.state.folder.remove_tree(records_of(name))?;
        // An order with texts changes the files without a listing.
        let has_texts = all.files.keys().any(|it| it.split('/').next() == Some(name));
        match all.can_write(name) && !has_texts {
            true => record_listing(&self.state.folder, name),
            false => Ok(()),
        }
    }
}

/// Lists the files of a volume that no container has used yet.
pub(crate) fn record_listing(state: &Folder, name: &str) -> io::Result<()> {
    let (files, records) = (state.folder(name)?, state.make_folders(records_of(name), 0o700)?);
    let to = records.create(NEW, 0o600)?;
    edits::write_listing((&files, Walk::of(&files)?), HASHED_BYTES_MAX, to)?.sync_all()?;
    records.rename(NEW, &records, LISTING)?;
    records.sync()
}

impl Editable {
    /// The volume of a service whose files are here. The outer None: they are not.
    pub(crate) fn find(
        service: &Path,
        epoch: hedgerow_core::base::id::Epoch,
        name: &str,
    ) -> io::Result<Option<Option<Self>>> {
        let mark = EpochMarker::read(service).map_err(io::Error::other)?;
        if !mark.is_some_and(|it| it.epoch == epoch && it.state == VOLUMES) {
            return Ok(None);
        }
        let volumes = Volumes::open(service).map_err(io::Error::other)?;
        // An import fills a volume that has never had one, if it is empty.
        let is_in_use = |it: &Self| volumes.marker(name).is_some() || !is_empty(&it.files);
        let found = volumes.names().contains(name).then(|| volumes.editable(name));
        Ok(Some(found.transpose()?.flatten().filter(is_in_use)))
    }

    /// The last version, unless the volume has had no edits.
    pub(crate) fn version(&self) -> Option<String> {
        self.history().versions.pop()
    }

    pub(crate) fn gaps(&self) -> Gaps {
        self.history().gaps
    }

    pub(crate) fn listing(&self) -> Option<File> {
        self.state().file(self.records.join(LISTING)).ok()
    }

    /// Gives the volume the version `wanted`. `import` is the digest of its import, and `unpack` brings the edits if the order
    /// has an archive. No container may run.
    pub(in crate::runtime::containers) fn update(
        &self,
        (wanted, import): (&str, &str),
        unpack: Option<Unpack<'_>>,
    ) -> io::Result<()> {
        let mut history = self.history();
        let last = history.versions.last().map_or(import, String::as_str);
        if last == wanted && !history.is_partial {
            return self.set_replaced_aside();
        }
        let records = self.state().make_folders(&self.records, 0o700)?;
        history.gaps = Gaps::default();
        if history.versions.is_empty() {
            history.versions.push(import.to_owned());
        }
        if history.is_partial && history.versions.len() > 1 {
            self.undo_last(&records, &mut history)?;
        }
        match (self.go_back(&records, &mut history, wanted)?, unpack) {
            (true, _) => {}
            // The order asks for nothing. A rollback to it finds these files.
            (false, None) => rename_last(&records, history, wanted)?,
            (false, Some(unpack)) => {
                match self.prepare(&records, &mut history, (wanted, import), unpack) {
                    Ok(prepared) => self.go_forward(&records, history, wanted, prepared)?,
                    // The volume is unchanged, so `run` and `diff` notice what it lacks.
                    Err(error) => {
                        let service = self.volumes.service.display();
                        tracing::warn!(%error, "{service}: the volume {} starts without its edits", self.name);
                        records.remove_tree(undo_of(wanted))?;
                    }
                }
                records.remove_tree(NEW)?;
            }
        }
        self.set_replaced_aside()
    }

    /// Does all that needs disk space. Returns the changes, each with whether the undo has the file that it replaces.
    fn prepare(
        &self,
        records: &Folder,
        history: &mut History,
        (wanted, import): (&str, &str),
        unpack: Unpack<'_>,
    ) -> Result<(Vec<Change>, Vec<bool>), Box<dyn Error + Send + Sync>> {
        records.remove_tree(NEW)?;
        let new = records.make_folders(NEW, 0o700)?;
        // No container runs, so nothing can replace a part of this path with a link.
        unpack(&self.volumes.service.join(VOLUMES).join(&self.records).join(NEW))?;
        let header: Header = serde_json::from_slice(&new.read(HEADER, RECORD_BYTES_MAX)?)?;
        let changes = changes_in(&new)?;
        let has_parent =
            self.go_back(records, history, header.parent.as_deref().unwrap_or(import))?;
        history.gaps.lacks_earlier_edits = !has_parent;
        if let Some(listing) = self.listing().filter(|_| !has_parent) {
            // The volume lacks earlier edits that the listing of the archive has. The next `run` must find them.
            new.remove_file(LISTING)?;
            merge_listing(listing, changes.iter().map(|it| &it.new), new.create(LISTING, 0o600)?)?;
        }
        self.secure(&changes)?;
        let undo = records.make_folders(undo_of(wanted), 0o700)?;
        let undone = self.write_undo(&undo, &changes)?;
        self.write_old_rights(&undo, &new)?;
        self.sync_disk(&new)?;
        Ok((changes, undone))
    }

    fn go_forward(
        &self,
        records: &Folder,
        mut history: History,
        wanted: &str,
        (changes, undone): (Vec<Change>, Vec<bool>),
    ) -> io::Result<()> {
        history.versions.push(wanted.to_owned());
        history.is_partial = true;
        save(records, &history)?;
        let is_disposable = |at: usize, live| undone[at] && live == Live::AsKnown;
        self.apply(records, (&records.folder(NEW)?, &changes), |_| true, is_disposable)?;
        history.is_partial = false;
        let oldest = (history.versions.len() > UNDOS_MAX).then(|| history.versions.remove(0));
        save(records, &history)?;
        oldest.map_or(Ok(()), |_| records.remove_tree(undo_of(&history.versions[0])))
    }

    /// Saves what older states need of the files.
    fn secure(&self, changes: &[Change]) -> io::Result<()> {
        let names =
            changes.iter().flat_map(|it| self.sidecars(&it.new.name).chain([it.new.name.clone()]));
        self.volumes.before_changes(names.map(|name| self.in_state(&name)))
    }

    /// A file that is missing may have been set aside just before a power cut.
    fn may_be_database(&self, name: &Path) -> bool {
        self.files.file(name).ok().is_none_or(|file| may_have_sidecars(name, file))
    }

    /// The sidecars that the volume has beside a file.
    fn sidecars(&self, name: &Path) -> impl Iterator<Item = PathBuf> {
        sidecars(name)
            .into_iter()
            .filter(|it| self.files.status(it).is_ok_and(|status| status.is_file()))
    }

    /// Undoes the versions after `wanted`. False: the volume has not had that one.
    fn go_back(&self, records: &Folder, history: &mut History, wanted: &str) -> io::Result<bool> {
        let Some(at) = history.versions.iter().position(|it| it == wanted) else {
            return Ok(false);
        };
        while history.versions.len() > at + 1 {
            self.undo_last(records, history)?;
        }
        Ok(true)
    }

    /// What the service has changed since the edit stays.
    fn undo_last(&self, records: &Folder, history: &mut History) -> io::Result<()> {
        history.is_partial = true;
        save(records, history)?;
        let name = undo_of(&history.versions.pop().unwrap_or_default());
        if let Ok(undo) = records.folder(&name) {
            let is_due = |live| live != Live::Other;
            let changes = changes_in(&undo)?;
            self.secure(&changes)?;
            self.apply(records, (&undo, &changes), is_due, |_, _| false)?;
            let lasting = undo.file(LASTING).and_then(read_lines::<Entry, _>).into_iter().flatten();
            lasting.map_while(Result::ok).for_each(|it| history.gaps.add(&it.name));
        }
        history.is_partial = false;
        save(records, history)?;
        records.remove_tree(name)
    }

    /// Writes the edits that lead back. Returns for each change whether they have the file that it replaces.
    fn write_undo(&self, undo: &Folder, changes: &[Change]) -> io::Result<Vec<bool>> {
        [FILES, CHANGES, LISTING, LASTING, RIGHTS]
            .iter()
            .try_for_each(|it| undo.remove_tree(it))?;
        let files = undo.make_folders(FILES, 0o700)?;
        let (mut lines, mut left) = (Lines::new(undo.create(CHANGES, 0o600)?)?, UNDO_BYTES_MAX);
        let (mut undone, mut lasting) = (Vec::new(), Vec::new());
        for Change { new, is_in_new_folder, is_of_database, .. } in changes {
            let (name, found) = (&new.name, self.files.status(&new.name).ok());
            let mut old = Entry::missing(name);
            let rest = left.checked_sub(found.map_or(0, |it| it.len.max(4096)));
            // No undo brings back the file or link that has to make way for a folder.
            let rest = rest.filter(|_| *is_in_new_folder || self.obstacle(name).is_none());
            // An undo takes single files back, so it could mix two versions of a database.
            let rest = rest.filter(|_| !is_of_database);
            undone.push(rest.is_some() && new.form != Form::Missing);
            let Some(rest) = rest else {
                lasting.push(new);
                continue;
            };
            left = rest;
            if let Some(found) = found {
                old = Entry::of(name, (&self.files, name), &found);
                old.hash = edits::hash((&self.files, name), &found);
                copy((&self.files, &files), name, &found)?;
            }
            // A new folder goes only when it is empty again.
            lines.push(&Change::new(old, vec![new.clone()]))?;
        }
        lines.finish()?;
        let mut lines = Lines::new(undo.create(LASTING, 0o600)?)?;
        lasting.iter().try_for_each(|it| lines.push(it))?;
        lines.finish()?;
        if let Some(listing) = self.listing() {
            merge_listing(listing, lasting.into_iter(), undo.create(LISTING, 0o600)?)?;
        }
        Ok(undone)
    }

    /// Writes the owners and modes that lead back from those in `edits`.
    fn write_old_rights(&self, undo: &Folder, edits: &Folder) -> io::Result<()> {
        let mut lines = Lines::new(undo.create(RIGHTS, 0o600)?)?;
        for rights in rights_in(edits)? {
            let rights = rights?;
            if let Ok(old) = self.files.status(rights.path()) {
                let owner = rights.owner.and(Some((old.uid, old.gid)));
                lines.push(&NewRights {
                    owner,
                    mode: rights.mode.and(Some(old.mode)),
                    ..rights
                })?;
            }
        }
        lines.finish().map(drop)
    }

    /// Sets the owners and modes of `edits`. The service may have removed a path meanwhile.
    fn set_rights(&self, edits: &Folder) -> io::Result<()> {
        for rights in rights_in(edits)? {
            let rights = rights?;
            let Ok(old) = self.files.status(rights.path()) else { continue };
            if let Some((user, group)) = rights.owner {
                self.files.set_owner(rights.path(), Some(user), Some(group))?;
            }
            if let Some(mode) = rights.mode.filter(|_| old.is_file() || old.is_folder()) {
                self.files.set_mode(rights.path(), mode & 0o7777)?;
            }
        }
        Ok(())
    }

    /// Moves the content of `from` into the volume. Removals come first, the deepest first.
    fn apply(
        &self,
        records: &Folder,
        (from, changes): (&Folder, &[Change]),
        is_due: impl Fn(Live) -> bool,
        is_disposable: impl Fn(usize, Live) -> bool,
    ) -> io::Result<()> {
        let (removals, others): (Vec<_>, Vec<_>) =
            changes.iter().enumerate().partition(|(_, it)| it.new.form == Form::Missing);
        let files = from.make_folders(FILES, 0o700)?;
        for (at, change) in removals.into_iter().rev().chain(others) {
            let (name, live) = (&change.new.name, change.compare(&self.files));
            let old = self.files.status(name).ok();
            let obstacle = old.is_none().then(|| self.obstacle(name)).flatten();
            match (change.new.form, old) {
                (Form::Missing, Some(old)) if old.is_folder() => {
                    // It stays if the service has files in it.
                    let _ = self.files.remove_folder(name);
                }
                (Form::Missing, Some(_)) if live == Live::AsKnown => self.keep(records, name)?,
                (Form::Missing, _) => {}
                (Form::Folder, Some(old)) if old.is_folder() => {}
                // After a power cut, the old file may be set aside already.
                _ if !files.has(name) || (old.is_some() || obstacle.is_some()) && !is_due(live) => {
                }
                (_, old) => {
                    let new = files.status(name)?;
                    if let Some(old) = old.filter(|it| it.is_file() && new.is_file()) {
                        adopt_rights(&files, name, (&old, &new))?;
                    }
                    let is_kept =
                        change.is_of_database || live != Live::AsNew && !is_disposable(at, live);
                    if change.is_of_database || live == Live::Other && self.may_be_database(name) {
                        // The new sidecars follow their database.
                        self.sidecars(name).try_for_each(|sidecar| self.keep(records, &sidecar))?;
                    }
                    if old.is_some_and(|it| it.is_folder()) {
                        self.volumes.before_change(self.in_state(name))?;
                    }
                    if old.is_some_and(|it| is_kept || it.is_folder() || new.is_folder()) {
                        self.keep(records, name)?;
                    }
                    if let Some(obstacle) = obstacle {
                        self.volumes.before_change(self.in_state(obstacle))?;
                        self.keep(records, obstacle)?;
                    }
                    self.place(&files, name, &new)?;
                }
            }
        }
        self.set_rights(from)?;
        take_listing(records, from, || self.sync_disk(records))?;
        self.sync_disk(records)
    }

    fn sync_disk(&self, folder: &Folder) -> io::Result<()> {
        super::sync_disk(folder, &self.volumes.service.join(VOLUMES))
    }

    /// The file or link that the service has put in the place of a folder above `name`.
    fn obstacle<'a>(&self, name: &'a Path) -> Option<&'a Path> {
        let mut above = name.ancestors().skip(1);
        let (path, found) = above.find_map(|it| Some((it, self.files.status(it).ok()?)))?;
        (!found.is_folder()).then_some(path)
    }

    fn place(&self, from: &Folder, name: &Path, found: &Status) -> io::Result<()> {
        self.files.make_folders(parent(name), 0o755)?;
        match found.is_folder() {
            true => copy((from, &self.files), name, found),
            false => from.rename(name, &self.files, name),
        }
    }

    /// Moves a file to those that will be set aside. It replaces none of them.
    fn keep(&self, records: &Folder, name: &Path) -> io::Result<()> {
        let mut replaced = records.make_folders(REPLACED, 0o700)?;
        if replaced.has(name) || replaced.make_folders(parent(name), 0o700).is_err() {
            self.set_replaced_aside()?;
            replaced = records.make_folders(REPLACED, 0o700)?;
            replaced.make_folders(parent(name), 0o700)?;
        }
        self.files.rename(name, &replaced, name)
    }

    fn set_replaced_aside(&self) -> io::Result<()> {
        let path = self.records.join(REPLACED);
        if !self.state().has(&path) {
            return Ok(());
        }
        let about = format!("the files of the volume `{}` that edits have replaced", self.name);
        self.volumes.state.take(&path, Why::new("text", about))
    }

    fn history(&self) -> History {
        let json = self.state().read(self.records.join(HISTORY), RECORD_BYTES_MAX);
        json.ok().and_then(|it| serde_json::from_slice(&it).ok()).unwrap_or_default()
    }

    fn state(&self) -> &Folder {
        &self.volumes.state.folder
    }

    fn in_state(&self, name: &Path) -> PathBuf {
        Path::new(&self.name).join(name)
    }
}

/// The path of the records of a volume in the state. No volume has a name that begins with a dot.
fn records_of(volume: &str) -> PathBuf {
    Path::new(MARKERS).join(format!(".edits.{volume}"))
}

fn undo_of(version: &str) -> String {
    format!("undo-{}", edits::fingerprint(version.as_bytes()))
}

fn rename_last(records: &Folder, mut history: History, name: &str) -> io::Result<()> {
    if let Some(last) = history.versions.last_mut() {
        // The first version has no undo.
        let _ = records.rename(undo_of(last), records, undo_of(name));
        name.clone_into(last);
    }
    save(records, &history)
}

fn save(records: &Folder, history: &History) -> io::Result<()> {
    records.replace(HISTORY, &serde_json::to_vec(history)?, 0o600)
}

/// Makes the listing of `edits` that of the volume. It is copied, because a repeated undo needs the file again.
fn take_listing(
    records: &Folder,
    edits: &Folder,
    sync: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    if !edits.has(LISTING) {
        return records.remove_tree(LISTING);
    }
    records.remove_tree(FILES)?;
    io::copy(&mut edits.file(LISTING)?, &mut records.create(FILES, 0o600)?)?;
    sync()?;
    records.rename(FILES, records, LISTING)
}

/// The edits and undos of release 0.4.0 have none.
fn rights_in(edits: &Folder) -> io::Result<impl Iterator<Item = io::Result<NewRights>>> {
    let lines = edits.has(RIGHTS).then(|| edits.file(RIGHTS).and_then(read_lines));
    Ok(lines.transpose()?.into_iter().flatten())
}

fn changes_in(edits: &Folder) -> io::Result<Vec<Change>> {
    read_lines(edits.file(CHANGES)?)?.take(CHANGES_MAX).collect()
}

fn parent(name: &Path) -> &Path {
    name.parent().unwrap_or(name)
}

/// A program may depend on the owner and the mode that it has given to its file.
fn adopt_rights(folder: &Folder, name: &Path, (old, new): (&Status, &Status)) -> io::Result<()> {
    folder.set_owner(name, Some(old.uid), Some(old.gid))?;
    folder.set_mode(name, if (old.mode ^ new.mode) & 0o100 == 0 { old.mode } else { new.mode })
}

/// Copies a file, a link, or a folder without its content.
fn copy((from, to): (&Folder, &Folder), name: &Path, found: &Status) -> io::Result<()> {
    to.make_folders(parent(name), 0o755)?;
    if found.is_link() {
        to.symlink(from.read_link(name)?, name)?;
        return to.set_owner(name, Some(found.uid), Some(found.gid));
    } else if found.is_file() {
        let mut file = to.create(name, 0o600)?;
        io::copy(&mut from.file(name)?, &mut file)?;
        let seconds = Duration::from_secs(found.modified.0.try_into().unwrap_or(0));
        file.set_modified(SystemTime::UNIX_EPOCH + seconds)?;
    } else if found.is_folder() {
        to.make_folders(name, 0o700)?;
    } else {
        return Ok(());
    }
    to.set_owner(name, Some(found.uid), Some(found.gid))?;
    to.set_mode(name, found.mode)
}
