//! What both ends know about the edits of a mounted folder whose volume keeps its data.
//!
//! The volume has a *listing* of the files that it has got from the folder. `run` compares the folder with that listing, and
//! the board compares the changed files with the volume. The order then names an archive with the edits.
//!
//! ```text
//! command                      board
//!   CompareFiles, the volume ──▶
//!                            ◀── Answer, then the listing
//!   some Changes ──▶         ◀── a Live for each, until the input ends
//! ```

#![warn(clippy::disallowed_methods)]

use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Component, Path, PathBuf};

use hedgerow_core::service::containers::{Containers, EDITS, Seed};
use hedgerow_sys::beneath::{Folder, Kind, Status};
use hedgerow_sys::database;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The parts of an archive of edits: a [`Header`], the lines of its changes, the next listing, and a folder with the content.
/// It may also have lines of [`NewRights`].
pub(crate) const HEADER: &str = "header";
pub(crate) const CHANGES: &str = "changes";
pub(crate) const LISTING: &str = "listing";
pub(crate) const FILES: &str = "files";
pub(crate) const RIGHTS: &str = "rights";
/// The name of the volume itself. No file can have it, and it is the first one in a listing.
pub(crate) const TOP: &str = "\0";
/// The most changes of one archive.
pub(crate) const CHANGES_MAX: usize = 250_000;
/// The most bytes of changes in one message.
pub(crate) const BATCH_BYTES_MAX: usize = 1 << 20;
/// A larger file is not read while it has its size and its time.
pub(crate) const READ_BYTES_MAX: u64 = 256 * 1024;
/// Twice the entries of the largest volume, since a listing also names removed files.
const LINES_MAX: usize = 8 << 20;
/// Enough for three escaped paths.
const LINE_BYTES_MAX: u64 = 64 * 1024;
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// The first answer of the board.
#[derive(Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The present files of the service are not on this board.
    NotHere,
    /// The next start creates the volume.
    NoVolume,
    Volume {
        /// The [`Header::parent`] for further edits. None: the volume has had none.
        version: Option<String>,
        /// The size of the listing, which follows. None: an earlier release has imported the files, or the order has them.
        listing_bytes: Option<u64>,
        #[serde(default)]
        gaps: Gaps,
        /// Whether the board knows [`Change::is_of_database`] and [`NewRights`]. Release 0.4.0 does not.
        #[serde(default)]
        is_after_0_4: bool,
    },
}

/// What a volume lacks of the version to which it has returned.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Gaps {
    /// The first files that no undo covers, and that so keep a later edit.
    pub(crate) names: Vec<String>,
    /// The number of further such files.
    pub(crate) more: usize,
    /// Whether the volume lacks the edits on which its version builds.
    pub(crate) lacks_earlier_edits: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The [version](version_of) of the volume with which the folder was compared.
    pub(crate) parent: Option<String>,
    /// Unix nanoseconds. They give each archive a digest of its own.
    pub(crate) made_at: u128,
}

/// One version of a file, a folder or a link. An unknown value is None.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Its path in the volume. It has no default, because an empty path is the volume itself.
    #[serde(serialize_with = "escape", deserialize_with = "unescape")]
    pub(crate) name: PathBuf,
    #[serde(default)]
    pub(crate) form: Form,
    pub(crate) len: Option<u64>,
    /// Whole seconds, because an archive stores no fractions.
    pub(crate) modified: Option<i64>,
    pub(crate) is_executable: Option<bool>,
    /// The [`fingerprint`] of the content, or of the target of a link.
    pub(crate) hash: Option<String>,
    /// When `run` has sent this version, unix seconds. 0: with the import.
    #[serde(default)]
    pub(crate) sent_at: u64,
    /// In a listing, those in the folder of the user. The service may have set others in the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rights: Option<Rights>,
}

/// The owner and the mode of a file, a folder or a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Rights {
    /// The user and the group.
    pub(crate) owner: (u32, u32),
    pub(crate) mode: u32,
}

/// A `chown` or a `chmod` of one path. It follows the changes of the content. None stays as it is.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NewRights {
    #[serde(serialize_with = "escape", deserialize_with = "unescape")]
    pub(crate) name: PathBuf,
    pub(crate) owner: Option<(u32, u32)>,
    pub(crate) mode: Option<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Form {
    #[default]
    Missing,
    File,
    Folder,
    Link,
}

/// An edit of one path.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) new: Entry,
    /// The versions that the user has had.
    pub(crate) known: Vec<Entry>,
    /// If a folder goes: how many names it has had.
    pub(crate) names: usize,
    /// Whether another change makes the folder above it. A file or a link may still be in that place.
    #[serde(default)]
    pub(crate) is_in_new_folder: bool,
    /// Whether it is one of the files of a database. They all have a change, and are replaced together.
    #[serde(default)]
    pub(crate) is_of_database: bool,
}

/// What the volume has at the path of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Live {
    AsNew,
    AsKnown,
    /// The service has changed or removed it.
    Other,
}

impl Gaps {
    pub(crate) fn add(&mut self, name: &Path) {
        const NAMES_MAX: usize = 5;
        let name = format!("{:.200}", name.to_string_lossy());
        match self.names.len() < NAMES_MAX {
            _ if self.names.contains(&name) => {}
            true => self.names.push(name),
            false => self.more += 1,
        }
    }
}

impl Rights {
    pub(crate) fn of(found: &Status) -> Self {
        Self { owner: (found.uid, found.gid), mode: found.mode }
    }
}

impl NewRights {
    /// Its path in the volume.
    pub(crate) fn path(&self) -> &Path {
        if self.name == Path::new(TOP) { Path::new("") } else { &self.name }
    }
}

impl Entry {
    /// The entry of the volume itself. Its form lets release 0.4.0 ignore it.
    pub(crate) fn top(found: &Status) -> Self {
        Self { rights: Some(Rights::of(found)), ..Self::missing(Path::new(TOP)) }
    }

    pub(crate) fn missing(name: &Path) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// Describes what is at `path` under the name `name`. The content of a file is not read.
    pub(crate) fn of(name: &Path, (folder, path): (&Folder, &Path), found: &Status) -> Self {
        let entry = Self { rights: Some(Rights::of(found)), ..Self::missing(name) };
        match found.kind {
            Kind::Folder => Self { form: Form::Folder, ..entry },
            Kind::Link => Self { form: Form::Link, hash: hash((folder, path), found), ..entry },
            Kind::File => Self {
                form: Form::File,
                len: Some(found.len),
                modified: Some(found.modified.0),
                is_executable: Some(found.mode & 0o100 != 0),
                ..entry
            },
            _ => Self::missing(name),
        }
    }

    /// Whether `other` has the same content. `hash` is asked for that of `other`, only if that is needed.
    pub(crate) fn is_like(&self, other: &Self, hash: impl FnOnce() -> Option<String>) -> bool {
        let has_time = self.modified.is_some() && self.modified == other.modified;
        match self.form {
            form if form != other.form => false,
            Form::Missing | Form::Folder => true,
            Form::Link => self.hash == other.hash,
            Form::File if self.len.is_some() && self.len != other.len => false,
            Form::File if self.hash.is_none() || has_time && other.len > Some(READ_BYTES_MAX) => {
                has_time
            }
            Form::File => hash().map_or(has_time, |it| Some(it) == self.hash),
        }
    }
}

impl Change {
    pub(crate) fn new(new: Entry, known: Vec<Entry>) -> Self {
        Self { new, known, names: 0, is_in_new_folder: false, is_of_database: false }
    }

    /// False: the service may have put a file or a link in the place of a folder that this edit needs.
    fn is_missing_after(&self, error: &io::Error) -> bool {
        error.kind() == io::ErrorKind::NotFound
            || self.is_in_new_folder
            || error.kind() == io::ErrorKind::NotADirectory && self.new.form == Form::Missing
    }

    pub(crate) fn compare(&self, volume: &Folder) -> Live {
        let name = &self.new.name;
        let (live, found) = match volume.status(name) {
            Ok(found) => (Entry::of(name, (volume, name), &found), Some(found)),
            Err(error) if self.is_missing_after(&error) => (Entry::missing(name), None),
            Err(_) => return Live::Other,
        };
        let read = std::cell::OnceCell::new();
        let is = |it: &Entry| {
            it.is_like(&live, || read.get_or_init(|| hash((volume, name), &found?)).clone())
        };
        let names = || volume.folder(name).and_then(|it| it.list()).map(Iterator::count).ok();

        // The sender could not know that this is a database, for example because its own file is gone.
        let has_unknown_commits = || {
            let [journal, _, wal] = database::sidecars(name);
            let has_content = |path| volume.status(path).is_ok_and(|it| it.is_file() && it.len > 0);
            live.form == Form::File
                && !self.is_of_database
                && (has_content(journal) || has_content(wal))
        };

        // An edit may keep the size and the time, so the time does not prove that it has arrived.
        if is(&Entry { modified: None, ..self.new.clone() }) {
            Live::AsNew
        } else if self.known.iter().any(is)
            && (live.form != Form::Folder || names() == Some(self.names))
            && !has_unknown_commits()
        {
            Live::AsKnown
        } else if self.is_of_database && live.len == Some(0) {
            // A mere query creates an empty WAL.
            Live::AsKnown
        } else {
            Live::Other
        }
    }
}

/// The fingerprint of a file or of the target of a link. None: it cannot be read.
pub(crate) fn hash((folder, path): (&Folder, &Path), found: &Status) -> Option<String> {
    if found.is_link() {
        return Some(fingerprint(folder.read_link(path).ok()?.as_os_str().as_bytes()));
    }
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(folder.file(path).ok()?).ok()?;
    Some(hasher.finalize().to_hex()[..16].to_owned())
}

pub(crate) fn fingerprint(content: &[u8]) -> String {
    blake3::hash(content).to_hex()[..16].to_owned()
}

/// Edits without an archive. A volume that has had this version goes back to it, and any other one stays as it is.
pub(crate) fn without_archive(digest: String) -> Seed {
    Seed { digest, bytes: 0, packer: None }
}

/// The key of the edits of a volume among the seeds of an order.
pub(crate) fn key_of(volume: &str) -> String {
    format!("{volume}{EDITS}")
}

/// The archive that names the files which an order wants in a volume: its last edits, or else its import.
pub(crate) fn version_of<'a>(all: &'a Containers, volume: &str) -> Option<&'a Seed> {
    all.seeds.get(&key_of(volume)).or(all.seeds.get(volume))
}

/// The files, folders and links below a folder, in the order of [`Path`]. It keeps the names of one folder for each level.
pub(crate) struct Walk<'a> {
    top: &'a Folder,
    waiting: Vec<PathBuf>,
}

/// What a [`Walk`] has found.
pub(crate) struct Found {
    pub(crate) path: PathBuf,
    /// None: it cannot be examined, or is a folder that cannot be listed.
    pub(crate) status: Option<Status>,
}

impl<'a> Walk<'a> {
    pub(crate) fn of(top: &'a Folder) -> io::Result<Self> {
        let mut walk = Self { top, waiting: Vec::new() };
        walk.enter(Path::new("")).map(|()| walk)
    }

    /// A walk that finds one file, or one folder with its content.
    #[cfg(feature = "orders")]
    pub(crate) fn only(top: &'a Folder, path: PathBuf) -> Self {
        Self { top, waiting: vec![path] }
    }

    fn enter(&mut self, path: &Path) -> io::Result<()> {
        let mut names = self.top.folder(path)?.list()?.collect::<io::Result<Vec<_>>>()?;
        names.sort();
        self.waiting.extend(names.iter().rev().map(|name| path.join(name)));
        Ok(())
    }
}

impl Iterator for Walk<'_> {
    type Item = Found;

    fn next(&mut self) -> Option<Found> {
        let path = self.waiting.pop()?;
        let status = self.top.status(&path).ok();
        let status = status.filter(|it| !it.is_folder() || self.enter(&path).is_ok());
        Some(Found { path, status })
    }
}

/// Writes values as compressed lines of JSON.
pub(crate) struct Lines<W: Write>(zstd::Encoder<'static, W>);

impl<W: Write> Lines<W> {
    pub(crate) fn new(to: W) -> io::Result<Self> {
        zstd::Encoder::new(to, 1).map(Self)
    }

    pub(crate) fn push(&mut self, value: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(value)?;
        line.push(b'\n');
        self.0.write_all(&line)
    }

    pub(crate) fn finish(self) -> io::Result<W> {
        self.0.finish()
    }
}

/// Reads what [`Lines`] has written.
pub(crate) fn read_lines<T: DeserializeOwned, R: Read>(
    from: R,
) -> io::Result<impl Iterator<Item = io::Result<T>> + use<T, R>> {
    let mut from = BufReader::new(zstd::Decoder::new(from)?);
    Ok((0..).map_while(move |count| {
        let mut line = Vec::new();
        match (&mut from).take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
            Ok(0) => None,
            Ok(_) if count >= LINES_MAX => Some(Err(io::Error::other("the list is too long"))),
            Ok(_) => Some(serde_json::from_slice(&line).map_err(Into::into)),
            Err(error) => Some(Err(error)),
        }
    }))
}

/// Writes a listing in which the sorted entries `changed` replace those of the listing `from`.
pub(crate) fn merge_listing<'a, W: Write>(
    from: impl Read,
    changed: impl Iterator<Item = &'a Entry>,
    to: W,
) -> io::Result<W> {
    let (mut listing, mut changed) = (Lines::new(to)?, changed.peekable());
    for entry in read_lines::<Entry, _>(from)? {
        let entry = entry?;
        while let Some(earlier) = changed.next_if(|it| it.name < entry.name) {
            listing.push(earlier)?;
        }
        listing.push(changed.next_if(|it| it.name == entry.name).unwrap_or(&entry))?;
    }
    changed.try_for_each(|it| listing.push(it))?;
    listing.finish()
}

/// Writes the listing of a folder. `budget` is as for [`describe`].
pub(crate) fn write_listing<W: Write>(
    (top, walk): (&Folder, Walk<'_>),
    budget: u64,
    to: W,
) -> io::Result<W> {
    let mut lines = Lines::new(to)?;
    lines.push(&Entry::top(&top.status("")?))?;
    describe(top, walk, budget).try_for_each(|entry| lines.push(&entry))?;
    lines.finish()
}

/// The entries of a walk. It reads files until that has cost `budget` bytes; the others are known by size and time.
pub(crate) fn describe(
    top: &Folder,
    walk: impl Iterator<Item = Found>,
    mut budget: u64,
) -> impl Iterator<Item = Entry> {
    /// Opening a file costs as much as reading these bytes.
    const OPEN_BYTES: u64 = 32 * 1024;

    walk.filter_map(move |Found { path, status }| {
        let found = status?;
        let mut entry = Entry::of(&path, (top, &path), &found);
        if let Some(left) =
            budget.checked_sub(found.len.max(OPEN_BYTES)).filter(|_| found.is_file())
        {
            (entry.hash, budget) = (hash((top, &path), &found), left);
        }
        Some(entry)
    })
}

fn escape<S: Serializer>(name: &Path, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(&percent_encode(name.as_os_str().as_bytes(), ESCAPED))
}

fn unescape<'de, D: Deserializer<'de>>(from: D) -> Result<PathBuf, D::Error> {
    let bytes = percent_decode_str(&String::deserialize(from)?).collect();
    let name = PathBuf::from(OsString::from_vec(bytes));
    let is_inside = name.components().all(|part| matches!(part, Component::Normal(_)));
    match is_inside && name.file_name().is_some() {
        true => Ok(name),
        false => Err(serde::de::Error::custom("a path leads out of its volume")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_inside_of_a_volume_is_read_back_and_no_other_one() {
        let read_back = |name: &[u8]| {
            let entry = Entry::missing(Path::new(std::ffi::OsStr::from_bytes(name)));
            let mut lines = Lines::new(Vec::new()).unwrap();
            lines.push(&entry).unwrap();
            let bytes = lines.finish().unwrap();
            let read: io::Result<Vec<Entry>> = read_lines(&bytes[..]).unwrap().collect();
            read.is_ok_and(|it| it == [entry])
        };
        assert!(read_back(b"a/100%25\n\xff\"b"));
        assert!(!read_back(b"../a") && !read_back(b"/a") && !read_back(b""));
    }
}
