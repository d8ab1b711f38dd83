//! The folder with the images of a board.
//!
//! - `blobs/DIGEST`: the image blobs, as registries serve them.
//! - `roots/DIGEST/root`: an image that is unpacked into one folder, by the digest of its manifest.
//! - `layers/ID/root`: an unpacked layer, which images share.
//! - `layered/DIGEST/root`: the list of the layers of an image. A layer stays as long as a list names it.
//! - `work`: temporary files, which are removed at a restart.
//!
//! A folder in `roots`, `layers` or `layered` gets its name when its content is complete and synced.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::panic::RefUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use oci_spec::image::ImageConfiguration;
use rustix::fs::FlockOperation;

use crate::archive::{self, Imported};
use crate::blobs::{BlobStore, Blobs};
use crate::busy::Busy;
use crate::digest::Digest;
use crate::fetch::{Fetch, Progress};
use crate::files::{self, Packed};
use crate::layers::{self, LAYERED, LAYERS};
use crate::recipe::{Blob, Recipe};
use crate::refusals::Refusals;
use crate::{HealthCheck, ImageError, Logins, Registries, blobs, tree};

/// The folder of the store with the images that are unpacked into one folder each.
pub(crate) const ROOTS: &str = "roots";
/// The name of the files of an image or a layer, in its folder.
pub(crate) const ROOT: &str = "root";
/// The file beside [`ROOT`] with the size of these files.
const BYTES: &str = "bytes";

/// The images of one board. Clones share them. All methods block: call them from a thread that may block.
#[derive(Clone)]
pub struct Store {
    folder: Arc<Folder>,
    access: Access,
}

/// How images are downloaded and unpacked.
#[derive(Clone)]
pub(crate) struct Access {
    pub(crate) logins: Logins,
    pub(crate) registries: Arc<ReadRegistries>,
    pub(crate) shares_layers: bool,
}

type ReadRegistries = dyn Fn() -> Result<Registries, ImageError> + Send + Sync + RefUnwindSafe;

/// An image that is unpacked here.
#[derive(Clone, Debug)]
pub struct Image {
    /// The shared folder with the image's files. Mount it read-only, for example as the lower folder of an overlay.
    pub root: PathBuf,
    /// How the image's program starts.
    pub config: ImageConfiguration,
    /// The image's health check.
    pub health: Option<HealthCheck>,
    /// The digest by which the image was requested.
    pub digest: String,
}

impl Image {
    pub(crate) fn new(root: PathBuf, digest: &Digest, recipe: Recipe) -> Image {
        Image {
            root,
            config: recipe.configuration,
            health: recipe.health,
            digest: digest.to_string(),
        }
    }
}

/// What [`Store::keep_only`] removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Removed {
    /// Unpacked images.
    pub images: usize,
    /// The bytes of these images, and of image blobs.
    pub bytes: u64,
}

impl Store {
    /// Opens the images in `folder`, and creates the folder if it is missing.
    ///
    /// # Errors
    /// The folder cannot be written, or another process has it open.
    pub fn open(folder: &Path) -> Result<Store, ImageError> {
        let registries = Arc::new(|| Ok(Registries::default()));
        let access = Access { logins: Logins::new(), registries, shares_layers: false };
        Folder::open(folder).map(|folder| Store { folder: Arc::new(folder), access })
    }

    /// The same images, with credentials that are tried before those of this board.
    #[must_use]
    pub fn with_logins(&self, logins: &Logins) -> Store {
        let access = Access { logins: logins.clone(), ..self.access.clone() };
        Store { folder: self.folder.clone(), access }
    }

    /// The same images, with other settings for registries. `read` is called once for each image that needs its registry.
    #[must_use]
    pub fn with_registries(
        &self,
        read: impl Fn() -> Result<Registries, ImageError> + Send + Sync + RefUnwindSafe + 'static,
    ) -> Store {
        let access = Access { registries: Arc::new(read), ..self.access.clone() };
        Store { folder: self.folder.clone(), access }
    }

    /// The same images, but new ones share their unpacked layers where the board allows that. [`Image::root`] may then be
    /// a list of layers, so only [`hedgerow_sys::overlay`] can open or mount it.
    #[doc(hidden)]
    #[must_use]
    pub fn with_shared_layers(&self) -> Store {
        let access = Access { shares_layers: true, ..self.access.clone() };
        Store { folder: self.folder.clone(), access }
    }

    /// The image with this digest, if it is unpacked here. The digest is that of its manifest, or of the index that has a
    /// manifest for each processor.
    #[must_use]
    pub fn get(&self, digest: &str) -> Option<Image> {
        let digest = Digest::parse(digest).ok()?;
        let recipe = self.folder.recipe(&digest)?;
        let root = self.folder.root_of(&recipe, &self.access)?;
        Some(Image::new(root, &digest, recipe))
    }

    /// Fetches and unpacks the image. Each blob comes from this board, else from `others`, else from the registry in
    /// `name`. Concurrent calls fetch each blob once. After an error, the next call reuses the stored data. An image
    /// that could not be unpacked returns the same error for a while, without another attempt.
    ///
    /// # Errors
    /// See [`ImageError`].
    pub fn fetch(
        &self,
        name: &str,
        digest: &str,
        others: &dyn Blobs,
        progress: &dyn Fn(Progress),
    ) -> Result<Image, ImageError> {
        Fetch::new(&self.folder, &self.access, name, others, progress).run(&Digest::parse(digest)?)
    }

    /// Gets the blobs of the image as [`Store::fetch`] does, and does not unpack them.
    ///
    /// # Errors
    /// See [`ImageError`].
    pub fn load(
        &self,
        name: &str,
        digest: &str,
        others: &dyn Blobs,
        progress: &dyn Fn(Progress),
    ) -> Result<(), ImageError> {
        Fetch::new(&self.folder, &self.access, name, others, progress).load(&Digest::parse(digest)?)
    }

    /// Packs a file, or the content of a folder, as a blob that other boards can get.
    ///
    /// # Errors
    /// The files cannot be read or change meanwhile, or the disk is full.
    pub fn pack_files(&self, path: &Path) -> Result<Packed, ImageError> {
        files::pack(&self.folder, path)
    }

    /// Stores the blob that [`Packed::write`] has made on another computer.
    ///
    /// # Errors
    /// The blob cannot be read, or the disk is full.
    pub fn take_files(&self, blob: File) -> Result<Packed, ImageError> {
        files::take(&self.folder, blob)
    }

    /// Writes the files that this board or one of the `others` has packed into a folder.
    ///
    /// # Errors
    /// No board provides the files, or the disk is full.
    pub fn unpack_files(
        &self,
        packed: &Packed,
        others: &dyn Blobs,
        into: &Path,
    ) -> Result<(), ImageError> {
        let blob =
            Blob { digest: Digest::parse(&packed.digest)?, size: packed.bytes, manifest: false };
        Fetch::new(&self.folder, &self.access, "", others, &|_| {}).files(&blob, into)
    }

    /// Gets the archive that [`Store::unpack_files`] will need, and checks that the disk has at least its size free after that.
    ///
    /// # Errors
    /// See [`ImageError`].
    pub fn fetch_files(&self, packed: &Packed, others: &dyn Blobs) -> Result<(), ImageError> {
        let blob =
            Blob { digest: Digest::parse(&packed.digest)?, size: packed.bytes, manifest: false };
        Fetch::new(&self.folder, &self.access, "", others, &|_| {}).packed_files(&blob)?;
        crate::free_space::FreeSpace::of(&self.folder.path, packed.bytes).map(drop)
    }

    /// Opens a blob of an image that is here, for another board.
    #[must_use]
    pub fn blob(&self, digest: &str) -> Option<File> {
        self.folder.blobs.open(&Digest::parse(digest).ok()?).ok()
    }

    /// The paths at which an image expects volumes. None: the image is not here.
    #[must_use]
    pub fn volumes_of(&self, digest: &str) -> Option<Vec<String>> {
        let recipe = self.folder.recipe(&Digest::parse(digest).ok()?)?;
        let config = recipe.configuration.config().as_ref();
        Some(config.and_then(|it| it.volumes().clone()).unwrap_or_default())
    }

    /// The manifests, the configuration and the layers of an image for this board. None: not all of them are here.
    #[must_use]
    pub fn parts_of(&self, digest: &str) -> Option<Vec<Packed>> {
        let Recipe { metadata, layers, .. } = self.folder.recipe(&Digest::parse(digest).ok()?)?;
        let all = metadata.into_iter().chain(layers.into_iter().map(|(blob, _)| blob.digest));
        let with_size = |digest: Digest| {
            let bytes = self.folder.blobs.open(&digest).ok()?.metadata().ok()?.len();
            Some(Packed { digest: digest.to_string(), bytes })
        };
        all.map(with_size).collect()
    }

    /// The bytes downloaded so far of a blob that is being fetched. None: the blob is not being fetched.
    #[must_use]
    pub fn arriving(&self, digest: &str) -> Option<u64> {
        let digest = Digest::parse(digest).ok()?;
        self.folder.busy.is_in_progress(&digest).then(|| self.folder.blobs.downloaded(&digest))
    }

    /// Imports the image in a file or folder: what `docker save`, `podman save` or `skopeo copy` write, also compressed with gzip
    /// or zstd. [`Store::fetch`] with the digest then unpacks it, on this board or another one.
    ///
    /// # Errors
    /// See [`ImageError`].
    pub fn import(&self, path: &Path) -> Result<Imported, ImageError> {
        archive::import(&self.folder, path)
    }

    /// Removes all unpacked images but these. Then removes the blobs of other images, until all images together have at most
    /// `quota` bytes. An image that is being fetched stays. A digest may also be that of packed files.
    ///
    /// Containers that use an image must have ended before: their files would disappear.
    ///
    /// # Errors
    /// The folder cannot be read or written.
    pub fn keep_only(&self, digests: &[&str], quota: u64) -> Result<Removed, ImageError> {
        self.folder.keep_only(digests, quota, true)
    }

    /// What [`Store::keep_only`] would remove.
    ///
    /// # Errors
    /// The folder cannot be read.
    pub fn others_than(&self, digests: &[&str], quota: u64) -> Result<Removed, ImageError> {
        self.folder.keep_only(digests, quota, false)
    }
}

/// The store's folder, shared by the modules that write to it.
pub(crate) struct Folder {
    pub(crate) path: PathBuf,
    pub(crate) blobs: BlobStore,
    pub(crate) busy: Busy,
    pub(crate) refusals: Refusals,
    temporaries: AtomicU64,
    /// Locked as long as this process uses the folder.
    _lock: File,
}

impl Folder {
    fn open(path: &Path) -> Result<Folder, ImageError> {
        // The folder is private, because images contain setuid-root programs.
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        created.map_err(ImageError::disk("create", path))?;
        let lock = File::open(path).map_err(ImageError::disk("open", path))?;
        match rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Err(rustix::io::Errno::WOULDBLOCK) => return Err(ImageError::InUse(path.to_owned())),
            result => result.map_err(ImageError::disk("lock", path))?,
        }
        let work = path.join("work");
        for folder in ["work", "blobs", ROOTS].map(|name| path.join(name)) {
            fs::create_dir_all(&folder).map_err(ImageError::disk("create", &folder))?;
        }
        // The images of an earlier release must also start on a full disk, which has no space for these folders.
        for name in [LAYERS, LAYERED] {
            let _ = fs::create_dir(path.join(name));
        }
        for old in fs::read_dir(&work).map_err(ImageError::disk("read", &work))?.flatten() {
            drop(Temporary(old.path()));
        }
        Ok(Folder {
            blobs: BlobStore::new(path.join("blobs")),
            path: path.to_owned(),
            busy: Busy::default(),
            refusals: Refusals::default(),
            temporaries: AtomicU64::new(0),
            _lock: lock,
        })
    }

    /// A new name in `work`.
    pub(crate) fn temporary(&self) -> Temporary {
        let number = self.temporaries.fetch_add(1, Ordering::Relaxed);
        Temporary(self.path.join("work").join(number.to_string()))
    }

    /// The folder of an image or a layer. `kind` is [`ROOTS`], [`LAYERS`] or [`LAYERED`].
    pub(crate) fn place(&self, kind: &str, digest: &Digest) -> PathBuf {
        self.path.join(kind).join(digest.hex())
    }

    /// The [`Image::root`] of an image, if it is unpacked.
    pub(crate) fn root_of(&self, recipe: &Recipe, access: &Access) -> Option<PathBuf> {
        let whole = self.place(ROOTS, &recipe.manifest);
        if whole.exists() {
            return Some(whole.join(ROOT));
        }
        access.shares_layers.then(|| layers::find(self, recipe))?
    }

    /// Syncs an unpacked image or layer to the disk, and then renames it to its `place`.
    pub(crate) fn add(
        &self,
        place: &Path,
        unpacked: Temporary,
        bytes: u64,
    ) -> Result<(), ImageError> {
        let parent = place.parent().expect("a place is in the store");
        let add = || {
            fs::create_dir_all(parent)?;
            fs::write(unpacked.0.join(BYTES), bytes.to_string())?;
            let top = File::open(&unpacked.0)?;
            rustix::fs::syncfs(&top)?;
            fs::rename(&unpacked.0, place)?;
            File::open(parent)?.sync_all()
        };
        add().map_err(ImageError::disk("keep", place))
    }

    /// The parts of an image, if its manifest is stored.
    fn recipe(&self, digest: &Digest) -> Option<Recipe> {
        let read = &mut |blob: &Blob| {
            blobs::check_small(blob)?;
            self.blobs.read_small(&blob.digest)
        };
        Recipe::read(digest.hex(), digest, read).ok()
    }

    fn keep_only(
        &self,
        digests: &[&str],
        quota: u64,
        removes: bool,
    ) -> Result<Removed, ImageError> {
        let mut roots = HashSet::new();
        // An image from a file has no registry, so the next standby needs its blobs from here.
        let mut needed = HashSet::new();
        for digest in digests {
            let digest = Digest::parse(digest)?;
            let recipe = self.recipe(&digest);
            needed.insert(digest);
            let Some(recipe) = recipe else { continue };
            roots.insert(recipe.manifest);
            needed.extend(recipe.metadata);
            needed.extend(recipe.layers.into_iter().map(|(blob, _)| blob.digest));
        }
        self.sweep(removes, |sweep| {
            sweep.images(&|manifest| roots.contains(manifest))?;
            sweep.blobs(&needed, quota)
        })
    }

    /// Removes the layers that no image needs.
    pub(crate) fn remove_unused_layers(&self) -> Result<Removed, ImageError> {
        self.sweep(true, |sweep| sweep.images(&|_| true))
    }

    fn sweep(
        &self,
        removes: bool,
        steps: impl FnOnce(&mut Sweep<'_>) -> io::Result<()>,
    ) -> Result<Removed, ImageError> {
        // The files are deleted after the lock of the claims is released, because that can take long.
        let mut trash = Vec::new();
        let swept = self.busy.exclude(|busy| {
            let (trash, removed) = (removes.then_some(&mut trash), Removed::default());
            let mut sweep = Sweep { folder: self, busy, trash, kept_bytes: 0, removed };
            steps(&mut sweep).map(|()| sweep.removed)
        });
        swept.map_err(ImageError::disk("remove images in", &self.path))
    }
}

/// One removal of what no image needs. No new claim begins meanwhile.
struct Sweep<'a> {
    folder: &'a Folder,
    busy: &'a dyn Fn(&Digest) -> bool,
    /// None: nothing is removed, but only counted.
    trash: Option<&'a mut Vec<Temporary>>,
    kept_bytes: u64,
    removed: Removed,
}

impl Sweep<'_> {
    /// Removes the unpacked images whose manifests are not needed, and then the layers that no remaining image has.
    fn images(&mut self, is_needed: &dyn Fn(&Digest) -> bool) -> io::Result<()> {
        self.folders(ROOTS, is_needed)?;
        let mut listed = HashSet::new();
        for image in self.folders(LAYERED, is_needed)? {
            // A list that cannot be read may name any layer. The next fetch of its image repairs it.
            let Ok(layers) = layers::listed(&image) else { return Ok(()) };
            listed.extend(layers);
        }
        self.folders(LAYERS, &|id| listed.contains(id)).map(drop)
    }

    /// Removes the folders of one kind that are neither needed nor busy, and returns the others.
    fn folders(
        &mut self,
        kind: &str,
        is_needed: &dyn Fn(&Digest) -> bool,
    ) -> io::Result<Vec<PathBuf>> {
        let (parent, mut kept, mut has_moved) = (self.folder.path.join(kind), Vec::new(), false);
        if !parent.try_exists()? {
            return Ok(kept);
        }

        for entry in fs::read_dir(&parent)? {
            let entry = entry?;
            let size = fs::read_to_string(entry.path().join(BYTES)).unwrap_or_default();
            let size = size.parse().unwrap_or(0);
            let digest = Digest::of_file_name(&entry.file_name());
            if digest.is_some_and(|digest| is_needed(&digest) || (self.busy)(&digest)) {
                self.kept_bytes += size;
                kept.push(entry.path());
                continue;
            }

            if let Some(trash) = &mut self.trash {
                let old = self.folder.temporary();
                fs::rename(entry.path(), &old.0)?;
                trash.push(old);
                has_moved = true;
            }
            self.removed.images += usize::from(kind != LAYERS);
            self.removed.bytes += size;
        }

        // After a power cut, a folder that is partly deleted must not have its name again.
        if has_moved {
            File::open(parent)?.sync_all()?;
        }
        Ok(kept)
    }

    /// Removes the oldest blobs that are not needed, until the store has at most `quota` bytes.
    fn blobs(&mut self, needed: &HashSet<Digest>, quota: u64) -> io::Result<()> {
        let mut blobs = self.folder.blobs.list()?;
        self.kept_bytes += blobs.iter().map(|(_, _, file)| file.len()).sum::<u64>();
        blobs.sort_by_key(|(.., file)| file.modified().ok());
        for (path, digest, file) in blobs {
            if self.kept_bytes <= quota {
                break;
            }
            if !needed.contains(&digest) && !(self.busy)(&digest) {
                if self.trash.is_some() {
                    fs::remove_file(path)?;
                }
                self.kept_bytes -= file.len();
                self.removed.bytes += file.len();
            }
        }
        Ok(())
    }
}

/// Creates the empty [`ROOT`] of an image or a layer in this folder.
pub(crate) fn create_root(folder: &Path) -> Result<PathBuf, ImageError> {
    let root = folder.join(ROOT);
    // Every user in a container needs access to the root folder.
    let open_to_all = fs::Permissions::from_mode(0o755);
    let created = fs::create_dir_all(&root).and_then(|()| fs::set_permissions(&root, open_to_all));
    created.map_err(ImageError::disk("create", &root))?;
    Ok(root)
}

/// A file or folder in `work`, which is removed on drop unless it was renamed.
pub(crate) struct Temporary(pub(crate) PathBuf);

impl Temporary {
    /// Creates a file at this path.
    pub(crate) fn file(&self) -> Result<File, ImageError> {
        let new = File::options().read(true).write(true).create_new(true).open(&self.0);
        new.map_err(ImageError::disk("create", &self.0))
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let removed = match fs::symlink_metadata(&self.0) {
            Ok(found) if found.is_dir() => tree::remove_all(&self.0),
            Ok(_) => fs::remove_file(&self.0),
            Err(_) => Ok(()),
        };
        if let Err(error) = removed {
            tracing::warn!(path = %self.0.display(), %error, "cannot remove a temporary file of an image");
        }
    }
}
