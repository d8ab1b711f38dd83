//! Finds the parts of a state that a new order leaves behind or overwrites, and sets them aside before the containers start.
//!
//! `run` asks the same questions before it gives the order. Files that are exactly as `run` has imported them are no reason
//! to refuse an order. A volume with such files is still set aside when it is dropped or replaced: it may be their
//! last copy.

#![warn(clippy::disallowed_methods)]

pub(in crate::runtime) mod edits;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Write as _};
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use hedgerow_containers::plan::Plan;
use hedgerow_containers::{LAYERS, TEXT_NOTES};
use hedgerow_copies::aside::{Entry, Why, walk};
use hedgerow_copies::disk::LOST_AND_FOUND;
use hedgerow_copies::error::FolderError;
use hedgerow_copies::folder::EpochMarker;
use hedgerow_copies::folder::last_images;
use hedgerow_copies::queue::Queue;
use hedgerow_copies::worker::StoreWorker;
use hedgerow_copies::worker::preserve::OpenState;
use hedgerow_core::service::containers::{CONTAINERS_BYTES_MAX, Containers, VOLUMES};
use hedgerow_sys::beneath::{Access, Folder};
use serde::{Deserialize, Serialize};

use super::images::seeds::{MARKERS, WRITABLE};
use crate::remote::imports::is_streamed;
use crate::runtime::data::{Edited, VolumeData, is_unnamed_volume_of};

/// The size limit of the record of text files, which also keeps those of earlier orders.
const TEXT_NOTES_BYTES_MAX: u64 = 4 << 20;
/// A larger file cannot be a text file of an order, and is not read.
const TEXT_BYTES_MAX: u64 = CONTAINERS_BYTES_MAX as u64;
/// The file in the folder of the service that names the order which ran last.
const LAST_ORDER: &str = ".hedgerow-order";
/// The marker of a read-only volume while it is set aside or put back. It matches no archive. Without a marker, its files
/// would count as writable data, which no import replaces.
const IN_TRANSIT: &str = "in transit";
/// No marker file is longer.
const MARKER_BYTES_MAX: u64 = 1024;

/// The volumes of a service.
pub(in crate::runtime) struct Volumes {
    service: PathBuf,
    state: OpenState,
    /// The texts of the last order that ran.
    texts: BTreeMap<String, String>,
    /// The store whose states may need these files.
    store: Option<Queue>,
}

/// What a volume contained right after its import.
#[derive(Serialize, Deserialize)]
struct Imported {
    /// The digest of the archive.
    seed: String,
    /// The [checksum](Volumes::sum) of its files. None: all of them were texts of the order.
    sum: Option<u128>,
}

impl Volumes {
    pub(in crate::runtime) fn open(service: &Path) -> Result<Self, FolderError> {
        let state = OpenState::open(service, VOLUMES)?;
        let texts = state.folder.read(TEXT_NOTES, TEXT_NOTES_BYTES_MAX).ok();
        let texts = texts.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default();
        Ok(Self { service: service.to_owned(), state, texts, store: None })
    }

    pub(super) fn with_store(self, store: Option<Queue>) -> Self {
        Self { store, ..self }
    }

    /// No file server guards the volumes yet, see [`StoreWorker::before_change`].
    fn before_change(&self, path: impl Into<PathBuf>) -> io::Result<()> {
        let path = path.into();
        let Some(store) = self.store.as_ref().filter(|_| self.state.folder.has(&path)) else {
            return Ok(());
        };
        let secure = move |worker: &mut StoreWorker| match path.starts_with(MARKERS) {
            true => worker.storage.before_own_change(&path),
            false => worker.storage.before_change(&path),
        };
        store.wait(secure).map_err(io::Error::other)?.map_err(io::Error::other)
    }

    /// As [`Self::before_change`], with one scan for many files. A folder that stays keeps its content.
    fn before_changes(&self, paths: impl Iterator<Item = PathBuf>) -> io::Result<()> {
        let is_file =
            |path: &PathBuf| self.state.folder.status(path).is_ok_and(|it| !it.is_folder());
        let paths: Vec<PathBuf> = paths.filter(is_file).collect();
        let Some((store, first)) = self.store.as_ref().zip(paths.first().cloned()) else {
            return Ok(());
        };
        let secure = move |worker: &mut StoreWorker| {
            worker.storage.before_change(&first)?;
            paths.iter().try_for_each(|path| worker.storage.before_own_change(path))
        };
        store.wait(secure).map_err(io::Error::other)?.map_err(io::Error::other)
    }

    /// The names of all volumes.
    pub(in crate::runtime) fn names(&self) -> BTreeSet<String> {
        names_in(&self.state.folder).filter(|name| !name.starts_with('.')).collect()
    }

    /// What a volume holds.
    pub(in crate::runtime) fn inspect(&self, name: &str) -> VolumeData {
        let seed = self.marker(name).filter(|recorded| recorded != WRITABLE);
        let imported = self.marker(&import_marker(name));
        let imported = imported.and_then(|text| serde_json::from_str::<Imported>(&text).ok());
        let imported = imported.filter(|it| seed.as_ref().is_none_or(|seed| *seed == it.seed));
        let is_as_imported = match imported.as_ref().and_then(|imported| imported.sum) {
            Some(sum) => self.sum(name).is_ok_and(|found| found == sum),
            None => self.has_only_texts(name),
        };
        // Nothing records what an earlier release has imported into a read-only volume.
        let is_sure = imported.is_some() || seed.is_none() || self.has_edited_texts(name);
        let ignores_imports = match self.marker(name) {
            Some(recorded) => recorded == WRITABLE,
            None => self.state.folder.folder(name).is_ok_and(|it| !is_empty(&it)),
        };
        VolumeData { has_data: !is_as_imported, is_sure, seed, ignores_imports }
    }

    /// The file that the text of this name would overwrite, if it is not what an order has written.
    pub(in crate::runtime) fn edited(&self, name: &str) -> Option<Edited> {
        let (volume, _) = name.split_once('/')?;
        // Texts overwrite nothing in a volume that has had none.
        self.texts_of(volume).next()?;
        self.state.folder.status(name).ok().filter(|status| status.is_file())?;
        let found = self.state.folder.read(name, TEXT_BYTES_MAX).ok().map(|it| Edited::hash(&it));
        let ordered = self.texts.get(name).map(|text| Edited::hash(text.as_bytes()));
        (found.is_none() || found != ordered).then_some(Edited { ordered, found })
    }

    /// Sets aside what the start of these containers would leave behind or overwrite. Returns the volumes that are
    /// about to be imported. No container may run, except frozen ones whose volumes get no new files.
    pub(super) fn set_aside(&self, all: &Containers, plan: &Plan) -> io::Result<Vec<String>> {
        // This also covers the import that follows. A service must start on a full disk, and markers rarely change.
        if let Err(error) = self.before_change(MARKERS) {
            tracing::warn!(%error, "service {}: a new import would cost older snapshots", plan.service);
        }
        self.change_volumes(all, plan)?;
        let mut new = Vec::new();
        for (name, seed) in all.seeds.iter().filter(|(_, seed)| !is_streamed(seed)) {
            let recorded = self.marker(name);
            let wanted = if all.can_write(name) { WRITABLE } else { &seed.digest };
            let is_replaced = recorded.as_ref().is_some_and(|it| it != WRITABLE && it != wanted);
            if is_replaced {
                let about = format!("the read-only volume `{name}`, which new files have replaced");
                let mut why = Why::new("volume", about);
                let unedited = recorded.as_ref().filter(|_| !self.inspect(name).has_data);
                why.belongs_to = unedited.map(|digest| key(digest, name));
                self.drop_volume(name, why)?;
            }
            let is_empty = || self.state.folder.folder(name).map_or(true, |it| is_empty(&it));
            if is_replaced || recorded.is_none() && is_empty() {
                new.push(name.clone());
                self.put_import_back(name, wanted)?;
            }
        }
        let is_new = |name: &str| new.iter().any(|new| name.split('/').next() == Some(new));
        for (name, text) in all.files.iter().filter(|(name, _)| !is_new(name)) {
            if self.edited(name).is_some_and(|edited| edited.is_overwritten_by(text)) {
                self.replace_text(name, text)?;
            }
        }
        self.set_layers_aside(all)?;
        Ok(new)
    }

    /// Brings back the read-only volume that had the archive with this digest. No board may have the archive any more.
    fn put_import_back(&self, name: &str, digest: &str) -> io::Result<()> {
        let folder = &self.state.folder;
        let Some(entry) = self.entry_of(digest, name).filter(|_| !folder.has(name)) else {
            return Ok(());
        };
        let markers = folder.make_folders(MARKERS, 0o700)?;
        markers.replace(name, IN_TRANSIT.as_bytes(), 0o600)?;
        match entry.put_back(folder, name) {
            Ok(()) => markers.replace(name, digest.as_bytes(), 0o600)?,
            Err(error) => tracing::warn!(%error, "the volume {name} is imported again"),
        }
        Ok(())
    }

    /// The newest entry with this volume of an order or an archive.
    fn entry_of(&self, owner: &str, volume: &str) -> Option<Entry> {
        let wanted = Some(key(owner, volume));
        self.state.aside.entries().into_iter().rfind(|it| it.note.why.belongs_to == wanted)
    }

    /// Whether only an earlier image of a container has asked for this volume. No operator has dropped it, so it stays in
    /// the state: that image finds it again, on whichever board it runs.
    fn is_of_earlier_image(&self, all: &Containers, name: &str) -> bool {
        all.containers.iter().any(|it| is_unnamed_volume_of(it, name))
            && self.marker(&named_marker(name)).is_none()
    }

    /// Marks the volumes of the file whose names could be mistaken for those of an image.
    fn mark_named(&self, all: &Containers) -> io::Result<()> {
        let mounts = all.containers.iter().flat_map(|it| &it.mounts);
        for name in mounts.filter_map(|mount| mount.source.volume()) {
            let is_alike =
                all.containers.iter().any(|it| name.starts_with(&format!("{}_", it.name)));
            if is_alike && self.marker(&named_marker(name)).is_none() {
                let markers = self.state.folder.make_folders(MARKERS, 0o700)?;
                markers.replace(named_marker(name), b"", 0o600)?;
            }
        }
        Ok(())
    }

    /// Sets aside the volumes that no container mounts. An order gets back those that it had in this epoch, so that a rollback
    /// finds its data.
    fn change_volumes(&self, all: &Containers, plan: &Plan) -> io::Result<()> {
        let mounted: BTreeSet<String> =
            plan.containers.iter().flat_map(|it| it.volumes()).collect();
        let (service, names) = (Folder::open(&self.service)?, self.names());
        let epoch =
            EpochMarker::read(&self.service).map_err(io::Error::other)?.map(|mark| mark.epoch);
        let mut outline = all.clone().outline();
        // A rollback skips the revisions with stopped containers, so their label must not count.
        for container in outline.containers.iter_mut().filter(|it| !it.options().labels.is_empty())
        {
            container.change_options(|it| it.labels.clear());
        }
        let order = Edited::hash(&serde_json::to_vec(&(epoch, outline, &all.seeds))?);
        let last = service.read_to_string(LAST_ORDER, MARKER_BYTES_MAX).ok();
        // Without its marker, a volume only stays longer.
        let _ = self.mark_named(all);
        for name in mounted
            .difference(&names)
            .filter(|name| all.can_write(name) || all.seeds.get(*name).is_none_or(is_streamed))
        {
            if let Some(entry) = self.entry_of(&order, name)
                && let Err(error) = entry.put_back(&self.state.folder, name)
            {
                tracing::warn!(%error, "service {}: the volume {name} begins again", plan.service);
            }
        }
        for name in names.difference(&mounted).filter(|it| !self.is_of_earlier_image(all, it)) {
            let mut why =
                Why::new("volume", format!("the volume `{name}`, which no container mounts"));
            why.belongs_to = last.as_ref().map(|last| key(last, name));
            // The volume is safe where it is, so the service need not wait for free disk space.
            if let Err(error) = self.drop_volume(name, why) {
                tracing::warn!(%error, "service {}: the unused volume {name} stays", plan.service);
            }
        }
        if last.as_ref() != Some(&order) {
            // If this write fails, a rollback only leaves its volumes set aside.
            let _ = service.replace(LAST_ORDER, order.as_bytes(), 0o600);
        }
        Ok(())
    }

    /// Records that the images of these containers are about to run on the volumes.
    pub(super) fn record_images(&self, all: &Containers) {
        let images = all.containers.iter().map(|it| it.image.clone());
        last_images::record(&self.state.folder, &images.map(|it| (it.name, it.digest)).collect());
    }

    /// Records what these volumes contain right after their import.
    pub(super) fn record_imports(&self, all: &Containers, names: &[String]) -> io::Result<()> {
        for (name, seed) in all.seeds.iter().filter(|(name, _)| names.contains(name)) {
            let has_texts = all.files.keys().any(|it| it.split('/').next() == Some(name));
            let is_other =
                |path: &Path, _| path.to_str().is_none_or(|it| !all.files.contains_key(it));
            let has_only_texts = has_texts && !self.has_files(Path::new(name), is_other);
            // Without a sum, the files count as data.
            let sum = (!has_only_texts).then(|| self.sum(name).ok()).flatten();
            let marker = serde_json::to_vec(&Imported { seed: seed.digest.clone(), sum })?;
            self.state.folder.replace(
                Path::new(MARKERS).join(import_marker(name)),
                &marker,
                0o600,
            )?;
            self.record_import(name, all)?;
        }
        Ok(())
    }

    /// Sets a volume aside, or removes an empty one. After a failure at any step, a later volume of this name still gets
    /// its import.
    fn drop_volume(&self, name: &str, why: Why) -> io::Result<()> {
        self.before_change(name)?;
        let (folder, found) = (&self.state.folder, self.inspect(name));
        let is_kept = found.has_data || !folder.folder(name).is_ok_and(|it| is_empty(&it));
        let remove = |marker: &str| folder.remove_tree(Path::new(MARKERS).join(marker));
        match found.seed {
            Some(_) => {
                folder.replace(Path::new(MARKERS).join(name), IN_TRANSIT.as_bytes(), 0o600)?
            }
            None => remove(name)?,
        }
        remove(&import_marker(name))?;
        if is_kept && folder.has(name) {
            self.state.take(Path::new(name), why)?;
        } else {
            folder.remove_tree(name)?;
        }
        remove(name).and_then(|()| remove(&named_marker(name)))
    }

    /// The file is copied, because it must keep its owner and its mode.
    fn replace_text(&self, name: &str, text: &str) -> io::Result<()> {
        self.before_change(name)?;
        let pinned = self.state.folder.pin(name)?;
        let about = format!("the file `{name}`, which was edited in its volume");
        let last = name.rsplit('/').next().unwrap_or(name);
        self.state.aside.write(last, Why::new("text", about), |to| {
            let parent = Folder::open(to.parent().unwrap_or(to))?;
            let mut copy = parent.create(to.file_name().unwrap_or_default(), 0o600)?;
            io::copy(&mut pinned.open(Access::Read)?, &mut copy)?;
            copy.sync_all()
        })?;
        // A start that fails later must not set the same file aside again.
        let mut file = pinned.open(Access::Write)?;
        file.set_len(0).and_then(|()| file.write_all(text.as_bytes()))
    }

    /// A writable layer fits only the container and the image on which it was written.
    fn set_layers_aside(&self, all: &Containers) -> io::Result<()> {
        let Ok(layers) = self.state.folder.folder(LAYERS) else { return Ok(()) };
        for name in names_in(&layers).collect::<Vec<_>>() {
            let image =
                layers.read_to_string(Path::new(&name).join("image"), MARKER_BYTES_MAX).ok();
            let container = all.containers.iter().find(|it| it.name == name);
            let fits = container.is_some_and(|it| image.is_none_or(|was| was == it.image.digest));
            if fits && (all.disk || all.memory) {
                continue;
            }
            self.before_change(Path::new(LAYERS).join(&name))?;
            let upper = Path::new(LAYERS).join(&name).join("upper");
            // The runtime makes empty files to mount on.
            if self.has_files(&upper, |_, length| length > 0) {
                let about = format!("the files that the container `{name}` had beside its volumes");
                self.state.take(&upper, Why::new("layer", about))?;
            }
            layers.remove_tree(&name)?;
        }
        Ok(())
    }

    fn has_only_texts(&self, volume: &str) -> bool {
        let is_data = |path: &Path, _| !path.to_str().is_some_and(|name| self.is_as_ordered(name));
        !self.has_files(Path::new(volume), is_data)
    }

    fn has_edited_texts(&self, volume: &str) -> bool {
        self.texts_of(volume).any(|name| self.state.folder.has(name) && !self.is_as_ordered(name))
    }

    fn is_as_ordered(&self, name: &str) -> bool {
        let found = || self.state.folder.read(name, TEXT_BYTES_MAX);
        self.texts.get(name).is_some_and(|text| found().is_ok_and(|it| it == text.as_bytes()))
    }

    fn texts_of(&self, volume: &str) -> impl Iterator<Item = &String> {
        self.texts.keys().filter(move |name| name.split('/').next() == Some(volume))
    }

    /// Whether `counts` accepts a file below `path`, by its path and length. Also true if the files cannot be read.
    fn has_files(&self, path: &Path, counts: impl Fn(&Path, u64) -> bool) -> bool {
        let found = walk::files(&self.state.folder, path, |path, status| {
            if counts(path, status.len) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        found.unwrap_or_else(|error| {
            error.kind() != ErrorKind::NotFound || self.state.folder.has(path)
        })
    }

    /// A checksum of the names, sizes and mtimes of the files in a volume. A move to another board does not change it.
    fn sum(&self, volume: &str) -> io::Result<u128> {
        let mut sum = 0_u128;
        walk::files(&self.state.folder, Path::new(volume), |path, status| {
            let mut hasher = blake3::Hasher::new();
            hasher.update(path.as_os_str().as_bytes());
            if status.is_file() {
                hasher.update(format!("\0{} {:?}", status.len, status.modified).as_bytes());
            }
            let mut bytes = [0; 16];
            hasher.finalize_xof().fill(&mut bytes);
            sum = sum.wrapping_add(u128::from_le_bytes(bytes));
            ControlFlow::Continue(())
        })?;
        Ok(sum)
    }

    fn marker(&self, name: &str) -> Option<String> {
        self.state.folder.read_to_string(Path::new(MARKERS).join(name), MARKER_BYTES_MAX).ok()
    }
}

/// Sets a volume of the stopped service in this folder aside, so that it begins as a new one. An import that has filled it is
/// not repeated. With `stays_empty`, it gets no files of an image either. Blocks.
pub(crate) fn reset_volume(
    service: &Path,
    store: Option<Queue>,
    name: &str,
    stays_empty: bool,
) -> io::Result<()> {
    let volumes = Volumes::open(service).map_err(io::Error::other)?.with_store(store);
    let folder = &volumes.state.folder;
    let Ok(old) = folder.status(name) else { return Ok(()) };

    volumes.before_change(name)?;
    let why = Why::new("volume", format!("the volume `{name}`, which was reset"));
    volumes.state.take(Path::new(name), why)?;

    // No image gives such a volume its owner.
    if stays_empty {
        let new = folder.make_folders(name, 0o755)?;
        std::os::unix::fs::fchown(new.open_itself()?, Some(old.uid), Some(old.gid))?;
        new.set_mode("", old.mode)?;
    }
    folder.sync()
}

/// Makes all that was written to `folder` durable. `volumes` is the state folder that has it.
pub(super) fn sync_disk(folder: &Folder, volumes: &Path) -> io::Result<()> {
    const FUSE_SUPER_MAGIC: u32 = 0x6573_5546;
    rustix::fs::syncfs(folder.open_itself()?)?;
    // In a partial restart, that call only passes the data to the file server. Its disk is that of the folder above.
    if rustix::fs::fstatfs(folder)?.f_type as u32 == FUSE_SUPER_MAGIC {
        rustix::fs::syncfs(Folder::open(volumes.join(".."))?.open_itself()?)?;
    }
    Ok(())
}

/// The name of the marker with the `Imported` record. No volume has a name that begins with a dot.
fn import_marker(volume: &str) -> String {
    format!(".filled.{volume}")
}

/// The name of the marker which says that a file has named the volume.
fn named_marker(volume: &str) -> String {
    format!(".named.{volume}")
}

/// What [`Why::belongs_to`] says about a volume of an order or an archive.
fn key(owner: &str, volume: &str) -> String {
    format!("{owner} {volume}")
}

fn names_in(folder: &Folder) -> impl Iterator<Item = String> {
    let names = folder.list().into_iter().flatten().filter_map(|it| it.ok()?.into_string().ok());
    names.filter(|name| name != LOST_AND_FOUND)
}

fn is_empty(folder: &Folder) -> bool {
    folder.list().is_ok_and(|mut names| names.next().is_none())
}
