//! Writes the parts of a state as plain files.

#![warn(clippy::disallowed_methods)]

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use hedgerow_replication::chunk::{CHUNK_BYTES, ChunkSource};
use hedgerow_replication::manifest::{FileBody, Kind, Meta};
use hedgerow_replication::place::{Place, mount_below};
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_sys::beneath::Folder;

use super::{Part, Piece, Source, body, for_each};
use crate::fs::{Area, Fs, New, OsFs, Spot};
use crate::state::{CHUNK, refusal};

/// Fills the folder that will replace a place. Dropping it removes that folder.
struct Writer {
    place: Place,
    fs: OsFs,
    /// The folders that can still get entries, outermost first. Their metadata must be their last change.
    open: Vec<(Spot, Meta)>,
    /// What every entry gets on a disk that stores no owners and modes, such as exFAT.
    fixed: Option<Meta>,
}

/// As [`hedgerow_replication::restore()`]: replaces the content of `target` completely and durably, or not at all.
pub fn restore(source: &mut dyn Source, target: &Path, options: RestoreOptions) -> io::Result<()> {
    let mut writer: Option<Writer> = None;
    for_each(source, |part, chunks| match &mut writer {
        Some(writer) => writer.add(part, chunks),
        None if part.is_whole() => {
            hedgerow_replication::restore(&part.manifest, chunks, target, options)
                .map_err(io::Error::other)
        }
        None => writer.insert(Writer::new(target, &part.manifest.root, options)?).add(part, chunks),
    })?;
    writer.map_or(Ok(()), Writer::finish)
}

impl Writer {
    fn new(target: &Path, meta: &Meta, options: RestoreOptions) -> io::Result<Self> {
        let place = Place::find(target)?;
        if let Some(disk) = mount_below(place.folder()) {
            let why = format!("a disk is mounted at {}: unmount it", disk.display());
            return Err(io::Error::other(why));
        }
        place.settle()?;
        let (parent, name) = remove_next(&place)?;
        parent.create_folder(name, 0o700)?;
        let (fs, root) = (OsFs::plain(parent.folder(name)?, options)?, Area::Live.root());
        let found = fs.status(&root)?.unwrap_or_default().meta(Vec::new());
        // Such a disk ignores or refuses the change.
        let _ = fs.set_meta(&root, &Meta { mode: UNUSUAL_MODE, ..found.clone() });
        let fixed = fs.status(&root)?.filter(|it| it.mode != UNUSUAL_MODE).map(|_| found);
        Ok(Self { place, fs, open: vec![(root, meta.clone())], fixed })
    }

    fn add(&mut self, part: &Part, chunks: &dyn ChunkSource) -> io::Result<()> {
        for Piece { entry, begins, ends } in part.pieces() {
            let at = Spot::live(entry.path.as_bytes());
            self.close_folders(|folder| is_behind(at.path(), folder))?;
            if begins {
                self.create(&at, &entry.kind)?;
            }
            if let Some(body) = body(entry) {
                self.write(&at, body, chunks)?;
            }
            match entry.kind {
                Kind::Folder => self.open.push((at, entry.meta.clone())),
                Kind::HardLink(_) => {}
                _ if ends => self.set_meta(&at, &entry.meta)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        self.close_folders(|_| true)?;
        self.fs.sync()?;
        self.place.put().map(drop)
    }

    fn create(&self, at: &Spot, kind: &Kind) -> io::Result<()> {
        match kind {
            Kind::File(_) => self.fs.create(at, New::File),
            Kind::Folder => self.fs.create(at, New::Folder),
            Kind::Symlink(text) => self.fs.create(at, New::Symlink(&text.0)),
            Kind::Whiteout => self.fs.create(at, New::Whiteout),
            Kind::HardLink(first) => self.fs.link(&Spot::live(first.as_bytes()), at),
            _ => Err(refusal(at.path(), "is of an unknown kind; update hedgerow").into()),
        }
    }

    fn write(&self, at: &Spot, body: &FileBody, chunks: &dyn ChunkSource) -> io::Result<()> {
        let file = self.fs.edit(at)?;
        file.set_len(body.size)?;
        body.chunks(CHUNK_BYTES).try_for_each(|chunk| {
            let bytes = chunks.read_chunk(&chunk.id).map_err(io::Error::other)?;
            match bytes.len() == chunk.len as usize {
                true => file.write_at(chunk.index * CHUNK, &bytes),
                false => Err(refusal(at.path(), "has a chunk of the wrong length").into()),
            }
        })
    }

    fn close_folders(&mut self, is_complete: impl Fn(&[u8]) -> bool) -> io::Result<()> {
        while let Some((at, meta)) = self.open.pop_if(|(at, _)| is_complete(at.path())) {
            self.set_meta(&at, &meta)?;
        }
        Ok(())
    }

    fn set_meta(&self, at: &Spot, meta: &Meta) -> io::Result<()> {
        let Some(fixed) = &self.fixed else { return self.fs.set_meta(at, meta) };
        // The time is set before the mode, which this disk may refuse.
        let _ = self.fs.set_meta(at, &Meta { mtime_ns: meta.mtime_ns, ..fixed.clone() });
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // It has the unfinished or the replaced files. If they stay, the next restore removes them.
        let _ = remove_next(&self.place);
    }
}

/// Removes the folder for the next content. Returns its parent and its name.
fn remove_next(place: &Place) -> io::Result<(Folder, &OsStr)> {
    let name = place.next().file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let parent = Folder::open(place.next().with_file_name("."))?;
    parent.remove_tree(name).map(|()| (parent, name))
}

/// Whether a path that follows `folder` also follows all that is in it. `a-b` lies between `a` and `a/b`.
fn is_behind(path: &[u8], folder: &[u8]) -> bool {
    !folder.is_empty() && path.strip_prefix(folder).is_none_or(|rest| rest.first() > Some(&b'/'))
}

/// A mode that no mount option gives to all files, and that lets no other user enter.
const UNUSUAL_MODE: u32 = 0o720;
