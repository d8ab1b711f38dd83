//! The verified metadata of a board, on its disk, and the releases in it.
//!
//! The file `metadata` has all documents. `floors.a` and `floors.b` have the lowest acceptable versions, against
//! rollback. `root.json` is the first root (the trust anchor).

use std::collections::BTreeMap;
use std::sync::Arc;

use hedgerow_replication::vfs::Vfs;
use hedgerow_tuf::{self as tuf, Files, Trusted};

use crate::federation::Canary;
use crate::message::Versions;
use crate::release::is_revoked;
use crate::{Error, Id, Release, disk};

/// The maximum number of bytes of all documents with their names.
pub const METADATA_BYTES_MAX: usize = tuf::BUNDLE_BYTES_MAX + (64 << 10);
const FILES_MAX: usize = 4096;
const FILE: &str = "metadata";
const FLOORS: [&str; 2] = ["floors.a", "floors.b"];
const ANCHOR: &str = "root.json";
/// The files for two different timestamps with the same version.
const EQUIVOCATION: [&str; 2] = ["equivocation.first.json", "equivocation.second.json"];

#[derive(Debug)]
pub(crate) struct Metadata {
    disk: Arc<dyn Vfs>,
    trusted: Option<Trusted>,
    versions: Versions,
    pub(crate) releases: Vec<Release>,
    /// The canary clusters of each release, by target path.
    pub(crate) canaries: BTreeMap<String, Vec<Canary>>,
    ages: BTreeMap<String, usize>,
    ignored: Vec<String>,
}

impl Metadata {
    pub(crate) fn open(disk: Arc<dyn Vfs>) -> Result<Self, Error> {
        let read = |name| disk::read(&*disk, name).map(Option::unwrap_or_default);
        let (stored, anchor, floors) =
            (read(FILE)?, read(ANCHOR)?, [read(FLOORS[0])?, read(FLOORS[1])?]);
        let (releases, canaries, ages, ignored, versions) = Default::default();
        let mut metadata =
            Self { disk, trusted: None, versions, releases, canaries, ages, ignored };
        if !stored.is_empty() || !anchor.is_empty() {
            let mut files = decode_files(&stored);
            files.extend(Trusted::new(&anchor).iter().flat_map(all_files));
            metadata.set(Trusted::restore(&files, [&floors[0], &floors[1]])?);
        }
        Ok(metadata)
    }

    /// Stores the first root, unless a root is trusted already. Only the keys of that root can replace it.
    pub(crate) fn anchor(&mut self, root: &[u8]) -> Result<(), Error> {
        if self.trusted.is_none() {
            let trusted = Trusted::new(root)?;
            disk::replace(&*self.disk, ANCHOR, root)?;
            self.set(trusted);
        }
        Ok(())
    }

    /// Verifies and stores documents. The documents take effect only after they are durable.
    pub(crate) fn accept(&mut self, files: &Files) -> Result<(), Error> {
        let mut next = self.trusted.clone().ok_or(Error::NoRoot)?;
        let result = next.absorb(files);
        if next.versions() != self.versions.signed() {
            disk::replace(&*self.disk, FILE, &encode_files(&all_files(&next)))?;
            FLOORS.iter().try_for_each(|name| disk::replace(&*self.disk, name, &next.floors()))?;
            self.set(next);
        }
        if let Err(tuf::Error::Equivocation { first, second, .. }) = &result
            && !self.has_equivocation()
        {
            disk::replace(&*self.disk, EQUIVOCATION[0], first)?;
            disk::replace(&*self.disk, EQUIVOCATION[1], second)?;
        }
        Ok(result.map(drop)?)
    }

    pub(crate) fn versions(&self) -> Versions {
        self.versions
    }

    pub(crate) fn files_since(&self, theirs: Versions) -> Files {
        self.trusted.as_ref().map(|it| it.files_since(theirs.signed())).unwrap_or_default()
    }

    /// Set if a document that the release depends on has expired.
    pub(crate) fn stale_since(&self, release: &Release, unix: u64) -> Option<u64> {
        match self.trusted.as_ref().map(|it| it.target(&release.target(), unix)) {
            Some(Ok(Some(_))) => None,
            Some(Err(tuf::Error::Expired { since, .. })) => Some(since),
            _ => Some(0),
        }
    }

    /// The number of newer releases for the same boards. None: the release is revoked.
    pub(crate) fn age(&self, release: &Release) -> Option<usize> {
        self.ages.get(&release.target()).copied()
    }

    /// The newest release of each package, channel and architecture. A removal also covers other channels and architectures.
    pub(crate) fn newest(&self) -> impl Iterator<Item = &Release> {
        let is_present = |it: &&Release| it.is_removal() || !it.is_removed_in(&self.releases);
        self.releases.iter().filter(|it| self.age(it) == Some(0)).filter(is_present)
    }

    pub(crate) fn release_with(&self, content: Id) -> Option<&Release> {
        self.releases.iter().find(|it| it.content == content)
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let warning = "two different timestamps had one version: rotate the timestamp key. \
                     Both are in updates/equivocation.* in the data folder; remove them to end this warning";
        self.ignored.iter().cloned().chain(self.has_equivocation().then(|| warning.to_owned()))
    }

    fn has_equivocation(&self) -> bool {
        self.disk.open(EQUIVOCATION[1]).is_ok()
    }

    fn set(&mut self, trusted: Trusted) {
        (self.releases, self.canaries, self.ages, self.ignored) = Default::default();
        for (path, target) in
            trusted.targets().into_iter().filter(|it| !it.1.custom["hedgerow"].is_null())
        {
            match Release::of_target(path, target.length, &target.custom) {
                Ok(release) => {
                    self.canaries.insert(release.target(), Canary::all_in(&target.custom));
                    self.releases.push(release);
                }
                Err(why) => {
                    self.ignored.push(format!("this board ignores {}: {why}", path.escape_debug()))
                }
            }
        }
        self.releases
            .sort_by_key(|it| (it.name.clone(), it.channel.clone(), it.arch.clone(), it.version));
        for series in self
            .releases
            .chunk_by(|a, b| (&a.name, &a.channel, &a.arch) == (&b.name, &b.channel, &b.arch))
        {
            let series = Vec::from_iter(series);
            self.ages.extend(
                series
                    .iter()
                    .rev()
                    .filter(|it| !is_revoked(it.version, &series))
                    .map(|it| it.target())
                    .zip(0..),
            );
        }
        let tuf::Versions { root, timestamp, snapshot } = trusted.versions();
        let digest = Id::of(&encode_files(&trusted.files_since(trusted.versions()))).short();
        (self.versions, self.trusted) =
            (Versions { root, timestamp, snapshot, digest }, Some(trusted));
    }
}

impl Versions {
    pub(crate) fn signed(self) -> tuf::Versions {
        tuf::Versions { root: self.root, timestamp: self.timestamp, snapshot: self.snapshot }
    }
}

/// Reads the documents and the releases from the disk of an updater, which may be running.
///
/// # Errors
/// The disk fails, or has no root.
pub fn read_metadata(disk: Arc<dyn Vfs>) -> Result<(Files, Vec<Release>), Error> {
    let Metadata { trusted, releases, .. } = Metadata::open(disk)?;
    Ok((all_files(&trusted.ok_or(Error::NoRoot)?), releases))
}

/// Encodes documents as the body of a message.
pub fn encode_files(files: &Files) -> Vec<u8> {
    disk::join(files.iter().flat_map(|(name, bytes)| [name.as_bytes(), bytes]))
}

/// The inverse of [`encode_files`]. Stops at a truncated document.
pub fn decode_files(bytes: &[u8]) -> Files {
    let mut pieces = disk::split(bytes);
    let next =
        || Some((String::from_utf8_lossy(pieces.next()?).into_owned(), pieces.next()?.to_vec()));
    std::iter::from_fn(next).take(FILES_MAX).collect()
}

fn all_files(trusted: &Trusted) -> Files {
    trusted.files_since(tuf::Versions::default())
}
