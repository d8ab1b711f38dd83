//! Where a repository is, and its files there.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::cache::Cache;
use crate::key::is_name;
use crate::store::{self, Entry, Folder, S3, S3_VARIABLES, Sftp};
use crate::{Error, Repository, Result};

/// Other backup programs have these kinds of targets. They must not be taken for the names of computers.
const FOREIGN_KINDS: [&str; 10] =
    ["azure", "b2", "file", "ftp", "gs", "rclone", "rest", "smb", "swift", "webdav"];

/// The place of a repository: a folder, a bucket of S3, or a folder behind SFTP. Clones share their connection.
#[derive(Clone, Debug)]
pub struct Target {
    pub(crate) store: store::Shared,
    pub(crate) cache: Cache,
    path: PathBuf,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Folder,
    S3,
    Sftp,
}

// A panic leaves no half-changed value in a store: a connection with an open request is not used again.
impl std::panic::UnwindSafe for Target {}
impl std::panic::RefUnwindSafe for Target {}

impl Target {
    /// Reads a target as a user types it, and sends nothing. As for scp, a colon before the first slash names a computer or a protocol.
    pub fn parse(typed: &Path) -> Result<Self> {
        Self::parse_with(typed, &|name| std::env::var(name).ok())
    }

    /// As [`Target::parse`], with other [variables](Target::variables) than those of this process.
    pub fn parse_with(typed: &Path, variable: &dyn Fn(&str) -> Option<String>) -> Result<Self> {
        if let Some(text) = typed.to_str().filter(|text| looks_like_computer(text)) {
            let why = format!(
                "this looks like a computer, but a target there is USER@HOST:FOLDER. Mount a Windows share first, and name its \
                 folder. For a folder of that name, write ./{text}"
            );
            return Err(Error::Target(typed.to_owned(), why));
        }
        let parts = typed.to_str().and_then(|it| it.split_once(':'));
        let parts = parts.filter(|(first, _)| !first.contains('/') && !Repository::exists(typed));
        let Some((first, rest)) = parts else { return Ok(Self::folder(typed)) };
        let (text, first) = (typed.to_string_lossy(), first.to_lowercase());
        let authority = text.split_once("//").and_then(|(_, it)| it.rsplit_once('@'));
        if let Some((_, rest)) =
            authority.filter(|(user, _)| user.split('/').next().is_some_and(|it| it.contains(':')))
        {
            let why =
                "the address must have no password. Use a key of ssh, or the variables of AWS";
            return Err(Error::Target(rest.into(), why.to_owned()));
        }
        let wrong = |why: String| Error::Target(typed.to_owned(), why);
        let path = text.trim_end_matches('/').into();
        if first == "s3" {
            let store = Arc::new(S3::new(rest, variable).map_err(wrong)?);
            return Ok(Self::new(store, path, Kind::S3));
        }
        let (host, folder) = sftp_address(&first, rest, &text).ok_or_else(|| {
            wrong(format!(
                "a target is a folder, USER@HOST:FOLDER, s3://BUCKET/FOLDER or s3:https://HOST/BUCKET/FOLDER. For a folder of that name, write ./{text}"
            ))
        })?;
        Ok(Self::new(Arc::new(Sftp::new(host, folder)), path, Kind::Sftp))
    }

    pub(crate) fn folder(path: &Path) -> Self {
        let path =
            PathBuf::from_iter(std::path::absolute(path).as_deref().unwrap_or(path).components());
        Self::new(Arc::new(Folder(path.clone())), path, Kind::Folder)
    }

    fn new(store: store::Shared, path: PathBuf, kind: Kind) -> Self {
        Self { store, cache: Cache::default(), path, kind }
    }

    /// Keeps the indexes of a server in `folder`, so that later commands need not read them again. Several targets can
    /// share that folder, and it may be removed at any time. It is used only if its parent belongs to this user.
    #[must_use]
    pub fn with_cache(self, folder: &Path) -> Self {
        if self.is_folder() {
            return self;
        }
        Self { cache: Cache::new(folder, &self.path), ..self }
    }

    /// Gives `warn` a message when a server first fails for so long that a user would wonder. The request is still repeated.
    pub fn on_outage(&self, warn: impl FnOnce(&str) + Send + 'static) {
        if let Some(retries) = self.store.retries() {
            let path = self.path.clone();
            retries.on_outage(move |why| warn(&format!("{}: {why}", path.display())));
        }
    }

    /// The absolute path of a folder, or the address of another target.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether it is a folder of this computer.
    pub fn is_folder(&self) -> bool {
        self.kind == Kind::Folder
    }

    /// The environment variables that [`Target::parse`] reads for it. They include secrets.
    pub fn variables(&self) -> &'static [&'static str] {
        if self.kind == Kind::S3 { &S3_VARIABLES } else { &[] }
    }

    pub(crate) fn renames_by_copy(&self) -> bool {
        self.kind == Kind::S3
    }

    /// The sorted entries of a folder; none if the folder is missing. Skips hidden files, which file managers and NFS create.
    pub(crate) fn entries(&self, folder: &str) -> Result<Vec<Entry>> {
        let mut all = self.or_default("list", folder, self.store.list(folder))?;
        all.retain(|it| !it.name.starts_with('.') && !it.name.contains('/'));
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all.dedup_by(|a, b| a.name == b.name);
        self.cache.retain(folder, &all);
        Ok(all)
    }

    pub(crate) fn names(&self, folder: &str) -> Result<Vec<String>> {
        Ok(self.entries(folder)?.into_iter().map(|it| it.name).collect())
    }

    /// The entries whose names have the form which this crate gives its files.
    pub(crate) fn own_entries(&self, folder: &str) -> Result<Vec<Entry>> {
        Ok(self.entries(folder)?.into_iter().filter(|it| is_name(&it.name)).collect())
    }

    pub(crate) fn own_names(&self, folder: &str) -> Result<Vec<String>> {
        Ok(self.own_entries(folder)?.into_iter().map(|it| it.name).collect())
    }

    /// Reads at most `length` bytes.
    pub(crate) fn read(&self, file: &str, offset: u64, length: usize) -> Result<Vec<u8>> {
        self.store.read(file, offset, length).map_err(Error::reading(&self.path.join(file)))
    }

    /// Makes a new file durable, with the folders above it. Until it is complete, it has the name `draft`.
    pub(crate) fn write(&self, draft: &str, file: &str, bytes: Vec<u8>) -> Result<()> {
        file.match_indices('/').try_for_each(|(at, _)| self.create_folder(&file[..at]))?;
        self.store
            .write(draft, file, &bytes.into())
            .map_err(Error::io("write", &self.path.join(file)))
    }

    pub(crate) fn create_folder(&self, folder: &str) -> Result<()> {
        self.store.create_folder(folder).map_err(Error::io("create", &self.path.join(folder)))
    }

    /// Renames a file if it is there.
    pub(crate) fn rename(&self, from: &str, to: &str) -> Result<()> {
        self.or_default("rename", from, self.store.rename(from, to))
    }

    /// Removes a file if it is there.
    pub(crate) fn remove(&self, file: &str) -> Result<()> {
        self.or_default("remove", file, self.store.remove(file))
    }

    /// Syncs a folder if it is there.
    pub(crate) fn sync(&self, folder: &str) -> Result<()> {
        self.or_default("write", folder, self.store.sync(folder))
    }

    fn or_default<T: Default>(
        &self,
        doing: &'static str,
        file: &str,
        result: io::Result<T>,
    ) -> Result<T> {
        match result {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
            other => other.map_err(Error::io(doing, &self.path.join(file))),
        }
    }
}

/// Whether this is `me@nas`, `\\nas\backup` or an IP address. As a new folder, it would leave the backup on this computer.
fn looks_like_computer(text: &str) -> bool {
    let first = text.split('/').next().unwrap_or_default();
    let is_login = first.find('@').is_some_and(|at| at > 0) && !first.contains(':');
    (is_login || first.starts_with('\\') || first.parse::<IpAddr>().is_ok())
        && !Path::new(first).exists()
}

/// The destination for `ssh`, and the folder. `text` is `first:rest`.
fn sftp_address<'a>(first: &str, rest: &'a str, text: &'a str) -> Option<(String, &'a str)> {
    let (host, folder) = match (first, rest.strip_prefix("//")) {
        ("sftp" | "ssh", Some(url)) => {
            let (host, path) = url.split_at(url.find('/').filter(|at| *at > 0)?);
            (format!("ssh://{host}"), path.strip_prefix("/~/").unwrap_or(path))
        }
        (_, Some(_)) => return None,
        // One letter is a drive of Windows.
        _ if first.len() < 2 || FOREIGN_KINDS.contains(&first) => return None,
        _ => {
            let text = if first == "sftp" { rest } else { text };
            let (host, path) = text.split_once("]:").or_else(|| text.split_once(':'))?;
            (host.replace('[', ""), path)
        }
    };
    let is_host = !host.is_empty() && !host.starts_with('-') && !host.contains(char::is_whitespace);
    (is_host && !matches!(folder.trim_end_matches('/'), "" | "~")).then_some((host, folder))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_folder_or_a_computer_or_is_refused() {
        for folder in ["./me@nas:a", "/mnt/12:30", "usb", "./me@nas", "usb/me@nas", "@backups"] {
            assert!(Target::parse(folder.as_ref()).unwrap().is_folder());
        }
        for wrong in [
            "b2:bucket",
            "gs://a/b",
            "https://a/b",
            "D:\\a",
            "nas:",
            "me@nas",
            "me@nas/backup",
            r"\\nas\backup",
            "192.168.1.5",
            "fd00::5",
            "-oA=b:c",
            "s3://",
            "s3://a/../b",
        ] {
            assert_eq!(Target::parse(wrong.as_ref()).unwrap_err().code(), "usage", "{wrong}");
        }
        for text in ["sftp://me:tulip@nas/a", "s3:https://me:a/tulip@host/b"] {
            assert!(!Target::parse(text.as_ref()).unwrap_err().to_string().contains("tulip"));
        }
        for (text, host, folder) in [
            ("me@nas:a/b", "me@nas", "a/b"),
            ("sftp:nas:/a", "nas", "/a"),
            ("me@[::1]:a", "me@::1", "a"),
            ("sftp://me@nas:23/a", "ssh://me@nas:23", "/a"),
            ("ssh://nas/~/a", "ssh://nas", "a"),
        ] {
            let (first, rest) = text.split_once(':').unwrap();
            assert_eq!(sftp_address(first, rest, text), Some((host.to_owned(), folder)));
        }
    }
}
