//! Writes one file or folder of a state as a tar archive, and reads only its chunks.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use hedgerow_replication::manifest::{Entry, Kind};
use hedgerow_replication::path::RelPath;
use hedgerow_sys::database;
use hedgerow_volume::parts::{Part, Piece, Source};

use super::archive;

/// So many selected files may have their first name elsewhere.
const LINKED_MAX: usize = 1 << 18;

/// A state whose reader may skip parts.
pub(crate) trait Seekable {
    fn source(&mut self) -> &mut dyn Source;

    /// Moves to a later part than the next one, which begins before `path`. None: it has not moved.
    fn seek(&mut self, _path: &[u8]) -> io::Result<Option<Part>> {
        Ok(None)
    }
}

impl Seekable for &mut dyn Source {
    fn source(&mut self) -> &mut dyn Source {
        *self
    }
}

/// A folder with all that is below it, or a file with its [sidecars](database::sidecars).
///
/// A hard link has no content, and comes after the first name of its file. If that name is not selected, a second pass
/// over the state brings the content.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    path: PathBuf,
    /// The names in the archive are relative to this folder, which contains `path`.
    base: PathBuf,
    /// The name in the archive for each of those first names.
    linked: BTreeMap<RelPath, RelPath>,
    /// Empty until `path` is known to be a file. They sort after it.
    sidecars: Vec<PathBuf>,
    passes: u8,
    /// The folders above `path`. They wait until it is known to exist.
    above: Vec<Entry>,
    pub(crate) is_found: bool,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
}

impl Selection {
    pub(crate) fn new(path: PathBuf, base: PathBuf) -> Self {
        Self { is_found: path.as_os_str().is_empty(), path, base, ..Self::default() }
    }

    pub(crate) fn needs_pass(&self) -> bool {
        self.passes == 0 || self.passes == 1 && !self.linked.is_empty()
    }

    /// Writes the archive of the next pass.
    pub(crate) fn write(&mut self, state: &mut dyn Seekable, to: impl Write) -> io::Result<()> {
        self.passes += 1;
        // `cp` unpacks no sparse files.
        archive::build(to, u64::MAX, |archive| {
            // No single file marks the end, because its sidecars may follow.
            parts_up_to(state, Path::new(""), |part, state| {
                let mut chosen = Vec::new();
                for piece in part.pieces() {
                    let entry = self.select(piece.entry)?;
                    if self.is_found {
                        chosen.extend(self.above.drain(..).chain(entry).map(|it| (piece, it)));
                    }
                }
                let mut chunks = Vec::new();
                for (piece, entry) in &chosen {
                    self.files += u64::from(piece.begins && entry.kind != Kind::Folder);
                    let Kind::File(body) = &entry.kind else { continue };
                    self.bytes += if piece.begins { body.size } else { 0 };
                    chunks.extend(body.chunks(part.manifest.chunk_bytes).map(|it| (it.id, it.len)));
                }
                state.announce(&mut chunks.into_iter());
                let pieces = chosen.iter().map(|(piece, entry)| {
                    let mut piece = *piece;
                    piece.entry = entry;
                    piece
                });
                archive.add(part, pieces, &*state)?;
                Ok(part.pieces().last().and_then(|it| self.next_needed(it)))
            })
        })
    }

    /// The lowest path that this pass may need after a piece.
    fn next_needed(&self, last: Piece<'_>) -> Option<Vec<u8>> {
        let path = &last.entry.path;
        let from = if last.ends { successor(path) } else { path.as_bytes().to_vec() };
        let above =
            self.path.ancestors().filter(|_| self.passes == 1).filter(|it| self.name(it).is_some());
        let above = above
            .chain(self.sidecars.iter().map(PathBuf::as_path))
            .map(|it| it.as_os_str().as_bytes());
        let others = above.chain(self.linked.keys().map(RelPath::as_bytes));
        let other = others.filter(|it| **it >= *from).min().map(<[u8]>::to_vec);
        let is_past_file =
            !self.sidecars.is_empty() && from.as_slice() > self.path.as_os_str().as_bytes();
        other.into_iter().chain(next_within(&self.path, from).filter(|_| !is_past_file)).min()
    }

    /// The entry as this pass writes it.
    fn select(&mut self, entry: &Entry) -> io::Result<Option<Entry>> {
        let named = |path| Entry { path, ..entry.clone() };
        let (path, is_first_pass) = (path_of(&entry.path), self.passes == 1);
        let is_file = entry.kind != Kind::Folder;
        if is_file && path == self.path {
            self.sidecars = database::sidecars(path).into();
        }
        let is_sidecar = is_file && self.sidecars.iter().any(|sidecar| sidecar == path);
        if !path.starts_with(&self.path) && !is_sidecar {
            if is_first_pass && self.path.starts_with(path) {
                self.above.extend(self.name(path).map(named));
            }
            return Ok(self.linked.get(&entry.path).cloned().map(named));
        }
        self.is_found = true;
        let Some(name) = self.name(path) else { return Ok(None) };
        let Kind::HardLink(first) = &entry.kind else {
            return Ok(is_first_pass.then(|| named(name)));
        };
        let first = if path_of(first).starts_with(&self.path) {
            self.name(path_of(first)).filter(|_| is_first_pass)
        } else if self.linked.len() < LINKED_MAX {
            let first = self.linked.entry(first.clone()).or_insert_with(|| name.clone());
            (!is_first_pass && *first != name).then(|| first.clone())
        } else {
            return Err(io::Error::other(
                "it has too many hard links to other folders: choose a folder with both",
            ));
        };
        Ok(first.map(|first| Entry { kind: Kind::HardLink(first), ..named(name) }))
    }

    /// None: the path is not below `base`.
    fn name(&self, path: &Path) -> Option<RelPath> {
        RelPath::new(path.strip_prefix(&self.base).ok()?.as_os_str().as_bytes()).ok()
    }
}

/// Gives `take` the first part of a state, and later ones. `take` returns the lowest path that it still needs, if any. If
/// `path` is no folder, its last part is the end.
pub(crate) fn parts_up_to(
    state: &mut dyn Seekable,
    path: &Path,
    mut take: impl FnMut(&Part, &mut dyn Source) -> io::Result<Option<Vec<u8>>>,
) -> io::Result<()> {
    let next = |state: &mut dyn Source, previous: Option<&Part>| {
        let part = state.next_part()?;
        part.check_follows(previous)?;
        io::Result::Ok(part)
    };
    let mut part = next(state.source(), None)?;
    while let Some(needed) = take(&part, state.source())? {
        let is_file = |it: &Entry| it.kind != Kind::Folder && path_of(&it.path) == path;
        if part.is_last || part.pieces().any(|it| it.ends && is_file(it.entry)) {
            break;
        }
        part = state.seek(&needed)?.map_or_else(|| next(state.source(), Some(&part)), Ok)?;
    }
    Ok(())
}

/// The lowest bytes that sort after a path.
pub(crate) fn successor(path: &RelPath) -> Vec<u8> {
    [path.as_bytes(), b"\0"].concat()
}

/// A lower bound for `path` and its content, from `from` on. The order is bytewise: `a-b` lies between `a` and `a/b`.
pub(crate) fn next_within(path: &Path, from: Vec<u8>) -> Option<Vec<u8>> {
    let path = PathBuf::from_iter(path).into_os_string().into_vec();
    let content = [&path[..], b"/"].concat();
    if path.is_empty() || from.starts_with(&content) {
        return Some(from);
    }
    [path, content].into_iter().find(|it| *it >= from)
}

pub(crate) fn path_of(path: &RelPath) -> &Path {
    Path::new(OsStr::from_bytes(path.as_bytes()))
}
