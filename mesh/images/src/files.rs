//! Packs files of this board as one part, so that another board can begin a volume with them.
//!
//! The part is a tar archive, compressed with zstd. It keeps owners, modes, times and links. The same files give the same digest.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use tar::{Builder, EntryType, Header};

use crate::room::Room;
use crate::store::Folder;
use crate::{ImageError, digest};

/// The limits of a state that is copied to a standby.
const ENTRIES_MAX: usize = 1 << 19;
const GIGABYTES_MAX: u64 = 16;

/// Packed files that other boards can get.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Packed {
    /// The digest of the part.
    pub digest: String,
    /// The size of the part.
    pub bytes: u64,
}

pub(crate) fn pack(folder: &Folder, path: &Path) -> Result<Packed, ImageError> {
    let top = fs::canonicalize(path).map_err(ImageError::disk("read", path))?;
    if fs::canonicalize(&folder.path).is_ok_and(|store| store.starts_with(&top)) {
        return Err(ImageError::HoldsTheStore(top));
    }
    let entries = list(&top)?;
    Room::of(&folder.path, entries.iter().map(|(_, meta)| meta.blocks() * 512).sum())?;
    let temporary = folder.temporary();
    let mut file = temporary.file()?;
    let unwritten = || ImageError::disk::<io::Error>("write", &temporary.0);
    let mut archive = Builder::new(zstd::Encoder::new(&file, 1).map_err(unwritten())?);
    let mut names = HashMap::new();
    let appended = entries.iter().try_for_each(|(entry, meta)| {
        let name = match top.is_dir() {
            true => Path::new(".").join(entry.strip_prefix(&top).unwrap_or(entry)),
            false => path.file_name().unwrap_or_default().into(),
        };
        append(&mut archive, &mut names, entry, meta, name).map_err(ImageError::disk("copy", entry))
    });
    // The files of a database fit together only if they are of one moment.
    if let Some((entry, _)) = entries.iter().find(|(entry, meta)| has_changed(entry, meta)) {
        return Err(ImageError::Changing(entry.clone()));
    }
    appended?;
    archive.into_inner().and_then(zstd::Encoder::finish).map_err(unwritten())?;
    let bytes = file.stream_position().map_err(unwritten())?;
    let digest = file.rewind().and_then(|()| digest::of(&mut file)).map_err(unwritten())?;
    folder.blobs.keep_checked(&temporary.0, &file, &digest)?;
    Ok(Packed { digest: digest.to_string(), bytes })
}

/// `top` and all files, folders and links below it. Sockets, pipes and devices hold no data.
fn list(top: &Path) -> Result<Vec<(PathBuf, Metadata)>, ImageError> {
    let (mut entries, mut waiting, mut bytes) = (Vec::new(), vec![top.to_owned()], 0);
    while let Some(path) = waiting.pop() {
        let meta = fs::symlink_metadata(&path).map_err(ImageError::disk("read", &path))?;
        if meta.is_dir() {
            for entry in fs::read_dir(&path).map_err(ImageError::disk("read", &path))? {
                waiting.push(entry.map_err(ImageError::disk("read", &path))?.path());
            }
        }
        if meta.is_dir() || meta.is_file() || meta.is_symlink() {
            bytes += meta.len();
            entries.push((path, meta));
        }
        if entries.len() > ENTRIES_MAX || bytes > GIGABYTES_MAX * 1_000_000_000 {
            let limit = format!("{ENTRIES_MAX} files with {GIGABYTES_MAX} GB");
            return Err(ImageError::TooLargeForState { path: top.to_owned(), limit });
        }
    }
    entries.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(entries)
}

/// `names` has the first name of each file with several names.
fn append(
    archive: &mut Builder<impl Write>,
    names: &mut HashMap<(u64, u64), PathBuf>,
    path: &Path,
    meta: &Metadata,
    name: PathBuf,
) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_metadata(meta);
    if meta.is_dir() {
        return archive.append_data(&mut header, name, io::empty());
    }
    if meta.is_symlink() {
        return archive.append_link(&mut header, name, fs::read_link(path)?);
    }
    if meta.nlink() > 1 {
        let first = names.entry((meta.dev(), meta.ino())).or_insert_with(|| name.clone());
        if *first != name {
            header.set_entry_type(EntryType::Link);
            header.set_size(0);
            return archive.append_link(&mut header, name, first);
        }
    }
    // A program may have put a link or a pipe in the place of the file.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    archive.append_data(&mut header, name, file.take(meta.len()))
}

fn has_changed(path: &Path, listed: &Metadata) -> bool {
    let stamp = |meta: &Metadata| (meta.ino(), meta.len(), meta.ctime(), meta.ctime_nsec());
    !fs::symlink_metadata(path).is_ok_and(|now| stamp(&now) == stamp(listed))
}
