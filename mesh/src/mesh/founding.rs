//! Keys: founding a mesh, the operator's key, and tickets for other boards. The files are the same as those
//! of the `hedgerow` program, so you can use both on one data folder.

use std::path::Path;
use std::time::Duration;
use std::{fmt, fs, io};

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::base::id::{Keypair, MeshId};
use hedgerow_core::interface::journal;
use hedgerow_core::service::order::{Action, SignedOrder};
use hedgerow_core::trust::ticket::{Bootstrap, Role, Ticket, TicketRequest};
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::random_seed;

use super::{Mesh, MeshError, Standing, required_name};
use crate::board::home::{Home, HomeError, KeyFile};
use crate::board::operator::{CREDENTIAL, CredentialError, Operator};
use crate::board::tickets::TicketEntry;

/// The operator's key, with the credential that links it to the root key of the mesh. With this key anybody can run and
/// stop services on every board.
#[derive(Clone)]
pub struct OperatorKey(pub(super) Operator);

impl OperatorKey {
    /// Reads `operator.key` and `operator.credential` from a folder. `hedgerow init` and
    /// [`Builder::found`](super::Builder::found) create these files.
    ///
    /// # Errors
    /// A file is missing or damaged.
    pub fn read(folder: impl AsRef<Path>) -> Result<Self, MeshError> {
        let home = Home::at(folder.as_ref());
        let key = home.key(KeyFile::Operator)?;
        Operator::read(&home, key).map(Self).map_err(unusable)
    }

    /// Whether this folder has an operator's key.
    pub(super) fn is_in(folder: &Path) -> bool {
        Home::at(folder).key_path(KeyFile::Operator).exists() && folder.join(CREDENTIAL).exists()
    }

    /// Whether the ticket behind this key has expired, by the clock of this board.
    #[cfg(feature = "net")]
    pub(super) fn has_expired(&self) -> bool {
        self.expires() <= unix_now()
    }

    fn expires(&self) -> u64 {
        comparable_expiry(self.0.credential.expires())
    }

    /// Stores an operator's key in the folder, if the ticket has that role and expires later than the `known` key.
    pub(super) fn accept(
        home: &Home,
        ticket: &Ticket,
        known: Option<Self>,
    ) -> Result<Option<Self>, MeshError> {
        let body = ticket.body();
        let valid_until = known.as_ref().map_or(0, Self::expires).max(unix_now());
        let lasts_longer = comparable_expiry(body.expires) > valid_until;
        if body.role != Role::Operator || !lasts_longer {
            return Ok(known);
        }

        Operator::store(home, &home.make_key(KeyFile::Operator)?, ticket).map_err(unusable)?;
        Self::read(home.path()).map(Some)
    }

    /// Signs an order that is valid for a minute. Orders with the same nonce are executed once.
    pub(super) fn sign(&self, nonce: [u8; 16], action: Action) -> Result<SignedOrder, MeshError> {
        self.0.sign(nonce, action).map_err(|error| MeshError::TooLarge(error.to_string()))
    }
}

impl fmt::Debug for OperatorKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OperatorKey({})", self.0.key.public().short())
    }
}

impl Mesh {
    /// Makes a ticket, with which other boards can join until it expires. Works only on the board that
    /// created the mesh. The ticket names this board and others that are up as first contacts. It is a
    /// secret: send it like a password. With `lasts` = `None` it never expires.
    ///
    /// # Errors
    /// The root key is not in the data folder of this board, or no board has an address yet.
    pub fn invite(&self, lasts: Option<Duration>) -> Result<Ticket, MeshError> {
        self.invite_as(Role::Member, lasts)
    }

    /// Like [`invite`](Self::invite), but a board that starts with this ticket also gets an operator's key, even if it is a
    /// member already. It can then apply the settings of a new release while the founder is off. It can also run and stop
    /// any service on every board, so give the ticket only to boards that you trust.
    ///
    /// The key ends when the ticket expires. Use `None` for a key that lasts.
    ///
    /// # Errors
    /// As for [`invite`](Self::invite).
    pub fn invite_operator(&self, lasts: Option<Duration>) -> Result<Ticket, MeshError> {
        self.invite_as(Role::Operator, lasts)
    }

    fn invite_as(&self, role: Role, lasts: Option<Duration>) -> Result<Ticket, MeshError> {
        let home = Home::at(&self.home);
        let root = home.key(KeyFile::Root)?;

        let members = self.members();
        let mut usable: Vec<_> = members
            .iter()
            .filter(|member| member.standing == Standing::Up && !member.addresses.is_empty())
            .collect();
        // A board in another network can connect to the reachable members only.
        let reachable = self.client.reachable();
        usable.sort_by_key(|member| (!member.me, !reachable.contains(&member.id)));
        if usable.is_empty() {
            return Err(MeshError::NoAddress);
        }
        let bootstrap = usable.iter().map(|member| Bootstrap {
            node: member.id,
            addresses: List::capped(member.addresses.iter().map(|address| Text::capped(address))),
        });

        let issued = unix_now();
        let request = TicketRequest {
            mesh_name: OperatorKey::read(home.path())?.0.mesh_name,
            role,
            issued,
            expires: lasts.map_or(0, |lasts| issued + lasts.as_secs().max(1)),
            bootstrap: List::capped(bootstrap),
        };
        issue(&home, &root, request)
    }
}

/// Creates the keys of a new mesh and its first ticket. None if this folder has already founded a mesh.
pub(super) fn found(home: &Home, name: &str) -> Result<Option<Ticket>, MeshError> {
    let mesh_name = required_name(name, "a mesh's name")?;
    if let Some(mesh) = belongs_to(home)? {
        let founded = home.key(KeyFile::Root).ok().map(|root| MeshId::of_root(&root.public()));
        if founded == Some(mesh) {
            return Ok(None);
        }
        return Err(MeshError::BelongsAlready(home.path().to_owned()));
    }

    let root = home.make_key(KeyFile::Root)?;
    let operator = home.make_key(KeyFile::Operator)?;

    // The founder's own ticket never expires, and there is no other board to contact yet.
    let role = Role::Operator;
    let bootstrap = List::new();
    let request = TicketRequest { mesh_name, role, issued: unix_now(), expires: 0, bootstrap };
    let ticket = issue(home, &root, request)?;
    Operator::store(home, &operator, &ticket).map_err(unusable)?;
    Ok(Some(ticket))
}

/// The mesh that the journal in this folder names.
fn belongs_to(home: &Home) -> Result<Option<MeshId>, MeshError> {
    let path = home.journal();
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(HomeError::Io { what: "read", path, source }.into()),
    };

    let scan = journal::scan(&bytes).map_err(|_| MeshError::Damaged { path })?;
    Ok(scan.durable.belonging.map(|belonging| belonging.mesh))
}

/// In a ticket or a credential, an expiry of 0 means never.
fn comparable_expiry(expires: u64) -> u64 {
    if expires == 0 { u64::MAX } else { expires }
}

fn unusable(error: CredentialError) -> MeshError {
    match error {
        CredentialError::Missing(path) => HomeError::NoKey(path).into(),
        CredentialError::Damaged(path) => MeshError::Damaged { path },
        CredentialError::Io { what, path, source } => HomeError::Io { what, path, source }.into(),
    }
}

/// Makes a ticket. Writes it to the ticket log first, so that every ticket that exists can be revoked.
fn issue(home: &Home, root: &Keypair, request: TicketRequest) -> Result<Ticket, MeshError> {
    let ticket = Ticket::issue(root, request, random_seed())
        .map_err(|error| MeshError::TooLarge(error.to_string()))?;

    let failed = |source| HomeError::Io { what: "write", path: home.tickets(), source };
    TicketEntry::append(home, &ticket).map_err(failed)?;
    Ok(ticket)
}
