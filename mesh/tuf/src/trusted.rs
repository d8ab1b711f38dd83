//! A complete verified repository, which peers send to each other.
//!
//! A peer cannot ask a server for a missing document later. So a release is accepted with all its documents or
//! not at all. Accepting needs no clock: a peer with a wrong clock still relays. Only [`Trusted::target`] checks
//! expiry.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::within;
use crate::floors::Floors;
use crate::verifier::{Lookup, Request, Verifier};
use crate::{BUNDLE_BYTES_MAX, DELEGATIONS_MAX, Error, ROOTS_MAX, Target, file_name};

/// Raw documents by file name: `1.root.json`, `timestamp.json`, `7.snapshot.json`, `3.stable.json`.
pub type Files = BTreeMap<String, Vec<u8>>;

/// The versions that a peer holds, 0 for none. The peer with the smaller value is behind.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Versions {
    /// The version of the root. It comes first, because a new root may reset the other two.
    pub root: u64,
    /// The version of the timestamp.
    pub timestamp: u64,
    /// The version of the snapshot.
    pub snapshot: u64,
}

/// A chain of roots, and at most one complete release that is valid under the last root.
#[derive(Clone, Debug)]
pub struct Trusted {
    roots: BTreeMap<u64, Vec<u8>>,
    pub(crate) verifier: Verifier,
}

impl Trusted {
    /// Starts from a root that came over a trusted channel.
    ///
    /// # Errors
    /// The root is malformed, or its own keys did not sign it.
    pub fn new(root: &[u8]) -> Result<Self, Error> {
        let verifier = Verifier::new(root)?;
        Ok(Self { roots: [(verifier.root_version(), root.to_vec())].into(), verifier })
    }

    /// Starts from the caller's own storage: the files, and both copies of the [`floors`](Self::floors).
    ///
    /// The oldest intact root is trusted, so `files` must never come from a peer. Damaged documents are left out.
    /// One intact copy of the floors keeps the protection against rollback.
    ///
    /// # Errors
    /// No root is intact.
    pub fn restore(files: &Files, floors: [&[u8]; 2]) -> Result<Self, Error> {
        let version = |name: &str| name.strip_suffix(".root.json")?.parse::<u64>().ok();
        let roots: BTreeMap<_, _> =
            files.iter().filter_map(|(name, raw)| Some((version(name)?, raw))).collect();
        let first = roots.values().find_map(|raw| Self::new(raw).ok());
        let mut this = first.ok_or_else(|| Error::missing("root"))?;
        let floors = floors.into_iter().filter_map(Floors::decode).max().unwrap_or_default();
        this.verifier = Verifier::starting_at(this.verifier.root, floors);
        // Errors are ignored: the versions show which documents are lost, and a peer sends those documents again.
        let _ = this.absorb_roots(files, usize::MAX);
        let _ = this.absorb_release(files, &Files::new());
        Ok(this)
    }

    /// Accepts the newer documents in `files`, from any source. Returns whether anything changed.
    ///
    /// # Errors
    /// A document is refused. Valid new roots are kept even then, so compare the [`versions`](Self::versions). If such
    /// a root retires a key of the stored release, no target is left until a newer release arrives.
    pub fn absorb(&mut self, files: &Files) -> Result<bool, Error> {
        let (before, stored) = (self.versions(), self.release(true));
        let roots = self.absorb_roots(files, ROOTS_MAX);
        if self.versions().root != before.root {
            let _ = self.absorb_release(&stored, &Files::new());
        }
        roots?;
        self.absorb_release(files, &stored)?;
        Ok(self.versions() != before)
    }

    /// The versions to announce to other peers.
    pub fn versions(&self) -> Versions {
        let Verifier { root, timestamp, snapshot, .. } = &self.verifier;
        let [timestamp, snapshot] =
            [timestamp, snapshot].map(|stored| stored.as_ref().map_or(0, |stored| stored.version));
        Versions { root: root.version, timestamp, snapshot }
    }

    /// The files that a peer with the versions `theirs` lacks. The default versions give all files.
    ///
    /// A peer with equal versions gets the timestamp, so that it can detect an equivocation.
    pub fn files_since(&self, theirs: Versions) -> Files {
        let ours = self.versions();
        if ours < theirs {
            return Files::new();
        }
        let mut files = self.release((theirs.root, theirs.snapshot) != (ours.root, ours.snapshot));
        let roots = self.roots.iter().filter(|(version, _)| **version > theirs.root);
        files.extend(roots.map(|(version, raw)| (file_name("root", Some(*version)), raw.clone())));
        files
    }

    /// The lowest acceptable versions (floors), with a checksum. Store them after the files, in two places, one after
    /// the other.
    pub fn floors(&self) -> Vec<u8> {
        self.verifier.floors.encode()
    }

    /// The later of `clock` and the latest signed time. `clock` is never stored.
    pub fn now(&self, clock: u64) -> u64 {
        clock.max(self.verifier.floors.time)
    }

    /// The earliest expiry of any document, if it has passed.
    pub fn stale_since(&self, clock: u64) -> Option<u64> {
        let Verifier { root, timestamp, snapshot, targets, .. } = &self.verifier;
        let listings = timestamp.iter().chain(snapshot).map(|stored| stored.expires);
        let expiries = listings.chain(targets.values().map(|stored| stored.expires));
        Some(expiries.fold(root.expires, u64::min)).filter(|first| *first <= self.now(clock))
    }

    /// The target `path`, if it may be installed now.
    ///
    /// # Errors
    /// A document that the target depends on is expired, or no release is stored.
    pub fn target(&self, path: &str, clock: u64) -> Result<Option<&Target>, Error> {
        self.find(path, Some(self.now(clock)))
    }

    /// All authorised targets by path, expired or not: for lists and for relaying.
    pub fn targets(&self) -> BTreeMap<&str, &Target> {
        let paths = self.verifier.targets.values().flat_map(|role| role.body.targets.keys());
        paths.filter_map(|path| Some((path.as_str(), self.find(path, None).ok()??))).collect()
    }

    fn find(&self, path: &str, now: Option<u64>) -> Result<Option<&Target>, Error> {
        match self.verifier.find(path, now)? {
            Lookup::Found(target) => Ok(Some(target)),
            Lookup::Absent => Ok(None),
            Lookup::Needs(request) => Err(Error::missing(&request.role)),
        }
    }

    /// The timestamp and, if `with_pinned`, the documents that the timestamp pins.
    fn release(&self, with_pinned: bool) -> Files {
        let Verifier { timestamp, snapshot, targets, .. } = &self.verifier;
        let file = |role, version, raw: &[u8]| (file_name(role, version), raw.to_vec());
        let mut files: Files = timestamp.iter().map(|it| file(&it.role, None, &it.raw)).collect();
        if with_pinned {
            files.extend(snapshot.iter().map(|it| file(&it.role, Some(it.version), &it.raw)));
            files.extend(targets.values().map(|it| file(&it.role, Some(it.version), &it.raw)));
        }
        files
    }

    fn absorb_roots(&mut self, files: &Files, limit: usize) -> Result<(), Error> {
        for count in 1.. {
            let version = self.verifier.root_version().saturating_add(1);
            let Some(raw) = files.get(&file_name("root", Some(version))) else { break };
            within(count, limit, "new roots in one run")?;
            let mut next = self.verifier.clone();
            next.update_root(raw)?;
            // No hash pins a root, and roots are kept forever. A peer could pad the roots until no release fits into
            // the size limit.
            let padding = raw.len().saturating_sub(4 * next.root.message.len());
            within(padding, PADDING_BYTES_MAX, "unsigned bytes in a root")?;
            self.verifier = next;
            self.roots.insert(version, raw.clone());
        }
        Ok(())
    }

    fn absorb_release(&mut self, offered: &Files, stored: &Files) -> Result<(), Error> {
        let Some(timestamp) = offered.get("timestamp.json") else { return Ok(()) };
        let mut next = self.verifier.clone();
        if !next.update_timestamp(timestamp, None)? {
            return Ok(());
        }
        let mut bytes = timestamp.len() + self.roots.values().map(Vec::len).sum::<usize>();
        while let Some(request) = next_request(&next)? {
            let name = file_name(&request.role, Some(request.version));
            let unversioned = offered.get(&file_name(&request.role, None));
            let mut outcome = Err(Error::missing(&request.role));
            for raw in stored.get(&name).into_iter().chain(offered.get(&name).or(unversioned)) {
                outcome = outcome.or_else(|_| next.update(&request, raw, None).map(|()| raw.len()));
            }
            bytes += outcome?;
            within(bytes, BUNDLE_BYTES_MAX, "bytes in a repository")?;
            within(next.targets.len().saturating_sub(1), DELEGATIONS_MAX, "delegations")?;
        }
        self.verifier = next;
        Ok(())
    }
}

/// Any document that some search could need.
fn next_request(verifier: &Verifier) -> Result<Option<Request>, Error> {
    let delegated = verifier.targets.values().flat_map(|parent| {
        parent
            .body
            .delegated()
            .iter()
            .map(|child| verifier.request(&parent.role, &child.name, None))
    });
    [verifier.wanted(None)].into_iter().chain(delegated).find_map(Result::transpose).transpose()
}

/// The bytes allowed for the signatures of a root, in addition to the bytes allowed for indentation.
const PADDING_BYTES_MAX: usize = 8 << 10;
