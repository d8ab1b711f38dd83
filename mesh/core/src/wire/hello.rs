//! Messages that admit a board: the protocol `/hedgerow/hello/1`.

use serde::{Deserialize, Serialize};

use crate::base::bounded::Text;
use crate::base::id::{CellId, MeshId};
use crate::base::signed::Signed;
use crate::trust::record::{Admission, NodeRecord};
use crate::trust::ticket::Credential;

/// The largest hello, bytes. Strangers can send one.
pub const HELLO_BYTES_MAX: usize = 8 * 1024;

/// The sender's record and credentials.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The lowest and the highest wire version that the sender speaks.
    pub wire: (u16, u16),
    /// The sender's mesh.
    pub mesh: MeshId,
    /// The sender's cell.
    pub cell: CellId,
    /// The sender's signed record.
    pub record: Signed<NodeRecord>,
    /// The ticket that let the sender in, with the chain of signatures.
    pub credential: Credential,
    /// The statement of the member that let the sender in, once there is one.
    pub admission: Option<Signed<Admission>>,
    /// True if the sender has already said hello on this connection, and the peer said hello again. The peer
    /// does not answer this one.
    pub answer: bool,
}

/// The sender refuses the peer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Refused {
    /// The reason, for programs.
    pub reason: Refusal,
    /// The reason, for people. It is shown after control characters were removed.
    pub text: Text<256>,
}

/// The sender lets the peer in.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Welcome {
    /// The signed admission, which stays valid after the peer's ticket has expired.
    pub admission: Signed<Admission>,
}

/// Why a board was not let in.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Refusal {
    /// The hello could not be read, or its record is not signed with the peer's own key.
    Garbled,
    /// The two boards have no wire version in common.
    WireVersion,
    /// The board belongs to another mesh.
    ForeignMesh,
    /// The board belongs to another cell of the same mesh.
    ForeignCell,
    /// The chain of signatures from the root key to this board's key is broken.
    Forged,
    /// The ticket expired before a member let this board in.
    Expired,
    /// The ticket was revoked before a member let this board in.
    TicketRevoked,
    /// The board itself was revoked.
    NodeRevoked,
    /// The member that let this board in is unknown here.
    UnknownAdmitter,
    /// The mesh is full.
    Full,
    /// Two boards use this key.
    #[serde(rename = "Twins")]
    DuplicateKey,
}

impl Refusal {
    /// The name of [`Refusal::DuplicateKey`] in release 0.1.0.
    #[expect(non_upper_case_globals, reason = "a program that matches on it keeps working")]
    pub const Twins: Self = Self::DuplicateKey;
}
