//! The fields of the four types of document (specification, sections 4.3 to 4.6).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::document::{Body, Document};
use crate::keys::{self, Keys, Quorum};
use crate::target::sha256;
use crate::{Error, PATH_BYTES_MAX, Target};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Root {
    #[serde(default)]
    pub(crate) consistent_snapshot: bool,
    pub(crate) keys: Keys,
    pub(crate) roles: BTreeMap<String, Quorum>,
}

/// A timestamp or a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Listing {
    pub(crate) meta: BTreeMap<String, Pin>,
    /// `custom.time` of a timestamp is the time of its signature.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub(crate) custom: Value,
}

/// Names exactly one document of another role.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Pin {
    pub(crate) version: u64,
    pub(crate) length: Option<u64>,
    pub(crate) hashes: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Targets {
    pub(crate) targets: BTreeMap<String, Target>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) delegations: Option<Delegations>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Delegations {
    pub(crate) keys: Keys,
    pub(crate) roles: Vec<Delegation>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Delegation {
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) quorum: Quorum,
    pub(crate) terminating: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) paths: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) path_hash_prefixes: Option<Vec<String>>,
}

impl Root {
    /// The signers of one of the [`TOP_ROLES`].
    pub(crate) fn signers(&self, role: &str) -> (&Keys, &Quorum) {
        (&self.keys, &self.roles[role])
    }

    /// Whether `next` removes a timestamp key or a snapshot key, or raises the threshold of one of these roles.
    ///
    /// An added key does not count: old documents stay valid, so the rollback protection must stay, too.
    pub(crate) fn loses_online_keys(&self, next: &Self) -> bool {
        ["timestamp", "snapshot"].into_iter().any(|role| {
            let (old, new) = (&self.roles[role], &next.roles[role]);
            let stays = |id| new.keyids.contains(id) && self.keys.get(id) == next.keys.get(id);
            new.threshold > old.threshold || !old.keyids.iter().all(stays)
        })
    }
}

impl Body for Root {
    fn check(&self) -> Result<(), &'static str> {
        if !TOP_ROLES.iter().all(|role| self.roles.contains_key(*role)) {
            return Err("a top-level role is missing");
        }
        keys::check(&self.keys, self.roles.values())
    }
}

impl Listing {
    pub(crate) fn pin(&self, role: &str) -> Result<&Pin, Error> {
        self.meta.get(&format!("{role}.json")).ok_or_else(|| Error::missing(role))
    }
}

impl Body for Listing {
    fn check(&self) -> Result<(), &'static str> {
        if self.meta.values().any(|pin| pin.version == 0) {
            return Err("it lists a version 0");
        }
        Ok(())
    }
}

impl Pin {
    /// Parses `raw` if it is the pinned document.
    pub(crate) fn open<T: Body>(&self, role: &str, raw: &[u8]) -> Result<Document<T>, Error> {
        let mismatch = || Error::Mismatch { role: role.into(), expected: self.version };
        let length = raw.len() as u64;
        let differs = |hashes| Target { length, hashes, custom: Value::Null }.verify(raw).is_err();
        if self.length.unwrap_or(length) != length || self.hashes.clone().is_some_and(differs) {
            return Err(mismatch());
        }
        let document = Document::parse(role, raw)?;
        if document.version == self.version { Ok(document) } else { Err(mismatch()) }
    }
}

impl Targets {
    pub(crate) fn delegated(&self) -> &[Delegation] {
        self.delegations.as_ref().map_or(&[], |delegations| &delegations.roles)
    }

    pub(crate) fn signers(&self, role: &str) -> Option<(&Keys, &Quorum)> {
        let Delegations { keys, roles } = self.delegations.as_ref()?;
        Some((keys, &roles.iter().find(|delegation| delegation.name == role)?.quorum))
    }
}

impl Body for Targets {
    fn check(&self) -> Result<(), &'static str> {
        // Clients use hashes in the names of files.
        let hex = |hash: &String| hash.bytes().all(|digit| digit.is_ascii_hexdigit());
        if self.targets.values().any(|it| it.hashes.is_empty() || !it.hashes.values().all(hex)) {
            return Err("a target has no hexadecimal hash");
        }
        let patterns = || self.delegated().iter().flat_map(|role| role.paths.iter().flatten());
        if patterns().chain(self.targets.keys()).any(|path| path.len() > PATH_BYTES_MAX) {
            return Err("a path is too long");
        }
        // Other clients read `[` as the start of a character class. Reading `[` literally could assign a path to
        // another role.
        if patterns().any(|pattern| pattern.contains('[')) {
            return Err("a path pattern has `[`, but only `*` and `?` are supported");
        }
        let Some(Delegations { keys, roles }) = &self.delegations else { return Ok(()) };
        if !keys::distinct(roles.iter().map(|role| role.name.as_str()).chain(TOP_ROLES).chain([""]))
        {
            return Err("the name of a delegated role is empty or taken");
        }
        if roles.iter().any(|role| role.paths.is_some() == role.path_hash_prefixes.is_some()) {
            return Err("a delegation needs either `paths` or `path_hash_prefixes`");
        }
        keys::check(keys, roles.iter().map(|role| &role.quorum))
    }
}

impl Delegation {
    /// Whether the role may sign `path`. A wildcard does not match `/`.
    pub(crate) fn covers(&self, path: &str) -> bool {
        if let Some(prefixes) = &self.path_hash_prefixes {
            let hash = sha256(path.as_bytes());
            return prefixes.iter().any(|prefix| hash.starts_with(prefix));
        }
        self.paths.iter().flatten().any(|pattern| {
            pattern.split('/').count() == path.split('/').count()
                && pattern.split('/').zip(path.split('/')).all(|(part, name)| glob(part, name))
        })
    }
}

/// Matches `*` and `?`. Only the last `*` is tried again, so the work is at most quadratic.
fn glob(pattern: &str, name: &str) -> bool {
    let (mut pattern, mut name) = (pattern.chars(), name.chars());
    let mut star = None;
    loop {
        let wanted = pattern.next();
        if wanted == Some('*') {
            star = Some((pattern.clone(), name.clone()));
            continue;
        }
        match (wanted, name.next(), &mut star) {
            (_, None, _) => return wanted.is_none(),
            (Some(wanted), Some(found), _) if wanted == '?' || wanted == found => {}
            (_, _, Some((after_star, rest))) => {
                rest.next();
                (pattern, name) = (after_star.clone(), rest.clone());
            }
            (_, _, None) => return false,
        }
    }
}

pub(crate) const TOP_ROLES: [&str; 4] = ["root", "timestamp", "snapshot", "targets"];
