//! The image blobs, as registries serve them: one file for each blob, named by its digest.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};

use crate::ImageError;
use crate::digest::{self, Digest};
use crate::recipe::{Blob, MANIFEST_BYTES_MAX};

/// Another source of image blobs: the other boards.
pub trait Blobs {
    /// Writes the blob with this digest to `to`, and stops after `size` bytes. False: no board has the blob, or no
    /// board answers. The store checks the digest.
    ///
    /// # Errors
    /// Any failure counts as false.
    fn copy(&self, digest: &str, size: u64, to: &mut File) -> io::Result<bool>;
}

/// An empty source, for a board without peers.
impl Blobs for () {
    fn copy(&self, _: &str, _: u64, _: &mut File) -> io::Result<bool> {
        Ok(false)
    }
}

/// The suffix of an incomplete download.
const INCOMPLETE: &str = "part";

/// The folder with the local blobs.
pub(crate) struct BlobStore {
    folder: PathBuf,
}

impl BlobStore {
    pub(crate) fn new(folder: PathBuf) -> BlobStore {
        BlobStore { folder }
    }

    fn path(&self, digest: &Digest) -> PathBuf {
        self.folder.join(digest.hex())
    }

    pub(crate) fn has(&self, digest: &Digest) -> bool {
        self.path(digest).exists()
    }

    pub(crate) fn open(&self, digest: &Digest) -> Result<File, ImageError> {
        let path = self.path(digest);
        File::open(&path).map_err(ImageError::disk("open", &path))
    }

    /// Reads a manifest or configuration.
    pub(crate) fn read_small(&self, digest: &Digest) -> Result<Vec<u8>, ImageError> {
        let mut content = Vec::new();
        let read = self.open(digest)?.take(MANIFEST_BYTES_MAX + 1).read_to_end(&mut content);
        read.map_err(ImageError::disk("read", &self.path(digest)))?;
        if content.len() as u64 > MANIFEST_BYTES_MAX {
            return Err(too_large(digest));
        }
        Ok(content)
    }

    /// The number of bytes that were downloaded so far.
    pub(crate) fn downloaded(&self, digest: &Digest) -> u64 {
        let path = self.path(digest).with_extension(INCOMPLETE);
        fs::metadata(path).map_or(0, |file| file.len())
    }

    /// Opens the file for a download. The file has the bytes from earlier attempts.
    pub(crate) fn download(&self, digest: &Digest) -> Result<(PathBuf, File), ImageError> {
        let path = self.path(digest).with_extension(INCOMPLETE);
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
        Ok((path.clone(), file.map_err(ImageError::disk("create", &path))?))
    }

    /// Moves a file from the same disk into the store, if the file has this digest. False: the digest differs.
    pub(crate) fn keep(
        &self,
        path: &Path,
        file: &mut File,
        digest: &Digest,
    ) -> Result<bool, ImageError> {
        let actual = file.rewind().and_then(|()| digest::of(&mut *file));
        if actual.map_err(ImageError::disk("read", path))? != *digest {
            return Ok(false);
        }
        self.keep_checked(path, file, digest)?;
        Ok(true)
    }

    /// Moves a file from the same disk into the store. The caller has verified the digest.
    pub(crate) fn keep_checked(
        &self,
        path: &Path,
        file: &File,
        digest: &Digest,
    ) -> Result<(), ImageError> {
        // A file with its final name must be complete, even after a power cut.
        let kept = file.sync_all().and_then(|()| fs::rename(path, self.path(digest)));
        kept.and_then(|()| File::open(&self.folder)?.sync_all())
            .map_err(ImageError::disk("keep", path))
    }

    pub(crate) fn remove(&self, digest: &Digest) {
        if let Err(error) = fs::remove_file(self.path(digest)) {
            tracing::warn!(%digest, %error, "cannot remove a part of an image");
        }
    }

    /// The path, digest and metadata of all files, including incomplete downloads.
    pub(crate) fn list(&self) -> io::Result<Vec<(PathBuf, Digest, fs::Metadata)>> {
        let mut list = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let entry = entry?;
            let path = entry.path();
            if let Some(digest) = path.file_stem().and_then(Digest::of_file_name) {
                list.push((path, digest, entry.metadata()?));
            }
        }
        Ok(list)
    }
}

/// Refuses a manifest or configuration that would take too much memory.
pub(crate) fn check_small(blob: &Blob) -> Result<(), ImageError> {
    if blob.size > MANIFEST_BYTES_MAX { Err(too_large(&blob.digest)) } else { Ok(()) }
}

fn too_large(digest: &Digest) -> ImageError {
    ImageError::TooLarge {
        what: format!("the manifest or configuration {digest}"),
        limit: format!("{MANIFEST_BYTES_MAX} bytes"),
    }
}
