//! Converts between states and the manifests of the released format.
//!
//! A manifest is in memory as a whole, so an import may use memory for each of its entries, too.

use std::collections::BTreeMap;
use std::iter;

use hedgerow_replication::capture::is_copied_xattr;
use hedgerow_replication::chunk::CHUNK_BYTES;
use hedgerow_replication::manifest::{self, Entry, Extent, FileBody, Meta};
use hedgerow_replication::path::{Blob, RelPath};
use hedgerow_replication::{ChunkId, SealedManifest};

use crate::state::{CHUNK, Kind, Link, Number, ROOT, Rebuild, View, count, join, refusal};
use crate::tree::{Hash, Root, Trees};
use crate::{Error, Result};

/// The state that a manifest describes. Entries keep their numbers from `previous`, so that a fold has little to do.
pub fn import(trees: &Trees, previous: &Root, manifest: &SealedManifest) -> Result<Root> {
    check_chunk_size(manifest)?;
    let entries = &manifest.entries;
    let mut rebuild = Rebuild::new(trees, previous)?;
    let mut numbers = kept_numbers(&mut rebuild, previous, entries)?;
    rebuild.editor.set_meta(ROOT, &copied(&manifest.root))?;
    unlink_others(&mut rebuild, ROOT, b"", entries)?;
    for (at, entry) in entries.iter().enumerate() {
        let (path, kind) = (entry.path.as_bytes(), kind_of(entry)?);
        let link = link_of(path, entries, &numbers).expect("parents come first, and have a number");
        if let manifest::Kind::HardLink(first) = &entry.kind {
            let kept = position(entries, first.as_bytes()).and_then(|at| numbers[at]);
            rebuild.place(&link, &kind, kept)?;
            continue;
        }
        let number = rebuild.place(&link, &kind, numbers[at])?;
        numbers[at] = Some(number);
        rebuild.editor.set_meta(number, &copied(&entry.meta))?;
        if let manifest::Kind::File(body) = &entry.kind {
            rebuild.editor.resize(number, body.size)?;
            rebuild.editor.set_chunks(number, 0..body.size.div_ceil(CHUNK), chunks_of(body))?;
        } else if kind == Kind::Folder {
            unlink_others(&mut rebuild, number, path, entries)?;
        }
    }
    rebuild.finish(|_| Ok(()))
}

pub(crate) fn check_chunk_size(manifest: &SealedManifest) -> Result<()> {
    if manifest.chunk_bytes != CHUNK_BYTES {
        return Err(Error::invalid(format!(
            "the state has chunks of {} bytes, not {CHUNK}; restore it, and scan the folder",
            manifest.chunk_bytes
        )));
    }
    Ok(())
}

/// The old number of each entry. The best match has the same path and content. Then the content decides, then the path.
fn kept_numbers(
    rebuild: &mut Rebuild,
    previous: &Root,
    entries: &[Entry],
) -> Result<Vec<Option<Number>>> {
    let (mut by_path, mut kept) = (Vec::new(), vec![None; entries.len()]);
    let mut keep = |rebuild: &mut Rebuild, at: usize, number| -> Result<bool> {
        if kept[at].is_none() && rebuild.is_available(number, &kind_of(&entries[at])?)? {
            rebuild.claim(number)?;
            kept[at] = Some(number);
        }
        Ok(kept[at].is_some())
    };
    let old_content = |number| fingerprint(previous.chunks(number, 0..u64::MAX));
    let mut wanted = BTreeMap::<Hash, Vec<usize>>::new();
    for (at, entry) in entries.iter().enumerate() {
        let link = link_of(entry.path.as_bytes(), entries, &by_path);
        by_path.push(link.map_or(Ok(None), |it| previous.child(it.parent, &it.name))?);
        let manifest::Kind::File(body) = &entry.kind else { continue };
        let content = fingerprint(chunks_of(body))?;
        match by_path[at] {
            Some(number) if old_content(number)? == content && keep(rebuild, at, number)? => {}
            _ if chunks_of(body).next().is_some() => wanted.entry(content).or_default().push(at),
            _ => {}
        }
    }
    let mut last = ROOT;
    while let Some((number, _)) = previous.next_node(last + 1)?.filter(|_| !wanted.is_empty()) {
        last = number;
        if rebuild.is_available(number, &Kind::File)?
            && let Some(at) = wanted.get_mut(&old_content(number)?).and_then(Vec::pop)
        {
            keep(rebuild, at, number)?;
        }
    }
    for (at, number) in by_path.into_iter().enumerate() {
        if let Some(number) = number
            && !matches!(entries[at].kind, manifest::Kind::HardLink(_))
        {
            keep(rebuild, at, number)?;
        }
    }
    Ok(kept)
}

/// Removes the names in a folder that the manifest lacks.
fn unlink_others(from: &mut Rebuild, parent: Number, path: &[u8], entries: &[Entry]) -> Result<()> {
    for child in from.editor.children(parent) {
        let (name, _) = child?;
        if position(entries, &join(path, &name)).is_none() {
            from.unlink(&Link { parent, name })?;
        }
    }
    Ok(())
}

fn position(entries: &[Entry], path: &[u8]) -> Option<usize> {
    entries.binary_search_by(|entry| entry.path.as_bytes().cmp(path)).ok()
}

/// `None` if the parent has no number.
fn link_of(path: &[u8], entries: &[Entry], numbers: &[Option<Number>]) -> Option<Link> {
    let mut parts = path.rsplitn(2, |byte| *byte == b'/');
    let name = parts.next()?;
    Some(Link::new(parts.next().map_or(Some(ROOT), |it| numbers[position(entries, it)?])?, name))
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

fn fingerprint(chunks: impl Iterator<Item = Result<(u64, ChunkId)>>) -> Result<Hash> {
    let mut hasher = blake3::Hasher::new();
    for chunk in chunks {
        let (index, id) = chunk?;
        hasher.update(&index.to_be_bytes()).update(&id.0);
    }
    Ok(hasher.finalize().into())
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
