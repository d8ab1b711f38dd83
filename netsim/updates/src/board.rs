//! One simulated board.

use std::sync::Arc;

use hedgerow_replication::vfs::{Loss, MemVfs, Vfs};
use hedgerow_updates::{Author, Id, Notary, Note, Statement, Status, Updater};

use crate::{Hostile, Slots};

/// A board, with power or without.
#[derive(Debug)]
pub struct Board {
    /// The disk. If a planned crash of the disk is due, the board loses power for one second.
    pub disk: MemVfs,
    /// The unsynced data that a power loss destroys.
    pub loss: Loss,
    /// The installed versions.
    pub slots: Slots,
    /// How this board attacks the others, if it is malicious.
    pub hostile: Option<Hostile>,
    /// The error of its clock, in seconds.
    pub clock_error: i64,
    /// The board's LAN. The neighbours see a change at the next change of power or partition.
    pub site: u8,
    /// Whether the board's traffic costs money. The neighbours see a change as they do for `site`.
    pub is_metered: bool,
    /// All warnings so far.
    pub warnings: Vec<String>,
    /// The bytes that it has sent.
    pub sent_bytes: u64,
    /// The bytes that it has received.
    pub received_bytes: u64,
    /// The number of its starts.
    pub boots: u32,
    pub(crate) id: Id,
    pub(crate) updater: Option<Updater>,
    /// `disk`, unless the world shares the bytes of all disks.
    pub(crate) storage: Arc<dyn Vfs>,
    /// Only boards on the same side of a partition have links.
    pub(crate) side: bool,
    pub(crate) tick_ms: u64,
    pub(crate) up_free_us: u64,
    pub(crate) down_free_us: u64,
}

impl Board {
    pub(crate) fn new(seed: u64, index: usize) -> Self {
        let disk = MemVfs::new(seed.wrapping_add(index as u64));
        Self {
            storage: Arc::new(disk.clone()),
            disk,
            loss: Loss::Whole,
            slots: Slots::default(),
            hostile: None,
            clock_error: 0,
            site: 0,
            is_metered: false,
            warnings: Vec::new(),
            sent_bytes: 0,
            received_bytes: 0,
            boots: 0,
            id: Id::of(format!("{seed} {index}").as_bytes()),
            updater: None,
            side: false,
            tick_ms: u64::MAX,
            up_free_us: 0,
            down_free_us: 0,
        }
    }

    /// The answer to `update status`. It is empty without power.
    pub fn status(&self) -> Status {
        self.updater.as_ref().map(Updater::status).unwrap_or_default()
    }
}

/// A mock signer for notes, the signed statements that updaters exchange. It uses a checksum in place of a signature.
/// The default id is the operator.
#[derive(Debug)]
pub struct Seal(pub Id);

impl Seal {
    /// A statement that the operator has signed.
    pub fn order(statement: Statement) -> Vec<u8> {
        Self(Id::default())
            .seal(serde_json::json!(Note { number: 1, says: statement }).to_string().as_bytes())
    }
}

impl Notary for Seal {
    fn seal(&self, body: &[u8]) -> Vec<u8> {
        let note = [&self.0.0, body].concat();
        [&Id::of(&note).0[..], &note].concat()
    }

    fn open(&self, signed: &[u8]) -> Option<(Author, Vec<u8>)> {
        let (_, note) = signed.split_first_chunk().filter(|(sum, note)| Id::of(note).0 == **sum)?;
        let (id, body) = note.split_first_chunk()?;
        let author =
            if Id(*id) == Id::default() { Author::Operator } else { Author::Board(Id(*id)) };
        Some((author, body.to_vec()))
    }
}
