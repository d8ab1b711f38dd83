//! Imports images from files and folders: the OCI layout, and the older format of `docker save`.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use oci_spec::image::{Descriptor, DescriptorBuilder, ImageManifestBuilder, MediaType};
use serde::Deserialize;
use tar::EntryType;

use crate::busy::Claim;
use crate::digest::{Digest, Hashed};
use crate::entries::Entries;
use crate::free_space::FreeSpace;
use crate::recipe::{self, Blob, INDEXES_MAX, LAYERS_MAX, Manifest};
use crate::store::Folder;
use crate::tree::{self, Tree};
use crate::variant::is_image;
use crate::{ImageError, compression};

/// The maximum number of files in an archive with an image.
pub const ARCHIVE_FILES_MAX: usize = 20_000;
/// The maximum total size of the file names and link targets in an archive, bytes.
const NAMES_BYTES_MAX: usize = 4 << 20;
/// Old archives have links for layers that occur twice.
const LINKS_MAX: usize = 8;
/// The annotation in which `docker save` writes the full name of an image.
const DOCKER_NAME: &str = "io.containerd.image.name";
/// The annotation with a tag or a full name, depending on the program that wrote the archive.
const NAME: &str = "org.opencontainers.image.ref.name";

/// An image that was imported.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Imported {
    /// The name of the image, if the archive has one.
    pub name: Option<String>,
    /// The digest by which boards fetch the image.
    pub digest: String,
}

pub(crate) fn import(folder: &Folder, path: &Path) -> Result<Imported, ImageError> {
    let source = match path.is_dir() {
        true => Source::Folder(Tree::open(path).map_err(ImageError::disk("open", path))?),
        false => Source::Archive(HashMap::new()),
    };
    let what = path.display().to_string();
    let mut import = Import { folder, what, source, claims: Vec::new(), seen: HashMap::new() };
    if !path.is_dir() {
        import.unpack(File::open(path).map_err(ImageError::disk("open", path))?)?;
    }
    if let Some(index) = import.file(Path::new("index.json"))? {
        return import.layout(&index);
    }
    match import.file(Path::new("manifest.json"))? {
        Some(list) => import.legacy(&list),
        None => Err(import.not_an_image("it has no index.json and no manifest.json")),
    }
}

struct Import<'a> {
    folder: &'a Folder,
    /// The path, for users.
    what: String,
    source: Source,
    /// Protects the imported blobs from removal until the import ends.
    claims: Vec<Claim>,
    /// The blobs that were inspected, and whether they are complete. A bad index can name the same blob thousands of times.
    seen: HashMap<Digest, bool>,
}

enum Source {
    Folder(Tree),
    /// The archive is read once, so all its files are blobs already.
    Archive(HashMap<PathBuf, Content>),
}

#[derive(Clone)]
enum Content {
    File(Stored),
    Link(PathBuf),
}

/// A file that was stored as a blob.
#[derive(Clone)]
struct Stored {
    digest: Digest,
    size: u64,
}

impl Import<'_> {
    fn not_an_image(&self, cause: &str) -> ImageError {
        ImageError::NotAnImage { what: self.what.clone(), cause: cause.to_owned() }
    }

    fn too_large(&self, limit: String) -> ImageError {
        ImageError::TooLarge { what: self.what.clone(), limit }
    }

    fn missing(&self, file: &str) -> ImageError {
        ImageError::Damaged { what: self.what.clone(), cause: format!("{file} is missing") }
    }

    fn unpack(&mut self, archive: File) -> Result<(), ImageError> {
        let damaged = |error| ImageError::damaged(&self.what)(error);
        let mut entries = Entries::new(compression::plain(archive).map_err(damaged)?);
        let (mut files, mut count, mut name_bytes) = (HashMap::new(), 0, 0);
        while let Some(entry) =
            entries.next().map_err(|error| ImageError::damaged(&self.what)(error))?
        {
            let (parent, name) = tree::split(&entry.name);
            let content = match entry.kind {
                EntryType::Regular | EntryType::Continuous => {
                    Content::File(self.store_blob(&mut entries)?)
                }
                EntryType::Symlink => {
                    let target = parent.join(OsStr::from_bytes(&entry.link));
                    Content::Link(clean(&target))
                }
                EntryType::Link => Content::Link(clean(Path::new(OsStr::from_bytes(&entry.link)))),
                _ => continue,
            };
            files.insert(parent.join(name), content);
            // Entries are counted separately, because one name can occur many times.
            count += 1;
            name_bytes += entry.name.len() + entry.link.len();
            if count > ARCHIVE_FILES_MAX {
                return Err(self.too_large(format!("{ARCHIVE_FILES_MAX} files")));
            }
            if name_bytes > NAMES_BYTES_MAX {
                return Err(self.too_large(format!("{NAMES_BYTES_MAX} bytes of names")));
            }
        }
        self.source = Source::Archive(files);
        Ok(())
    }

    /// Stores a file as a blob.
    fn store_blob(&mut self, content: &mut impl Read) -> Result<Stored, ImageError> {
        let temporary = self.folder.temporary();
        let mut file = temporary.file()?;
        let mut content = Hashed::new(content);
        let size =
            FreeSpace::of(&self.folder.path, 0)?.copy(&self.what, &mut content, &mut file)?;
        let digest = content.digest();
        self.claims.push(self.folder.busy.claim(&digest));
        if !self.folder.blobs.has(&digest) {
            self.folder.blobs.keep_checked(&temporary.0, &file, &digest)?;
        }
        Ok(Stored { digest, size })
    }

    /// Imports the file with this path. None: there is none.
    fn file(&mut self, path: &Path) -> Result<Option<Stored>, ImageError> {
        let mut file = match &self.source {
            Source::Folder(tree) => match tree.file(path) {
                Ok(file) => file,
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(ImageError::disk("read", path)(error)),
            },
            Source::Archive(files) => {
                let mut path = path;
                for _ in 0..LINKS_MAX {
                    match files.get(path) {
                        Some(Content::File(stored)) => return Ok(Some(stored.clone())),
                        Some(Content::Link(target)) => path = target,
                        None => return Ok(None),
                    }
                }
                return Ok(None);
            }
        };
        self.store_blob(&mut file).map(Some)
    }

    fn read(&self, file: &Stored) -> Result<Vec<u8>, ImageError> {
        self.folder.blobs.read_small(&file.digest)
    }

    /// The OCI layout: `index.json` lists the images, and `blobs` has their blobs.
    fn layout(&mut self, file: &Stored) -> Result<Imported, ImageError> {
        let Manifest::Index(index) = Manifest::parse(&self.what, &self.read(file)?)? else {
            return Err(self.not_an_image("its index.json has no list of images"));
        };
        let images: Vec<_> = index.manifests().iter().filter(|it| is_image(it)).collect();
        let annotation = |image: &Descriptor, key| image.annotations().as_ref()?.get(key).cloned();
        let digests: HashSet<_> = images.iter().map(|image| image.digest()).collect();
        let names: HashSet<_> = images.iter().map(|image| annotation(image, NAME)).collect();
        let digest = match digests.len() {
            0 => return Err(self.not_an_image("it is empty")),
            1 => Digest::parse(images[0].digest().as_ref())?,
            // One image with a variant for each processor.
            _ if names.len() == 1 => file.digest.clone(),
            _ => return Err(self.not_an_image("it has several images. Save each image on its own")),
        };
        if !self.complete(&Blob::first(digest.clone()), 0)? {
            return Err(self.missing("a part of the image"));
        }
        let name = images.iter().find_map(|image| {
            // A bare tag, such as `7`, is not a name.
            annotation(image, DOCKER_NAME)
                .or_else(|| annotation(image, NAME).filter(|name| name.contains([':', '/'])))
        });
        Ok(Imported { name, digest: digest.to_string() })
    }

    /// Imports a blob and the blobs that it references. False: a blob is missing, which is common in the variants for
    /// other processors.
    fn complete(&mut self, blob: &Blob, indexes: usize) -> Result<bool, ImageError> {
        if let Some(complete) = self.seen.get(&blob.digest) {
            return Ok(*complete);
        }
        let complete = self.inspect(blob, indexes)?;
        self.seen.insert(blob.digest.clone(), complete);
        Ok(complete)
    }

    fn inspect(&mut self, blob: &Blob, indexes: usize) -> Result<bool, ImageError> {
        self.claims.push(self.folder.busy.claim(&blob.digest));
        if !self.folder.blobs.has(&blob.digest) {
            let path = Path::new("blobs/sha256").join(blob.digest.hex());
            match self.file(&path)? {
                None => return Ok(false),
                Some(file) if file.digest != blob.digest => {
                    let cause = format!("the content of {} has another digest", path.display());
                    return Err(ImageError::Damaged { what: self.what.clone(), cause });
                }
                Some(_) => {}
            }
        }
        if !blob.manifest {
            return Ok(true);
        }
        match Manifest::parse(&self.what, &self.folder.blobs.read_small(&blob.digest)?)? {
            Manifest::Index(_) if indexes == INDEXES_MAX => {
                Err(self.not_an_image("it has too many indexes"))
            }
            Manifest::Index(index) => {
                let mut any = false;
                for variant in index.manifests().iter().filter(|it| is_image(it)) {
                    any |= self.complete(&Blob::new(variant, true)?, indexes + 1)?;
                }
                Ok(any)
            }
            Manifest::Image(manifest) => {
                for blob in manifest.layers().iter().chain([manifest.config()]) {
                    if !self.complete(&Blob::new(blob, false)?, indexes)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
        }
    }

    /// Imports the older format of `docker save`. That format has no manifest with digests, so a manifest is generated.
    fn legacy(&mut self, list: &Stored) -> Result<Imported, ImageError> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Old {
            config: PathBuf,
            repo_tags: Option<Vec<String>>,
            layers: Vec<PathBuf>,
        }
        let list: Vec<Old> =
            recipe::parse(&format!("the manifest.json of {}", self.what), &self.read(list)?)?;
        let [image] = &list[..] else {
            return Err(
                self.not_an_image("it has several images, or none. Save each image on its own")
            );
        };
        if image.layers.len() > LAYERS_MAX {
            return Err(self.too_large(format!("{LAYERS_MAX} layers")));
        }
        let mut describe = |kind, path: &Path| {
            let file = self.file(path)?.ok_or_else(|| self.missing(&path.display().to_string()))?;
            let digest: oci_spec::image::Digest =
                file.digest.to_string().parse().expect("a digest is a digest");
            let descriptor =
                DescriptorBuilder::default().media_type(kind).digest(digest).size(file.size);
            Ok(descriptor.build().expect("all fields are there"))
        };
        let configuration = describe(MediaType::ImageConfig, &image.config)?;
        let layers: Result<Vec<_>, ImageError> =
            image.layers.iter().map(|layer| describe(MediaType::ImageLayer, layer)).collect();
        let manifest = ImageManifestBuilder::default()
            .schema_version(2u32)
            .media_type(MediaType::ImageManifest)
            .config(configuration)
            .layers(layers?)
            .build()
            .expect("all fields are there");
        let manifest = serde_json::to_vec(&manifest).expect("a manifest is JSON");
        Manifest::parse(&self.what, &manifest)?;
        let digest = self.store_blob(&mut &manifest[..])?.digest;
        let name = image.repo_tags.as_ref().and_then(|names| names.first().cloned());
        Ok(Imported { name, digest: digest.to_string() })
    }
}

fn clean(path: &Path) -> PathBuf {
    let (parent, name) = tree::split(path.as_os_str().as_bytes());
    parent.join(name)
}
