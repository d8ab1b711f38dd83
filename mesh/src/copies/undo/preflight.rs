//! Finds out whether the undo states of an update can be made, while the old version still runs.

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

use super::{NextVersion, NotUndoable, RESERVE_BYTES, state_folder};
use crate::copies::aside::walk;
use crate::copies::capture::{page_bytes, wall_ns};
use crate::copies::store_worker::{Queue, StoreWorker, lacks_space};

/// One byte of a manifest lists this much content.
const CONTENT_PER_MANIFEST_BYTE: u64 = 512;
/// About what a small file takes in a manifest, without its path.
const ENTRY_BYTES: u64 = 70;

/// An update that no row of the placement table names yet.
pub(crate) struct PlannedUpdate {
    /// The version that runs now.
    pub(crate) replaced: ServiceSpec,
    pub(crate) next: NextVersion,
    /// The instances here on whose data the new version would start.
    pub(crate) instances: Vec<Instance>,
}

impl PlannedUpdate {
    /// None: the check of `order` is not about a new version. `spec` is as in the order.
    pub(crate) fn of(
        node: &Node,
        instance: &Instance,
        order: &SpecHash,
        spec: &ServiceSpec,
    ) -> Option<Self> {
        Some(Self {
            replaced: node.replaced_by(instance, order)?.clone(),
            next: NextVersion::of(node, instance, spec),
            instances: node.updated_here(instance).to_vec(),
        })
    }
}

/// Checks the instances with these stores, which share one disk. Blocks, but not the thread of a store.
pub(crate) fn check(stores: &[Queue], next: NextVersion) -> Result<(), NotUndoable> {
    let folders = move |worker: &mut StoreWorker| {
        let root = next.needs_undo_state(worker).then(|| state_folder(worker))?.ok()?;
        Some((root, worker.folder().to_owned()))
    };
    let all: Vec<_> = stores.iter().filter_map(|it| Some((it, it.wait(folders).ok()??))).collect();
    let Some((_, (_, disk))) = all.first() else { return Ok(()) };
    let all: Vec<_> = all.iter().map(|(store, (root, _))| (*store, root.clone())).collect();
    check_folders(&all, |bytes| !lacks_space(disk, bytes.saturating_add(RESERVE_BYTES)))
}

/// Files are read only if their sizes leave a doubt.
pub(in crate::copies) fn check_folders(
    all: &[(&Queue, PathBuf)],
    fits: impl Fn(u64) -> bool,
) -> Result<(), NotUndoable> {
    let sizes: Vec<_> = all.iter().map(|(_, root)| Size::of(root)).collect();
    let mut needed: u64 = sizes.iter().map(|it| it.bytes).sum();
    let limit = MANIFEST_BYTES_MAX as u64;
    let too_large = || NotUndoable("it exceeds the limits of a state".to_owned());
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
                return Err(NotUndoable(format!("{}: {source}", path.display())));
            }
            // The service changes its files meanwhile. All of them count as new.
            Err(_) => {}
        }
    }
    let mib = (needed + RESERVE_BYTES).div_ceil(1 << 20);
    fits(needed)
        .then_some(())
        .ok_or_else(|| NotUndoable(format!("it needs {mib} MiB of free disk space")))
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
    let chunks = Vec::from_iter(state.chunks().collect::<BTreeSet<_>>());
    let lacking = store.wait(move |worker| worker.lacking(chunks).ok()).ok()??;
    Some(lacking.iter().map(|(_, length)| u64::from(*length)).sum())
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
