//! The operator of a data folder: the one signer of orders.
//!
//! The operator's key is in `operator.key`. `operator.credential` proves that this key may give orders: it has the chain of
//! signatures from the root key over a ticket to this key. Founding a mesh writes both, and so does joining with a ticket
//! of the role operator. So you can keep the root key offline. The credential is not a secret, and useless without the key.

use std::path::PathBuf;
use std::{fs, io};

use hedgerow_core::base::codec::{self, CodecError};
use hedgerow_core::base::id::{CellId, Keypair, MeshId};
use hedgerow_core::service::order::{Action, Order, Pace, SignedOrder};
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::ticket::{Credential, Ticket};
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::files::write_durably;
use hedgerow_sys::random_seed;

use super::home::Home;

/// The file with the credential.
pub(crate) const CREDENTIAL: &str = "operator.credential";
/// How long an order is valid, seconds.
const VALID_SECONDS: u64 = 60;

/// A key that may give orders, with its credential.
#[derive(Clone)]
#[non_exhaustive]
pub struct Operator {
    /// The key.
    pub key: Keypair,
    /// The chain of signatures from the root key to this key.
    pub credential: Credential,
    pub(crate) mesh: MeshId,
    pub(crate) mesh_name: Name,
}

/// Why a credential cannot be read or stored.
#[derive(Debug)]
pub(crate) enum CredentialError {
    Missing(PathBuf),
    Damaged(PathBuf),
    Io { what: &'static str, path: PathBuf, source: io::Error },
}

impl Operator {
    /// Reads the credential that belongs to `key`.
    pub(crate) fn read(home: &Home, key: Keypair) -> Result<Self, CredentialError> {
        let path = home.path().join(CREDENTIAL);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(CredentialError::Missing(path));
            }
            Err(source) => return Err(CredentialError::Io { what: "read", path, source }),
        };
        let credential = codec::decode::<Credential>(&bytes).ok();
        let operator = credential.and_then(|credential| {
            let ticket = credential.ticket.peek().ok()?;
            Some(Self { key, credential, mesh: ticket.mesh, mesh_name: ticket.mesh_name })
        });
        operator.ok_or(CredentialError::Damaged(path))
    }

    /// Stores the credential by which `ticket` makes `key` an operator.
    pub(crate) fn store(
        home: &Home,
        key: &Keypair,
        ticket: &Ticket,
    ) -> Result<(), CredentialError> {
        let path = home.path().join(CREDENTIAL);
        codec::encode(&ticket.bind_operator(&key.public()))
            .map_err(io::Error::other)
            .and_then(|bytes| write_durably(&path, &bytes))
            .map_err(|source| CredentialError::Io { what: "write", path, source })
    }

    /// Signs an order that is valid for a minute. Orders with the same nonce are executed once.
    pub(crate) fn sign(&self, nonce: [u8; 16], action: Action) -> Result<SignedOrder, CodecError> {
        self.sign_at(Pace::Graceful, nonce, action)
    }

    /// As `sign`. `pace` says whether a move stops the service gracefully or kills it.
    pub(crate) fn sign_at(
        &self,
        pace: Pace,
        nonce: [u8; 16],
        action: Action,
    ) -> Result<SignedOrder, CodecError> {
        SignedOrder::seal_at(pace, &self.order(nonce, action), &self.key, self.credential.clone())
    }

    /// As `sign`, with the initial states of new instances.
    #[cfg(feature = "orders")]
    pub(crate) fn sign_with(
        &self,
        states: &[(u16, hedgerow_core::state::table::CheckpointId)],
        nonce: [u8; 16],
        action: Action,
    ) -> Result<SignedOrder, CodecError> {
        let order = self.order(nonce, action);
        SignedOrder::seal_with_states(states, &order, &self.key, self.credential.clone())
    }

    fn order(&self, nonce: [u8; 16], action: Action) -> Order {
        new_order(self.mesh, &self.key, nonce, action)
    }
}

/// An order for `key` to sign. It is valid for a minute.
pub(crate) fn new_order(mesh: MeshId, key: &Keypair, nonce: [u8; 16], action: Action) -> Order {
    let issued = unix_now();
    Order {
        mesh,
        cell: CellId::default(),
        operator: key.public(),
        nonce,
        issued,
        expires: issued + VALID_SECONDS,
        action,
    }
}

impl std::fmt::Debug for Operator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Operator({})", self.key.public().short())
    }
}

/// A nonce that makes an order unique.
pub(crate) fn random_nonce() -> [u8; 16] {
    let seed = random_seed();
    std::array::from_fn(|index| seed[index])
}
