//! Finds what the user has changed in a mounted folder, and packs it. Everything here blocks.

#![warn(clippy::disallowed_methods)]

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Seek as _, Write as _};
use std::iter::Peekable;
use std::path::{Path, PathBuf};

use hedgerow_images::Packed;
use hedgerow_sys::beneath::Status;
use hedgerow_sys::database::of_sidecar;

use super::rights::{Changed, Judge};
use crate::orders::listing::Tree;
use crate::remote::edits::{
    self, CHANGES, CHANGES_MAX, Change, Entry, FILES, Form, Found, HEADER, Header, LISTING, Lines,
    RIGHTS, TOP, read_lines,
};

/// The entries of a listing, in the order of their names.
pub(in crate::orders) type Entries = Box<dyn Iterator<Item = io::Result<Entry>> + Send>;

/// What is known about the earlier content of a folder.
pub(super) struct Base {
    /// What the volume has got.
    pub(super) sent: Entries,
    /// False: `sent` has only some files, so a further one is no edit.
    pub(super) is_complete: bool,
    /// What `show --to` has written into the folder, and when. The service has had these files. An entry with a time of
    /// its own comes from `cp`.
    pub(super) fetched: Option<(u64, Entries)>,
    pub(super) judge: Judge,
}

/// The differences between a folder and its [`Base`].
pub(super) struct Compared {
    /// In the order of their names.
    pub(super) changes: Vec<Change>,
    pub(super) rights: Changed,
    /// The entries of the next listing that no change names.
    unchanged: File,
    pub(super) has_files: bool,
}

/// The versions that the user has had of each path, in the order of the names.
struct Versions {
    sent: Cursor,
    fetched: Option<(u64, Cursor)>,
    /// The files so far that `cp` has brought, and that are still there.
    copies: BTreeSet<PathBuf>,
}

struct Cursor(Peekable<Entries>);

impl Versions {
    fn name(&mut self) -> io::Result<Option<&Path>> {
        let fetched = self.fetched.as_mut().map(|(_, it)| it.name()).transpose()?.flatten();
        Ok(self.sent.name()?.into_iter().chain(fetched).min())
    }

    /// The entry of the listing, and all versions with the newest one last.
    fn take(&mut self, name: &Path, exists: bool) -> (Option<Entry>, Vec<Entry>) {
        let listed = self.sent.take(name);
        let mut known = vec![listed.clone().unwrap_or_else(|| Entry::missing(name))];
        if let Some((shown_at, fetched)) = &mut self.fetched {
            let entry = fetched.take(name).unwrap_or_else(|| Entry::missing(name));
            // The user may have copied a file only to read it. Removing that copy is no edit.
            // But SQLite removes a WAL when it has moved the commits into the copy of the database.
            let is_merged = of_sidecar(name).is_some_and(|database| self.copies.contains(database));
            let is_dropped_copy = entry.sent_at > 0 && !exists && !is_merged;
            if entry.sent_at > 0 && exists {
                self.copies.insert(name.to_owned());
            }
            let is_newer = known[0].sent_at < entry.sent_at.max(*shown_at);
            known.extend((is_newer && !is_dropped_copy).then_some(entry));
        }
        (listed, known)
    }
}

impl Cursor {
    fn name(&mut self) -> io::Result<Option<&Path>> {
        if let Some(Err(error)) = self.0.next_if(Result::is_err) {
            return Err(error);
        }
        Ok(self.0.peek().and_then(|it| it.as_ref().ok()).map(|it| &*it.name))
    }

    fn take(&mut self, name: &Path) -> Option<Entry> {
        self.0.next_if(|it| it.as_ref().is_ok_and(|it| it.name == name))?.ok()
    }
}

pub(in crate::orders) fn entries(from: impl Read + Send + 'static) -> io::Result<Entries> {
    Ok(Box::new(read_lines(from)?))
}

pub(super) fn compare(tree: &Tree, base: Base, now: u64) -> io::Result<Compared> {
    let top = tree.top()?;
    let mut walk = tree.walk(&top)?.peekable();
    let fetched = base.fetched.map(|(at, entries)| (at, Cursor(entries.peekable())));
    let mut versions =
        Versions { sent: Cursor(base.sent.peekable()), fetched, copies: BTreeSet::new() };
    let (mut changes, mut unchanged) = (Vec::new(), Lines::new(tempfile::tempfile()?)?);
    let (mut rights, mut unreadable, mut has_files) = (Changed::new()?, None::<PathBuf>, false);

    // The folder around a single mounted file is not in the volume.
    let (_, known) = versions.take(Path::new(TOP), true);
    if tree.file.is_none() {
        let (found, old) = (top.status("")?, known.last().and_then(|it| it.rights));
        base.judge.change(Path::new(TOP), old, &found).map_or(Ok(()), |it| rights.push(it))?;
        unchanged.push(&Entry { sent_at: now, ..Entry::top(&found) })?;
    }

    loop {
        let here = walk.peek().map(|it| tree.name_of(&it.path));
        let names = here.into_iter().chain(versions.name()?);
        let Some(name) = names.min().map(Path::to_owned) else { break };
        let found = walk.next_if(|it| tree.name_of(&it.path) == name);
        let (listed, known) = versions.take(&name, found.is_some());
        if found.as_ref().is_some_and(|it| it.status.is_none()) {
            unreadable = Some(name.clone());
        }
        let found = found.and_then(|Found { path, status }| Some((path, status?)));
        let entry = |(path, it): &(PathBuf, _)| Entry::of(&name, (&top, path), it);
        let mut new = found.as_ref().map_or_else(|| Entry::missing(&name), entry);
        has_files |= new.form == Form::File;

        let last = &known[known.len() - 1];
        let status = found.as_ref().map(|(_, status)| status).filter(|it| has_history(last, it));
        let new_rights = status.and_then(|it| base.judge.change(&name, last.rights, it));
        // The listing must have the new rights, also of a file that only `cp` has brought.
        let listed =
            new_rights.as_ref().map_or(listed, |_| Some(Entry { sent_at: now, ..last.clone() }));
        new_rights.map_or(Ok(()), |it| rights.push(it))?;

        let read = OnceCell::new();
        let hash_of = |(path, status): &(PathBuf, _)| edits::hash((&top, path), status);
        let hash = || read.get_or_init(|| found.as_ref().and_then(hash_of)).clone();
        let has_mode = last.is_executable.is_none_or(|it| Some(it) == new.is_executable);
        // An entry of the folder may belong to another user. The board has read it for the import.
        let is_hidden = unreadable.as_ref().is_some_and(|it| name.starts_with(it));
        if is_hidden || has_mode && last.is_like(&new, hash) {
            let with_rights = |it: Entry| Entry { rights: new.rights.or(it.rights), ..it };
            listed.map_or(Ok(()), |it| unchanged.push(&with_rights(it)))?;
        } else if listed.is_none() && known.len() == 1 && !base.is_complete {
            unchanged.push(&new)?;
        } else {
            if new.form == Form::File {
                new.hash = Some(hash().ok_or_else(|| unread(&name))?);
            }
            push_change(&mut changes, Change::new(Entry { sent_at: now, ..new }, known))?;
        }
    }

    if tree.file.is_none() {
        changes = super::databases::complete(&top, changes)?;
    }
    count_names(&mut changes);
    mark_new_folders(&mut changes);
    Ok(Compared { changes, rights, unchanged: unchanged.finish()?, has_files })
}

/// Whether the volume may have this path with other rights. A new file brings its own, but a new folder may be there already.
fn has_history(last: &Entry, found: &Status) -> bool {
    match last.form {
        Form::Missing | Form::Folder => found.is_folder(),
        Form::File => found.is_file(),
        Form::Link => found.is_link(),
    }
}

fn push_change(changes: &mut Vec<Change>, change: Change) -> io::Result<()> {
    if changes.len() == CHANGES_MAX {
        return Err(io::Error::other(format!(
            "more than {CHANGES_MAX} files have changed: move some of them away, and send them with the next run"
        )));
    }
    changes.push(change);
    Ok(())
}

fn unread(name: &Path) -> io::Error {
    io::Error::other(format!("{} has changed, but cannot be read", name.display()))
}

fn count_names(changes: &mut [Change]) {
    let mut names = BTreeMap::<PathBuf, usize>::new();
    for it in changes.iter().filter(|it| it.new.form == Form::Missing) {
        *names.entry(it.new.name.parent().unwrap_or(&it.new.name).to_owned()).or_default() += 1;
    }
    for change in changes {
        change.names = names.get(&change.new.name).copied().unwrap_or(0);
    }
}

fn mark_new_folders(changes: &mut [Change]) {
    let folders = changes.iter().filter(|it| it.new.form == Form::Folder);
    let folders: BTreeSet<PathBuf> = folders.map(|it| it.new.name.clone()).collect();
    for change in changes {
        change.is_in_new_folder = change.new.name.parent().is_some_and(|it| folders.contains(it));
    }
}

impl Compared {
    /// Takes back the removals of files that this folder is not known to have had. They stay in the listing, so that
    /// a later command can still remove them. Returns their names.
    pub(super) fn keep_absent_files(&mut self) -> io::Result<Vec<PathBuf>> {
        let is_absent = |change: &mut Change| {
            let was_fetched = change.known.len() > 1;
            change.new.form == Form::Missing && !was_fetched && !change.is_of_database
        };
        let absent: Vec<Entry> =
            self.changes.extract_if(.., is_absent).flat_map(|it| it.known).collect();
        count_names(&mut self.changes);

        self.unchanged.rewind()?;
        self.unchanged =
            edits::merge_listing(&self.unchanged, absent.iter(), tempfile::tempfile()?)?;
        Ok(absent.into_iter().map(|entry| entry.name).collect())
    }

    /// Writes the archive. The removals in `skipped` change only the listing.
    pub(super) fn pack(
        mut self,
        (tree, header): (&Tree, &Header),
        skipped: &BTreeSet<PathBuf>,
    ) -> io::Result<File> {
        let mut parts = self.write_parts(header, skipped)?;
        parts.push((RIGHTS, self.rights.finish()?));
        let top = tree.top()?;
        let sent = self.changes.iter().filter(|it| it.new.form != Form::Missing);
        let files =
            sent.map(|it| (Path::new(FILES).join(&it.new.name), tree.path_of(&it.new.name)));
        let archive = tempfile::tempfile()?;
        Packed::write_selected(parts, (&top, files), &archive).map(|()| archive)
    }

    fn write_parts(
        &mut self,
        header: &Header,
        skipped: &BTreeSet<PathBuf>,
    ) -> io::Result<Vec<(&'static str, File)>> {
        let mut head = tempfile::tempfile()?;
        head.write_all(&serde_json::to_vec(header)?)?;
        let mut changes = Lines::new(tempfile::tempfile()?)?;
        let mut sent = self.changes.iter().filter(|it| !skipped.contains(&it.new.name));
        sent.try_for_each(|it| changes.push(it))?;
        let changed = self.changes.iter().map(|it| &it.new);
        self.unchanged.rewind()?;
        let listing = edits::merge_listing(&self.unchanged, changed, tempfile::tempfile()?)?;
        Ok(vec![(HEADER, head), (CHANGES, changes.finish()?), (LISTING, listing)])
    }
}
