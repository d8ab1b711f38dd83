//! One document while it is edited and signed.

use data_encoding::HEXLOWER;
use serde::Serialize;
use serde_json::{Value, json};

use super::{AuthorError, Signer, Waiting};
use crate::document::{Document, kind};
use crate::keys::{Keys, Quorum, Signature};
use crate::{Error, canonical, date};

#[derive(Clone, Debug)]
pub(super) struct Draft<T> {
    pub(super) role: String,
    pub(super) version: u64,
    pub(super) expires: u64,
    pub(super) body: T,
    signatures: Vec<Signature>,
    /// `false` while this is the published document.
    pub(super) open: bool,
}

impl<T: Clone + Serialize> Draft<T> {
    pub(super) fn new(role: &str, version: u64, body: T) -> Self {
        Self { role: role.into(), version, expires: 0, body, signatures: Vec::new(), open: true }
    }

    pub(super) fn of(published: &Document<T>) -> Self {
        let Document { role, version, expires, body, signatures, .. } = published.clone();
        Self { role, version, expires, body, signatures, open: false }
    }

    /// Continues with a stored draft.
    pub(super) fn resume(&mut self, stored: &Document<T>) -> Result<(), Error> {
        self.edit();
        if stored.version != self.version {
            return Err(Error::Mismatch { role: self.role.clone(), expected: self.version });
        }
        *self = Self { open: true, ..Self::of(stored) };
        Ok(())
    }

    /// Starts or continues the draft of the next version. A change invalidates the collected signatures.
    pub(super) fn edit(&mut self) -> &mut T {
        self.version = self.version.saturating_add(u64::from(!self.open));
        self.open = true;
        self.signatures.clear();
        &mut self.body
    }

    /// Adds signatures until the quorum is reached, and returns what is still missing. The first signature sets the
    /// expiry.
    pub(super) fn sign(
        &mut self,
        (keys, quorum): (&Keys, &Quorum),
        signers: &[impl Signer],
        expires: u64,
    ) -> Result<Option<Waiting>, AuthorError> {
        if self.signatures.is_empty() {
            self.expires = expires;
        }
        let message = canonical(&self.signed());
        let mut absent = quorum.keyids.clone();
        absent.retain(|id| {
            let one = Quorum { keyids: vec![id.clone()], threshold: 1 };
            one.count(keys, &message, &self.signatures) == 0
        });
        let mut missing =
            quorum.threshold.saturating_sub((quorum.keyids.len() - absent.len()) as u64);
        for signer in signers {
            let public = signer.public();
            let at = absent.iter().position(|id| keys.get(id) == Some(&public));
            let Some(at) = at.filter(|_| missing > 0) else { continue };
            let (keyid, sig) = (absent.remove(at), HEXLOWER.encode(&signer.sign(&message)?));
            self.signatures.retain(|signature| signature.keyid != keyid);
            self.signatures.push(Signature { keyid, sig });
            missing -= 1;
        }
        Ok((missing > 0).then(|| Waiting { role: self.role.clone(), missing, keys: absent }))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        json!({ "signatures": self.signatures, "signed": self.signed() }).to_string().into_bytes()
    }

    fn signed(&self) -> Value {
        let mut signed = json!(self.body);
        signed["_type"] = kind(&self.role).into();
        signed["spec_version"] = SPEC_VERSION.into();
        signed["version"] = self.version.into();
        signed["expires"] = date(self.expires).into();
        signed
    }
}

const SPEC_VERSION: &str = "1.0.31";
