//! Repairs the damage with which a service has started at a takeover, when the former active returns.
//!
//! If the log has changed a part of a damaged chunk, no hash tells the right content, so no scrub finds that damage. The
//! file [`TAINTED`] lists such chunks until the other board has answered.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;

use hedgerow_sys::files::write_durably;
use hedgerow_volume::follow::{Tainted, Taints};
use hedgerow_volume::volume::{Chunk, Verdict};

use super::scrub::{Copies, copy_of, or_damaged, shown_path};
use crate::damage::{DamageLog, Scrubbed};
use crate::error::StorageError;
use crate::in_place::InPlace;
use crate::layout::home;

const TAINTED: &str = "tainted";
/// The warning about such chunks begins with these words.
const WARNING: &str = "it has started here with damage beside its last writes in";
/// The warning names so many files, and counts the others.
const NAMED_MAX: usize = 3;

/// The chunks that the other board must send. Blocks.
pub fn wanted_after_takeover(store: &Path) -> Vec<Chunk> {
    read(store).chunks.iter().map(|chunk| chunk.base).collect()
}

fn read(store: &Path) -> Taints {
    let mut bytes = Vec::new();
    let file = File::open(home(store).join(TAINTED));
    let read = file.and_then(|file| file.take(Taints::BYTES_MAX).read_to_end(&mut bytes));
    read.ok().and_then(|_| Taints::decode(&bytes)).unwrap_or_default()
}

impl InPlace<'_> {
    /// Call it at each start from a state, before the service gets the folder.
    pub(crate) fn record_taints(&mut self, taints: &Taints) -> Result<(), StorageError> {
        let files = &taints.files;
        self.own.has_damaged_tail = !files.is_empty();
        if files.is_empty() {
            self.forget_taints();
            return Ok(());
        }
        if let Err(error) = write_durably(&home(self.site.folder()).join(TAINTED), &taints.encode())
        {
            tracing::error!(instance = %self.site.instance, %error, "its former board cannot repair the damage");
        }

        let state = self.volume()?.head();
        let mut names: Vec<_> =
            files.iter().take(NAMED_MAX).map(|file| shown_path(state, *file)).collect();
        names.extend(
            (files.len() > NAMED_MAX).then(|| format!("and {} more", files.len() - NAMED_MAX)),
        );
        DamageLog(self.site).record_damage_in_use(&format!(
            "{WARNING} {}. Only its former board can repair that, and it also sets its own files aside. If this \
             message stays after its return",
            names.join(", ")
        ));
        Ok(())
    }

    /// Repairs what the `copies` of the [wanted](wanted_after_takeover) chunks allow. The warning stays for the rest.
    pub(crate) fn repair_taints(&mut self, copies: &Copies) -> Result<(), StorageError> {
        let taints = read(self.site.folder());
        if !self.site.is_live() || copies.is_empty() {
            self.forget_taints();
            return Ok(());
        }

        let verdicts = self.repair_live(&|volume, may_replace| {
            let repair = |chunk: &Tainted| {
                let Some(intact) = copy_of(&chunk.base, copies) else { return Verdict::Damaged };
                let repaired = |present: &[u8]| chunk.repaired(intact, present);
                or_damaged(volume.repair_accepted(chunk.base.slot, &repaired, may_replace))
            };
            taints.chunks.iter().map(repair).collect()
        })?;
        self.forget_taints();

        let mut found = Scrubbed { damaged: taints.chunks.len() as u64, ..Scrubbed::default() };
        for (chunk, verdict) in taints.chunks.iter().zip(verdicts) {
            if verdict > Verdict::Repaired {
                self.log_damage(&chunk.base, "a damaged chunk cannot be repaired");
                continue;
            }
            found.repaired += 1;
            self.log_damage(&chunk.base, "a damaged chunk is repaired");
            self.evict_from_mount(&chunk.base);
        }
        DamageLog(self.site).record_damage(found, &[]);
        if found.repaired == found.damaged && !taints.has_more {
            DamageLog(self.site).change_scrub_note(|note| note.end_damage_in_use(WARNING))?;
        }
        Ok(())
    }

    fn forget_taints(&self) {
        // A list that stays does no harm: a repair compares the content first.
        let _ = fs::remove_file(home(self.site.folder()).join(TAINTED));
    }
}
