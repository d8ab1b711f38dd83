//! The folder of a repository.
//!
//! ```text
//! metadata/   the published documents   ┐ a static TUF repository,
//! targets/    the content               ┘ fit for any web server
//! drafts/     documents that wait for signatures
//! ```
//!
//! One change touches several files. It goes into a journal first, and the next command completes it after a crash.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use hedgerow_tuf::{BUNDLE_BYTES_MAX, DOCUMENT_BYTES_MAX, Files};
use rustix::fs::{FlockOperation, flock};

use crate::base::exit::{Exit, Failure, Outcome};

/// The folder, locked against other commands.
pub(super) struct Store {
    folder: PathBuf,
    _lock: File,
}

/// The whole new content of [`METADATA`] and of [`DRAFTS`].
type Journal = [BTreeMap<String, String>; 2];

impl Store {
    /// Waits for the lock, and completes an interrupted change.
    pub(super) fn open(folder: &Path) -> Outcome<Self> {
        let lock = File::open(folder).map_err(fault("open", folder))?;
        let locked = flock(&lock, FlockOperation::LockExclusive);
        locked.map_err(io::Error::from).map_err(fault("lock", folder))?;
        let this = Self { folder: folder.to_owned(), _lock: lock };
        let path = folder.join(JOURNAL);
        if path.exists() {
            let journal = serde_json::from_slice(&read(&path, 4 * BUNDLE_BYTES_MAX)?);
            this.apply(&journal.map_err(io::Error::from).map_err(fault("read", &path))?)?;
        }
        Ok(this)
    }

    /// The documents in [`METADATA`] or [`DRAFTS`].
    pub(super) fn documents(&self, part: &str) -> Outcome<Files> {
        let document = |path: PathBuf| Ok((name_of(&path), read(&path, DOCUMENT_BYTES_MAX)?));
        list(&self.folder.join(part), "json")?.into_iter().map(document).collect()
    }

    /// Replaces all documents in one step.
    pub(super) fn save(&self, published: Files, drafts: Files) -> Outcome {
        let text = |(name, raw): (_, Vec<u8>)| (name, String::from_utf8_lossy(&raw).into_owned());
        let journal: Journal = [published, drafts].map(|it| it.into_iter().map(text).collect());
        let encoded = serde_json::json!(journal).to_string();
        write(&self.folder.join(JOURNAL), encoded.as_bytes(), PUBLIC)?;
        self.apply(&journal)
    }

    fn apply(&self, journal: &Journal) -> Outcome {
        for (part, files) in [METADATA, DRAFTS].into_iter().zip(journal) {
            let folder = self.folder.join(part);
            // The timestamp sorts last, so a web server never serves it before the documents that it pins.
            for (name, text) in files {
                let path = folder.join(name_of(Path::new(name)));
                if !read(&path, text.len()).is_ok_and(|old| old == text.as_bytes()) {
                    write(&path, text.as_bytes(), PUBLIC)?;
                }
            }
            let present = list(&folder, "json")?;
            let mut outdated = present.iter().filter(|path| !files.contains_key(&name_of(path)));
            outdated.try_for_each(|path| remove(path))?;
        }
        remove(&self.folder.join(JOURNAL))
    }
}

/// The files in `folder` with this extension, in order. A missing folder is empty.
pub(super) fn list(folder: &Path, extension: &str) -> Outcome<Vec<PathBuf>> {
    let paths = fs::read_dir(folder).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = match paths {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        other => other.map_err(fault("list", folder))?,
    };
    // macOS leaves `._NAME` beside each file on a USB stick.
    paths.retain(|it| it.extension() == Some(extension.as_ref()) && !name_of(it).starts_with('.'));
    paths.sort();
    Ok(paths)
}

/// Reads a file of at most `bytes_max` bytes.
pub(super) fn read(path: &Path, bytes_max: usize) -> Outcome<Vec<u8>> {
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|it| it.take(bytes_max as u64 + 1).read_to_end(&mut bytes));
    if read.map_err(fault("read", path))? > bytes_max {
        return Err(fault("read", path)(io::ErrorKind::FileTooLarge.into()));
    }
    Ok(bytes)
}

/// Writes a file atomically and durably.
pub(super) fn write(path: &Path, mut content: impl Read, mode: u32) -> Outcome {
    let (folder, part) = (path.with_file_name("."), path.with_file_name(".part"));
    let mut write = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let _ = fs::remove_file(&part);
        let mut file = File::options().write(true).create_new(true).mode(mode).open(&part)?;
        io::copy(&mut content, &mut file)?;
        file.sync_all()?;
        fs::rename(&part, path)?;
        File::open(&folder)?.sync_all()
    };
    write().inspect_err(|_| _ = fs::remove_file(&part)).map_err(fault("write", path))
}

fn remove(path: &Path) -> Outcome {
    let removed =
        fs::remove_file(path).and_then(|()| File::open(path.with_file_name("."))?.sync_all());
    removed.map_err(fault("remove", path))
}

pub(super) fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

pub(super) fn fault(what: &str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| {
        let message = format!("cannot {what} {}: {error}", path.display());
        Failure::new(Exit::Failed, "update-file", message)
    }
}

pub(super) const METADATA: &str = "metadata";
pub(super) const DRAFTS: &str = "drafts";
/// The mode of a file without secrets, before the umask.
pub(super) const PUBLIC: u32 = 0o666;
const JOURNAL: &str = "journal";
