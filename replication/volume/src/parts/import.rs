//! Makes a state of its parts.

use hedgerow_replication::chunk::CHUNK_BYTES;
use hedgerow_replication::manifest::{self, Entry};

use super::{Part, Piece, Slots, body};
use crate::manifest::{check_chunk_size, chunks_of, copied, kind_of};
use crate::state::{CHUNK, Kind, Link, Number, ROOT, Rebuild, View, refusal};
use crate::tree::{Root, Trees};
use crate::volume::Slot;
use crate::{Error, Result};

/// A state whose parts arrive. After an error it is of no use.
pub struct Import {
    rebuild: Rebuild,
    previous: Root,
    last: Option<Part>,
}

impl Import {
    /// An entry keeps the number that its path has in the valid state `previous`, so that a fold has little to do.
    pub fn new(trees: &Trees, previous: &Root) -> Result<Self> {
        Ok(Self { rebuild: Rebuild::new(trees, previous)?, previous: previous.clone(), last: None })
    }

    /// Adds the next part. Returns where its chunks are in the new state.
    pub fn add(&mut self, part: &Part) -> Result<Slots> {
        part.check_follows(self.last.take().as_ref())?;
        check_chunk_size(&part.manifest)?;
        if part.index == 0 {
            self.rebuild.editor.set_meta(ROOT, &copied(&part.manifest.root))?;
            self.unlink_children(ROOT)?;
        }
        let mut slots = Slots::new();
        for Piece { entry, begins, .. } in part.pieces() {
            let number =
                if begins { self.place(entry)? } else { self.file(entry.path.as_bytes())? };
            let Some(body) = body(entry) else { continue };
            let first = body.chunks(CHUNK_BYTES).next().filter(|_| !begins);
            let indexes = first.map_or(0, |it| it.index)..body.size.div_ceil(CHUNK);
            self.rebuild.editor.resize(number, body.size)?;
            self.rebuild.editor.set_chunks(number, indexes, chunks_of(body))?;
            slots.extend(body.chunks(CHUNK_BYTES).map(|it| (it.id, Slot::new(number, it.index))));
        }
        self.last = Some(part.clone());
        Ok(slots)
    }

    /// The state, if it has had its last part. It is not committed.
    pub fn finish(self) -> Result<Root> {
        match self.last.is_some_and(|it| it.is_last) {
            true => self.rebuild.finish(|_| Ok(())),
            false => Err(Error::invalid("the last part of the snapshot is missing")),
        }
    }

    fn place(&mut self, entry: &Entry) -> Result<Number> {
        let (link, kind) = (self.rebuild.editor.locate(entry.path.as_bytes())?, kind_of(entry)?);
        if let manifest::Kind::HardLink(first) = &entry.kind {
            let number = self.file(first.as_bytes())?;
            return self.rebuild.place(&link, &kind, Some(number));
        }
        let kept = match self.previous.child(link.parent, &link.name)? {
            Some(number) if self.rebuild.is_available(number, &kind)? => Some(number),
            _ => None,
        };
        let number = self.rebuild.place(&link, &kind, kept)?;
        self.rebuild.editor.set_meta(number, &copied(&entry.meta))?;
        if kind == Kind::Folder {
            self.unlink_children(number)?;
        }
        Ok(number)
    }

    /// Later parts give the names back that stay. So a path leads only to what a part has listed.
    fn unlink_children(&mut self, parent: Number) -> Result<()> {
        let mut children = self.previous.children(parent);
        children.try_for_each(|child| self.rebuild.unlink(&Link { parent, name: child?.0 }))
    }

    pub(super) fn file(&self, path: &[u8]) -> Result<Number> {
        let editor = &self.rebuild.editor;
        match editor.resolve(path)? {
            Some(number) if editor.node(number)?.is_some_and(|it| it.kind == Kind::File) => {
                Ok(number)
            }
            _ => Err(refusal(path, "is not a file of an earlier part of the snapshot")),
        }
    }
}
