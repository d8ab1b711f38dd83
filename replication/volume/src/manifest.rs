//! Converts between states and the manifests of the released format.

use std::collections::BTreeMap;
use std::iter;

use hedgerow_replication::capture::is_copied_xattr;
use hedgerow_replication::chunk::CHUNK_BYTES;
use hedgerow_replication::manifest::{self, Entry, Extent, FileBody, Meta};
use hedgerow_replication::path::{Blob, RelPath};
use hedgerow_replication::{ChunkId, SealedManifest};

use crate::state::{CHUNK, Kind, Link, Number, ROOT, View, count, join, refusal};
use crate::{Error, Result};

pub(crate) fn check_chunk_size(manifest: &SealedManifest) -> Result<()> {
    if manifest.chunk_bytes != CHUNK_BYTES {
        return Err(Error::invalid(format!(
            "the snapshot has chunks of {} bytes, not {CHUNK}; restore it, and scan the folder",
            manifest.chunk_bytes
        )));
    }
    Ok(())
}

pub(crate) fn kind_of(entry: &Entry) -> Result<Kind> {
    match &entry.kind {
        manifest::Kind::File(_) | manifest::Kind::HardLink(_) => Ok(Kind::File),
        manifest::Kind::Folder => Ok(Kind::Folder),
        manifest::Kind::Symlink(text) => Ok(Kind::Symlink(text.0.clone())),
        manifest::Kind::Whiteout => Ok(Kind::Whiteout),
        _ => Err(refusal(entry.path.as_bytes(), "is of a kind that a volume cannot hold")),
    }
}

/// A manifest may have attributes that belong to a board. No scan would see them.
pub(crate) fn copied(meta: &Meta) -> Meta {
    let mut meta = meta.clone();
    meta.xattrs.retain(|xattr| is_copied_xattr(&xattr.name.0));
    meta
}

pub(crate) fn chunks_of(body: &FileBody) -> impl Iterator<Item = Result<(u64, ChunkId)>> {
    body.chunks(CHUNK_BYTES).map(|chunk| Ok((chunk.index, chunk.id)))
}

/// The entries of a state, exactly as a capture of its folder lists them. Each holds all hashes of its file, which are
/// 2 ‰ of its size. Where that is too much, use [`crate::parts`].
pub fn entries(state: &impl View) -> impl Iterator<Item = Result<Entry>> {
    let mut walk = Walk::new(ROOT, b"");
    iter::from_fn(move || walk.next_entry(state).transpose()).map(move |found| {
        let (mut entry, number) = found?;
        if let manifest::Kind::File(body) = &mut entry.kind {
            *body = body_of(state.chunks(number, 0..u64::MAX), body.size)?;
        }
        Ok(entry)
    })
}

/// All paths of a state with their numbers, in the order of a manifest.
pub fn paths(state: &impl View) -> impl Iterator<Item = Result<(RelPath, Number)>> {
    let mut walk = Walk::new(ROOT, b"");
    iter::from_fn(move || walk.next_path(state).transpose())
}

/// Lists what is below a folder, in the order of a manifest, and with paths that begin in that folder.
#[derive(Debug)]
pub(crate) struct Walk {
    /// What the full paths begin with.
    prefix: Vec<u8>,
    /// `a-b` lies between `a` and `a/b`. So the next name of each open folder waits here, with the path of the folder.
    waiting: BTreeMap<Vec<u8>, (Number, Vec<u8>, Link)>,
    /// The names whose successors do not wait yet.
    advance: Vec<(Vec<u8>, Link)>,
    /// Saves reading all names of a file for each of them.
    first_paths: BTreeMap<Number, RelPath>,
}

impl Walk {
    pub(crate) fn new(folder: Number, path: &[u8]) -> Self {
        let (prefix, advance) = (join(path, b""), vec![(Vec::new(), Link::new(folder, b""))]);
        Self { prefix, waiting: BTreeMap::new(), advance, first_paths: BTreeMap::new() }
    }

    /// A file has its size, but no extents.
    pub(crate) fn next_entry(&mut self, state: &impl View) -> Result<Option<(Entry, Number)>> {
        let Some((path, number)) = self.next_path(state)? else { return Ok(None) };
        let node = state.node(number)?.ok_or_else(|| Error::damaged("a name has no entry"))?;
        let kind = match node.kind {
            Kind::File => match self.first_path(state, number)? {
                Some(first) if first != path => {
                    let kind = manifest::Kind::HardLink(first);
                    return Ok(Some((Entry { path, meta: Meta::default(), kind }, number)));
                }
                _ => manifest::Kind::File(FileBody { size: node.size, extents: Vec::new() }),
            },
            Kind::Folder => manifest::Kind::Folder,
            Kind::Symlink(text) => manifest::Kind::Symlink(Blob(text)),
            Kind::Whiteout => manifest::Kind::Whiteout,
        };
        Ok(Some((Entry { path, meta: state.meta(number)?, kind }, number)))
    }

    fn next_path(&mut self, state: &impl View) -> Result<Option<(RelPath, Number)>> {
        for (folder, Link { parent, name }) in self.advance.drain(..) {
            if let Some((name, number)) = state.next_child(parent, &name)? {
                self.waiting.insert(join(&folder, &name), (number, folder, Link { parent, name }));
            }
        }
        let Some((path, (number, folder, link))) = self.waiting.pop_first() else {
            return Ok(None);
        };
        self.advance.extend([(folder, link), (path.clone(), Link::new(number, b""))]);
        Ok(Some((checked(path)?, number)))
    }

    /// The least path of a file with several names.
    fn first_path(&mut self, state: &impl View, number: Number) -> Result<Option<RelPath>> {
        let cache = &mut self.first_paths;
        if !cache.contains_key(&number) && count(state.links(number).take(2))? > 1 {
            if cache.len() == FIRST_PATHS_MAX {
                cache.clear();
            }
            for link in state.links(number) {
                let full = state.path_of(&link?)?;
                let Some(inside) = full.strip_prefix(&*self.prefix) else { continue };
                let path = checked(inside.to_vec())?;
                if cache.get(&number).is_none_or(|first| path < *first) {
                    cache.insert(number, path);
                }
            }
        }
        Ok(cache.get(&number).cloned())
    }
}

/// A file with these ascending chunks, and holes elsewhere.
pub(crate) fn body_of(
    chunks: impl Iterator<Item = Result<(u64, ChunkId)>>,
    size: u64,
) -> Result<FileBody> {
    let hole = |chunks| (chunks > 0).then_some(Extent::Hole { chunks });
    let (mut extents, mut next) = (Vec::new(), 0);
    for chunk in chunks {
        let (index, id) = chunk?;
        extents.extend(hole(index - next));
        match extents.last_mut() {
            Some(Extent::Data(ids)) => ids.push(id),
            _ => extents.push(Extent::Data(vec![id])),
        }
        next = index + 1;
    }
    extents.extend(hole(size.div_ceil(CHUNK) - next));
    Ok(FileBody { size, extents })
}

fn checked(path: Vec<u8>) -> Result<RelPath> {
    RelPath::new(path).map_err(|error| Error::damaged(error.to_string()))
}

const FIRST_PATHS_MAX: usize = 1024;
