//! Finds what the user has changed in a mounted folder, and packs it. Everything here blocks.

#![warn(clippy::disallowed_methods)]

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Seek as _, Write as _};
use std::iter::Peekable;
use std::path::{Path, PathBuf};

use hedgerow_images::Packed;

use super::super::listing::Tree;
use crate::remote::edits::{
    self, CHANGES, CHANGES_MAX, Change, Entry, FILES, Form, Found, HEADER, Header, LISTING, Lines,
    read_lines,
};

/// The entries of a listing, in the order of their names.
pub(super) type Entries = Box<dyn Iterator<Item = io::Result<Entry>> + Send>;

/// What is known about the earlier content of a folder.
pub(super) struct Base {
    /// What the volume has got.
    pub(super) sent: Entries,
    /// False: `sent` has only some files, so a further one is no edit.
    pub(super) is_complete: bool,
    /// What `show --to` has written into the folder, and when. The service has had these files.
    pub(super) fetched: Option<(u64, Entries)>,
}

/// The differences between a folder and its [`Base`].
pub(super) struct Compared {
    /// In the order of their names.
    pub(super) changes: Vec<Change>,
    /// The entries of the next listing that no change names.
    unchanged: File,
    pub(super) has_files: bool,
}

struct Cursor(Peekable<Entries>);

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

pub(super) fn entries(from: impl Read + Send + 'static) -> io::Result<Entries> {
    Ok(Box::new(read_lines(from)?))
}

pub(super) fn compare(tree: &Tree, base: Base, now: u64) -> io::Result<Compared> {
    let top = tree.top()?;
    let mut walk = tree.walk(&top)?.peekable();
    let mut sent = Cursor(base.sent.peekable());
    let mut fetched = base.fetched.map(|(at, entries)| (at, Cursor(entries.peekable())));
    let (mut changes, mut unchanged) = (Vec::new(), Lines::new(tempfile::tempfile()?)?);
    let (mut unreadable, mut has_files) = (None::<PathBuf>, false);
    loop {
        let here = walk.peek().map(|it| tree.name_of(&it.path));
        let shown = fetched.as_mut().map(|(_, it)| it.name()).transpose()?.flatten();
        let names = here.into_iter().chain(sent.name()?).chain(shown);
        let Some(name) = names.min().map(Path::to_owned) else { break };
        let found = walk.next_if(|it| tree.name_of(&it.path) == name);
        let listed = sent.take(&name);
        if found.as_ref().is_some_and(|it| it.status.is_none()) {
            unreadable = Some(name.clone());
        }
        let found = found.and_then(|Found { path, status }| Some((path, status?)));
        let entry = |(path, it): &(PathBuf, _)| Entry::of(&name, (&top, path), it);
        let mut new = found.as_ref().map_or_else(|| Entry::missing(&name), entry);
        has_files |= new.form == Form::File;
        let mut known = vec![listed.clone().unwrap_or_else(|| Entry::missing(&name))];
        if let Some((at, fetched)) = &mut fetched {
            let entry = fetched.take(&name).unwrap_or_else(|| Entry::missing(&name));
            known.extend((known[0].sent_at < *at).then_some(entry));
        }
        let read = OnceCell::new();
        let hash_of = |(path, status): &(PathBuf, _)| edits::hash((&top, path), status);
        let hash = || read.get_or_init(|| found.as_ref().and_then(hash_of)).clone();
        let has_mode = |it: &Entry| it.is_executable.is_none_or(|it| Some(it) == new.is_executable);
        // An entry of the folder may belong to another user. The board has read it for the import.
        let is_hidden = unreadable.as_ref().is_some_and(|it| name.starts_with(it));
        if is_hidden || known.last().is_some_and(|it| has_mode(it) && it.is_like(&new, hash)) {
            listed.iter().try_for_each(|it| unchanged.push(it))?;
        } else if listed.is_none() && known.len() == 1 && !base.is_complete {
            unchanged.push(&new)?;
        } else if changes.len() == CHANGES_MAX {
            return Err(io::Error::other(format!(
                "more than {CHANGES_MAX} files have changed: move some of them away, and send them with the next run"
            )));
        } else {
            if new.form == Form::File {
                let unread = || {
                    io::Error::other(format!("{} has changed, but cannot be read", name.display()))
                };
                new.hash = Some(hash().ok_or_else(unread)?);
            }
            changes.push(Change::new(Entry { sent_at: now, ..new }, known));
        }
    }
    // Beside a single mounted file, no other one is in the volume.
    if tree.file.is_none() {
        changes = super::databases::complete(&top, changes)?;
    }
    count_names(&mut changes);
    mark_new_folders(&mut changes);
    Ok(Compared { changes, unchanged: unchanged.finish()?, has_files })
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
        let parts = self.write_parts(header, skipped)?;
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
