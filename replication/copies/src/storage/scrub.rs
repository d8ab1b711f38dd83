//! The jobs of a scrub, for both kinds of states. The schedule and the other board are in the agent.

use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::ChunkId;
use hedgerow_replication::store::Slice;
use hedgerow_volume::volume::{Chunk, Slot};

use crate::damage::{DamageLog, Position, SLICE_BYTES, Scrubbed, Step, in_head};
use crate::disk::lacks_space;
use crate::error::StorageError;
use crate::in_place::scrub::Copies;
pub use crate::in_place::tainted::wanted_after_takeover;
use crate::layout::STATES;
use crate::state::{ckpt, to_checkpoint_id};
use crate::storage::Storage;

type Result<T, E = StorageError> = std::result::Result<T, E>;

impl Storage {
    /// Verifies one slice: first of the manifests, then of the volume.
    pub fn scrub_slice(&mut self, at: Position) -> Result<Step> {
        let mut step = Step::default();
        match at {
            // Opening the store of a removed service would create it again.
            _ if !self.site.folder().exists() => {}
            Position::States(from) => {
                let slice = self.manifests.store()?.check_slice(STATES, from, SLICE_BYTES)?;
                (step.found.stored_bytes, step.left_bytes) = (slice.read_bytes, slice.left_bytes);
                step.next = Some(slice.next.map_or(in_head((0, 0)), Position::States));
                step.damage = (damaged_pieces(&slice) > 0).then_some(slice);
            }
            Position::Volume(from) => return self.in_place().scrub_volume(&from),
        }
        Ok(step)
    }

    /// The complete states, oldest first, and the undo states.
    pub fn scrubbed_states(&self) -> Vec<CheckpointId> {
        let all = self.manifests.store.iter().flat_map(|store| store.states(STATES));
        all.map(|it| to_checkpoint_id(it.ckpt)).collect()
    }

    /// Those of `chunks` that a state needs.
    pub fn needed_by(&self, id: CheckpointId, mut chunks: Vec<ChunkId>) -> Vec<ChunkId> {
        let state =
            self.manifests.store.as_ref().and_then(|store| store.manifest(STATES, ckpt(id)).ok());
        let Some(state) = state else { return Vec::new() };
        chunks.retain(|wanted| state.chunks().any(|(chunk, _)| chunk == *wanted));
        chunks
    }

    /// Stores the `copies` of damaged chunks. States that stay damaged are lost (rule `rot-is-told`).
    pub fn repair_slice(
        &mut self,
        slice: &Slice,
        copies: &[(ChunkId, Vec<u8>)],
    ) -> Result<Scrubbed> {
        let (mut lost, folder) = (self.scrubbed_states(), self.site.folder().to_owned());
        let Some(store) = &mut self.manifests.store else { return Ok(Scrubbed::default()) };
        let stored = if copies.is_empty() { Ok(()) } else { store.repair(STATES, copies) };
        let removed = store.remove_damage(STATES, slice);
        let rewrites = slice.has_bad_footer && !lacks_space(&folder, 2 * store.used_bytes());
        let rewritten = if rewrites { store.rewrite_pack(STATES, slice) } else { Ok(()) };

        let left = self.scrubbed_states();
        lost.retain(|id| !left.contains(id));
        let chunks = match (lost.is_empty() && removed.is_ok(), &stored) {
            (true, _) => slice.damaged.len(),
            (false, Ok(())) => copies.len(),
            (false, Err(_)) => 0,
        };
        let found = Scrubbed {
            damaged: damaged_pieces(slice),
            repaired: chunks as u64 + u64::from(rewrites && rewritten.is_ok()),
            lost_states: lost.len() as u64,
            ..Scrubbed::default()
        };
        let mut unrepaired = slice.damaged.clone();
        unrepaired.retain(|id| stored.is_err() || copies.iter().all(|(copy, _)| copy != id));
        if let Err(error) = stored.and(rewritten) {
            tracing::error!(instance = %self.site.instance, %error, "a repair cannot be written");
        }
        if !lost.is_empty() {
            // Files that are unchanged since the last capture must be read again.
            self.manifests.previous = None;
            self.catalog.report_lost(lost);
        }
        DamageLog(&self.site).record_damage(found, &unrepaired);
        removed?;
        Ok(found)
    }

    /// Stores the `copies` of the damaged chunks of a [`Step`]. `is_final`: no other board has further copies.
    pub fn repair_chunks(
        &mut self,
        chunks: &[Chunk],
        copies: &Copies,
        is_final: bool,
    ) -> Result<Scrubbed> {
        self.in_place().repair_chunks(chunks, copies, is_final)
    }

    /// Repairs the damage with which the service has started here, see [`wanted_after_takeover`].
    pub fn repair_taints(&mut self, copies: &Copies) -> Result<()> {
        self.in_place().repair_taints(copies)
    }

    /// An intact copy for the repair of another board. None: this board has none.
    pub fn find_chunk(&mut self, slot: Slot, id: ChunkId) -> Result<Option<Vec<u8>>> {
        self.in_place().find_chunk(slot, id)
    }

    /// Names a file whose damage is known, and not repaired yet.
    pub fn damaged_file(&mut self) -> Option<String> {
        self.in_place().damaged_file()
    }

    /// Call it after a repair, so that `status` no longer names that damage.
    pub fn forget_repaired(&mut self) -> Result<()> {
        self.in_place().forget_repaired()
    }
}

fn damaged_pieces(slice: &Slice) -> u64 {
    slice.damaged.len() as u64 + u64::from(slice.has_bad_manifest) + u64::from(slice.has_bad_footer)
}
