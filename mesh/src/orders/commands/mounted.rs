//! Gets the files back that a compose file mounts.
//!
//! `run` replaces a read-only folder, or a single file, with what it finds. So these are written completely, or not at all.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::path::Path;

use hedgerow_core::service::containers::{Seed, Source};
use hedgerow_images::{Blobs, Packed, Store};
use hedgerow_replication::restore::{RestoreOptions, restore};
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::files::RESERVED;
use tempfile::TempDir;

use crate::orders::{Error, Orders, Result, Revision, StateAt};
use crate::remote::edits::key_of;
use crate::remote::imports::is_streamed;

/// An archive that is on this computer already.
struct Fetched(File);

impl Orders {
    /// Writes a mounted file or folder of a revision to `path`, in the folder `project`. The present revision gives the files
    /// that the service has now, and another one gives its texts, or the files of its import. Files that are there stay, so write deeper paths
    /// first. Returns a warning if files are old or left out.
    ///
    /// # Errors
    /// The folder cannot be written, or no board has content that `run` would replace (code `no-files`).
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
        let name = path.file_name().unwrap_or_default();
        let has_source = |source: String| {
            let mut mounts = all.containers.iter().flat_map(|container| &container.mounts);
            mounts.any(|mount| matches!(&mount.source, Source::Volume(it) if *it == source))
        };
        let is_alone =
            !has_source(volume.to_owned()) && has_source(format!("{volume}/{}", name.display()));
        let is_kept =
            all.can_write(volume) && !is_alone || all.seeds.get(volume).is_some_and(is_streamed);
        let missing = |why: &dyn Display| {
            let (service, number) = (&revision.service, revision.number);
            let message = format!(
                "cannot get {}: {why}. Start the boards of {service}. `{} show {service} {number} --secrets` prints its other files",
                path.display(),
                self.session.program
            );
            Error::refused("no-files", message)
        };
        let warning = match self.fetch_mounted(revision, volume, (scratch.path(), &files)).await {
            Ok(doubt) => doubt.map(|why| format!("{} may be out of date: {why}.", path.display())),
            Err(why) => {
                let is_whole = write_texts(revision, volume, &files).map_err(unwritten)?;
                if !is_whole && !is_kept {
                    return Err(missing(&why));
                }
                is_kept.then(|| {
                    format!(
                        "{} is incomplete: {why}. `run` keeps the data of its volume.",
                        path.display()
                    )
                })
            }
        };
        drop_inner_mounts(revision, volume, &files);
        let from = match fs::symlink_metadata(files.join(name)) {
            Ok(found) if is_alone && found.is_file() => files.join(name),
            Ok(found) if found.is_dir() => files,
            _ if is_alone => return Err(missing(&"its volume has no such file")),
            _ => files,
        };
        fs::create_dir_all(path.parent().unwrap_or(path)).map_err(unwritten)?;
        merge(&from, path).map_err(unwritten)?;
        // The files of an earlier revision are edits, which lead back to it.
        if revision.is_present {
            self.note_fetched(&revision.service, path).await;
        }
        Ok(warning)
    }

    /// Fills `into` from the volume, or else from its import. Returns why the files may not be the present ones.
    async fn fetch_mounted(
        &self,
        revision: &Revision,
        volume: &str,
        (scratch, into): (&Path, &Path),
    ) -> Result<Option<String>> {
        let present = match revision.is_present {
            true => {
                self.read_volume(&revision.service, StateAt::Present, Some(volume.to_owned())).await
            }
            false => Ok(None),
        };
        if let Ok(Some(reader)) = present {
            let (doubt, into) = (reader.doubt().map(str::to_owned), into.to_owned());
            let options = RestoreOptions { ignore_owners: !rustix::process::geteuid().is_root() };
            let written =
                reader.read_all(move |state, chunks| restore(state, chunks, &into, options));
            written.await.map_err(Error::Refused)?.map_err(Error::failed)?;
            return Ok(doubt);
        }
        let seeds = revision.spec.containers().unwrap_or_default().seeds;
        let has_edits = seeds.contains_key(&key_of(volume));
        let has_texts = has_edits
            && write_texts(revision, volume, into).map_err(|it| Error::file("write", into, it))?;
        if let Some(seed) = seeds.get(volume).filter(|_| !has_texts) {
            if is_streamed(seed) {
                return Err(Error::Failed("it is large, so use `export`".to_owned()));
            }
            self.unpack(&revision.service, seed, scratch, into).await?;
            if has_edits {
                return Ok(Some("it is the first import, without later edits".to_owned()));
            }
        }
        Ok(present.err().map(|why| why.to_string()))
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

/// A folder inside this one may have a volume of its own. Its copy in `files` is then that of the first day.
fn drop_inner_mounts(revision: &Revision, volume: &str, files: &Path) {
    let imports = &revision.written.imports;
    let (Some(top), Ok(files)) = (imports.get(volume), Folder::open(files)) else { return };
    let top = top.strip_prefix(".").unwrap_or(top);
    for path in imports.iter().filter(|(name, _)| *name != volume).map(|(_, path)| path) {
        if let Ok(inner) = path.strip_prefix(".").unwrap_or(path).strip_prefix(top) {
            // A path that leads out of the folder is refused. Nothing is there to remove.
            let _ = files.remove_tree(inner);
        }
    }
}

/// Writes the files of a volume if the revision has all of them as texts. Returns whether it has.
fn write_texts(revision: &Revision, volume: &str, into: &Path) -> io::Result<bool> {
    let listing = revision.listing(volume).unwrap_or_default();
    let Some(texts) = listing.all_texts() else { return Ok(false) };
    let into = Folder::open(into)?;
    for (name, text) in texts {
        into.make_folders(Path::new(name).parent().unwrap_or(Path::new("")), 0o755)?;
        into.replace(name, text.as_bytes(), if text.starts_with("#!") { 0o755 } else { 0o644 })?;
    }
    Ok(true)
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
