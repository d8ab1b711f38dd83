//! The node record: a board's description of itself, signed by the board.
//!
//! No other board can forge its addresses, labels or class. The record does not say which services the board
//! runs: the placement table does. It carries the board's incarnation, and a board refutes a suspicion by signing its
//! record with a higher one.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::ticket::{ADDRESSES_MAX, Address};
use crate::base::bounded::{Blob, List, Text};
use crate::base::codec;
use crate::base::id::{CellId, Digest16, Domain, Incarnation, NodeId};
use crate::base::signed::Signable;

/// The longest name of a board, bytes.
pub const NAME_BYTES_MAX: usize = 63;
/// The most labels of one board.
pub const LABELS_MAX: usize = 8;
/// The most signed extensions (fields of later versions) of one record. All are in use. The limit cannot be raised, because
/// released boards refuse a record with more.
pub const EXTENSIONS_MAX: usize = 8;
/// The largest extension, bytes.
pub const EXTENSION_BYTES_MAX: usize = 256;

/// A short name.
pub type Name = Text<NAME_BYTES_MAX>;

/// A board's description of itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The board. Its key signs the record.
    pub node: NodeId,
    /// A record with a higher incarnation replaces one with a lower incarnation.
    pub incarnation: Incarnation,
    /// The cell that the board belongs to.
    pub cell: CellId,
    /// The name that operators use.
    pub name: Name,
    /// Hardware and software of the board.
    pub board: Board,
    /// The addresses of the board, the best one first.
    pub addresses: List<Address, ADDRESSES_MAX>,
    /// Whether others can open connections to the board.
    pub reachability: Reachability,
    /// The cost of a byte to or from the board, relative to a LAN (1). It matters when a board chooses from
    /// where to fetch.
    pub link_cost: u16,
    /// Pairs of `key=value`. An operator can place services by them.
    pub labels: List<(Name, Name), LABELS_MAX>,
    /// Fields that came later. A board passes on those that it does not know.
    pub extensions: List<(u16, Blob<EXTENSION_BYTES_MAX>), EXTENSIONS_MAX>,
}

/// Declares [`ExtensionKind`], and fails the build if a record cannot hold all kinds at once.
macro_rules! extension_kinds {
    ($($(#[$doc:meta])* $number:literal $name:ident,)*) => {
        /// The extensions of a record that this build knows, with their numbers on the wire.
        #[derive(Clone, Copy)]
        pub(super) enum ExtensionKind {
            $($(#[$doc])* $name = $number,)*
        }

        const _: () = assert!(
            [$($number),*].len() <= EXTENSIONS_MAX,
            "a record cannot hold another extension: see the comment above the list of kinds"
        );
    };
}

// This list is full. A new field can go to the end of `Power`, `Health` or `FailedDrills`: older boards ignore the further
// bytes, and pass them on.
//
// For anything else, nest a tagged list (`base::extensions::Extensions`) at the next wire version. It can follow the four
// bytes of `OtherMemory`, since readers take only those. The whole extension must still fit `EXTENSION_BYTES_MAX`.
extension_kinds! {
    /// The memory that programs other than Hedgerow and its services use: MiB as u32, little endian.
    1 OtherMemory,
    /// The board's [`PowerClaims`](super::power::PowerClaims).
    2 Power,
    /// The Git commit of the board's program, as ASCII.
    3 Commit,
    /// The board's [`Health`](super::health::Health).
    4 Health,
    /// The board's [`MemoryLimitFault`](super::memory_limits::MemoryLimitFault), as one byte.
    5 MemoryLimitFault,
    /// A [`Statement`](super::clones::Statement) about two boards with one key.
    6 Statement,
    /// The hash of the board's [`Profile`](crate::wire::topics::Profile).
    7 Profile,
    /// The board's [`FailedDrills`](super::failed_drills::FailedDrills).
    8 FailedDrills,
}

/// The longest name of a commit, bytes.
const COMMIT_BYTES_MAX: usize = 64;

impl NodeRecord {
    /// The Git commit from which the board's program was built. None if the board reports none, or one that is not safe
    /// to print.
    pub fn commit(&self) -> Option<&str> {
        let is_safe = |byte: &u8| byte.is_ascii_alphanumeric() || b"-+.".contains(byte);
        let bytes = self.extension(ExtensionKind::Commit)?;
        let is_valid = (1..=COMMIT_BYTES_MAX).contains(&bytes.len()) && bytes.iter().all(is_safe);
        core::str::from_utf8(bytes).ok().filter(|_| is_valid)
    }

    pub(super) fn set_commit(&mut self, commit: &str) {
        let bytes = commit.bytes().take(COMMIT_BYTES_MAX).collect();
        self.set_extension(ExtensionKind::Commit, Some(bytes));
    }

    /// The memory that other programs use on the board, MiB. 0 if the board does not say.
    pub fn other_memory_mib(&self) -> u32 {
        self.extension(ExtensionKind::OtherMemory)
            .and_then(|bytes| bytes.first_chunk().copied())
            .map_or(0, u32::from_le_bytes)
    }

    pub(super) fn set_other_memory(&mut self, mib: u32) {
        self.set_extension(ExtensionKind::OtherMemory, Some(mib.to_le_bytes().to_vec()));
    }

    pub(crate) fn profile(&self) -> Option<Digest16> {
        self.extension(ExtensionKind::Profile)?.first_chunk().copied().map(Digest16)
    }

    pub(super) fn extension(&self, kind: ExtensionKind) -> Option<&[u8]> {
        let (_, bytes) = self.extensions.iter().find(|(number, _)| *number == kind as u16)?;
        Some(bytes)
    }

    /// None if the extension is absent or unreadable.
    pub(super) fn decode_extension<T: DeserializeOwned>(&self, kind: ExtensionKind) -> Option<T> {
        codec::decode(self.extension(kind)?).ok()
    }

    /// Replaces or removes an extension of this board's own record. The caller keeps it within [`EXTENSION_BYTES_MAX`].
    pub(super) fn set_extension(&mut self, kind: ExtensionKind, bytes: Option<Vec<u8>>) {
        let others = self.extensions.iter().filter(|(number, _)| *number != kind as u16).cloned();
        let given = bytes.and_then(|bytes| Blob::try_from(bytes).ok());
        let all: Vec<_> = others.chain(given.map(|bytes| (kind as u16, bytes))).collect();

        // An own record starts without extensions, and has each kind at most once.
        self.extensions = all.try_into().expect("all kinds of extensions fit into a record");
    }
}

/// Hardware and software of a board, measured once per boot.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Board {
    /// The operating system's host name.
    pub host: Name,
    /// Hardware addresses of its network cards, for Wake-on-LAN.
    pub macs: List<[u8; 6], 4>,
    /// `x86_64`, `aarch64`, `arm`, ….
    pub arch: Text<16>,
    /// The size of a memory page, bytes.
    pub page_bytes: u32,
    /// Identifies this boot with this data folder. It is on no disk, so a clone has another one. A restart of the agent
    /// keeps it. Zeros: unknown.
    pub boot_id: [u8; 16],
    /// The version of Hedgerow on the board.
    pub version: Text<32>,
    /// The lowest and the highest wire version that the board speaks.
    pub wire: (u16, u16),
    /// Usable memory (`MemTotal`), bytes.
    pub memory_bytes: u64,
    /// Processor cores.
    pub cores: u16,
    /// How much the board may run.
    pub class: Class,
    /// Whether written files survive a power cut (false on tmpfs).
    pub durable: bool,
    /// The runtimes of the board, and how much of a service's state each can move to another board.
    pub runtimes: List<(Name, Fidelity), 4>,
}

impl Board {
    /// The first entry of [`Board::runtimes`] if the board is a witness, or its program is built without services.
    pub const NO_RUNTIME: &str = "none";
    const WITNESS: &str = "witness";

    /// The runtimes of a witness. To release 0.3.1, it is a board without services.
    #[doc(hidden)]
    pub fn witness_runtimes() -> List<(Name, Fidelity), 4> {
        List::capped(
            [Self::NO_RUNTIME, Self::WITNESS].map(|it| (Name::capped(it), Fidelity::DiskOnly)),
        )
    }

    /// Whether this member is a witness: it only votes.
    pub fn is_witness(&self) -> bool {
        self.runtimes.iter().any(|(name, _)| **name == *Self::WITNESS)
    }

    /// Whether the board can run [`MAPS_SERVICE`](crate::service::spec::MAPS_SERVICE).
    pub fn can_hold_maps(&self) -> bool {
        self.runs_services() && self.durable && self.wire.1 >= crate::wire::WIRE_TOPICS
    }

    /// Whether the board's program can run services and take updates.
    pub fn runs_services(&self) -> bool {
        self.runtimes.iter().all(|(name, _)| **name != *Self::NO_RUNTIME)
    }
}

/// How much of a service's state a runtime moves to another board.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fidelity {
    /// The memory of the processes: they continue where they were.
    Memory,
    /// The data that the service itself saved.
    AppState,
    /// Only files.
    DiskOnly,
}

/// Whether others can open connections to a board.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Reachability {
    /// Not known yet.
    #[default]
    Unknown,
    /// Others can connect.
    Public,
    /// Only boards in its own network can connect, or others through a relay.
    Private,
}

/// How much a board may run: the frugality index of the Findex paper, section 3.2. The thresholds by
/// `MemTotal` are our own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum Class {
    /// Index 1: under 1.5 GiB, or one core.
    #[default]
    Low,
    /// Index 2: under 6 GiB, or fewer than four cores.
    Med,
    /// Index 4.
    Hi,
}

const GIB: u64 = 1 << 30;

impl Class {
    /// The class by memory or by cores, whichever is lower.
    pub fn of(memory_bytes: u64, cores: u16) -> Self {
        let by_memory = match memory_bytes {
            m if m < GIB * 3 / 2 => Self::Low,
            m if m < GIB * 6 => Self::Med,
            _ => Self::Hi,
        };
        let by_cores = match cores {
            0 | 1 => Self::Low,
            2 | 3 => Self::Med,
            _ => Self::Hi,
        };
        by_memory.min(by_cores)
    }

    /// How many heavy instances such a board runs: 1, 2 or 4.
    pub fn index(self) -> u16 {
        match self {
            Self::Low => 1,
            Self::Med => 2,
            Self::Hi => 4,
        }
    }
}

impl Signable for NodeRecord {
    const DOMAIN: Domain = Domain::Record;
}

/// The signed statement of a member that it admitted `node` while the ticket was valid. Later hellos need this
/// statement.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Admission {
    /// The board that was let in.
    pub node: NodeId,
    /// Its ticket.
    pub ticket: Digest16,
    /// The member that let it in. Its key signs this statement.
    pub by: NodeId,
    /// When that happened, in unix seconds of the member's effective time.
    pub at: u64,
}

impl Signable for Admission {
    const DOMAIN: Domain = Domain::Admission;
}

/// The signed statement of a node that it left on purpose. Nobody suspects it or waits for it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Leave {
    /// The node that left. Its key signs this statement.
    pub node: NodeId,
    /// The incarnation that left. If the board comes back with a higher one, this statement no longer counts.
    pub incarnation: Incarnation,
}

impl Signable for Leave {
    const DOMAIN: Domain = Domain::Leave;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::call_context::samples::board;

    #[test]
    fn a_record_holds_all_kinds_of_extensions_under_their_released_numbers() {
        use ExtensionKind::*;
        let mut record = board(1, |_| ()).record().clone();
        let kinds = [
            OtherMemory,
            Power,
            Commit,
            Health,
            MemoryLimitFault,
            Statement,
            Profile,
            FailedDrills,
        ];

        // The second round replaces extensions of a full record.
        for kind in kinds.repeat(2) {
            record.set_extension(kind, Some(vec![0; EXTENSION_BYTES_MAX]));
        }

        assert!(record.extensions.iter().map(|(number, _)| *number).eq(1..=8));
        assert!(record.extensions.is_full(), "released boards refuse a ninth extension");
    }

    #[test]
    #[should_panic(expected = "all kinds of extensions fit")]
    fn a_ninth_extension_is_not_dropped_silently() {
        let mut record = board(1, |_| ()).record().clone();
        record.extensions = List::capped((100..).map(|number| (number, Blob::default())));
        record.set_commit("252f08d1");
    }

    #[test]
    fn boards_of_the_paper_have_the_class_that_the_paper_gives_them() {
        let of = |mib: u64, cores| Class::of(mib << 20, cores);
        assert_eq!(of(906, 4), Class::Low, "Raspberry Pi 3B, 1 GB");
        assert_eq!(of(1990, 8), Class::Med, "Odroid XU4, 2 GB");
        assert_eq!(of(3790, 6), Class::Med, "RockPro64, 4 GB");
        assert_eq!(of(7900, 4), Class::Hi, "Raspberry Pi 5, 8 GB");
        assert_eq!(of(7900, 2), Class::Med, "never above the number of cores");
    }
}
