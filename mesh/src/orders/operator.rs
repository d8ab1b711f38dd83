//! Signs orders and notes (control messages to all boards) as the operator of the data folder, and submits them to the
//! board.

use std::time::{Duration, Instant};

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::Keypair;
use hedgerow_core::service::order::{Action, Pace, SignedOrder};
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::ticket::{Role, Ticket, TicketRequest};
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::random_seed;
use hedgerow_updates::{Note, Statement};
use tokio::time::sleep;

use super::{Error, Orders, Result};
use crate::board::home::{Home, HomeError, KeyFile};
use crate::board::operator::{CREDENTIAL, CredentialError, Operator, new_order, random_nonce};
use crate::board::tickets::TicketEntry;
use crate::notes::sign_note;

/// How long an order waits for a new master. With preset `wan`, the election takes up to six seconds.
const MASTER_WAIT: Duration = Duration::from_secs(8);
/// The time between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(250);

impl Orders {
    /// Reads the operator's key and credential. With the root key, a missing one is made.
    ///
    /// # Errors
    /// This folder has no operator's key for its mesh, or the board does not answer.
    pub async fn operator(&self) -> Result<Operator> {
        let key = self.operator_key()?;
        let status = self.board.status().await?;
        let home = Home::open(&self.home)?;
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

    /// Signs an order and gives it to the board, which passes it to the master.
    ///
    /// # Errors
    /// This folder has no operator's key, the board does not answer, or the order is refused.
    pub async fn order(&self, action: Action) -> Result<()> {
        self.order_at(Pace::Graceful, action).await
    }

    /// Signs [`Action::RecoverMesh`] with the key of the board in this folder. Only the survivor of two boards accepts
    /// that.
    ///
    /// # Errors
    /// The key cannot be read, the board does not answer, or the order is refused.
    #[doc(hidden)]
    pub async fn order_as_survivor(&self, action: Action) -> Result<()> {
        let mesh = self.board.status().await?.mesh;
        let key = Home::open(&self.home)?.key(KeyFile::Identity)?;
        let order = new_order(mesh, &key, random_nonce(), action);
        let signed = SignedOrder::seal_as_survivor(&order, &key, random_seed())
            .map_err(|error| Error::Failed(format!("cannot sign the order: {error}")))?;
        self.board.submit(signed).await
    }

    pub(super) async fn order_at(&self, pace: Pace, action: Action) -> Result<()> {
        let (operator, nonce) = (self.operator().await?, random_nonce());
        let signed = match action {
            Action::Run(_) if !self.initial_states.is_empty() => {
                operator.sign_with(&self.initial_states, nonce, action)
            }
            Action::Run(_) if self.tries_in_place => operator
                .sign_at(pace, nonce, action)
                .and_then(|it| it.with_trial_in_place(&operator.key)),
            _ => operator.sign_at(pace, nonce, action),
        };
        let signed =
            signed.map_err(|error| Error::Failed(format!("cannot sign the order: {error}")))?;
        // The wait counts from the first failure, because an order may have been pending for long when its master
        // changes.
        let mut first_failure = None;
        loop {
            // The nonce stays the same, so the order is executed once even if it is sent several times.
            let sent = Instant::now();
            match self.board.submit(signed.clone()).await {
                Err(error)
                    if is_between_masters(&error, sent.elapsed())
                        && first_failure.get_or_insert_with(Instant::now).elapsed()
                            < MASTER_WAIT => {}
                done => return done,
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Signs a note and gives it to the board, which passes it to all boards. This needs no master.
    ///
    /// # Errors
    /// As for [`Orders::order`].
    pub async fn announce(&self, statement: Statement) -> Result<()> {
        let Operator { key, credential, .. } = self.operator().await?;
        // The timestamp sorts the notes of operators who have not seen each other's notes.
        let number = self.board.updates().await?.next_note.max(unix_now());
        self.board.spread(sign_note(&Note { number, says: statement }, &key, credential)).await
    }

    pub(super) fn operator_key(&self) -> Result<Keypair> {
        // `Home::open` would create the folder.
        if !self.home.exists() {
            return Err(self.no_operator("operator.key"));
        }
        let home = Home::open(&self.home)?;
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
        Error::NoOperator { home: self.home.clone(), missing }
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
