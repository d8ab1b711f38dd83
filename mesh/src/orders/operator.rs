//! Encrypts and signs orders and notes (control messages to all boards) as the operator of the data folder, and submits
//! them to the board.

use std::fmt::Display;
use std::path::Path;
use std::time::{Duration, Instant};

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::{Digest16, Keypair};
use hedgerow_core::service::order::{Action, Pace, SignedOrder};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::secrets::TooLong;
use hedgerow_core::trust::ticket::{Role, Ticket, TicketRequest};
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::random_seed;
use hedgerow_updates::{Note, Statement};
use tokio::time::sleep;

use super::{Board, Error, Result};
use crate::board::home::{Home, HomeError, KeyFile};
use crate::board::operator::{CREDENTIAL, CredentialError, Operator, random_nonce};
use crate::board::tickets::TicketEntry;
use crate::notes::sign_note;

/// How long an order waits for a new master. With preset `wan`, the election takes up to six seconds.
const MASTER_WAIT: Duration = Duration::from_secs(8);
/// The time between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// A client asks this many gateways for a key, if they die one after the other.
const GATEWAYS_MAX: usize = 3;

/// Signs with the operator's key in `home`, for the mesh of `board`.
pub(super) struct Signer<'a> {
    pub(super) home: &'a Path,
    pub(super) board: &'a dyn Board,
}

impl Signer<'_> {
    /// Reads the operator's key and credential. With the root key, a missing one is made.
    pub(super) async fn operator(&self) -> Result<Operator> {
        let key = self.operator_key()?;
        let status = self.board.status().await?;
        let home = Home::open(self.home)?;

        let operator = match Operator::read(&home, key.clone()) {
            Err(CredentialError::Missing(_)) => {
                self.make_credential(&home, &key, &status.mesh_name)?;
                Operator::read(&home, key)?
            }
            read => read?,
        };

        if operator.mesh != status.mesh {
            return Err(Error::OtherMesh(format!(
                "the operator's key in {} is for the mesh {}, but the board that runs here belongs to \
                 {} ({}): copy operator.key and {CREDENTIAL} of that mesh here",
                self.home.display(),
                operator.mesh,
                status.mesh_name,
                status.mesh
            )));
        }
        Ok(operator)
    }

    pub(super) async fn order(&self, action: Action) -> Result<()> {
        self.order_at(Pace::Graceful, action).await
    }

    pub(super) async fn order_at(&self, pace: Pace, action: Action) -> Result<()> {
        let signed = self.operator().await?.sign_at(pace, random_nonce(), action);
        self.submit(signed.map_err(cannot_sign)?).await
    }

    /// Orders a service to run. Its instances start from the uploaded `states`, by ordinal. Such an order has no trial.
    pub(super) async fn order_run(
        &self,
        spec: &ServiceSpec,
        states: &[(u16, CheckpointId)],
        tries_in_place: bool,
    ) -> Result<()> {
        let operator = self.operator().await?;
        let action = Action::Run(Box::new(spec.clone()));

        let signed = if !states.is_empty() {
            operator.sign_with(states, random_nonce(), action)
        } else if tries_in_place {
            let signed = operator.sign_at(Pace::Graceful, random_nonce(), action);
            signed.and_then(|order| order.with_trial_in_place(&operator.key))
        } else {
            operator.sign_at(Pace::Graceful, random_nonce(), action)
        };
        self.submit(signed.map_err(cannot_sign)?).await
    }

    /// Gives an order to the board, and repeats that while the mesh elects a master.
    async fn submit(&self, signed: SignedOrder) -> Result<()> {
        // The wait counts from the first failure, because an order may have been pending for long when its master
        // changes.
        let mut first_failure = None;
        loop {
            // The nonce stays the same, so the order is executed once even if it is sent several times.
            let sent = Instant::now();
            let Err(error) = self.board.submit(signed.clone()).await else { return Ok(()) };

            let may_retry = is_between_masters(&error, sent.elapsed())
                && first_failure.get_or_insert_with(Instant::now).elapsed() < MASTER_WAIT;
            if !may_retry {
                return Err(error);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Signs a note and gives it to the board, which passes it to all boards.
    pub(super) async fn announce(&self, statement: Statement) -> Result<()> {
        let Operator { key, credential, .. } = self.operator().await?;
        // The timestamp sorts the notes of operators who have not seen each other's notes.
        let number = self.board.updates().await?.next_note.max(unix_now());
        self.board.spread(sign_note(&Note { number, says: statement }, &key, credential)).await
    }

    /// Encrypts a specification. Containers are always encrypted, because compose files have passwords in many places.
    ///
    /// # Errors
    /// The secrets are too long.
    pub(super) async fn encrypt(
        &self,
        spec: ServiceSpec,
        has_secrets: bool,
    ) -> Result<ServiceSpec> {
        // The boards of other services in a network get the order, too.
        let has_neighbours = !spec.later.access.networks.is_empty();
        if !has_secrets && spec.later.containers.is_empty() && !has_neighbours {
            return Ok(spec);
        }
        if self.board.is_gateway() {
            return self.encrypt_as_client(spec).await;
        }

        // Without a running board, that is the error to show, and not a missing key.
        self.board.wire_max().await?;
        let origin = Home::at(self.home).key(KeyFile::Identity)?;
        spec.encrypt(&origin).map_err(|error| Error::Secrets(error.to_string()))
    }

    /// Boards fetch the key from the origin of the secrets, so that must be a board. The plain text stays here.
    async fn encrypt_as_client(&self, spec: ServiceSpec) -> Result<ServiceSpec> {
        let too_long = |error: TooLong| Error::Secrets(error.to_string());
        let Some(id) = spec.secrets_id(&self.operator_key()?).map_err(too_long)? else {
            return Ok(spec);
        };

        let mut gateway = self.board.status().await?.node;
        for _ in 0..GATEWAYS_MAX {
            // Boards find a key by its id, and each gateway derives another key. So the same secrets need another id there.
            let id = Digest16::of(blake3::keyed_hash(&gateway.0, &id.0).as_bytes());
            let (origin, key) = self.board.secrets_key(spec.name.to_string(), id).await?;
            if key.id != id {
                return Err(Error::Failed(
                    "the entry board has sent the key of other secrets".to_owned(),
                ));
            }

            // The key fits only if it comes from the gateway for which the id was made.
            if std::mem::replace(&mut gateway, origin) == origin {
                return spec.encrypt_with(origin, &key).map_err(too_long);
            }
        }
        Err(Error::Failed("the entry board keeps changing: choose one with `--via`".to_owned()))
    }

    fn operator_key(&self) -> Result<Keypair> {
        // `Home::open` would create the folder.
        if !self.home.exists() {
            return Err(self.no_operator("operator.key"));
        }

        let home = Home::open(self.home)?;
        match home.key(KeyFile::Operator) {
            // The holder of the root key may make a new key after the old one was revoked.
            Err(HomeError::NoKey(_)) if home.key_path(KeyFile::Root).exists() => {
                Ok(home.make_key(KeyFile::Operator)?)
            }
            Err(HomeError::NoKey(_)) => Err(self.no_operator("operator.key")),
            key => Ok(key?),
        }
    }

    /// Creates the credential if `init` did not write one. Needs the root key.
    fn make_credential(&self, home: &Home, operator: &Keypair, mesh_name: &str) -> Result<()> {
        let root = match home.key(KeyFile::Root) {
            Err(HomeError::NoKey(_)) => return Err(self.no_operator(CREDENTIAL)),
            root => root?,
        };
        Operator::appoint_by_root(home, &root, operator, mesh_name)
    }

    fn no_operator(&self, missing: &'static str) -> Error {
        Error::NoOperator { home: self.home.to_owned(), missing }
    }
}

impl Operator {
    /// Stores an operator's credential in the folder, from a ticket of that role. An existing key is kept.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn appoint(home: &Home, ticket: &Ticket) -> Result<()> {
        Ok(Self::store(home, &home.make_key(KeyFile::Operator)?, ticket)?)
    }

    /// Gives `operator` a credential that never expires, and records its ticket in the log.
    pub(crate) fn appoint_by_root(
        home: &Home,
        root: &Keypair,
        operator: &Keypair,
        mesh_name: &str,
    ) -> Result<()> {
        let request = TicketRequest {
            mesh_name: Name::capped(mesh_name),
            role: Role::Operator,
            issued: unix_now(),
            expires: 0,
            bootstrap: List::new(),
        };
        let ticket = Ticket::issue(root, request, random_seed()).map_err(|error| {
            Error::Failed(format!("cannot make the operator's ticket: {error}"))
        })?;
        TicketEntry::append(home, &ticket)
            .map_err(|error| Error::file("write", &home.tickets(), error))?;
        Ok(Self::store(home, operator, &ticket)?)
    }

    /// Whether the folder has a credential.
    pub fn is_appointed(home: &Home) -> bool {
        home.path().join(CREDENTIAL).exists()
    }
}

/// Whether the order failed because the mesh is electing a master.
fn is_between_masters(error: &Error, waited: Duration) -> bool {
    // A result that is unknown before any timeout comes from a master that has resigned, for instance after `drain`.
    matches!(error.code(), "no-master" | "not-master")
        || (error.code() == "unknown" && waited < MASTER_WAIT / 2)
}

pub(super) fn cannot_sign(error: impl Display) -> Error {
    Error::Failed(format!("cannot sign the order: {error}"))
}
