//! A real folder as the disk of an outbox, or of the maps.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

use hedgerow_messaging::disk::{Disk, unless_missing};
use hedgerow_sys::files::{sync_folder, write_durably};
use rustix::fs::OFlags;

/// The folders between a file and the data folder, which the first write may create.
const NEW_FOLDERS_MAX: usize = 3;

/// The folder is created with its first file.
#[derive(Debug)]
pub(crate) struct FolderDisk(pub(crate) PathBuf);

impl FolderDisk {
    /// The files may come from another board, so no link is followed.
    fn open(&self, name: &str, options: &mut OpenOptions) -> io::Result<File> {
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
        options.custom_flags(flags.bits().cast_signed()).open(self.0.join(name))
    }

    /// Repeats `create` if the folder was missing.
    fn in_folder<T>(&self, create: impl Fn() -> io::Result<T>) -> io::Result<T> {
        unless_missing(create())?
            .map_or_else(|| fs::create_dir_all(&self.0).and_then(|()| create()), Ok)
    }
}

impl Disk for FolderDisk {
    fn list(&self) -> io::Result<BTreeMap<String, u64>> {
        let mut files = BTreeMap::new();
        for entry in unless_missing(fs::read_dir(&self.0))?.into_iter().flatten() {
            let entry = entry?;
            let status = unless_missing(entry.metadata())?.filter(fs::Metadata::is_file);
            files.extend(entry.file_name().into_string().ok().zip(status.map(|it| it.len())));
        }
        Ok(files)
    }

    fn read_at(&self, name: &str, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.open(name, File::options().read(true))?.read_exact_at(bytes, offset)
    }

    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let open = || self.open(name, File::options().write(true).create(true).truncate(false));
        self.in_folder(open)?.write_all_at(bytes, offset)
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        self.open(name, File::options().write(true))?.sync_data()
    }

    fn sync_folder(&mut self) -> io::Result<()> {
        File::open(&self.0)?.sync_all()?;
        self.0.ancestors().take(NEW_FOLDERS_MAX).try_for_each(sync_folder)
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(name))
    }

    fn replace(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.in_folder(|| write_durably(&self.0.join(name), bytes))
    }
}
