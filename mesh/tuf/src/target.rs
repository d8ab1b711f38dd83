//! The signed description of a file, and the check of content against it.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::digest::DynDigest;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};

use crate::Error;

/// A file that a role has signed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Target {
    /// The size in bytes.
    pub length: u64,
    /// Hexadecimal hashes by algorithm. All of them must match.
    pub hashes: BTreeMap<String, String>,
    /// Signed fields of the application. Numbers must be integers.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub custom: Value,
}

impl Target {
    /// Describes `content` by its length and SHA-256.
    ///
    /// # Errors
    /// `content` cannot be read.
    pub fn of(content: impl Read, custom: Value) -> io::Result<Self> {
        Ok(Self { custom, ..Self::measure(content, ["sha256"])? })
    }

    /// Checks `content`. Reads at most one byte beyond the signed length.
    ///
    /// # Errors
    /// The length or a hash differs, an algorithm is unknown, or `content` cannot be read.
    pub fn verify(&self, content: impl Read) -> Result<(), Error> {
        let content = content.take(self.length.saturating_add(1));
        let why = match Self::measure(content, self.hashes.keys().map(String::as_str)) {
            Err(error) => error.to_string(),
            Ok(actual) if actual.length != self.length => {
                format!("its length is not {}", self.length)
            }
            Ok(actual) if actual.hashes.is_empty() => "the target has no hash".into(),
            Ok(actual) if actual.hashes != self.hashes => "its hash differs".into(),
            Ok(_) => return Ok(()),
        };
        Err(Error::WrongTarget { why })
    }

    /// The SHA-256 as 64 hexadecimal digits, if the target has one.
    pub fn sha256(&self) -> Option<&str> {
        self.hashes.get("sha256").map(String::as_str).filter(|hash| hash.len() == 64)
    }

    /// The location of the target `path` in a repository with consistent snapshots: `folder/HASH.name`.
    ///
    /// TUF allows any text as a path. Check the result before you use it as the name of a local file.
    pub fn location(&self, path: &str) -> String {
        let (folder, name) = path.split_at(path.rfind('/').map_or(0, |at| at + 1));
        let hash = self.sha256().or(self.hashes.values().next().map(String::as_str));
        format!("{folder}{}.{name}", hash.unwrap_or_default())
    }

    fn measure<'a>(
        mut content: impl Read,
        algorithms: impl IntoIterator<Item = &'a str>,
    ) -> io::Result<Self> {
        let mut hashers = Hashers(Vec::new());
        for name in algorithms {
            let hasher: Box<dyn DynDigest> = match name {
                "sha224" => Box::new(Sha224::new()),
                "sha256" => Box::new(Sha256::new()),
                "sha384" => Box::new(Sha384::new()),
                "sha512" => Box::new(Sha512::new()),
                _ => return Err(io::Error::other(format!("the hash {name:?} is unknown"))),
            };
            hashers.0.push((name.to_owned(), hasher));
        }
        let length = io::copy(&mut content, &mut hashers)?;
        let hashes =
            hashers.0.into_iter().map(|(name, state)| (name, HEXLOWER.encode(&state.finalize())));
        Ok(Self { length, hashes: hashes.collect(), custom: Value::Null })
    }
}

struct Hashers(Vec<(String, Box<dyn DynDigest>)>);

impl Write for Hashers {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.iter_mut().for_each(|(_, hasher)| hasher.update(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes))
}
