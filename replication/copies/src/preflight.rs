//! Finds out whether an update has the space for its undo states and its trial, while the old version still runs.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::specs::SpecHash;
use hedgerow_replication::capture::{CaptureError, OpenFiles, Scan, TrackedFolder};
use hedgerow_replication::chunk::ChunkSink;
use hedgerow_replication::manifest::MANIFEST_BYTES_MAX;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::{ChunkId, CkptId, Layer, SealedManifest};
use hedgerow_sys::beneath::Folder;
use hedgerow_volume::guard::neighbours::Neighbours;
use hedgerow_volume::state::{CHUNK, View as _};

use crate::aside::walk;
use crate::disk::{Disk, lacking_bytes, lacks_space};
use crate::error::NotUndoable;
use crate::folder::{EpochMarker, links};
use crate::layout::STATES;
use crate::queue::Queue;
use crate::state::{page_bytes, wall_ns};
use crate::worker::StoreWorker;
use crate::worker::undo::{NextVersion, RESERVE_BYTES, state_folder};

/// One byte of a manifest lists this much content.
const CONTENT_PER_MANIFEST_BYTE: u64 = 512;
/// About what a small file takes in a manifest, without its path.
const ENTRY_BYTES: u64 = 70;
/// A state in place needs space only for what the new version overwrites or removes. A full disk loses the state, so
/// the size of the data divided by this number must be free, up to the limit.
const DATA_PER_FREE_BYTE: u64 = 10;
const CHANGED_BYTES_MAX: u64 = 1 << 30;

/// An update that no row of the placement table names yet.
pub struct PlannedUpdate {
    /// The version that runs now.
    pub replaced: ServiceSpec,
    pub next: NextVersion,
    /// The instances here on whose data the new version would start, and whether it is tried there.
    pub instances: Vec<(Instance, bool)>,
}

/// Why an update may not begin.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error(transparent)]
    Undo(NotUndoable),
    #[error(
        "its data could not go back if its trial fails (`run --update restart` has no trial): {0}"
    )]
    Trial(String),
}

/// A state folder that must be stored before the new version starts.
struct Saved {
    root: PathBuf,
    store: PathBuf,
    /// Whether a failed trial would unpack the state beside its own files, which may have to be set aside.
    is_unpacked: bool,
    /// The size of the data, if it is kept in place.
    in_place_bytes: Option<u64>,
}

impl Saved {
    fn of(worker: &mut StoreWorker, next: NextVersion, is_tried: bool) -> Option<Self> {
        let mark = EpochMarker::read(&worker.site.service).ok()??;
        let (root, store) = (state_folder(worker).ok()?, worker.site.folder().to_owned());
        if !is_tried && !next.needs_undo_state(worker) {
            return None;
        }
        let in_place_bytes = prepare_in_place(worker, (&mark.state, &root), next, is_tried);
        Some(Self { root, store, is_unpacked: is_tried, in_place_bytes })
    }
}

/// The size of the data, if it will be kept in place. Its files are read now, so that the service is down only briefly.
fn prepare_in_place(
    worker: &mut StoreWorker,
    (state, root): (&str, &Path),
    next: NextVersion,
    is_tried: bool,
) -> Option<u64> {
    if !next.has_log {
        return None;
    }
    if !worker.site.is_live()
        && links::may_run(&worker.site.service)
        && !links::is_served(&worker.site.service)
    {
        // The volume gets the folder at the next start. The capture before a trial comes earlier.
        let suits = !is_tried && next.allows_in_place && worker.site.suits_at_rest(state);
        return suits.then(|| Size::of(root).bytes);
    }
    if !worker.storage.choose_for_update(state, next.allows_in_place).ok()? {
        return None;
    }
    if let Err(error) = worker.storage.in_place().catch_up() {
        tracing::debug!(instance = %worker.site.instance, %error, "its files are read when it has stopped");
        return Some(Size::of(root).bytes);
    }
    let all = worker.storage.volume().ok()?.head().totals().ok()?;
    Some(all.bytes.min(all.chunks * CHUNK))
}

impl PlannedUpdate {
    /// None: the check of `order` is not about a new version. `spec` is as in the order.
    pub fn of(
        node: &Node,
        instance: &Instance,
        order: &SpecHash,
        spec: &ServiceSpec,
    ) -> Option<Self> {
        let is_tried = |it: &Instance| it.ordinal == 0 && node.prepares_trial(instance, order);
        Some(Self {
            replaced: node.replaced_by(instance, order)?.clone(),
            next: NextVersion::of(node, instance, spec),
            instances: node
                .updated_here(instance)
                .iter()
                .map(|it| (it.clone(), is_tried(it)))
                .collect(),
        })
    }
}

/// Checks the stores of [`PlannedUpdate::instances`], which share one disk. Blocks.
pub fn check(stores: &[(Queue, bool)], next: NextVersion) -> Result<(), Refusal> {
    let (mut all, mut disk, mut tried, mut changed_bytes) = (Vec::new(), None, None, 0);
    for (queue, is_tried) in stores {
        let is_tried = *is_tried;
        let Ok(Some(it)) = queue.wait(move |worker| Saved::of(worker, next, is_tried)) else {
            continue;
        };
        if it.is_unpacked {
            tried = Some((it.root.clone(), it.in_place_bytes.is_some()));
        }
        match it.in_place_bytes {
            Some(bytes) => changed_bytes += (bytes / DATA_PER_FREE_BYTE).min(CHANGED_BYTES_MAX),
            None => all.push((queue, it.root)),
        }
        disk = Some(it.store);
    }
    let Some(disk) = disk else { return Ok(()) };
    let plan = Plan { disk, folders: all, tried, changed_bytes };
    plan.check(0).map(drop).or_else(|refusal| {
        // The guard lets no state of its own service give way in a trial, so that must happen now.
        let volumes = Neighbours::around(&plan.disk);
        let evictable_bytes @ 1.. = volumes.evictable_bytes() else { return Err(refusal) };
        let needed = plan.check(evictable_bytes)?;
        volumes.evict(lacking_bytes(&plan.disk, needed));
        Ok(())
    })
}

/// What an update will write.
struct Plan<'a> {
    /// One of the stores.
    disk: PathBuf,
    /// The state folders that are stored as manifests.
    folders: Vec<(&'a Queue, PathBuf)>,
    /// The state folder of the trial, and whether it is kept in place.
    tried: Option<(PathBuf, bool)>,
    /// The allowance for the data in place.
    changed_bytes: u64,
}

impl Plan<'_> {
    /// Returns the space that the disk of the stores needs. `evictable_bytes` count as free there.
    fn check(&self, evictable_bytes: u64) -> Result<u64, Refusal> {
        let needed = Cell::new(0);
        let fits = |bytes: u64| {
            needed.set(bytes.saturating_add(RESERVE_BYTES));
            lacking_bytes(&self.disk, needed.get()) <= evictable_bytes
        };
        let check = |beside: u64| {
            check_folders(&self.folders, beside + self.changed_bytes, fits).map(|()| needed.get())
        };
        let Some((root, is_in_place)) = &self.tried else {
            return check(0).map_err(|why| Refusal::Undo(NotUndoable(why)));
        };
        if *is_in_place {
            return check(0).map_err(Refusal::Trial);
        }

        let (unpacked, device) =
            (Size::of(root).bytes, |of: &Path| Disk::of(of).map(|it| it.device));
        let checked = if device(root) == device(&self.disk) {
            check(unpacked)
        } else {
            let fits = |bytes: u64| !lacks_space(root, bytes.saturating_add(RESERVE_BYTES));
            check_folders(&[], unpacked, fits).and_then(|()| check(0))
        };
        checked.map_err(Refusal::Trial)
    }
}

/// Checks that these folders can be stored, and that `beside` more bytes fit too. Files are read only if their sizes
/// leave a doubt.
pub(crate) fn check_folders(
    all: &[(&Queue, PathBuf)],
    beside: u64,
    fits: impl Fn(u64) -> bool,
) -> Result<(), String> {
    let sizes: Vec<_> = all.iter().map(|(_, root)| Size::of(root)).collect();
    let mut needed = beside + sizes.iter().map(|it| it.bytes).sum::<u64>();
    let limit = MANIFEST_BYTES_MAX as u64;
    let too_large = || "it exceeds the limits of a snapshot".to_owned();
    for ((store, root), size) in all.iter().zip(sizes) {
        if size.manifest_bytes > 2 * limit {
            return Err(too_large());
        }
        if size.is_complete && size.manifest_bytes < limit / 2 && fits(needed) {
            continue;
        }
        match list(root) {
            Ok(state) => {
                needed = needed - size.bytes + new_bytes(store, &state).unwrap_or(size.bytes)
            }
            Err(CaptureError::Manifest(_) | CaptureError::Path(_)) => return Err(too_large()),
            Err(CaptureError::Io { path, source, .. })
                if source.kind() == ErrorKind::PermissionDenied =>
            {
                return Err(format!("{}: {source}", path.display()));
            }
            // The service changes its files meanwhile. All of them count as new.
            Err(_) => {}
        }
    }
    let mib = (needed + RESERVE_BYTES).div_ceil(1 << 20);
    fits(needed).then_some(()).ok_or_else(|| format!("it needs {mib} MiB of free disk space"))
}

/// An estimate from the metadata of a folder.
struct Size {
    bytes: u64,
    manifest_bytes: u64,
    is_complete: bool,
}

impl Size {
    fn of(root: &Path) -> Self {
        let (mut bytes, mut entries) = (0, 0);
        let walked = Folder::open(root).and_then(|top| {
            bytes = walk::bytes(&top, Path::new(""));
            walk::files(&top, Path::new(""), |path, _| {
                entries += ENTRY_BYTES + path.as_os_str().len() as u64;
                ControlFlow::Continue(())
            })
        });
        let manifest_bytes = entries + bytes / CONTENT_PER_MANIFEST_BYTE;
        Self { bytes, manifest_bytes, is_complete: walked.is_ok() }
    }
}

/// The manifest that a capture would make. It may mix several moments, and nothing is stored.
fn list(root: &Path) -> Result<SealedManifest, CaptureError> {
    let mut folder = TrackedFolder::without_links(root, page_bytes(), false)?;
    let open = OpenFiles::none();
    folder.scan(Scan { now_ns: wall_ns(), open: &open, still: true, full: false }, &mut Discard)?;
    Ok(folder.seal(CkptId::default(), Layer::Instance, None)?)
}

/// The size of the chunks of `state` that the store lacks.
fn new_bytes(store: &Queue, state: &SealedManifest) -> Option<u64> {
    let chunks: BTreeSet<_> = state.chunks().collect();
    let count = move |worker: &mut StoreWorker| {
        let draft = worker.storage.manifests.store().ok()?.begin(STATES).ok()?;
        let lacking = chunks.iter().filter(|(id, _)| !draft.holds(id));
        Some(lacking.map(|(_, length)| u64::from(*length)).sum::<u64>())
    };
    store.wait(count).ok()?
}

struct Discard;

impl ChunkSink for Discard {
    fn holds(&self, _: &ChunkId) -> bool {
        true
    }

    fn put(&mut self, _: ChunkId, _: &[u8]) -> Result<(), StoreError> {
        Ok(())
    }
}
