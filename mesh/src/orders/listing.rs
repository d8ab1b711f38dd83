//! A summary of a mounted folder in a revision, for `diff` and `restart`. `run` compares with it only if the volume has no
//! [listing](crate::remote::edits) of its own.

#![warn(clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use hedgerow_sys::beneath::{Folder, Resolution, Status};
use rustix::fs::{AtFlags, StatxFlags, statx};
use serde::{Deserialize, Serialize};

use crate::remote::edits::{Entry, Form, READ_BYTES_MAX, Walk, fingerprint, hash};

/// The largest file whose lines a revision keeps, and the size of all of them.
pub(super) const TEXT_BYTES_MAX: usize = 64 * 1024;
const TEXTS_BYTES_MAX: usize = 256 * 1024;
/// In a folder with no more files, people edit all of them.
const FEW_FILES: usize = 64;
/// How the names of configuration files end.
const ENDINGS: [&str; 10] =
    ["cfg", "cnf", "conf", "ini", "json", "properties", "toml", "xml", "yaml", "yml"];

/// A fingerprint for the content of each file, by its path in the volume.
pub(super) type Fingerprints = BTreeMap<String, String>;

/// The files of a mounted folder.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Listing {
    /// The files nearest to the top.
    pub(super) files: Fingerprints,
    /// One fingerprint for all other files. Empty: there are none.
    pub(super) rest: String,
    /// Of a folder that each order replaces: the [fingerprint](Tree::content) of what its archive holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) content: Option<String>,
    /// The content of some small texts, so that a difference can show their lines.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) texts: BTreeMap<String, String>,
    /// In a preview: the files that `run` would change in the volume.
    #[serde(skip)]
    pub(super) edited: Option<BTreeSet<String>>,
    /// In a preview: the first paths whose owner or mode `run` would change, with the new ones.
    #[serde(skip)]
    pub(super) new_rights: Vec<(String, String)>,
    /// Whether the volume keeps its data. If not, each order replaces it.
    pub(super) is_kept: bool,
    /// The folder that has had all files which the volume has got. Only there is a missing file a removal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) checkout: Option<Checkout>,
}

/// A fingerprint of a computer and of a folder on it. A new folder at the same path has another one.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkout(String);

impl Checkout {
    /// No single folder has had all files.
    pub(super) const SEVERAL: Self = Self(String::new());

    /// Each signed release has all its files, in a folder of its own.
    pub(super) fn of_releases() -> Self {
        Self("releases".to_owned())
    }

    /// A file system may give a new folder the inode of a removed one, so the time of its birth counts, too.
    pub(super) fn of(tree: &Tree) -> Self {
        let inode = tree.top().and_then(|top| top.status("")).map_or(0, |top| top.inode);
        let folder = format!("{inode} {:?}", tree.birth());
        Self(fingerprint(
            &[rustix::system::uname().nodename().to_bytes(), folder.as_bytes()].concat(),
        ))
    }
}

/// A mounted file or folder on this computer.
pub(super) struct Tree {
    parent_folder: Folder,
    last: PathBuf,
    /// The name that a single file has in its volume.
    pub(super) file: Option<String>,
}

impl Tree {
    pub(super) fn open(path: &Path) -> Option<Self> {
        // The operator has chosen `path`. A program may change what is below it.
        let real = Resolution::of(path).ok()?.real;
        let (parent_folder, last) =
            (Folder::open_real(real.parent()?).ok()?, real.file_name()?.into());
        let file = match parent_folder.status(&last).ok()?.is_folder() {
            true => None,
            false => Some(path.file_name()?.to_str()?.to_owned()),
        };
        Some(Self { parent_folder, last, file })
    }

    /// The folder in which the paths of [`Tree::walk`] begin.
    pub(super) fn top(&self) -> io::Result<Folder> {
        self.parent_folder.folder(if self.file.is_some() { Path::new("") } else { &self.last })
    }

    /// When that folder was made: unix seconds and nanoseconds. None: its file system does not record that.
    pub(super) fn birth(&self) -> Option<(i64, u32)> {
        #[expect(clippy::disallowed_methods, reason = "the folder itself")]
        let found = statx(self.top().ok()?, c"", AtFlags::EMPTY_PATH, StatxFlags::BTIME).ok()?;
        let has_birth = found.stx_mask & StatxFlags::BTIME.bits() != 0;
        has_birth.then_some((found.stx_btime.tv_sec, found.stx_btime.tv_nsec))
    }

    /// Whether the last change of some path, after this unix time, has left its content alone.
    pub(super) fn may_have_new_rights(&self, since: i64) -> bool {
        let is_new = |it: Status| it.changed > it.modified && it.changed.0 > since;
        let Ok(top) = self.top() else { return false };
        let inside = self.walk(&top).into_iter().flatten().filter_map(|found| found.status);
        self.parent_folder.status(&self.last).into_iter().chain(inside).any(is_new)
    }

    /// One fingerprint for all names, owners, modes and contents. Unlike the digest of an archive, it ignores times, so a
    /// new clone has the same one. Blocks.
    ///
    /// None: a file cannot be read, or has changed after `since`, so that an archive from that time may differ.
    pub(super) fn content(&self, since: SystemTime) -> Option<String> {
        let since = since.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        let since = (since.as_secs().cast_signed(), since.subsec_nanos());
        let (top, mut all) = (self.top().ok()?, blake3::Hasher::new());
        let itself = self.file.is_none().then(PathBuf::new);

        for path in itself.into_iter().chain(self.walk(&top).ok()?.map(|found| found.path)) {
            let status = top.status(&path).ok()?;
            let content = if status.is_file() || status.is_link() {
                hash((&top, &path), &status)?
            } else if status.is_folder() {
                top.folder(&path).and_then(|folder| folder.list().map(|_| String::new())).ok()?
            } else {
                continue;
            };
            if top.status(&path).ok()?.changed > since {
                return None;
            }

            let (is_link, Status { uid, gid, mode, .. }) = (status.is_link(), status);
            all.update(self.name_of(&path).as_os_str().as_encoded_bytes());
            all.update(format!("\0{is_link} {uid} {gid} {mode} {content}\0").as_bytes());
        }
        Some(fingerprint(all.finalize().as_bytes()))
    }

    /// The content of a small text file.
    pub(super) fn text(&self, name: &str) -> Option<String> {
        let text = self.parent_folder.read_to_string(self.path(name), TEXT_BYTES_MAX as u64);
        text.ok().filter(|text| !text.contains('\0'))
    }

    pub(super) fn walk<'a>(&self, top: &'a Folder) -> io::Result<Walk<'a>> {
        self.file.as_ref().map_or_else(|| Walk::of(top), |_| Ok(Walk::only(top, self.last.clone())))
    }

    /// The name in the volume of a path of the walk.
    pub(super) fn name_of<'a>(&'a self, path: &'a Path) -> &'a Path {
        self.file.as_ref().map_or(path, Path::new)
    }

    /// The inverse of [`Tree::name_of`].
    pub(super) fn path_of(&self, name: &Path) -> PathBuf {
        self.file.as_ref().map_or(name, |_| &self.last).to_owned()
    }

    /// The texts of a listing that people may edit, those nearest to the top first. It is one of `count` listings.
    pub(super) fn texts(&self, listing: &Listing, count: usize) -> BTreeMap<String, String> {
        let is_edited = |name: &&String| listing.files.len() <= FEW_FILES || is_configuration(name);
        let mut names: Vec<_> = listing.files.keys().filter(is_edited).collect();
        names.sort_by_key(|name| (!is_configuration(name), name.matches('/').count()));
        let mut left = TEXTS_BYTES_MAX / count;
        let read = |name: &String| {
            let text = self.text(name)?;
            left = left.checked_sub(serde_json::to_string(&(name, &text)).ok()?.len())?;
            Some((name.clone(), text))
        };
        names.into_iter().filter_map(read).collect()
    }

    /// Names at most `files_max` files.
    pub(super) fn list(&self, files_max: usize) -> Listing {
        let (mut listing, mut rest) = (Listing::default(), blake3::Hasher::new());
        // Only folders wait, so a large tree needs memory for the names of one folder.
        let (mut waiting, mut folder) = (VecDeque::new(), PathBuf::new());
        let mut names = vec![OsString::from(self.file.clone().unwrap_or_default())];
        loop {
            for name in names.into_iter().map(|it| folder.join(it)) {
                let path = self.path(&name);
                let Ok(found) = self.parent_folder.status(&path) else { continue };
                if found.is_folder() {
                    waiting.push_back((name, by_time(&found)));
                } else if found.is_file() {
                    if let Some(name) = name.to_str().filter(|_| listing.files.len() < files_max) {
                        let content = self.parent_folder.read(&path, READ_BYTES_MAX);
                        let fingerprint =
                            content.map_or_else(|_| by_time(&found), |it| fingerprint(&it));
                        listing.files.insert(name.to_owned(), fingerprint);
                    } else {
                        rest.update(name.as_os_str().as_encoded_bytes());
                        rest.update(by_time(&found).as_bytes());
                    }
                }
            }
            let Some((next, time)) = waiting.pop_front() else { break };
            let listed = self.parent_folder.folder(self.path(&next)).and_then(|it| it.list());
            if listed.is_err() {
                rest.update(time.as_bytes());
            }
            (names, folder) = (listed.into_iter().flatten().flatten().collect(), next);
            names.sort();
        }
        if rest.count() > 0 {
            listing.rest = fingerprint(rest.finalize().as_bytes());
        }
        listing
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        let name = name.as_ref();
        let is_top = self.file.is_some() || name.as_os_str().is_empty();
        if is_top { self.last.clone() } else { self.last.join(name) }
    }
}

impl Listing {
    /// The listing of a folder that has only these texts.
    pub(super) fn of_texts(texts: &BTreeMap<String, String>) -> Self {
        let files = texts.iter().map(|(name, text)| (name.clone(), fingerprint(text.as_bytes())));
        Self { files: files.collect(), texts: texts.clone(), ..Self::default() }
    }

    /// The content of all files, if it has that.
    pub(super) fn all_texts(&self) -> Option<&BTreeMap<String, String>> {
        let is_whole = self.rest.is_empty() && self.files.keys().eq(self.texts.keys());
        (is_whole && !self.is_empty()).then_some(&self.texts)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.files.is_empty() && self.rest.is_empty()
    }

    /// Whether the folder is as in `other`.
    pub(super) fn has_files_of(&self, other: &Self) -> bool {
        (&self.files, &self.rest) == (&other.files, &other.rest)
    }

    /// Its files as the listing of a volume has them.
    pub(super) fn entries(&self) -> Vec<Entry> {
        let entry = |(name, print): (&String, &String)| {
            let entry = Entry { form: Form::File, ..Entry::missing(Path::new(name)) };
            match print.split_once('@') {
                Some((len, at)) => {
                    Entry { len: len.parse().ok(), modified: at.parse().ok(), ..entry }
                }
                None => Entry { hash: Some(print.clone()), ..entry },
            }
        };
        let mut all: Vec<Entry> = self.files.iter().map(entry).collect();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        all
    }

    /// The files that are new or have another content than in `before`.
    pub(super) fn changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a str> {
        let is_changed = |(name, fingerprint): &(&String, &String)| {
            before
                .files
                .get(*name)
                .map_or(before.rest.is_empty(), |earlier| earlier != *fingerprint)
        };
        self.files.iter().filter(is_changed).map(|(name, _)| &**name)
    }
}

/// Whether people edit a file of this name. Programs keep their own texts in hidden folders, or under other names.
pub(super) fn is_configuration(name: &str) -> bool {
    let is_hidden = name.split('/').any(|part| part.starts_with('.'));
    let has_ending = name.rsplit_once('.').is_some_and(|(_, ending)| ENDINGS.contains(&ending));
    !is_hidden && (has_ending || is_caddyfile(name))
}

pub(super) fn is_caddyfile(name: &str) -> bool {
    name.rsplit('/').next() == Some("Caddyfile") || name.ends_with(".caddy")
}

/// A fingerprint from the size and the mtime. It uses whole seconds, because an archive stores no fractions.
fn by_time(file: &Status) -> String {
    format!("{}@{}", file.len, file.modified.0)
}

/// A path as a user in the current folder types it.
pub(super) fn shown(path: &Path) -> String {
    let cwd = std::env::current_dir().unwrap_or_default();
    let inside = path.strip_prefix(cwd).map(|it| Path::new(".").join(it));
    inside.unwrap_or_else(|_| PathBuf::from(path)).display().to_string()
}
