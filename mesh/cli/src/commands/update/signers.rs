//! The choice of the keys of a role: keys that stay, keys of other people, and new keys.

use std::path::PathBuf;
use std::str::FromStr;

use hedgerow_tuf::PublicKey;
use hedgerow_tuf::author::Signer as _;

use super::keys::read_public;
use super::repository::Draft;
use crate::base::exit::{Exit, Failure, Outcome};

/// The options that choose the keys of one role.
#[derive(clap::Args, Debug)]
pub(crate) struct Signers {
    /// M of N keys must sign, such as 2/3. Missing keys are created [default: as it is, or 1/1].
    #[arg(long, value_name = "M/N")]
    pub(super) signers: Option<Share>,
    /// Use this public key of `update keygen` in place of a new key; repeat it for each key.
    #[arg(long, value_name = "FILE")]
    pub(super) key: Vec<PathBuf>,
    /// Ask for a passphrase that encrypts the new keys.
    #[arg(long)]
    pub(super) passphrase: bool,
}

/// `M/N`: M of N keys must sign.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    threshold: u64,
    keys: usize,
}

/// `ROLE:VALUE`. The name of a channel may hold `=`.
#[derive(Clone, Debug)]
pub(crate) struct OfRole<T>(pub(super) String, pub(super) T);

impl Signers {
    /// Gives `role` the `keys` that stay, the given keys, and new keys up to the wanted number.
    pub(super) fn apply(&self, draft: &mut Draft, role: &str, mut keys: Vec<PublicKey>) -> Outcome {
        for path in &self.key {
            let key = read_public(path)?;
            if keys.contains(&key) {
                return Err(usage(format!("`{role}` would have the key {} twice", path.display())));
            }
            keys.push(key);
        }
        let (threshold, old) =
            draft.repository.role(role).map_or((1, Vec::new()), |it| (it.threshold, it.keys));
        let share =
            self.signers.unwrap_or(Share { threshold, keys: old.len().max(keys.len()).max(1) });
        if keys.len() > share.keys {
            return Err(usage(format!(
                "`{role}` has {} keys, more than --signers says",
                keys.len()
            )));
        }
        // A rotation must not drop the protection of a key unnoticed.
        let encrypt = self.passphrase
            || draft
                .keyring
                .keys()?
                .iter()
                .any(|it| it.is_encrypted() && old.contains(&it.public()));
        while keys.len() < share.keys {
            keys.push(draft.keyring.generate(role, encrypt)?.0);
        }
        Ok(draft.repository.set_keys(role, &keys, share.threshold)?)
    }
}

impl FromStr for Share {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.split_once('/')
            .and_then(|(m, n)| Some(Self { threshold: m.parse().ok()?, keys: n.parse().ok()? }))
            .filter(|it| (1..=it.keys as u64).contains(&it.threshold) && it.keys <= KEYS_MAX)
            .ok_or_else(|| format!("write M/N with 1 <= M <= N <= {KEYS_MAX}, such as 2/3"))
    }
}

impl<T: FromStr<Err: ToString>> FromStr for OfRole<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (role, value) =
            text.split_once(':').ok_or("begin with the role and `:`, such as root:")?;
        Ok(Self(role.into(), value.parse().map_err(|error: T::Err| error.to_string())?))
    }
}

pub(super) fn usage(message: impl Into<String>) -> Failure {
    Failure::new(Exit::Usage, "usage", message)
}

/// The maximum number of keys of one role.
const KEYS_MAX: usize = 16;
