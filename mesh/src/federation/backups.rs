//! A copy of a folder of backups in another cluster.
//!
//! The files are encrypted and never change, so both sides only compare names and sizes. Each request and each answer is a line of
//! JSON, and the bytes of a file follow their line. Only the owner has the key, so it verifies what it sends, and what
//! it takes for a repair.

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
/// The suffix of a pack that is damaged or about to be removed. It is still the same pack.
const RETIRED: &str = ".retired";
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

/// Decides whether a file may be copied. It gets the name in the folder of backups, and the path of the content. It may
/// block. An error ends the transfer.
pub type Accept<'a> = &'a (dyn Fn(&str, &Path) -> io::Result<bool> + Sync);

struct Wire(BufReader<Box<dyn Stream>>);

/// Updates the copy at the other end of `stream`. With `prunes`, backups that `dir` lacks are removed from the copy.
///
/// # Errors
/// A disk or the connection fails, or the other cluster refuses. What was copied stays, and the next call continues.
pub async fn push(stream: Box<dyn Stream>, dir: &Path, prunes: bool) -> io::Result<Copied> {
    send(stream, dir, prunes, None).await
}

/// As [`push`], but sends only what `accept` has verified, also in place of a file that is damaged in the copy. If a file
/// is held back, nothing is removed.
///
/// # Errors
/// As for [`push`], or `accept` fails.
pub async fn push_verified(
    stream: Box<dyn Stream>,
    dir: &Path,
    prunes: bool,
    accept: Accept<'_>,
) -> io::Result<Copied> {
    send(stream, dir, prunes, Some(accept)).await
}

async fn send(
    stream: Box<dyn Stream>,
    dir: &Path,
    prunes: bool,
    accept: Option<Accept<'_>>,
) -> io::Result<Copied> {
    if dir.join(FETCHING).exists() {
        return Err(io::Error::other("the folder is incomplete: repeat `hedgerow backup fetch`"));
    }
    let (mut wire, folder) = (Wire(BufReader::new(stream)), Folder::new(dir));
    let (local, remote) = wire.listings(&folder).await?;
    let is_due = |name: &&String| match remote.get(*name) {
        Some(bytes) => accept.is_some() && *bytes != local[*name],
        None => !remote.contains_key(unretired(name)),
    };
    let mut names: Vec<_> = local.keys().filter(is_due).collect();
    names.sort_by_key(|name| rank(name));
    let (mut copied, mut is_complete) = (Copied::default(), true);
    for name in names {
        if !accept.map_or(Ok(true), |accept| accept(name, &dir.join(name)))? {
            is_complete = false;
            continue;
        }
        let (file, bytes) = folder.open(name).await?;
        wire.ask::<()>(&Request::Put { name: name.clone(), bytes }).await?;
        folder::copy(file, &mut wire.0, bytes).await?;
        wire.answer::<()>().await?;
        (copied.files, copied.bytes) = (copied.files + 1, copied.bytes + bytes);
    }
    if accept.is_none() {
        refuse_other_sizes(&local, &remote)?;
    }
    let is_replaced = |name: &str| {
        name.starts_with("keys/")
            || name.starts_with("inventory/")
            || local.contains_key(unretired(name))
    };
    let mut extra: Vec<_> = remote.keys().filter(|it| !has(&local, it)).collect();
    extra.retain(|name| is_complete && (prunes || is_replaced(name)));
    // A backup is removed before its packs.
    extra.sort_by_key(|name| std::cmp::Reverse(rank(name)));
    for name in extra {
        wire.ask::<()>(&Request::Remove(name.clone())).await?;
        copied.removed += 1;
    }
    Ok(copied)
}

/// Replaces these files of `dir` with those at the other end of `stream` that `accept` has verified. A name that ends
/// with `*` means the files that its folder lacks.
///
/// # Errors
/// As for [`push_verified`].
pub async fn repair(
    stream: Box<dyn Stream>,
    dir: &Path,
    faulty: &[&str],
    accept: Accept<'_>,
) -> io::Result<Copied> {
    let (mut wire, folder) = (Wire(BufReader::new(stream)), Folder::new(dir));
    let (local, remote) = wire.listings(&folder).await?;
    let mut copied = Copied::default();
    for name in remote.keys() {
        let target = faulty.iter().find_map(|file| match file.strip_suffix('*') {
            Some(prefix) => {
                (name.starts_with(prefix) && !has(&local, name)).then_some(name.as_str())
            }
            None => (unretired(file) == unretired(name)).then_some(*file),
        });
        let Some(target) = target else { continue };
        let bytes = wire.ask::<u64>(&Request::Get(name.clone())).await?;
        if folder.write_if(target, &mut wire.0, bytes, accept).await? {
            (copied.files, copied.bytes) = (copied.files + 1, copied.bytes + bytes);
        }
    }
    Ok(copied)
}

fn unretired(name: &str) -> &str {
    name.strip_suffix(RETIRED).unwrap_or(name)
}

/// Whether a folder has this file, also if it has retired it.
fn has(files: &Listing, name: &str) -> bool {
    files.contains_key(name) || files.contains_key(&format!("{name}{RETIRED}"))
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

/// Without the key, no file is replaced, since the damaged one may be on either side.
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
