//! The files of a folder of backups, by their names. A name that the format of backups does not have is refused.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use hedgerow_sys::files::sync_folder;
use hedgerow_sys::tasks::spawn_blocking;
use tokio::fs::{self, File};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use super::{Accept, IDLE_TIMEOUT};

/// The maximum number of files in a folder: 4 TiB of packs.
pub(super) const FILES_MAX: usize = 1 << 18;
/// The largest file, bytes. A pack has about 16 MiB.
const FILE_BYTES_MAX: u64 = 256 << 20;
/// The folders of the format, in the order in which their files are written.
const FOLDERS: [&str; 4] = ["keys", "data", "backups", "inventory"];
const PART_BYTES_MAX: usize = 48;
/// A file that is being received. Backups ignore hidden files.
const DRAFT: &str = ".arriving";

/// The size of each file.
pub(super) type Listing = BTreeMap<String, u64>;

pub(super) struct Folder(PathBuf);

/// The place of a file in the order of writes. None: the format has no such name.
pub(super) fn rank(name: &str) -> Option<usize> {
    let parts: Vec<&str> = name.split('/').collect();
    let is_plain = |part: &&str| {
        (1..=PART_BYTES_MAX).contains(&part.len())
            && !part.starts_with('.')
            && part.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'z' | b'.'))
    };
    let depth = if parts[0] == "data" { 3 } else { 2 };
    let rank = FOLDERS.iter().position(|it| *it == parts[0])?;
    (parts.len() == depth && parts.iter().all(is_plain)).then_some(rank)
}

impl Folder {
    pub(super) fn new(path: &Path) -> Self {
        Self(path.to_owned())
    }

    pub(super) async fn list(&self) -> io::Result<Listing> {
        let root = self.0.clone();
        spawn_blocking(move || list(&root).map_err(with_context("list", &root))).await?
    }

    /// The file and its size.
    pub(super) async fn open(&self, name: &str) -> io::Result<(File, u64)> {
        let path = self.path(name)?;
        let file = File::open(&path).await.map_err(with_context("read", &path))?;
        let bytes = file.metadata().await?.len();
        Ok((file, bytes))
    }

    /// The file gets its name when it is complete and synced.
    pub(super) async fn write(
        &self,
        name: &str,
        source: impl AsyncRead + Unpin,
        bytes: u64,
    ) -> io::Result<()> {
        self.write_if(name, source, bytes, &|_, _| Ok(true)).await.map(drop)
    }

    /// As [`Self::write`], if `accept` agrees with the content. Returns whether it did.
    pub(super) async fn write_if(
        &self,
        name: &str,
        source: impl AsyncRead + Unpin,
        bytes: u64,
        accept: Accept<'_>,
    ) -> io::Result<bool> {
        let (path, draft) = (self.checked(name, bytes)?, self.0.join(DRAFT));
        let written = async {
            let mut file = File::create(&draft).await?;
            copy(source, &mut file, bytes).await?;
            file.sync_all().await?;
            drop(file);
            if !accept(name, &draft)? {
                return Ok(false);
            }
            fs::create_dir_all(path.parent().unwrap_or(&self.0)).await?;
            fs::rename(&draft, &path).await.map(|()| true)
        };
        if let unwritten @ (Ok(false) | Err(_)) = written.await {
            let _ = fs::remove_file(&draft).await;
            return unwritten.map_err(with_context("write", &path));
        }
        // Network shares make their names durable by themselves, and some refuse the call.
        let depth = name.split('/').count();
        let sync =
            move || path.ancestors().skip(1).take(depth).for_each(|it| drop(sync_folder(it)));
        spawn_blocking(sync).await?;
        Ok(true)
    }

    pub(super) async fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.path(name)?;
        fs::remove_file(&path).await.map_err(with_context("remove", &path))?;
        if let Some(parent) = path.parent().filter(|_| name.starts_with("data/")) {
            // This fails unless the removed file was the last pack in the folder.
            let _ = fs::remove_dir(parent).await;
        }
        Ok(())
    }

    /// The path of a file that may be written.
    pub(super) fn checked(&self, name: &str, bytes: u64) -> io::Result<PathBuf> {
        match bytes <= FILE_BYTES_MAX {
            true => self.path(name),
            false => Err(io::Error::other(format!("a file has at most {FILE_BYTES_MAX} bytes"))),
        }
    }

    fn path(&self, name: &str) -> io::Result<PathBuf> {
        let unknown = || io::Error::other(format!("{name:?} is not a file of a backup"));
        rank(name).map(|_| self.0.join(name)).ok_or_else(unknown)
    }
}

/// Copies exactly this many bytes.
pub(super) async fn copy(
    source: impl AsyncRead + Unpin,
    mut target: impl AsyncWrite + Unpin,
    bytes: u64,
) -> io::Result<()> {
    let (mut source, mut buffer) = (source.take(bytes), vec![0; 64 << 10]);
    while source.limit() > 0 {
        match timeout(IDLE_TIMEOUT, source.read(&mut buffer)).await?? {
            0 => return Err(ended()),
            count => timeout(IDLE_TIMEOUT, target.write_all(&buffer[..count])).await??,
        }
    }
    timeout(IDLE_TIMEOUT, target.flush()).await?
}

pub(super) fn ended() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the connection ended")
}

fn list(root: &Path) -> io::Result<Listing> {
    // The folder itself must be there: its disk may not be mounted.
    std::fs::read_dir(root)?;
    let (mut files, mut folders) = (Listing::new(), FOLDERS.map(str::to_owned).to_vec());
    while let Some(folder) = folders.pop() {
        let entries = match std::fs::read_dir(root.join(&folder)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let (name, metadata) =
                (format!("{folder}/{}", entry.file_name().to_string_lossy()), entry.metadata()?);
            if metadata.is_dir() && folder == "data" {
                folders.push(name);
            } else if metadata.is_file() && rank(&name).is_some() {
                files.insert(name, metadata.len());
            }
            if files.len() + folders.len() > FILES_MAX {
                return Err(io::Error::other(format!("it has more than {FILES_MAX} files")));
            }
        }
    }
    Ok(files)
}

fn with_context(what: &str, path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("cannot {what} {}: {error}", path.display()))
}
