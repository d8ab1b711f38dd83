//! Public keys and signature thresholds.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::canonical;
use crate::target::sha256;

/// A public key in the format of TUF. A key of an unknown scheme verifies nothing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PublicKey {
    keytype: String,
    scheme: String,
    keyval: Value,
}

/// Keys by their id.
pub(crate) type Keys = BTreeMap<String, PublicKey>;

/// The ids of the keys of a role, and how many of them must sign.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Quorum {
    pub(crate) keyids: Vec<String>,
    pub(crate) threshold: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Signature {
    pub(crate) keyid: String,
    pub(crate) sig: String,
}

/// A decoded key, so that two encodings of one key compare equal.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Material {
    Ed25519([u8; 32]),
    #[cfg(feature = "p256")]
    P256(p256::ecdsa::VerifyingKey),
}

impl PublicKey {
    /// An ed25519 key.
    pub fn ed25519(bytes: [u8; 32]) -> Self {
        let keyval = json!({ "public": HEXLOWER.encode(&bytes) });
        Self { keytype: "ed25519".into(), scheme: "ed25519".into(), keyval }
    }

    /// The usual id of the key: the SHA-256 of its canonical form.
    pub fn id(&self) -> String {
        sha256(&canonical(&json!(self)))
    }

    /// Whether this is a well-formed ed25519 key, which every build of this crate can use.
    pub fn is_ed25519(&self) -> bool {
        matches!(self.material(), Some(Material::Ed25519(_)))
    }

    /// Whether this key made `signature` over `message`.
    pub fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        match self.material() {
            None => false,
            Some(Material::Ed25519(bytes)) => ed25519_dalek::VerifyingKey::from_bytes(&bytes)
                .and_then(|key| key.verify_strict(message, &signature.try_into()?))
                .is_ok(),
            #[cfg(feature = "p256")]
            Some(Material::P256(key)) => p256::ecdsa::Signature::from_der(signature)
                .and_then(|parsed| p256::ecdsa::signature::Verifier::verify(&key, message, &parsed))
                .is_ok(),
        }
    }

    fn material(&self) -> Option<Material> {
        let public = self.keyval["public"].as_str()?;
        match (self.keytype.as_str(), self.scheme.as_str()) {
            ("ed25519", "ed25519") => unhex(public)?.try_into().ok().map(Material::Ed25519),
            #[cfg(feature = "p256")]
            ("ecdsa" | "ecdsa-sha2-nistp256", "ecdsa-sha2-nistp256") => {
                public.trim().parse().ok().map(Material::P256)
            }
            _ => None,
        }
    }
}

impl Quorum {
    /// Counts the keys of this quorum that signed `message`. The work does not grow with forged signatures.
    pub(crate) fn count(&self, keys: &Keys, message: &[u8], signatures: &[Signature]) -> u64 {
        let signed = |id: &String| {
            let signature = signatures.iter().find(|signature| signature.keyid == *id)?;
            keys.get(id)?.verifies(message, &unhex(&signature.sig)?).then_some(())
        };
        self.keyids.iter().filter_map(signed).count() as u64
    }
}

/// Refuses duplicate keys and a threshold of 0, with which too few keys could reach a threshold.
pub(crate) fn check<'a>(
    keys: &Keys,
    mut quorums: impl Iterator<Item = &'a Quorum>,
) -> Result<(), &'static str> {
    if !distinct(keys.values().filter_map(PublicKey::material)) {
        return Err("one public key has two key ids");
    }
    quorums.try_for_each(|quorum| match quorum.threshold {
        0 => Err("a threshold is 0"),
        _ if !distinct(&quorum.keyids) => Err("a role lists one key id twice"),
        _ => Ok(()),
    })
}

pub(crate) fn distinct<T: Ord>(items: impl IntoIterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    items.into_iter().all(|item| seen.insert(item))
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()
}
