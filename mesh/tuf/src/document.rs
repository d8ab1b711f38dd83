//! The envelope that all roles share: type, version, expiry and signatures (specification, section 4.2).

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::error::within;
use crate::keys::{Keys, Quorum, Signature, distinct};
use crate::roles::TOP_ROLES;
use crate::{DOCUMENT_BYTES_MAX, Error, json};

/// A well-formed document. Only [`Document::verify`] checks its signatures.
#[derive(Clone, Debug)]
pub(crate) struct Document<T> {
    pub(crate) role: String,
    pub(crate) version: u64,
    pub(crate) expires: u64,
    pub(crate) body: T,
    /// The canonical form of the signed part, with all unknown fields.
    pub(crate) message: Vec<u8>,
    pub(crate) signatures: Vec<Signature>,
    pub(crate) raw: Vec<u8>,
}

/// The fields of one type of document.
pub(crate) trait Body: DeserializeOwned {
    /// Checks the rules that the field types do not express.
    fn check(&self) -> Result<(), &'static str>;
}

#[derive(Deserialize)]
struct Head {
    #[serde(rename = "_type")]
    kind: String,
    spec_version: String,
    version: u64,
    expires: String,
}

impl<T: Body> Document<T> {
    pub(crate) fn parse(role: &str, raw: &[u8]) -> Result<Self, Error> {
        within(raw.len(), DOCUMENT_BYTES_MAX, "bytes in a document")?;
        Self::read(role, raw).map_err(|why| Error::malformed(role, why))
    }

    fn read(role: &str, raw: &[u8]) -> Result<Self, Box<dyn std::error::Error>> {
        let envelope = json::parse(raw)?;
        let signed = &envelope["signed"];
        let head = Head::deserialize(signed)?;
        if head.kind != kind(role) {
            return Err(format!("its `_type` is {:?}", head.kind).into());
        }
        if !head.spec_version.starts_with("1.") {
            return Err("its `spec_version` is not 1.x".into());
        }
        if head.version == 0 {
            return Err("its version is 0".into());
        }
        let signatures = Vec::<Signature>::deserialize(&envelope["signatures"])?;
        if !distinct(signatures.iter().map(|signature| &signature.keyid)) {
            return Err("one key id has two signatures".into());
        }
        let body = T::deserialize(signed)?;
        body.check()?;
        let (expires, message) = (seconds(&head.expires)?, json::canonical(signed));
        let (role, raw) = (role.into(), raw.into());
        Ok(Self { role, version: head.version, expires, body, message, signatures, raw })
    }

    pub(crate) fn verify(&self, (keys, quorum): (&Keys, &Quorum)) -> Result<(), Error> {
        let valid = quorum.count(keys, &self.message, &self.signatures);
        if valid < quorum.threshold {
            let role = self.role.clone();
            return Err(Error::Unsigned { role, valid, threshold: quorum.threshold });
        }
        Ok(())
    }

    /// Checks the expiry, unless `now` is `None`.
    pub(crate) fn fresh(&self, now: Option<u64>) -> Result<&Self, Error> {
        if now.is_some_and(|now| now >= self.expires) {
            return Err(Error::Expired { role: self.role.clone(), since: self.expires });
        }
        Ok(self)
    }
}

/// The `_type` of the documents of `role`.
pub(crate) fn kind(role: &str) -> &str {
    if TOP_ROLES.contains(&role) { role } else { "targets" }
}

/// The file of a role: `VERSION.ROLE.json` or `ROLE.json`. Percent-encoding makes it safe in a path or URL.
pub fn file_name(role: &str, version: Option<u64>) -> String {
    // A channel may have `=` in its name, and a web server finds the file only if the `=` is not encoded on disk.
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'=');
    let role = utf8_percent_encode(role, RESERVED);
    version.map_or_else(|| format!("{role}.json"), |version| format!("{version}.{role}.json"))
}

/// A time as TUF writes it: `2030-01-01T00:00:00Z`.
pub fn date(seconds: u64) -> String {
    let time = i64::try_from(seconds).ok().and_then(|time| jiff::Timestamp::from_second(time).ok());
    format!("{:.0}", time.unwrap_or(jiff::Timestamp::MAX))
}

fn seconds(date: &str) -> Result<u64, jiff::Error> {
    // A common way to write "never". This date is outside the range of `jiff`.
    if date.starts_with("9999-12-31T") {
        return Ok(u64::MAX);
    }
    Ok(date.parse::<jiff::Timestamp>()?.as_second().try_into().unwrap_or(0))
}
