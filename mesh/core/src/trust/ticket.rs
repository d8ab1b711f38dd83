//! Tickets let a board into a mesh, offline. A ticket works for anyone who holds it.
//!
//! The chain is root key → ticket key → node key (or operator key). `hedgerow init` makes the root key. A
//! ticket carries the secret seed of its own ticket key; the root key, or a delegate of it, has signed the
//! public half. The holder signs its own key with the ticket key. Any member can check the whole chain
//! offline.
//!
//! ```text
//! root ──signs──▶ TicketBody{key, role, expires, …} ──ticket key signs──▶ node id
//!   └──signs──▶ Delegate ──signs──▶ TicketBody
//! ```
//!
//! This file does not check expiry. A board's ticket must be unexpired only if the board was never admitted:
//! see [`admission`](super::admission). An operator's ticket must be unexpired for each order: see `judge.rs`.

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::record::Name;
use crate::base::bounded::{List, Text};
use crate::base::codec;
use crate::base::id::{Digest16, Domain, Keypair, MeshId, NodeId, PublicKey, Signature};
use crate::base::signed::{Signable, Signed};

/// The most boards that a ticket names as first contacts.
pub const BOOTSTRAP_NODES_MAX: usize = 4;
/// The most addresses of one board.
pub const ADDRESSES_MAX: usize = 8;
/// The longest address (a multiaddr), bytes.
pub const ADDRESS_BYTES_MAX: usize = 128;
/// The most characters of a ticket's text that are read.
pub const TICKET_TEXT_BYTES_MAX: usize = 8192;

/// Marks a Hedgerow ticket of format 1, so that a wrong paste gets an error of its own.
const PREFIX: &str = "hedge1";
const CHECKSUM_BYTES: usize = 4;
/// The seed of a ticket begins with these bytes if its mesh has the preset `auto`. They are no field, because release
/// 0.1.0 refuses a ticket with further bytes. 216 random bits stay in the seed.
const AUTO_MARK: &[u8] = b"auto\0";

/// A libp2p multiaddr in text form, without the peer id.
pub type Address = Text<ADDRESS_BYTES_MAX>;

/// The role of a ticket's holder.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Role {
    /// A board that runs services.
    Member,
    /// A key that may sign orders. The ticket also lets a board in.
    Operator,
}

/// A board to contact first. It is part of the signed ticket, so a new board knows which key to expect there.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Bootstrap {
    /// The board.
    pub node: NodeId,
    /// Its addresses.
    pub addresses: List<Address, ADDRESSES_MAX>,
}

/// The public part of a ticket.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TicketBody {
    /// The mesh that the ticket is for.
    pub mesh: MeshId,
    /// The operator's name for the mesh. It is only shown.
    pub mesh_name: Name,
    /// The ticket's public key. Its secret seed is only in the text of the ticket.
    pub key: PublicKey,
    /// The role of the holder.
    pub role: Role,
    /// When the ticket was made, in unix seconds of its maker's clock.
    pub issued: u64,
    /// From this time on the ticket lets no new board in, and its operators give no orders, unix seconds. 0
    /// means never.
    pub expires: u64,
    /// First contacts.
    pub bootstrap: List<Bootstrap, BOOTSTRAP_NODES_MAX>,
}

/// A key that may sign tickets for the root key, so that the root key can stay offline.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Delegate {
    /// The mesh it may sign for.
    pub mesh: MeshId,
    /// The delegate's key.
    pub key: PublicKey,
    /// The time at which all tickets of the delegate expire at the latest, unix seconds. 0 means never.
    pub expires: u64,
}

/// The root key's signed statement that a ticket or a key is revoked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Revocation {
    /// The mesh.
    pub mesh: MeshId,
    /// The ticket or the key.
    pub target: Revoked,
    /// When it was made, in unix seconds of its maker's clock. Boards that a revoked ticket let in later are no
    /// members.
    pub at: u64,
}

/// The target of a [`Revocation`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Revoked {
    /// A ticket: it lets no new board in, and the orders of its operators do not count. Boards that it let in
    /// earlier stay. The hash of a delegate's certificate stands for all tickets of the delegate.
    Ticket(Digest16),
    /// The key of a node or of an operator: all members refuse it for ever.
    Node(NodeId),
}

impl core::fmt::Display for Revoked {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Ticket(ticket) => write!(f, "ticket {ticket}"),
            Self::Node(node) => write!(f, "node {node}"),
        }
    }
}

impl Signable for TicketBody {
    const DOMAIN: Domain = Domain::Ticket;
}

impl Signable for Delegate {
    const DOMAIN: Domain = Domain::Delegate;
}

impl Signable for Revocation {
    const DOMAIN: Domain = Domain::Revocation;
}

/// A complete ticket, with its secret seed.
#[derive(Clone)]
pub struct Ticket {
    /// The mesh's root public key.
    pub root: PublicKey,
    body: Signed<TicketBody>,
    delegate: Option<Signed<Delegate>>,
    seed: Zeroizing<[u8; 32]>,
}

/// The credential of an admitted key: the chain of signatures, without the secret.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Credential {
    /// The ticket that was used.
    pub ticket: Signed<TicketBody>,
    /// The delegate that signed the ticket, if the root key did not.
    pub delegate: Option<Signed<Delegate>>,
    /// The ticket key's signature over the key that was let in.
    pub binding: Signature,
}

/// The content of a verified [`Credential`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Grant {
    /// The hash of the ticket, which a revocation names.
    pub ticket: Digest16,
    /// The ticket's public part.
    pub body: TicketBody,
}

/// Why a text is not a ticket.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TicketError {
    /// The text is something else.
    #[error(
        "this is not a Hedgerow ticket: it does not begin with `hedge1`. Copy the whole line that `hedgerow ticket new` printed"
    )]
    NotATicket,
    /// It begins like a ticket, but a character is wrong or the end is missing.
    #[error(
        "this ticket was not copied completely: its checksum does not match. Copy it again, from `hedge1` to its last character"
    )]
    Damaged,
    /// The ticket has a later format.
    #[error("this ticket was made by a newer Hedgerow; update this board first")]
    Newer,
    /// The signatures do not belong together.
    #[error("this ticket is not genuine: {0}. Ask the mesh's operator for a new one")]
    Chain(#[from] ChainError),
}

/// The place where the chain root → ticket → key is broken.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChainError {
    /// Neither the root key nor a delegate has signed the ticket.
    #[error("its ticket is not signed by this mesh's root key or a delegate of it")]
    Root,
    /// The root key has not signed the delegate's certificate, or the certificate had expired when the ticket
    /// was made.
    #[error("its ticket was signed by a delegate that root did not allow")]
    Delegate,
    /// The ticket is for another mesh.
    #[error("its ticket is for another mesh")]
    Mesh,
    /// The ticket key has not signed this key.
    #[error("its ticket was not issued to this key")]
    Binding,
    /// An operator's ticket is needed, and this one is for a member.
    #[error("its ticket does not carry the operator role")]
    Role,
}

/// The values of a new ticket.
#[derive(Clone, Debug)]
pub struct TicketRequest {
    /// The operator's name for the mesh.
    pub mesh_name: Name,
    /// The role of the holder.
    pub role: Role,
    /// The present time, unix seconds.
    pub issued: u64,
    /// When the ticket expires, unix seconds. 0 means never.
    pub expires: u64,
    /// First contacts.
    pub bootstrap: List<Bootstrap, BOOTSTRAP_NODES_MAX>,
}

/// The host of a multiaddr, formatted for `host:port`. None if there is no host, as in an in-memory address.
pub fn host_in(address: &str) -> Option<String> {
    let mut parts = address.split('/').skip(1);
    match (parts.next(), parts.next()) {
        (Some("ip6"), Some(host)) => Some(format!("[{host}]")),
        (Some("ip4" | "dns" | "dns4" | "dns6"), Some(host)) => Some(host.to_owned()),
        _ => None,
    }
}

impl Ticket {
    /// Makes a ticket with the root key. `seed` must be new random bytes.
    ///
    /// # Errors
    /// The request does not fit [`SIGNED_BYTES_MAX`](crate::base::signed::SIGNED_BYTES_MAX).
    pub fn issue(
        root: &Keypair,
        request: TicketRequest,
        seed: Zeroizing<[u8; 32]>,
    ) -> Result<Self, codec::CodecError> {
        let mesh = MeshId::of_root(&root.public());
        let body = Signed::seal(&body_of(mesh, request, &seed), root)?;
        Ok(Self { root: root.public(), body, delegate: None, seed })
    }

    /// Makes a ticket with a delegate's key and the certificate that the root key signed for it.
    ///
    /// # Errors
    /// As for [`Ticket::issue`].
    pub fn issue_as_delegate(
        root: PublicKey,
        delegate: &Keypair,
        certificate: Signed<Delegate>,
        request: TicketRequest,
        seed: Zeroizing<[u8; 32]>,
    ) -> Result<Self, codec::CodecError> {
        let body = Signed::seal(&body_of(MeshId::of_root(&root), request, &seed), delegate)?;
        Ok(Self { root, body, delegate: Some(certificate), seed })
    }

    /// Reads the text of a ticket. Spaces and line breaks in it are ignored, and so is the command before it.
    ///
    /// # Errors
    /// Each kind of wrong text has its own error.
    pub fn parse(text: &str) -> Result<Self, TicketError> {
        let text = text.trim_start().strip_prefix("hedgerow join").unwrap_or(text);
        let text: String = text
            .chars()
            .filter(|c| !c.is_whitespace())
            .take(TICKET_TEXT_BYTES_MAX + 1)
            .collect::<String>()
            .to_ascii_lowercase();
        let Some(coded) = text.strip_prefix(PREFIX) else {
            let newer = text
                .strip_prefix("hedge")
                .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
            return Err(if newer { TicketError::Newer } else { TicketError::NotATicket });
        };
        let bytes = data_encoding::BASE32_NOPAD
            .decode(coded.to_ascii_uppercase().as_bytes())
            .map_err(|_| TicketError::Damaged)?;
        let split = bytes.len().checked_sub(CHECKSUM_BYTES).ok_or(TicketError::Damaged)?;
        let (content, checksum) = bytes.split_at(split);
        if blake3::hash(content).as_bytes()[..CHECKSUM_BYTES] != *checksum {
            return Err(TicketError::Damaged);
        }
        let (root, body, delegate, seed) =
            codec::decode::<(PublicKey, Signed<TicketBody>, Option<Signed<Delegate>>, [u8; 32])>(
                content,
            )
            .map_err(|_| TicketError::Damaged)?;
        let ticket = Self { root, body, delegate, seed: Zeroizing::new(seed) };
        let grant = verify_chain(&root, &ticket.body, ticket.delegate.as_ref())?;
        if grant.body.key != ticket.key().public() {
            return Err(ChainError::Binding.into());
        }
        Ok(ticket)
    }

    /// Changes a new random seed, so that its ticket says that the mesh has the preset `auto`.
    #[doc(hidden)]
    pub fn mark_as_auto(seed: &mut [u8; 32]) {
        seed[..AUTO_MARK.len()].copy_from_slice(AUTO_MARK);
    }

    /// Whether `auto` is the default preset of a board that joins with this ticket.
    #[doc(hidden)]
    pub fn is_auto(&self) -> bool {
        self.seed.starts_with(AUTO_MARK)
    }

    /// The public part.
    pub fn body(&self) -> TicketBody {
        self.body.peek().expect("decoded when this ticket was made or parsed")
    }

    /// The ticket's id, as `hedgerow ticket ls` shows it and `ticket revoke` takes it.
    pub fn id(&self) -> Digest16 {
        self.body.digest()
    }

    /// The id of the delegate's certificate, if a delegate signed the ticket. `Revoked::Ticket` with this id ends
    /// all tickets of the delegate.
    pub fn delegate(&self) -> Option<Digest16> {
        self.delegate.as_ref().map(Signed::digest)
    }

    /// Lets a board's key in with this ticket.
    pub fn bind_node(&self, node: &NodeId) -> Credential {
        self.bind(Domain::BindNode, node)
    }

    /// Lets an operator's key in with this ticket. This is valid only if the ticket has [`Role::Operator`].
    pub fn bind_operator(&self, operator: &PublicKey) -> Credential {
        self.bind(Domain::BindOperator, operator)
    }

    fn bind(&self, domain: Domain, subject: &PublicKey) -> Credential {
        Credential {
            ticket: self.body.clone(),
            delegate: self.delegate.clone(),
            binding: self.key().sign(domain, &subject.0),
        }
    }

    fn key(&self) -> Keypair {
        Keypair::from_seed(&self.seed)
    }
}

impl core::fmt::Display for Ticket {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let mut content = codec::encode(&(self.root, &self.body, &self.delegate, *self.seed))
            .map_err(|_| core::fmt::Error)?;
        let checksum = blake3::hash(&content);
        content.extend_from_slice(&checksum.as_bytes()[..CHECKSUM_BYTES]);
        write!(f, "{PREFIX}{}", data_encoding::BASE32_NOPAD.encode(&content).to_ascii_lowercase())
    }
}

impl core::fmt::Debug for Ticket {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "Ticket({:?})", self.id())
    }
}

impl Credential {
    /// Checks the chain root → ticket → `node`.
    ///
    /// # Errors
    /// The chain is broken. The error says where.
    pub fn verify_node(&self, root: &PublicKey, node: &NodeId) -> Result<Grant, ChainError> {
        self.verify(root, Domain::BindNode, node)
    }

    /// Checks the chain root → ticket → `operator`, and that the ticket has the role of an operator.
    ///
    /// # Errors
    /// The chain is broken. The error says where.
    pub fn verify_operator(
        &self,
        root: &PublicKey,
        operator: &PublicKey,
    ) -> Result<Grant, ChainError> {
        let grant = self.verify(root, Domain::BindOperator, operator)?;
        match grant.body.role {
            Role::Operator => Ok(grant),
            Role::Member => Err(ChainError::Role),
        }
    }

    /// When the ticket expires: at the latest with the certificate of the delegate that signed it. The time at
    /// which the ticket was made does not count, since a delegate can choose it (rule `delegates-end`). 0
    /// means never.
    pub fn expires(&self) -> u64 {
        let ticket = self.ticket.peek().map_or(1, |body| body.expires);
        let delegate =
            self.delegate.as_ref().map_or(0, |signed| signed.peek().map_or(1, |d| d.expires));
        [ticket, delegate].into_iter().filter(|at| *at != 0).min().unwrap_or(0)
    }

    /// The revocations that end this ticket.
    pub fn ended_by(&self) -> impl Iterator<Item = Revoked> {
        let delegate = self.delegate.as_ref().map(Signed::digest);
        [Some(self.ticket.digest()), delegate].into_iter().flatten().map(Revoked::Ticket)
    }

    fn verify(
        &self,
        root: &PublicKey,
        domain: Domain,
        subject: &PublicKey,
    ) -> Result<Grant, ChainError> {
        let grant = verify_chain(root, &self.ticket, self.delegate.as_ref())?;
        if !grant.body.key.verify(domain, &subject.0, &self.binding) {
            return Err(ChainError::Binding);
        }
        Ok(grant)
    }
}

impl Signed<Revocation> {
    /// The revocation, if the root key signed it for its own mesh.
    pub fn by_root(&self, root: &PublicKey) -> Option<Revocation> {
        self.open(root).ok().filter(|revocation| revocation.mesh == MeshId::of_root(root))
    }
}

fn verify_chain(
    root: &PublicKey,
    ticket: &Signed<TicketBody>,
    delegate: Option<&Signed<Delegate>>,
) -> Result<Grant, ChainError> {
    let mesh = MeshId::of_root(root);
    let claimed = ticket.peek().map_err(|_| ChainError::Root)?;
    if claimed.mesh != mesh {
        return Err(ChainError::Mesh);
    }
    let signer = match delegate {
        None => *root,
        Some(certificate) => {
            let delegate = certificate.open(root).map_err(|_| ChainError::Delegate)?;
            let run_out = delegate.expires != 0 && claimed.issued >= delegate.expires;
            if delegate.mesh != mesh || run_out {
                return Err(ChainError::Delegate);
            }
            delegate.key
        }
    };
    let body = ticket.open(&signer).map_err(|_| ChainError::Root)?;
    Ok(Grant { ticket: ticket.digest(), body })
}

fn body_of(mesh: MeshId, request: TicketRequest, seed: &[u8; 32]) -> TicketBody {
    TicketBody {
        mesh,
        mesh_name: request.mesh_name,
        key: Keypair::from_seed(seed).public(),
        role: request.role,
        issued: request.issued,
        expires: request.expires,
        bootstrap: request.bootstrap,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn root() -> Keypair {
        Keypair::from_seed(&[1; 32])
    }

    fn ticket(root: &Keypair, role: Role) -> Ticket {
        let bootstrap = Bootstrap {
            node: Keypair::from_seed(&[2; 32]).public(),
            addresses: List::capped([Text::capped("/ip4/192.0.2.1/udp/4711/quic-v1")]),
        };
        let request = TicketRequest {
            mesh_name: Name::capped("home"),
            role,
            issued: 1000,
            expires: 2000,
            bootstrap: List::capped([bootstrap]),
        };
        Ticket::issue(root, request, Zeroizing::new([3; 32])).unwrap()
    }

    #[test]
    fn a_ticket_reads_back_from_its_text_even_with_line_breaks_in_it() {
        let text = ticket(&root(), Role::Member).to_string();
        let wrapped: String = text
            .chars()
            .enumerate()
            .flat_map(|(i, c)| (i % 60 == 59).then_some('\n').into_iter().chain([c]))
            .collect();
        assert_eq!(Ticket::parse(&wrapped).unwrap().body(), ticket(&root(), Role::Member).body());
    }

    #[test]
    fn every_single_wrong_character_is_noticed() {
        let text = ticket(&root(), Role::Member).to_string();
        for at in 6..text.len() {
            let mut damaged = text.clone().into_bytes();
            damaged[at] = if damaged[at] == b'a' { b'b' } else { b'a' };
            let damaged = String::from_utf8(damaged).unwrap();
            assert!(Ticket::parse(&damaged).is_err(), "character {at} was changed unnoticed");
        }
        assert_eq!(Ticket::parse(&text[..text.len() - 9]).unwrap_err(), TicketError::Damaged);
        assert_eq!(Ticket::parse("ssh-ed25519 AAAA").unwrap_err(), TicketError::NotATicket);
        assert_eq!(Ticket::parse("hedge2abc").unwrap_err(), TicketError::Newer);
    }

    #[test]
    fn a_credential_holds_for_one_key_one_mesh_and_one_purpose() {
        let node = Keypair::from_seed(&[4; 32]).public();
        let other = Keypair::from_seed(&[5; 32]).public();
        let credential = ticket(&root(), Role::Member).bind_node(&node);
        assert!(credential.verify_node(&root().public(), &node).is_ok());
        assert_eq!(credential.verify_node(&root().public(), &other), Err(ChainError::Binding));
        assert_eq!(credential.verify_node(&other, &node), Err(ChainError::Mesh));
        assert_eq!(
            credential.verify_operator(&root().public(), &node),
            Err(ChainError::Binding),
            "a board's credential must not sign commands"
        );
        let operator = ticket(&root(), Role::Member).bind_operator(&node);
        assert_eq!(operator.verify_operator(&root().public(), &node), Err(ChainError::Role));
    }

    #[test]
    fn a_delegate_may_sign_until_its_certificate_runs_out() {
        let delegate = Keypair::from_seed(&[6; 32]);
        let mesh = MeshId::of_root(&root().public());
        let node = Keypair::from_seed(&[4; 32]).public();
        for (expires, ok) in [(0, true), (1001, true), (1000, false)] {
            let certificate =
                Signed::seal(&Delegate { mesh, key: delegate.public(), expires }, &root()).unwrap();
            let request = TicketRequest {
                mesh_name: Name::capped("home"),
                role: Role::Member,
                issued: 1000,
                expires: 0,
                bootstrap: List::new(),
            };
            let ticket = Ticket::issue_as_delegate(
                root().public(),
                &delegate,
                certificate,
                request,
                Zeroizing::new([3; 32]),
            )
            .unwrap();
            let verdict = ticket.bind_node(&node).verify_node(&root().public(), &node);
            assert_eq!(verdict.is_ok(), ok, "certificate until {expires}");
        }
    }

    #[test]
    fn a_ticket_of_another_root_key_is_refused() {
        let stranger = Keypair::from_seed(&[99; 32]);
        let node = Keypair::from_seed(&[4; 32]).public();
        let mut body = ticket(&root(), Role::Member).body();
        body.key = Keypair::from_seed(&[3; 32]).public();
        let forged = Credential {
            ticket: Signed::seal(&body, &stranger).unwrap(),
            delegate: None,
            binding: Keypair::from_seed(&[3; 32]).sign(Domain::BindNode, &node.0),
        };
        assert_eq!(forged.verify_node(&root().public(), &node), Err(ChainError::Root));
    }
}
