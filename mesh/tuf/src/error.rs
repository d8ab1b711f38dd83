//! The reasons to refuse a document or a target.

use crate::date;

/// Why the verifier refused. `role` is the name of the role whose document is at fault.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the message explains each variant and its fields")]
pub enum Error {
    #[error("the metadata of `{role}` is not valid: {why}; get an undamaged copy")]
    Malformed { role: String, why: String },
    #[error("the metadata exceeds the limit of {limit} {what}")]
    Limit { what: &'static str, limit: usize },
    #[error("the metadata of `{role}` is missing; get a complete copy of the repository")]
    Missing { role: String },
    #[error(
        "the metadata of `{role}` has {valid} of the {threshold} valid signatures that it needs; \
         it is damaged, forged, or from another repository"
    )]
    Unsigned { role: String, valid: u64, threshold: u64 },
    #[error(
        "version {offered} of `{role}` is older than the trusted version {floor}; \
         get a newer copy of the repository"
    )]
    Rollback { role: String, offered: u64, floor: u64 },
    #[error(
        "the metadata of `{role}` is not the expected document of version {expected}; \
         it is damaged, or from another release"
    )]
    Mismatch { role: String, expected: u64 },
    #[error(
        "the metadata of `{role}` expired at {}; sign it again, or correct the clock",
        date(*since)
    )]
    Expired { role: String, since: u64 },
    /// `first` and `second` are the two conflicting documents. Together they prove the misuse of a key.
    #[error(
        "two different timestamps have version {version}, and the first one stays; \
         two copies of the repository are in use, or the timestamp key is stolen and must be rotated"
    )]
    Equivocation { version: u64, first: Vec<u8>, second: Vec<u8> },
    #[error("the content is not the signed target: {why}")]
    WrongTarget { why: String },
}

impl Error {
    pub(crate) fn malformed(role: &str, why: impl ToString) -> Self {
        // A parse error quotes untrusted input, and the message goes into logs.
        let why = why.to_string().chars().filter(|c| !c.is_control()).take(WHY_CHARS_MAX).collect();
        Self::Malformed { role: role.into(), why }
    }

    pub(crate) fn missing(role: &str) -> Self {
        Self::Missing { role: role.into() }
    }
}

/// Checks a named limit.
pub(crate) fn within(amount: usize, limit: usize, what: &'static str) -> Result<(), Error> {
    if amount > limit { Err(Error::Limit { what, limit }) } else { Ok(()) }
}

const WHY_CHARS_MAX: usize = 200;
