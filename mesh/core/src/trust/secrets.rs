//! The encrypted part of a specification. Every voter keeps all orders, and only the boards of a service get its key.
//!
//! ```text
//! id  = keyed BLAKE3(private key of the ordering board; service, plain text)
//! key = keyed BLAKE3(private key of the ordering board; service, id)
//! ```
//!
//! So the ordering board stores nothing, and an unchanged file gives an unchanged specification. Nobody can test a guessed
//! password against the id. Each key encrypts one text only, so the nonce is fixed. The module `failover::keys` passes keys on.
//!
//! A client is no board, so nobody could ask it for a key. It makes the id with its own key, and gets the key from a board.

use core::fmt;

use chacha20poly1305::aead::Aead;
use chacha20poly1305::{ChaCha20Poly1305, KeyInit, Nonce};
use serde::{Deserialize, Serialize};

use super::record::Name;
use crate::base::bounded::{Blob, List, Text};
use crate::base::codec;
use crate::base::extensions::PAYLOAD_BYTES_MAX;
use crate::base::id::{Digest16, Keypair, NodeId};
use crate::service::containers::{CONTAINERS_BYTES_MAX, has_shared_env};
use crate::service::spec::{ENV_MAX, LARGE_ENV, ServiceSpec, Word};

/// The largest encrypted part, bytes.
pub const SECRETS_BYTES_MAX: usize = 120 * 1024;

/// The encrypted part of a specification.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Secrets {
    /// The board on which the order was given. It can always make the key again.
    pub origin: NodeId,
    /// Names the key.
    pub id: Digest16,
    pub(crate) encrypted: Blob<SECRETS_BYTES_MAX>,
}

/// The key for the secrets of one specification. It is never printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretsKey {
    /// See [`Secrets::id`].
    pub id: Digest16,
    bytes: [u8; 32],
}

/// The keys of one service on one board, newest first. A rollback needs the second key.
pub type KeptKeys = List<SecretsKey, 2>;

/// The secrets do not fit into an order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the environment and the files of a service have {SECRETS_BYTES_MAX} bytes at most: move large values into files"
)]
pub struct TooLong;

#[derive(Serialize, Deserialize)]
struct Plain {
    env: List<(Name, Word), ENV_MAX>,
    containers: Text<CONTAINERS_BYTES_MAX>,
    /// The payload of [`LARGE_ENV`]. Other secrets keep their bytes, and so their id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    large_env: Option<Blob<PAYLOAD_BYTES_MAX>>,
}

impl ServiceSpec {
    /// Encrypts the environment and the containers, apart from their [outline](crate::service::containers::Containers::outline).
    /// `origin` is the key of the board on which the order is given.
    ///
    /// # Errors
    /// They are too long.
    pub fn encrypt(self, origin: &Keypair) -> Result<Self, TooLong> {
        let Some(id) = self.secrets_id(origin)? else { return Ok(self) };
        let key = SecretsKey::derive(origin, &self.name, id);
        self.encrypt_with(origin.public(), &key)
    }

    /// The id that `author` gives to the secrets. None: there is nothing to encrypt.
    ///
    /// # Errors
    /// They are too long.
    pub fn secrets_id(&self, author: &Keypair) -> Result<Option<Digest16>, TooLong> {
        let plain = self.clone().take_plain()?;
        Ok(plain.map(|it| Digest16::of(&keyed("hedgerow/secrets-id/1", author, &self.name, &it))))
    }

    /// As [`ServiceSpec::encrypt`], with the key that the board `origin` has derived for [this id](ServiceSpec::secrets_id). A
    /// key for any other id would encrypt two texts with one nonce.
    ///
    /// # Errors
    /// They are too long.
    pub fn encrypt_with(mut self, origin: NodeId, key: &SecretsKey) -> Result<Self, TooLong> {
        let Some(plain) = self.take_plain()? else { return Ok(self) };
        let encrypted = key.cipher().encrypt(&Nonce::default(), &*plain).map_err(|_| TooLong)?;
        let encrypted = encrypted.try_into().map_err(|_| TooLong)?;
        self.later.secrets = Some(Secrets { origin, id: key.id, encrypted });
        Ok(self)
    }

    fn take_plain(&mut self) -> Result<Option<Vec<u8>>, TooLong> {
        let outline = self.containers().map(|all| all.outline().to_json()).transpose();
        let outline = Text::capped(&outline.map_err(|_| TooLong)?.unwrap_or_default());
        let large_env = self.later.extensions.get(LARGE_ENV).filter(|payload| !payload.is_empty());
        let large_env =
            large_env.map(|it| it.to_vec().try_into()).transpose().map_err(|_| TooLong)?;
        if self.env.is_empty() && large_env.is_none() && outline == self.later.containers {
            return Ok(None);
        }

        // The master cannot look into the encrypted part, so the empty extension tells it which boards can read that.
        if large_env.is_some() || has_shared_env(&self.later.containers) {
            self.later.extensions.set(LARGE_ENV, Some(Vec::new())).map_err(|_| TooLong)?;
        }
        let containers = core::mem::replace(&mut self.later.containers, outline);
        let plain = Plain { env: core::mem::take(&mut self.env), containers, large_env };
        codec::encode(&plain).map(Some).map_err(|_| TooLong)
    }

    /// The specification as it was written. None: it has no secrets, or this is not their key.
    pub fn decrypt(&self, key: &SecretsKey) -> Option<Self> {
        let mut spec = self.clone();
        let secrets = spec.later.secrets.take().filter(|secrets| secrets.id == key.id)?;
        let plain = key.cipher().decrypt(&Nonce::default(), &*secrets.encrypted).ok()?;
        let Plain { env, containers, large_env } = codec::decode(&plain).ok()?;
        (spec.env, spec.later.containers) = (env, containers);
        spec.later.extensions.set(LARGE_ENV, large_env.map(|payload| payload.to_vec())).ok()?;
        Some(spec)
    }
}

impl SecretsKey {
    /// The key with this id, as the ordering board makes it. The name of the service is a part of it: a board of one service
    /// gets nothing useful if it asks with the id of another one.
    pub fn derive(origin: &Keypair, service: &str, id: Digest16) -> Self {
        Self { id, bytes: keyed("hedgerow/secrets-key/1", origin, service, &id.0) }
    }

    fn cipher(&self) -> ChaCha20Poly1305 {
        ChaCha20Poly1305::new(&self.bytes.into())
    }
}

impl fmt::Debug for SecretsKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {}", self.id)
    }
}

fn keyed(purpose: &str, origin: &Keypair, service: &str, text: &[u8]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_keyed(&blake3::derive_key(purpose, &*origin.seed()));
    // No name of a service has a zero byte.
    hasher.update(service.as_bytes()).update(&[0]).update(text).finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::containers::{Container, ContainerHealth, Containers};
    use crate::service::order::samples::spec;

    fn with(password: &str) -> ServiceSpec {
        let words = vec![password.to_owned()];
        let pair = |name: &str| [(name.to_owned(), password.to_owned())].into();
        let health = ContainerHealth {
            command: words.clone(),
            every_ms: 1,
            timeout_ms: 1,
            retries: 1,
            start_ms: 0,
        };
        let container = Container {
            name: "db".to_owned(),
            env: pair("PASSWORD"),
            command: Some(words.clone()),
            entrypoint: Some(words),
            health: Some(health),
            ..Container::default()
        };
        let all =
            Containers { containers: vec![container], files: pair("a/b"), ..Containers::default() };
        let mut spec = spec();
        spec.env = List::capped([(Text::capped("PASSWORD"), Text::capped(password))]);
        spec.later.containers = Text::capped(&all.to_json().unwrap());
        spec
    }

    #[test]
    fn only_the_key_of_its_own_service_opens_a_specification() {
        let [origin, other] = [1, 2].map(|seed| Keypair::from_seed(&[seed; 32]));
        let spec = with("tulip").encrypt(&origin).unwrap();
        assert!(!codec::encode(&spec).unwrap().windows(5).any(|part| part == b"tulip"));
        assert_eq!(with("tulip").encrypt(&origin).unwrap(), spec, "no restart for the same file");

        let id = spec.later.secrets.as_ref().unwrap().id;
        let key = SecretsKey::derive(&origin, &spec.name, id);
        assert_eq!(spec.decrypt(&key), Some(with("tulip")));
        assert_eq!(spec.decrypt(&SecretsKey::derive(&origin, "other", id)), None);
        assert_eq!(spec.decrypt(&SecretsKey::derive(&other, &spec.name, id)), None);
        let changed = with("aster").encrypt(&origin).unwrap();
        let old = SecretsKey { id: changed.later.secrets.as_ref().unwrap().id, ..key };
        assert_eq!(changed.decrypt(&old), None, "a new password has a new key");
    }

    #[test]
    fn a_long_variable_is_encrypted_and_still_needs_new_boards() {
        let (mut plain, origin) = (spec(), Keypair::from_seed(&[1; 32]));
        plain.set_variable(&Name::capped("CHAIN"), &"tulip".repeat(2000)).unwrap();
        let spec = plain.clone().encrypt(&origin).unwrap();
        assert!(!codec::encode(&spec).unwrap().windows(5).any(|part| part == b"tulip"));
        assert_eq!(spec.later.extensions.wire_version(), crate::wire::WIRE_LARGE_ENV);

        let key = SecretsKey::derive(&origin, &spec.name, spec.later.secrets.as_ref().unwrap().id);
        assert_eq!(spec.decrypt(&key), Some(plain));
    }
}
