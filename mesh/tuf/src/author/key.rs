//! Secret keys.

use ed25519_dalek::SigningKey;

use super::AuthorError;
use crate::PublicKey;

/// A secret key in any kind of storage. The repository requests only the signatures that it needs, so a signer may ask
/// for a passphrase at that moment.
pub trait Signer {
    /// The public key.
    fn public(&self) -> PublicKey;

    /// Signs `message`.
    ///
    /// # Errors
    /// The key is not available.
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, AuthorError>;
}

/// An ed25519 key in memory. The memory is erased on drop.
#[derive(Clone, Debug)]
pub struct Key(SigningKey);

impl Key {
    /// The key of 32 secret random bytes.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(SigningKey::from_bytes(&seed))
    }
}

impl Signer for Key {
    fn public(&self) -> PublicKey {
        PublicKey::ed25519(self.0.verifying_key().to_bytes())
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, AuthorError> {
        Ok(ed25519_dalek::Signer::sign(&self.0, message).to_bytes().into())
    }
}
