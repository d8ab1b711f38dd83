//! The data of a removed service that is [set aside](crate::aside) on this board, and how it becomes an upload.
//!
//! The data is only read. So it is still there if the new service never starts from it.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use hedgerow_core::base::id::Epoch;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::record::Name;
use hedgerow_replication::Store;
use hedgerow_replication::chunk::ChunkSource as _;
use hedgerow_replication::log::segments;
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::layout::COPIES;
use serde::{Deserialize, Serialize};

use super::aside::{self, Entry};
use super::previous::LocalCopy;
use super::progress::{Meter, Phase};
use super::uploads::{Opened, Uploads, with_upload_id};
use crate::aside::{Origin, REMOVED_REASON, STORE_REASON};
use crate::disk::LOST_AND_FOUND;
use crate::folder::last_images::{self, Digests};
use crate::layout::{LogFolder, STATES, store_root};
use crate::site::suitable::board_suits;
use crate::state::{ckpt, to_checkpoint_id};

/// The maximum number of entries in a list. The oldest ones are left out.
const LISTED_MAX: usize = 256;
/// The maximum number of volumes that are named for one entry.
const VOLUMES_MAX: usize = 64;

/// The data of one instance of a removed service.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Removed {
    /// The id of its entry.
    pub id: String,
    pub ordinal: u16,
    pub origin: Origin,
    /// How long ago it was set aside, seconds.
    pub age: u64,
    /// The folders at its top that are not empty. For containers, these are volumes.
    pub volumes: BTreeSet<String>,
    /// The images that have last run on it, if that is known.
    pub images: Digests,
}

/// The data of all instances of a service, oldest first. Blocks.
pub fn list(home: &Path, service: &Name) -> Vec<Removed> {
    let describe = |entry: Entry| {
        let shard = Instance::further(&entry.note.service).filter(|it| it.service == *service);
        let ordinal = if entry.note.service == **service { 0 } else { shard?.ordinal };
        let (origin, age) = (origin_of(&entry)?, unix_now().saturating_sub(entry.note.at));
        // Data on a missing disk is listed, too. Otherwise older data would count as the newest.
        let volumes = volumes_of(&entry).unwrap_or_default();
        let images = entry.open().map(|it| last_images::read(&it)).unwrap_or_default();
        Some(Removed { id: entry.id, ordinal, origin, age, volumes, images })
    };
    let newest = aside::entries(home).into_iter().rev().filter_map(describe);
    let mut all: Vec<Removed> = newest.take(LISTED_MAX).collect();
    all.reverse();
    all
}

/// Copies the entry `id` into an upload for its instance, and returns the name of that state. `in_use` is as for
/// [`Uploads::begin`]. `has_log`: the new service has the write log, so its data can be in place. Blocks.
pub fn upload(
    home: &Path,
    (instance, id): (&Instance, &str),
    in_use: Option<CheckpointId>,
    has_log: bool,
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
    let service = hedgerow_sys::places::service_folder(home, &instance);
    if entry.note.why.reason == STORE_REASON {
        let _meter = Meter::start(&service, Phase::Store);
        return upload_packed(home, &entry, in_use);
    }
    let reading = Meter::start(&service, Phase::Read);
    if has_log && board_suits() {
        let linked =
            Uploads::of(home, &instance).link(&instance, (id, &folder, entry.bytes()), in_use);
        let failed =
            |why| io::Error::other(format!("{why}. The data stays in {}", entry.path().display()));
        if let Some(id) = linked.map_err(failed)? {
            return Ok(id);
        }
    }
    let (files, state) = LocalCopy::capture(folder.proc_path()).map_err(io::Error::other)?;
    let state = with_upload_id(&state).map_err(io::Error::other)?;
    drop(reading);
    let _meter = Meter::start(&service, Phase::Store);
    let upload = Uploads::of(home, &instance).begin(&instance, &state, in_use);
    upload.and_then(|it| it.store(&state, files.chunks())).map_err(io::Error::other)?;
    Ok(to_checkpoint_id(state.ckpt))
}

/// As [`upload`], for an entry with a store.
fn upload_packed(
    home: &Path,
    entry: &Entry,
    in_use: Option<CheckpointId>,
) -> io::Result<CheckpointId> {
    let Opened { store, manifest } = open_packed(entry).map_err(|error| {
        io::Error::other(format!(
            "its newest data is in the store {}, and {error}. `prune --dry-run` shows how to export it, and \
             `--fresh` begins without it",
            entry.path().display()
        ))
    })?;
    let (state, source) =
        (with_upload_id(&manifest).map_err(io::Error::other)?, store.chunks(STATES));
    let chunks = state.chunks().map_while(|(id, _)| Some((id, source.read_chunk(&id).ok()?)));
    let upload = Uploads::of(home, &entry.note.service).begin(&entry.note.service, &state, in_use);
    upload.and_then(|it| it.store(&state, chunks)).map_err(io::Error::other)?;
    Ok(to_checkpoint_id(state.ckpt))
}

/// Opens the state that the note of a store names. Fails if that state lacks writes of the log.
fn open_packed(entry: &Entry) -> io::Result<Opened> {
    let Origin { epoch, copy, .. } = entry.note.why.origin.unwrap_or_default();
    let id = ckpt(CheckpointId { epoch: Epoch(epoch), seq: copy.unwrap_or_default() });
    let mut folder = entry.path();
    if folder.ends_with(COPIES) {
        // It holds only this store.
        folder.extend(entry.open()?.list()?.next().transpose()?);
    }
    let log = segments(&LogFolder::in_store(&folder).inbox())?;
    if log.iter().any(|(base, _)| *base >= id) {
        return Err(io::Error::other("its write log is not applied"));
    }
    let root = store_root(&folder);
    let store = Store::open_to_read(&root).map_err(io::Error::other)?;
    if root != folder && store.states(STATES).iter().all(|it| it.ckpt != id) {
        return Err(io::Error::other("it could not be set aside as files"));
    }
    Ok(Opened { manifest: store.manifest(STATES, id).map_err(io::Error::other)?, store })
}

/// None: no service can continue with this entry.
fn origin_of(entry: &Entry) -> Option<Origin> {
    if entry.note.why.reason == STORE_REASON {
        return entry.note.why.origin;
    }
    let why =
        Some(&entry.note.why).filter(|why| why.reason == REMOVED_REASON && !entry.is_in_use())?;
    why.origin.or_else(|| Origin::of_old_note(&why.about))
}

fn volumes_of(entry: &Entry) -> io::Result<BTreeSet<String>> {
    if entry.note.why.reason == STORE_REASON {
        let state = open_packed(entry)?.manifest;
        let paths =
            state.entries.iter().filter_map(|it| std::str::from_utf8(it.path.as_bytes()).ok());
        let tops: BTreeSet<_> = paths.filter_map(|it| Some(it.split_once('/')?.0)).collect();
        let names = tops.into_iter().filter(|name| !name.starts_with('.'));
        return Ok(names.map(str::to_owned).take(VOLUMES_MAX).collect());
    }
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
