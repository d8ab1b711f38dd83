//! A copy of a folder of backups in another cluster.
//!
//! The files are encrypted and never change, so both sides only compare names and sizes. Each request and each answer is a line of
//! JSON, and the bytes of a file follow their line.

mod folder;
mod server;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

use self::folder::{Folder, Listing, rank};
pub(super) use self::server::{BackupServer, OpenError};
pub use self::server::{Kept, kept, set_kept};
use crate::remote::Stream;

/// The longest request, and the longest answer, bytes. The largest listing fits.
const REQUEST_BYTES_MAX: u64 = 1024;
const ANSWER_BYTES_MAX: u64 = 32 << 20;
/// The longest time without progress.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The file that is in a folder until its fetch is complete.
const FETCHING: &str = ".fetching";
/// What a fetch leaves free on the disk, bytes.
const LEFT_FREE_BYTES: u64 = 128 << 20;
const OTHER_BACKUPS: &str = "the two folders hold different backups, and nothing was changed. To continue with those of the \
                             other cluster, run `hedgerow backup fetch CLUSTER DIR` with a new folder";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Request {
    /// The answer is a [`Listing`].
    List,
    /// The first answer asks for the bytes, and the second one says that they are durable.
    Put {
        name: String,
        bytes: u64,
    },
    /// The answer is the size, and the bytes follow.
    Get(String),
    Remove(String),
}

/// What has gone from one folder to the other.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct Copied {
    /// The files that were copied.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The files that were removed.
    pub removed: u64,
}

struct Wire(BufReader<Box<dyn Stream>>);

/// Updates the copy at the other end of `stream`. With `prunes`, backups that `dir` lacks are removed from the copy.
///
/// # Errors
/// A disk or the connection fails, or the other cluster refuses. What was copied stays, and the next call continues.
pub async fn push(stream: Box<dyn Stream>, dir: &Path, prunes: bool) -> io::Result<Copied> {
    if dir.join(FETCHING).exists() {
        return Err(io::Error::other("the folder is incomplete: repeat `hedgerow backup fetch`"));
    }
    let (mut wire, folder) = (Wire(BufReader::new(stream)), Folder::new(dir));
    let (local, remote) = wire.listings(&folder).await?;
    let mut copied = Copied::default();
    for name in lacking(&local, &remote) {
        let (file, bytes) = folder.open(name).await?;
        wire.ask::<()>(&Request::Put { name: name.clone(), bytes }).await?;
        folder::copy(file, &mut wire.0, bytes).await?;
        wire.answer::<()>().await?;
        (copied.files, copied.bytes) = (copied.files + 1, copied.bytes + bytes);
    }
    refuse_other_sizes(&local, &remote)?;
    let is_replaced = |name: &str| name.starts_with("keys/") || name.starts_with("inventory/");
    let mut extra: Vec<_> = remote.keys().filter(|it| !local.contains_key(*it)).collect();
    extra.retain(|name| prunes || is_replaced(name));
    // A backup is removed before its packs.
    extra.sort_by_key(|name| std::cmp::Reverse(rank(name)));
    for name in extra {
        wire.ask::<()>(&Request::Remove(name.clone())).await?;
        copied.removed += 1;
    }
    Ok(copied)
}

/// Copies into `dir` what it lacks of the folder at the other end of `stream`.
///
/// # Errors
/// As for [`push`], or there is no backup.
pub async fn fetch(stream: Box<dyn Stream>, dir: &Path) -> io::Result<Copied> {
    let (mut wire, folder) = (Wire(BufReader::new(stream)), Folder::new(dir));
    let (local, remote) = wire.listings(&folder).await?;
    if remote.is_empty() {
        return Err(io::Error::other("it has no backup of this cluster"));
    }
    let names = lacking(&remote, &local);
    let needed = names.iter().fold(0_u64, |sum, name| sum.saturating_add(remote[*name]));
    let disk = rustix::fs::statvfs(dir)?;
    if needed.saturating_add(LEFT_FREE_BYTES) > disk.f_bavail.saturating_mul(disk.f_frsize) {
        let message = format!(
            "the backups have {} MiB, and {} has no space for that",
            needed >> 20,
            dir.display()
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, message));
    }
    hedgerow_sys::files::write_durably(&dir.join(FETCHING), &[])?;
    for name in &names {
        if wire.ask::<u64>(&Request::Get((*name).clone())).await? != remote[*name] {
            return Err(io::Error::other(format!("{name} has changed: repeat the command")));
        }
        folder.write(name, &mut wire.0, remote[*name]).await?;
    }
    tokio::fs::remove_file(dir.join(FETCHING)).await?;
    refuse_other_sizes(&local, &remote)?;
    Ok(Copied { files: names.len() as u64, bytes: needed, removed: 0 })
}

/// The files that `target` lacks. Their order makes sure that a backup is complete when it becomes visible.
fn lacking<'a>(source: &'a Listing, target: &Listing) -> Vec<&'a String> {
    let mut names: Vec<_> = source.keys().filter(|name| !target.contains_key(*name)).collect();
    names.sort_by_key(|name| rank(name));
    names
}

/// No file is ever replaced, since the damaged one may be on either side.
fn refuse_other_sizes(local: &Listing, remote: &Listing) -> io::Result<()> {
    let differs =
        |(name, bytes): &(&String, &u64)| remote.get(*name).is_some_and(|it| it != *bytes);
    local.iter().find(differs).map_or(Ok(()), |(name, _)| {
        Err(io::Error::other(format!(
            "{name} has another size there. `hedgerow backup check` tells whether it is damaged here: remove the damaged one"
        )))
    })
}

impl Wire {
    /// The files of this side and of the other one. A new, empty cluster must not wipe out the backups of the one that it replaces.
    async fn listings(&mut self, folder: &Folder) -> io::Result<(Listing, Listing)> {
        let (local, remote) = (folder.list().await?, self.ask::<Listing>(&Request::List).await?);
        let are_related = local.keys().any(|name| remote.contains_key(name));
        match local.is_empty() || remote.is_empty() || are_related {
            true => Ok((local, remote)),
            false => Err(io::Error::other(OTHER_BACKUPS)),
        }
    }

    async fn ask<T: DeserializeOwned>(&mut self, request: &Request) -> io::Result<T> {
        self.send(request).await?;
        self.answer().await
    }

    async fn answer<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        self.receive::<Result<T, String>>(ANSWER_BYTES_MAX).await?.map_err(io::Error::other)
    }

    async fn send(&mut self, value: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(value)?;
        line.push(b'\n');
        timeout(IDLE_TIMEOUT, self.0.write_all(&line)).await?
    }

    async fn receive<T: DeserializeOwned>(&mut self, bytes_max: u64) -> io::Result<T> {
        let (mut line, mut limited) = (Vec::new(), (&mut self.0).take(bytes_max));
        match timeout(IDLE_TIMEOUT, limited.read_until(b'\n', &mut line)).await?? {
            0 => Err(folder::ended()),
            _ => Ok(serde_json::from_slice(&line)?),
        }
    }
}
