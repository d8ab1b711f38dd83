//! The bearer tokens of the API: their roles, and their files on this computer.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use data_encoding::BASE32_DNSSEC;
use hedgerow_sys::clock::unix_now;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::exit::{Outcome, fault};

/// The folder of tokens and certificate in the data folder. Its name begins with [`hedgerow_sys::files::RESERVED`].
pub(crate) const FOLDER: &str = ".hedgerow-api";

/// What the holder of a token may do.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Debug,
    Serialize,
    Deserialize,
    JsonSchema,
    clap::ValueEnum,
)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Role {
    /// See everything but secrets, also logs.
    Read,
    /// Also give orders.
    Operate,
}

/// The hash of a secret. Secrets are random and long, so a fast hash is enough, and the time of a comparison reveals
/// nothing.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Hash(pub(crate) String);

/// The tokens of one data folder.
pub(crate) struct Store(pub(crate) PathBuf);

/// The file of a token. Times are unix seconds.
#[derive(Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) id: String,
    pub(crate) name: Option<String>,
    pub(crate) role: Role,
    pub(crate) created: u64,
    pub(crate) expires: Option<u64>,
}

impl Role {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Operate => "operate",
        }
    }
}

impl Hash {
    pub(crate) fn of(secret: &str) -> Self {
        Self(blake3::hash(secret.as_bytes()).to_hex().to_string())
    }
}

/// A new token. Its prefix lets scanners for leaked secrets find it.
pub(crate) fn new_token() -> String {
    format!("hedgerow_{}", random())
}

/// 160 random bits.
pub(super) fn random() -> String {
    BASE32_DNSSEC.encode(&hedgerow_sys::random_seed()[..20])
}

impl Store {
    pub(crate) fn of(home: &Path) -> Self {
        Self(home.join(FOLDER).join("tokens"))
    }

    /// None: there is no such token, or it has expired.
    pub(super) fn role(&self, token: &Hash) -> Option<Role> {
        Entry::read(&self.0.join(&token.0)).filter(Entry::is_valid).map(|entry| entry.role)
    }

    /// Each token with its file, oldest first.
    pub(crate) fn all(&self) -> Outcome<Vec<(PathBuf, Entry)>> {
        let files = match fs::read_dir(&self.0) {
            Ok(files) => files.flatten().map(|it| it.path()).filter(|it| it.extension().is_none()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(fault("read", &self.0, &error)),
        };
        let mut all: Vec<_> =
            files.filter_map(|it| Entry::read(&it).map(|entry| (it, entry))).collect();
        all.sort_by_key(|(_, entry)| (entry.created, entry.id.clone()));
        Ok(all)
    }
}

impl Entry {
    fn read(path: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(path).ok()?).ok()
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.expires.is_none_or(|end| unix_now() < end)
    }
}

/// Makes a folder that only this user can read.
pub(crate) fn make_folder(path: &Path) -> Outcome {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.map_err(|error| fault("make", path, &error))
}
