//! The client workflow (specification, section 5). Numbers in comments are its sections.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::document::Document;
use crate::error::within;
use crate::floors::{Floors, at_least};
use crate::roles::{Listing, Pin, Root, Targets};
use crate::target::sha256;
use crate::{DELEGATIONS_MAX, DOCUMENT_BYTES_MAX, Error, TIMESTAMP_BYTES_MAX, Target};

/// Verifies one document at a time. A refused document changes nothing.
///
/// 1. Give each next root to [`update_root`](Self::update_root), at most [`ROOTS_MAX`](crate::ROOTS_MAX).
/// 2. Give the stored documents to [`remember`](Self::remember).
/// 3. Give the newest timestamp to [`update_timestamp`](Self::update_timestamp).
/// 4. Answer [`wanted`](Self::wanted) with [`update`](Self::update) until it wants nothing.
/// 5. Call [`find`](Self::find), and answer its requests in the same way.
///
/// With `now = None`, a method ignores expiry. Such a result may be forwarded, but not installed.
#[derive(Clone, Debug)]
pub struct Verifier {
    pub(crate) root: Arc<Document<Root>>,
    pub(crate) timestamp: Option<Arc<Document<Listing>>>,
    pub(crate) snapshot: Option<Arc<Document<Listing>>>,
    pub(crate) targets: BTreeMap<String, Arc<Document<Targets>>>,
    /// Pairs of delegator and role. Two delegators may name different keys for one role.
    verified: BTreeSet<(String, String)>,
    pub(crate) floors: Floors,
}

/// A snapshot or a targets document that the verifier needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// The name of the role. [`file_name`](crate::file_name) gives its file.
    pub role: String,
    /// The version.
    pub version: u64,
    /// The maximum number of bytes to read.
    pub bytes_max: u64,
    delegator: String,
}

/// The result of a search for a target.
#[derive(PartialEq, Eq, Debug)]
pub enum Lookup<'a> {
    /// An authorised role has signed the target.
    Found(&'a Target),
    /// No authorised role has signed the target.
    Absent,
    /// Answer the request, and search again.
    Needs(Request),
}

impl Verifier {
    /// Starts from a root that came over a trusted channel (5.2). The root may be expired.
    ///
    /// # Errors
    /// The root is malformed, or its own keys did not sign it.
    pub fn new(root: &[u8]) -> Result<Self, Error> {
        let root = Document::<Root>::parse("root", root)?;
        root.verify(root.body.signers("root"))?;
        Ok(Self::starting_at(Arc::new(root), Floors::default()))
    }

    pub(crate) fn starting_at(root: Arc<Document<Root>>, mut floors: Floors) -> Self {
        if root.version > floors.root {
            (floors.root, floors.root_sha256) = (root.version, sha256(&root.message));
        }
        let (targets, verified) = Default::default();
        Self { root, timestamp: None, snapshot: None, targets, verified, floors }
    }

    /// The version of the trusted root.
    pub fn root_version(&self) -> u64 {
        self.root.version
    }

    /// Whether the repository puts versions and hashes into the names of its files.
    pub fn consistent_snapshot(&self) -> bool {
        self.root.body.consistent_snapshot
    }

    /// Accepts the next root (5.3), and forgets all other documents.
    ///
    /// Returns `true` if the root retires a timestamp key or a snapshot key. The caller then deletes its stored
    /// timestamp and snapshot, because an attacker may have raised their versions.
    ///
    /// # Errors
    /// The version is not the next one, or the old keys or the new keys did not sign.
    pub fn update_root(&mut self, raw: &[u8]) -> Result<bool, Error> {
        let root = Document::<Root>::parse("root", raw)?;
        root.verify(self.root.body.signers("root"))?;
        root.verify(root.body.signers("root"))?;
        let forked =
            root.version == self.floors.root && sha256(&root.message) != self.floors.root_sha256;
        if root.version - 1 != self.root.version || forked {
            let expected = self.root.version.saturating_add(1);
            return Err(Error::Mismatch { role: root.role, expected });
        }
        let reset = root.version > self.floors.root && self.root.body.loses_online_keys(&root.body);
        let floors = if reset { Floors::default() } else { self.floors.clone() };
        *self = Self::starting_at(Arc::new(root), floors);
        Ok(reset)
    }

    /// Raises the lowest acceptable versions (floors) to the stored documents of the last run. Ignores a document that
    /// is empty or not valid.
    pub fn remember(&mut self, timestamp: &[u8], snapshot: &[u8]) {
        let _ = self.update_timestamp(timestamp, None);
        // After an interrupted run, the stored timestamp does not pin the stored snapshot.
        let _ = Document::parse("snapshot", snapshot).and_then(|old| self.raise_floors(&old));
    }

    /// Accepts a timestamp (5.4). Returns `false` if the verifier has this timestamp already.
    ///
    /// # Errors
    /// The timestamp is forged, older or expired, or the root is expired. After [`Error::Equivocation`], the
    /// caller may continue with the first timestamp.
    pub fn update_timestamp(&mut self, raw: &[u8], now: Option<u64>) -> Result<bool, Error> {
        at_least("root", self.root.fresh(now)?.version, self.floors.root)?;
        within(raw.len(), TIMESTAMP_BYTES_MAX, "bytes in a timestamp")?;
        let new = Document::<Listing>::parse("timestamp", raw)?;
        new.verify(self.root.body.signers("timestamp"))?;
        at_least("timestamp", new.version, self.floors.timestamp)?;
        if let Some(old) = self.timestamp.as_ref().filter(|old| old.version == new.version) {
            if old.message == new.message {
                return old.fresh(now).map(|_| false);
            }
            let (first, second) = (old.raw.clone(), new.raw);
            return Err(Error::Equivocation { version: old.version, first, second });
        }
        let snapshot = new.fresh(now)?.body.pin("snapshot")?.version;
        at_least("snapshot", snapshot, self.floors.snapshot)?;
        let time = self.floors.time.max(new.body.custom["time"].as_u64().unwrap_or(0));
        let floors = Floors { timestamp: new.version, snapshot, time, ..self.floors.clone() };
        *self = Self::starting_at(self.root.clone(), floors);
        self.timestamp = Some(Arc::new(new));
        Ok(true)
    }

    /// The next top-level document: the snapshot, then the targets, then nothing.
    ///
    /// # Errors
    /// The timestamp is missing, or the root, the timestamp or the snapshot is expired.
    pub fn wanted(&self, now: Option<u64>) -> Result<Option<Request>, Error> {
        match self.snapshot {
            None => self.request("root", "snapshot", now),
            Some(_) => self.request("root", "targets", now),
        }
    }

    /// Accepts the answer to a request (5.5, 5.6).
    ///
    /// # Errors
    /// The document is not the pinned one, or it is forged, older or expired.
    pub fn update(&mut self, request: &Request, raw: &[u8], now: Option<u64>) -> Result<(), Error> {
        let Request { role, delegator, .. } = request;
        let pin = self.pin(role, now)?;
        if role == "snapshot" {
            let snapshot = pin.open(role, raw)?;
            self.raise_floors(snapshot.fresh(now)?)?;
            self.snapshot = Some(Arc::new(snapshot));
            (self.targets, self.verified) = Default::default();
            return Ok(());
        }
        let new = pin.open::<Targets>(role, raw)?;
        let signers = match role.as_str() {
            "targets" => Some(self.root.body.signers(role)),
            _ => self.targets.get(delegator).and_then(|parent| parent.body.signers(role)),
        };
        new.verify(signers.ok_or_else(|| Error::missing(delegator))?)?;
        new.fresh(now)?;
        // The keys of a second delegator must not replace a document that the first delegator relies on.
        if self.targets.get(role).is_some_and(|old| old.message != new.message) {
            return Err(Error::Mismatch { role: new.role, expected: new.version });
        }
        self.targets.insert(role.clone(), Arc::new(new));
        self.verified.insert((delegator.clone(), role.clone()));
        Ok(())
    }

    /// Searches the delegations for `path`, depth first and in their order (5.6.7).
    ///
    /// # Errors
    /// A visited document is expired or not in the snapshot, or the search visits too many roles.
    pub fn find(&self, path: &str, now: Option<u64>) -> Result<Lookup<'_>, Error> {
        if let Some(request) = self.wanted(now)? {
            return Ok(Lookup::Needs(request));
        }
        let mut visited = BTreeSet::new();
        let mut stack = vec![("root", "targets")];
        while let Some((delegator, role)) = stack.pop() {
            if !visited.insert(role) {
                continue;
            }
            within(visited.len() - 1, DELEGATIONS_MAX, "delegations")?;
            if let Some(request) = self.request(delegator, role, now)? {
                return Ok(Lookup::Needs(request));
            }
            let body = &self.targets[role].fresh(now)?.body;
            if let Some(target) = body.targets.get(path) {
                return Ok(Lookup::Found(target));
            }
            for child in body.delegated().iter().rev().filter(|child| child.covers(path)) {
                if child.terminating {
                    stack.clear();
                }
                stack.push((role, &child.name));
            }
        }
        Ok(Lookup::Absent)
    }

    /// The request for `role`, unless the keys that `delegator` names have verified it.
    pub(crate) fn request(
        &self,
        delegator: &str,
        role: &str,
        now: Option<u64>,
    ) -> Result<Option<Request>, Error> {
        let pin = self.pin(role, now)?;
        let pair = (delegator.to_owned(), role.to_owned());
        let needed = !self.verified.contains(&pair);
        let bytes_max = pin.length.unwrap_or(u64::MAX).min(DOCUMENT_BYTES_MAX as u64);
        let (delegator, role) = pair;
        Ok(needed.then_some(Request { role, version: pin.version, bytes_max, delegator }))
    }

    fn pin(&self, role: &str, now: Option<u64>) -> Result<&Pin, Error> {
        self.root.fresh(now)?;
        let timestamp = self.timestamp.as_ref().ok_or_else(|| Error::missing("timestamp"))?;
        let mut listing = timestamp.fresh(now)?;
        if role != "snapshot" {
            listing =
                self.snapshot.as_ref().ok_or_else(|| Error::missing("snapshot"))?.fresh(now)?;
        }
        listing.body.pin(role)
    }

    /// A snapshot may neither lower the version of a role nor drop a role (5.5.5).
    fn raise_floors(&mut self, snapshot: &Document<Listing>) -> Result<(), Error> {
        snapshot.verify(self.root.body.signers("snapshot"))?;
        let meta = &snapshot.body.meta;
        for (file, floor) in &self.floors.listed {
            let offered = meta.get(file).map_or(0, |pin| pin.version);
            at_least(file.trim_end_matches(".json"), offered, *floor)?;
        }
        self.floors.listed = meta.iter().map(|(file, pin)| (file.clone(), pin.version)).collect();
        Ok(())
    }
}
