//! Creates and signs repositories, without I/O.
//!
//! The role `targets` only delegates. Each *channel* is a terminating delegated role that signs the paths
//! `CHANNEL/…`. A change makes a *draft* of a role. Drafts collect signatures, on several computers if needed, and
//! [`Repository::sign`] publishes them when they have enough.
//!
//! ```
//! use hedgerow_tuf::author::{Key, Repository};
//! use hedgerow_tuf::{Target, Trusted};
//!
//! let (key, now) = (Key::from_seed([7; 32]), 1_800_000_000);
//! let mut repository = Repository::single(&key, &["stable"]);
//! repository.add("stable/web", Target::of(&b"content"[..], Default::default())?)?;
//! assert!(repository.sign(&[key], now)?.is_empty());
//!
//! let files = repository.files();
//! let mut trusted = Trusted::new(&files["1.root.json"])?;
//! trusted.absorb(&files)?;
//! assert_eq!(trusted.target("stable/web", now)?.map(|target| target.length), Some(7));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod draft;
mod key;
mod publish;
mod review;

use std::collections::BTreeMap;

pub use key::{Key, Signer};
pub use publish::Waiting;
pub use review::Role;

use crate::document::Document;
use crate::keys::{Keys, Quorum};
use crate::roles::{Delegation, Root, TOP_ROLES, Targets};
use crate::{DELEGATIONS_MAX, Files, PublicKey, Target, Trusted, Versions, date, file_name};
use draft::Draft;

/// A published repository and its drafts.
#[derive(Clone, Debug)]
pub struct Repository {
    published: Option<Trusted>,
    root: Draft<Root>,
    /// The role `targets` and the channels.
    targets: BTreeMap<String, Draft<Targets>>,
}

/// Why a change or a signature failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the message explains each variant and its fields")]
pub enum AuthorError {
    #[error(transparent)]
    Refused(#[from] crate::Error),
    #[error("the repository has no channel or role {0:?}")]
    NoRole(String),
    #[error(
        "{0:?} is not a valid name; use 1 to {NAME_BYTES_MAX} letters, digits and `._-~=`, \
         and begin with a letter or a digit"
    )]
    Name(String),
    #[error("the path {0:?} must have a channel and 1 to {DEPTH_MAX} more parts")]
    Path(String),
    #[error("the threshold {threshold} must be between 1 and the number of different keys, {keys}")]
    Threshold { threshold: u64, keys: usize },
    #[error(
        "the clock shows {}, but the last signature is from {}; correct the clock, \
         or rotate the timestamp key if that signature has the wrong time",
        date(*now), date(*signed)
    )]
    Clock { now: u64, signed: u64 },
    #[error("{0}")]
    Signer(String),
}

impl Default for Repository {
    /// An empty repository. Each top-level role needs [`set_keys`](Self::set_keys).
    fn default() -> Self {
        let no_keys = Quorum { keyids: Vec::new(), threshold: 1 };
        let roles = TOP_ROLES.map(|role| (role.into(), no_keys.clone())).into();
        let root =
            Draft::new("root", 1, Root { consistent_snapshot: true, keys: Keys::new(), roles });
        let targets = [("targets".into(), Draft::new("targets", 1, Targets::default()))].into();
        Self { published: None, root, targets }
    }
}

impl Repository {
    /// A new repository with one key for all roles: for tests and simulations.
    ///
    /// # Panics
    /// The name of a channel is not valid.
    pub fn single(key: &Key, channels: &[&str]) -> Self {
        let mut this = Self::default();
        for role in TOP_ROLES.iter().chain(channels) {
            this.set_keys(role, &[key.public()], 1).expect("the caller gives valid names");
        }
        this
    }

    /// Continues from stored [`files`](Self::files) and [`drafts`](Self::drafts).
    ///
    /// # Errors
    /// The files do not verify, or a draft does not follow the published version.
    pub fn open(files: &Files, drafts: &Files) -> Result<Self, AuthorError> {
        let mut this = Self::default();
        if !files.is_empty() {
            let mut trusted = Trusted::restore(files, [&[], &[]])?;
            // `restore` skips damaged documents, and `absorb` reports them.
            trusted.absorb(files)?;
            trusted.verifier.wanted(None)?;
            this = Self::without_drafts(trusted);
        }
        if let Some(raw) = drafts.get("root.json") {
            this.root.resume(&Document::parse("root", raw)?)?;
        }
        this.resume("targets", drafts)?;
        for channel in this.channels() {
            this.resume(&channel, drafts)?;
        }
        Ok(this)
    }

    /// The published documents.
    pub fn files(&self) -> Files {
        self.published.iter().flat_map(|all| all.files_since(Versions::default())).collect()
    }

    /// The documents that are not yet published, as `ROLE.json`.
    pub fn drafts(&self) -> Files {
        let root = self.root.open.then(|| (file_name("root", None), self.root.encode()));
        let open = self.targets.values().filter(|draft| draft.open);
        open.map(|draft| (file_name(&draft.role, None), draft.encode())).chain(root).collect()
    }

    /// The names of the channels.
    pub fn channels(&self) -> Vec<String> {
        self.targets["targets"].body.delegated().iter().map(|role| role.name.clone()).collect()
    }

    /// All targets by path, with the changes of the drafts.
    pub fn targets(&self) -> BTreeMap<&str, &Target> {
        let paths = self.targets.values().flat_map(|role| role.body.targets.keys());
        paths.filter_map(|path| Some((path.as_str(), self.target(path)?))).collect()
    }

    /// One of the [`targets`](Self::targets).
    pub fn target(&self, path: &str) -> Option<&Target> {
        self.targets.get(path.split('/').next()?)?.body.targets.get(path)
    }

    /// Adds or replaces the target `CHANNEL/…`.
    ///
    /// # Errors
    /// The path is not valid, the channel does not exist, or `custom` has a number that is not an integer.
    pub fn add(&mut self, path: &str, target: Target) -> Result<(), AuthorError> {
        crate::json::parse(target.custom.to_string().as_bytes())
            .map_err(|why| crate::Error::malformed(path, why))?;
        self.channel_of(path)?.edit().targets.insert(path.into(), target);
        Ok(())
    }

    /// Removes a target and returns it.
    ///
    /// # Errors
    /// The path is not valid, or the channel does not exist.
    pub fn remove(&mut self, path: &str) -> Result<Option<Target>, AuthorError> {
        let channel = self.channel_of(path)?;
        let exists = channel.body.targets.contains_key(path);
        Ok(if exists { channel.edit().targets.remove(path) } else { None })
    }

    /// Replaces the keys of `role`. An unknown role becomes a new channel.
    ///
    /// # Errors
    /// The name is not valid, the keys cannot reach the threshold, or there are too many channels.
    pub fn set_keys(
        &mut self,
        role: &str,
        keys: &[PublicKey],
        threshold: u64,
    ) -> Result<(), AuthorError> {
        check_name(role)?;
        let keys: Keys = keys.iter().map(|key| (key.id(), key.clone())).collect();
        if !(1..=keys.len() as u64).contains(&threshold) {
            return Err(AuthorError::Threshold { threshold, keys: keys.len() });
        }
        let quorum = Quorum { keyids: keys.keys().cloned().collect(), threshold };
        if TOP_ROLES.contains(&role) {
            let root = self.root.edit();
            root.roles.insert(role.into(), quorum);
            root.keys.extend(keys);
            root.keys.retain(|id, _| root.roles.values().any(|role| role.keyids.contains(id)));
        } else {
            let others = self.channels().iter().filter(|name| *name != role).count();
            crate::error::within(others + 1, DELEGATIONS_MAX, "channels")?;
            self.delegate(role, keys, quorum);
        }
        self.renew(role)
    }

    /// Makes a draft of `role` without a change, so that it gets a new expiry. The timestamp and the snapshot
    /// need no draft.
    ///
    /// # Errors
    /// The role does not exist.
    pub fn renew(&mut self, role: &str) -> Result<(), AuthorError> {
        match (role, self.targets.get_mut(role)) {
            (_, Some(draft)) => _ = draft.edit(),
            ("root", _) => _ = self.root.edit(),
            ("timestamp" | "snapshot", _) => {}
            _ => return Err(AuthorError::NoRole(role.into())),
        }
        Ok(())
    }

    fn without_drafts(trusted: Trusted) -> Self {
        let roles = trusted.verifier.targets.iter();
        let targets = roles.map(|(role, document)| (role.clone(), Draft::of(document))).collect();
        Self { root: Draft::of(&trusted.verifier.root), targets, published: Some(trusted) }
    }

    fn resume(&mut self, role: &str, drafts: &Files) -> Result<(), crate::Error> {
        let draft = self.draft(role);
        let stored = drafts.get(&file_name(role, None));
        stored.map_or(Ok(()), |raw| draft.resume(&Document::parse(role, raw)?))
    }

    fn draft(&mut self, role: &str) -> &mut Draft<Targets> {
        self.targets.entry(role.into()).or_insert_with(|| Draft::new(role, 1, Targets::default()))
    }

    fn delegate(&mut self, channel: &str, keys: Keys, quorum: Quorum) {
        self.draft(channel);
        let all = self.draft("targets").edit().delegations.get_or_insert_default();
        let paths = (1..=DEPTH_MAX).map(|depth| format!("{channel}{}", "/*".repeat(depth)));
        match all.roles.iter_mut().find(|role| role.name == channel) {
            Some(role) => role.quorum = quorum,
            None => all.roles.push(Delegation {
                name: channel.into(),
                quorum,
                terminating: true,
                paths: Some(paths.collect()),
                path_hash_prefixes: None,
            }),
        }
        all.keys.extend(keys);
        all.keys.retain(|id, _| all.roles.iter().any(|role| role.quorum.keyids.contains(id)));
    }

    fn channel_of(&mut self, path: &str) -> Result<&mut Draft<Targets>, AuthorError> {
        path.split('/').try_for_each(check_name)?;
        let parts = path.split_once('/').filter(|(_, rest)| rest.split('/').count() <= DEPTH_MAX);
        let (channel, _) = parts.ok_or_else(|| AuthorError::Path(path.into()))?;
        let draft = self.targets.get_mut(channel).filter(|_| channel != "targets");
        draft.ok_or_else(|| AuthorError::NoRole(channel.into()))
    }

    /// The keys that must sign the next document of `role`.
    fn signers(&self, role: &str) -> Option<(&Keys, &Quorum)> {
        match TOP_ROLES.contains(&role) {
            true => Some(self.root.body.signers(role)),
            false => self.targets["targets"].body.signers(role),
        }
    }
}

/// Checks the name of a channel or one part of a path. Such a name is safe as the name of a file.
///
/// # Errors
/// The name is not valid.
pub fn check_name(name: &str) -> Result<(), AuthorError> {
    let valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-~=".contains(c));
    if valid { Ok(()) } else { Err(AuthorError::Name(name.into())) }
}

/// The maximum number of parts of a path after its channel.
const DEPTH_MAX: usize = 3;
const NAME_BYTES_MAX: usize = 128;
