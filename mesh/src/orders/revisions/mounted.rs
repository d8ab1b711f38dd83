//! Gets the files back that a compose file mounts.

use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::path::Path;

use hedgerow_core::service::containers::{Containers, Seed, Source};
use hedgerow_images::{Blobs, Packed, Store};
use hedgerow_sys::files::RESERVED;
use tempfile::TempDir;

use super::{Error, Orders, Result, Revision};

/// A larger import into a writable volume is old data, and no configuration.
const DATA_BYTES_MAX: u64 = 64 << 20;

/// An archive that is on this computer already.
struct Fetched(File);

impl Orders {
    /// Writes the file or folder with which a volume of a revision begins to `path`, in the folder `project`. Files that are there
    /// stay. Returns a warning if the content is not available.
    ///
    /// # Errors
    /// The folder cannot be written.
    pub async fn write_import(
        &self,
        revision: &Revision,
        volume: &str,
        (project, path): (&Path, &Path),
    ) -> Result<Option<String>> {
        let all = revision.spec.containers().unwrap_or_default();
        let unwritten = |error| Error::file("write", path, error);
        fs::create_dir_all(project).map_err(unwritten)?;
        let scratch =
            TempDir::with_prefix_in(format!("{RESERVED}-import"), project).map_err(unwritten)?;
        let files = scratch.path().join("files");
        fs::create_dir_all(&files).map_err(unwritten)?;
        let is_data = |seed: &&Seed| all.can_write(volume) && seed.bytes > DATA_BYTES_MAX;
        let mut warning = None;
        let is_partial = revision.written.listings.contains_key(volume);
        if let Some(seed) = all.seeds.get(volume).filter(|seed| !is_data(seed))
            && let Err(why) = self.unpack(&revision.service, seed, scratch.path(), &files).await
            && (!write_texts(&all, volume, &files).map_err(unwritten)? || is_partial)
        {
            warning = Some(format!("{} is incomplete: {why}.", path.display()));
        }
        let name = path.file_name().unwrap_or_default();
        let has_source = |source: String| {
            let mut mounts = all.containers.iter().flat_map(|container| &container.mounts);
            mounts.any(|mount| matches!(&mount.source, Source::Volume(it) if *it == source))
        };
        let is_file = !has_source(volume.to_owned())
            && has_source(format!("{volume}/{}", name.display()))
            && !files.join(name).is_dir();
        let from = if is_file { files.join(name) } else { files };
        if fs::symlink_metadata(&from).is_err() {
            File::create(&from).map_err(unwritten)?;
        }
        fs::create_dir_all(path.parent().unwrap_or(path)).map_err(unwritten)?;
        merge(&from, path).map(|()| warning).map_err(unwritten)
    }

    async fn unpack(&self, service: &str, seed: &Seed, scratch: &Path, into: &Path) -> Result<()> {
        let path = scratch.join("archive");
        let mut archive = File::create_new(&path).map_err(|it| Error::file("write", &path, it))?;
        self.read_part(service, &seed.digest, &mut archive).await?;
        let packed = Packed { digest: seed.digest.clone(), bytes: seed.bytes };
        let store = Store::open(&scratch.join("store")).map_err(Error::Image)?;
        store.unpack_files(&packed, &Fetched(archive), into).map_err(Error::Image)
    }
}

/// Writes the texts that the order itself has for a volume. Returns whether it has any.
fn write_texts(all: &Containers, volume: &str, into: &Path) -> io::Result<bool> {
    let prefix = format!("{volume}/");
    let texts =
        all.files.iter().filter_map(|(name, text)| Some((name.strip_prefix(&prefix)?, text)));
    let mut has_any = false;
    for (name, text) in texts {
        let path = into.join(name);
        fs::create_dir_all(path.parent().unwrap_or(into))?;
        fs::write(path, text)?;
        has_any = true;
    }
    Ok(has_any)
}

/// Moves what is not at `to` yet. A project may mount its own folder.
fn merge(from: &Path, to: &Path) -> io::Result<()> {
    match fs::symlink_metadata(to) {
        Err(_) => fs::rename(from, to),
        Ok(there) if there.is_dir() && fs::symlink_metadata(from)?.is_dir() => {
            let names: Vec<_> = fs::read_dir(from)?.collect::<io::Result<_>>()?;
            names.iter().try_for_each(|it| merge(&it.path(), &to.join(it.file_name())))
        }
        Ok(_) => Ok(()),
    }
}

impl Blobs for Fetched {
    fn copy(&self, _: &str, _: u64, to: &mut File) -> io::Result<bool> {
        let mut archive = &self.0;
        archive.rewind()?;
        io::copy(&mut archive, to).map(|_| true)
    }
}
