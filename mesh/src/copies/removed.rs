//! The data of a removed service that is [set aside](super::aside) on this board, and how it becomes an upload.
//!
//! The data is only read. So it is still there if the new service never starts from it.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::record::Name;
use hedgerow_sys::clock::unix_now;
use serde::{Deserialize, Serialize};

use super::aside::{self, Entry, LOST_AND_FOUND, Why};
use super::folder::EpochMarker;
use super::previous::LocalCopy;
use super::progress::{Meter, Phase};
use super::store_worker::to_checkpoint_id;
use super::uploads::{Uploads, with_upload_id};
use crate::board::home::{SERVICES, further_instance};

/// The reason in the note of such data.
const REASON: &str = "removed";
/// The maximum number of entries in a list. The oldest ones are left out.
const LISTED_MAX: usize = 256;
/// The maximum number of volumes that are named for one entry.
const VOLUMES_MAX: usize = 64;

/// Which data of its service an entry has. Epochs also rise from one service of a name to the next, so no clock is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) epoch: u64,
    /// The number of the state, if the data is a copy. None: it is the folder in which the service ran.
    pub(crate) copy: Option<u64>,
    /// Whether the board has lost power since the service ran in that folder.
    pub(crate) lost_power: bool,
}

/// The data of one instance of a removed service.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Removed {
    /// The id of its entry.
    pub(crate) id: String,
    pub(crate) ordinal: u16,
    pub(crate) origin: Origin,
    /// How long ago it was set aside, seconds.
    pub(crate) age: u64,
    /// The folders at its top that are not empty. For containers, these are volumes.
    pub(crate) volumes: BTreeSet<String>,
}

impl Why {
    /// For the folder in which a removed service ran.
    pub(super) fn removed_folder(mark: &EpochMarker, about: impl Into<String>) -> Self {
        let origin = Origin { epoch: mark.epoch.0, copy: None, lost_power: mark.lost_power() };
        Self { origin: Some(origin), ..Self::new(REASON, about) }
    }
}

impl Origin {
    pub(super) fn of_copy(id: CheckpointId) -> Self {
        Self { epoch: id.epoch.0, copy: Some(id.seq), lost_power: false }
    }

    /// Releases up to 0.3.1 have the origin only in the sentence of a note.
    fn of_old_note(about: &str) -> Option<Self> {
        if let Some((_, state)) = about.split_once(", state ") {
            let (epoch, seq) = state.split_once('.')?;
            let (epoch, copy) = (epoch.parse().ok()?, Some(seq.parse().ok()?));
            return Some(Self { epoch, copy, lost_power: false });
        }
        let epoch = match about.split_once(", of epoch ") {
            Some((_, rest)) => rest.split(' ').next()?.parse().ok()?,
            None => (about == "the files of a removed service").then_some(0)?,
        };
        Some(Self { epoch, ..Self::default() })
    }
}

/// The data of all instances of a service, oldest first. Blocks.
pub(crate) fn list(home: &Path, service: &Name) -> Vec<Removed> {
    let describe = |entry: Entry| {
        let shard = further_instance(&entry.note.service).filter(|it| it.service == *service);
        let ordinal = if entry.note.service == **service { 0 } else { shard?.ordinal };
        let (origin, age) = (origin_of(&entry)?, unix_now().saturating_sub(entry.note.at));
        // Data on a missing disk is listed, too. Otherwise older data would count as the newest.
        let volumes = volumes_of(&entry).unwrap_or_default();
        Some(Removed { id: entry.id, ordinal, origin, age, volumes })
    };
    let newest = aside::entries(home).into_iter().rev().filter_map(describe);
    let mut all: Vec<Removed> = newest.take(LISTED_MAX).collect();
    all.reverse();
    all
}

/// Copies the entry `id` into an upload for its instance, and returns the name of that state. `in_use` is as for
/// [`Uploads::begin`]. Blocks.
pub(crate) fn upload(
    home: &Path,
    (instance, id): (&Instance, &str),
    in_use: Option<CheckpointId>,
) -> io::Result<CheckpointId> {
    let instance = instance.to_string();
    let is_wanted =
        |it: &Entry| it.id == id && it.note.service == instance && origin_of(it).is_some();
    let entry = aside::entries(home).into_iter().find(is_wanted);
    let entry = entry.ok_or_else(|| io::Error::other("the data was pruned"))?;
    let folder = entry.open().map_err(|error| {
        let path = entry.path();
        io::Error::other(format!(
            "{}: {error}; if it is on another disk, mount that",
            path.display()
        ))
    })?;
    let service = home.join(SERVICES).join(&instance);
    let reading = Meter::start(&service, Phase::Read);
    let (files, state) = LocalCopy::capture(folder.proc_path()).map_err(io::Error::other)?;
    let state = with_upload_id(&state).map_err(io::Error::other)?;
    drop(reading);
    let _meter = Meter::start(&service, Phase::Store);
    let upload = Uploads::at(home).begin(&instance, &state, in_use);
    upload.and_then(|it| it.store(&state, files.chunks())).map_err(io::Error::other)?;
    Ok(to_checkpoint_id(state.ckpt))
}

/// None: no service can continue with this entry.
fn origin_of(entry: &Entry) -> Option<Origin> {
    let why = Some(&entry.note.why).filter(|why| why.reason == REASON && !entry.is_in_use())?;
    why.origin.or_else(|| Origin::of_old_note(&why.about))
}

fn volumes_of(entry: &Entry) -> io::Result<BTreeSet<String>> {
    let top = entry.open()?;
    let has_files = |name: &String| {
        top.folder(name).and_then(|it| it.list()).is_ok_and(|mut names| names.next().is_some())
    };
    let names = top.list()?.filter_map(|name| name.ok()?.into_string().ok());
    let names = names.filter(|name| !name.starts_with('.') && name != LOST_AND_FOUND);
    Ok(names.filter(has_files).take(VOLUMES_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notes_of_earlier_releases_have_an_origin() {
        let origin = |about| Origin::of_old_note(about).map(|it| (it.epoch, it.copy));
        let folder = "the last files of the removed service on this board, of epoch 7 (the highest epoch is the newest)";
        let copy = "a copy of the removed service, which may lack the last writes, state 7.12";
        let store = "the store of the removed service: as copies/a.0, `export` reads it";
        assert_eq!([folder, copy, store].map(origin), [Some((7, None)), Some((7, Some(12))), None]);
    }
}
