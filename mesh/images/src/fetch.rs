//! Fetches the blobs of an image, and unpacks them.

use std::cell::{OnceCell, RefCell};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use hedgerow_sys::overlay;
use rustix::io::Errno;

use crate::blobs::{self, Blobs};
use crate::busy::{Claim, lock};
use crate::digest::{self, Digest, Hashed};
use crate::free_space::FreeSpace;
use crate::recipe::{Blob, Recipe};
use crate::registry::{Registry, Sources};
use crate::store::{Access, Folder, Image, ROOT, ROOTS, create_root};
use crate::unpack::Unpacker;
use crate::{ImageError, compression, layers};

/// The progress of a fetch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// The layers are being downloaded.
    Loading {
        /// The bytes that are stored so far.
        bytes: u64,
        /// The bytes of all layers.
        of: u64,
    },
    /// The layers are being unpacked.
    Unpacking {
        /// The layers that are done.
        layers: usize,
        /// All layers.
        of: usize,
    },
}

/// One call of [`crate::Store::fetch`].
pub(crate) struct Fetch<'a> {
    folder: &'a Folder,
    access: &'a Access,
    name: &'a str,
    others: &'a dyn Blobs,
    progress: &'a dyn Fn(Progress),
    /// Only a fetch that needs the registry connects to it.
    sources: OnceCell<Sources>,
    /// Protects the blobs of the image from removal until the image is unpacked.
    claims: RefCell<Vec<Claim>>,
}

impl<'a> Fetch<'a> {
    pub(crate) fn new(
        folder: &'a Folder,
        access: &'a Access,
        name: &'a str,
        others: &'a dyn Blobs,
        progress: &'a dyn Fn(Progress),
    ) -> Fetch<'a> {
        Fetch {
            folder,
            access,
            name,
            others,
            progress,
            sources: OnceCell::new(),
            claims: RefCell::default(),
        }
    }

    pub(crate) fn run(&self, digest: &Digest) -> Result<Image, ImageError> {
        let recipe = self.recipe(digest)?;
        let working = self.claim(&recipe.manifest);
        let _working = lock(&working);
        if let Some(root) = self.folder.root_of(&recipe, self.access) {
            return Ok(Image::new(root, digest, recipe));
        }

        self.folder.refusals.check(&recipe.manifest)?;
        // Other boards and backups need all blobs, also those of layers that another image has unpacked.
        self.layers(&recipe)?;
        let began = Instant::now();
        // No backoff applies if a corrupt layer was deleted, because the next attempt downloads that layer again.
        let is_intact = || recipe.layers.iter().all(|(it, _)| self.folder.blobs.has(&it.digest));
        let root = self.unpack(&recipe).inspect_err(|error| {
            if is_intact() {
                self.folder.refusals.record(&recipe.manifest, error, began.elapsed());
            }
        })?;
        let of = recipe.layers.len();
        (self.progress)(Progress::Unpacking { layers: of, of });
        Ok(Image::new(root, digest, recipe))
    }

    pub(crate) fn load(&self, digest: &Digest) -> Result<(), ImageError> {
        let recipe = self.recipe(digest)?;
        let is_unpacked = self.folder.root_of(&recipe, self.access).is_some();
        if is_unpacked { Ok(()) } else { self.layers(&recipe) }
    }

    /// Unpacks a blob that [`crate::files`] has made. No registry has such a blob.
    pub(crate) fn files(&self, blob: &Blob, into: &Path) -> Result<(), ImageError> {
        self.packed_files(blob)?;
        let what = "the archive of the files";
        let mut packed = Hashed::new(self.folder.blobs.open(&blob.digest)?);
        let plain = compression::plain(&mut packed).map_err(ImageError::damaged(what))?;
        Unpacker::new(into, FreeSpace::of(into, blob.size)?)?
            .without_whiteouts()
            .layer(what, plain)?;
        if packed.digest() != blob.digest {
            self.folder.blobs.remove(&blob.digest);
            return Err(ImageError::Damaged {
                what: what.into(),
                cause: "its content has another digest".into(),
            });
        }
        Ok(())
    }

    /// Fetches packed files from other boards, unless the files are stored locally.
    pub(crate) fn packed_files(&self, blob: &Blob) -> Result<(), ImageError> {
        self.claim(&blob.digest);
        if !self.folder.blobs.has(&blob.digest) {
            FreeSpace::of(&self.folder.path, blob.size)?;
            if !self.copy_from_others(blob)? {
                return Err(ImageError::FilesGone);
            }
        }
        Ok(())
    }

    fn recipe(&self, digest: &Digest) -> Result<Recipe, ImageError> {
        Recipe::read(self.name, digest, &mut |blob| {
            blobs::check_small(blob)?;
            self.blob(blob, &|_| {})?;
            self.folder.blobs.read_small(&blob.digest)
        })
    }

    fn claim(&self, digest: &Digest) -> Claim {
        let claim = self.folder.busy.claim(digest);
        self.claims.borrow_mut().push(claim.clone());
        claim
    }

    fn layers(&self, recipe: &Recipe) -> Result<(), ImageError> {
        let of = recipe.layers.iter().map(|(blob, _)| blob.size).sum();
        let mut before = 0;
        for (blob, _) in &recipe.layers {
            self.blob(blob, &|bytes| {
                (self.progress)(Progress::Loading { bytes: before + bytes, of })
            })?;
            before += blob.size;
            (self.progress)(Progress::Loading { bytes: before, of });
        }
        Ok(())
    }

    /// Fetches one blob, unless it is stored locally.
    fn blob(&self, blob: &Blob, progress: &dyn Fn(u64)) -> Result<(), ImageError> {
        let working = self.claim(&blob.digest);
        if self.folder.blobs.has(&blob.digest) {
            return Ok(());
        }
        let _working = lock(&working);
        if self.folder.blobs.has(&blob.digest) {
            return Ok(());
        }
        FreeSpace::of(&self.folder.path, blob.size)?;
        if self.copy_from_others(blob)? {
            return Ok(());
        }
        self.sources()?.ask(|registry| self.download(registry, blob, progress))
    }

    fn copy_from_others(&self, blob: &Blob) -> Result<bool, ImageError> {
        let temporary = self.folder.temporary();
        let mut file = temporary.file()?;
        match self.others.copy(&blob.digest.to_string(), blob.size, &mut file) {
            Ok(true) => {}
            Ok(false) => return Ok(false),
            Err(error) => {
                tracing::debug!(digest = %blob.digest, %error, "no other board gives this part of an image");
                return Ok(false);
            }
        }
        let kept = self.folder.blobs.keep(&temporary.0, &mut file, &blob.digest)?;
        if !kept {
            tracing::warn!(digest = %blob.digest, "another board gave a damaged part of an image");
        }
        Ok(kept)
    }

    fn download(
        &self,
        registry: &Registry,
        blob: &Blob,
        progress: &dyn Fn(u64),
    ) -> Result<(), ImageError> {
        if blob.manifest {
            let manifest = registry.manifest(&blob.digest)?;
            let temporary = self.folder.temporary();
            let mut file = temporary.file()?;
            file.write_all(&manifest).map_err(ImageError::disk("write", &temporary.0))?;
            if self.folder.blobs.keep(&temporary.0, &mut file, &blob.digest)? {
                return Ok(());
            }
        } else {
            let (path, mut file) = self.folder.blobs.download(&blob.digest)?;
            // An earlier attempt may have left damaged bytes, so a second attempt starts from nothing.
            for _ in 0..2 {
                registry.download(blob, &path, &mut file, progress)?;
                if self.folder.blobs.keep(&path, &mut file, &blob.digest)? {
                    return Ok(());
                }
                file.set_len(0).map_err(ImageError::disk("write", &path))?;
            }
        }
        let what = format!("{} in the registry", blob.digest);
        Err(ImageError::Damaged { what, cause: "its content has another digest".into() })
    }

    fn sources(&self) -> Result<&Sources, ImageError> {
        if let Some(sources) = self.sources.get() {
            return Ok(sources);
        }
        let Access { logins, registries, .. } = self.access;
        let sources = Sources::of(self.name, registries()?, logins.clone())?;
        Ok(self.sources.get_or_init(|| sources))
    }

    /// Returns the [`Image::root`].
    fn unpack(&self, recipe: &Recipe) -> Result<PathBuf, ImageError> {
        let fits_overlay = (1..=overlay::LAYERS_MAX).contains(&recipe.layers.len());
        if !self.access.shares_layers || !fits_overlay {
            return self.unpack_whole(recipe);
        }

        let apply = |number, unpacker: &mut Unpacker| self.apply(recipe, number, unpacker);
        let error = match layers::unpack(self.folder, recipe, &apply) {
            Ok(list) => return Ok(list),
            Err(error) => error,
        };
        // The lower layers of an image that does not fit must not keep the disk full. The next clean-up tries again.
        let _ = self.folder.remove_unused_layers();

        // Some disks refuse the overlay itself, and others only its way of recording a removed file.
        if !matches!(&error, ImageError::Disk { source, .. } if !is_shortage(source)) {
            return Err(error);
        }
        tracing::warn!(image = self.name, %error, "the image cannot share its layers, and gets a folder of its own");
        self.unpack_whole(recipe)
    }

    /// Unpacks all layers into one folder.
    fn unpack_whole(&self, recipe: &Recipe) -> Result<PathBuf, ImageError> {
        let temporary = self.folder.temporary();
        let root = create_root(&temporary.0)?;
        // Unpacked layers are larger than packed ones.
        let packed = recipe.layers.iter().map(|(blob, _)| blob.size).sum();
        let mut unpacker = Unpacker::new(&root, FreeSpace::of(&self.folder.path, packed)?)?;
        for number in 0..recipe.layers.len() {
            self.apply(recipe, number, &mut unpacker)?;
        }

        let place = self.folder.place(ROOTS, &recipe.manifest);
        self.folder.add(&place, temporary, unpacker.bytes())?;
        Ok(place.join(ROOT))
    }

    /// Applies one layer of an image, and checks its digest.
    fn apply(
        &self,
        recipe: &Recipe,
        number: usize,
        unpacker: &mut Unpacker,
    ) -> Result<(), ImageError> {
        (self.progress)(Progress::Unpacking { layers: number, of: recipe.layers.len() });
        let (blob, plain) = &recipe.layers[number];
        let what = format!("the layer {}", blob.digest);
        let packed = self.folder.blobs.open(&blob.digest)?;
        let layer = compression::plain(packed).map_err(ImageError::damaged(&what))?;
        let mut layer = Hashed::new(layer);
        let unpacked = unpacker.layer(&what, &mut layer);
        let damaged = matches!(unpacked, Err(ImageError::Damaged { .. }));
        if damaged || (unpacked.is_ok() && layer.digest() != *plain) {
            // Another download helps only if the layer was corrupted on the disk after its download.
            let actual = digest::of(self.folder.blobs.open(&blob.digest)?);
            if !actual.is_ok_and(|actual| actual == blob.digest) {
                self.folder.blobs.remove(&blob.digest);
            }
            unpacked?;
            return Err(ImageError::Damaged {
                what,
                cause: "its content has another digest".into(),
            });
        }
        unpacked
    }
}

/// Whether the board lacks memory, threads or open files. That passes, so the image can share its layers later.
fn is_shortage(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::NOMEM | Errno::AGAIN | Errno::MFILE | Errno::NFILE))
}
