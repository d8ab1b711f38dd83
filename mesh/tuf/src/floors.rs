//! Rollback protection: the highest versions and the latest signed time that a client has accepted. These lower bounds
//! for new documents are the *floors*.
//!
//! The floors are stored apart from the documents, so a damaged document does not allow a rollback.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Error;
use crate::target::sha256;

/// The order of the fields makes later floors compare greater.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Floors {
    pub(crate) root: u64,
    pub(crate) timestamp: u64,
    pub(crate) snapshot: u64,
    pub(crate) time: u64,
    /// The versions that the snapshot lists, by file name.
    pub(crate) listed: BTreeMap<String, u64>,
    /// The hash of the root with version `root`. Without the hash, retired keys could sign another root with that
    /// version.
    pub(crate) root_sha256: String,
}

impl Floors {
    /// One line with a SHA-256, and one line of JSON.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let text = serde_json::json!(self).to_string();
        format!("{}\n{text}", sha256(text.as_bytes())).into_bytes()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (checksum, text) = str::from_utf8(bytes).ok()?.split_once('\n')?;
        serde_json::from_str(text).ok().filter(|_| checksum == sha256(text.as_bytes()))
    }
}

pub(crate) fn at_least(role: &str, offered: u64, floor: u64) -> Result<(), Error> {
    if offered < floor {
        Err(Error::Rollback { role: role.into(), offered, floor })
    } else {
        Ok(())
    }
}
