//! Makes the parts of a state. Equal states give equal parts on every board.

use std::collections::BTreeMap;
use std::ops::Range;

use hedgerow_replication::manifest::{
    ENTRIES_MAX, Entry, FileBody, Kind, MANIFEST_BYTES_MAX, ManifestBuilder, Meta,
};
use hedgerow_replication::path::RelPath;
use hedgerow_replication::{ChunkId, CkptId, Layer, SealedManifest};

use super::{Part, RUNS_MAX, Slots, body};
use crate::manifest::{Walk, body_of};
use crate::state::{self, CHUNK, Number, ROOT, View, refusal};
use crate::tree::Root;
use crate::volume::Slot;
use crate::{Error, Result};

/// The parts of a state that are still to come. After an error it is of no use.
#[derive(Debug)]
pub struct Parts {
    state: Root,
    id: CkptId,
    top: Number,
    walk: Walk,
    /// The next entry, and where its next chunks begin.
    next: Option<(Entry, Slot)>,
    index: u64,
    memory_max: usize,
}

/// The entries of one part.
#[derive(Default)]
struct Draft {
    entries: BTreeMap<RelPath, Entry>,
    repeated: usize,
    slots: Slots,
    runs: Vec<Range<u64>>,
    memory: usize,
}

impl Parts {
    /// The folder at `path` as a state of its own; the empty path gives all. [`Error::Invalid`]: it is not a folder.
    pub fn new(state: &Root, id: CkptId, path: &[u8]) -> Result<Self> {
        let top = match state.resolve(path)? {
            Some(top) if state.node(top)?.is_some_and(|it| it.kind == state::Kind::Folder) => top,
            _ => return Err(refusal(path, "is not a folder of the snapshot")),
        };
        let (state, walk) = (state.clone(), Walk::new(top, path));
        let mut parts = Self { state, id, top, walk, next: None, index: 0, memory_max: MEMORY_MAX };
        parts.advance()?;
        Ok(parts)
    }

    /// Sets how many bytes of memory a part may take, roughly. It has at least one entry or chunk.
    #[must_use]
    pub fn with_memory(self, memory_max: usize) -> Self {
        Self { memory_max: memory_max.max(1), ..self }
    }

    /// All as one manifest, for a reader that knows no parts. `None` if it is too large for that.
    pub fn into_manifest(self) -> Result<Option<(SealedManifest, Slots)>> {
        let totals = self.state.totals()?;
        let chunks_max = (MANIFEST_BYTES_MAX / size_of::<ChunkId>()) as u64;
        if self.top == ROOT && (totals.entries > ENTRIES_MAX as u64 || totals.chunks > chunks_max) {
            return Ok(None);
        }
        match self.with_memory(WHOLE_MEMORY_MAX).next_part() {
            Ok((part, slots)) => Ok(part.is_whole().then_some((part.manifest, slots))),
            Err(Error::Invalid(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The next part. It is an error to ask for one after the last.
    pub fn next_part(&mut self) -> Result<(Part, Slots)> {
        if self.index > 0 && self.next.is_none() {
            return Err(Error::invalid("the snapshot has no further part"));
        }
        let (mut draft, is_continued) = (Draft::default(), self.is_inside_file());
        while draft.memory < self.memory_max
            && let Some((entry, from)) = self.next.take()
        {
            self.add(&mut draft, entry, from)?;
        }
        let (id, root, totals) = match self.index {
            0 => (self.id, self.state.meta(self.top)?, self.state.totals()?),
            _ => Default::default(),
        };
        let mut manifest = ManifestBuilder::new(id, Layer::Instance, PAGE_BYTES).root(root);
        draft.entries.into_values().for_each(|it| manifest.entry(it.path, it.meta, it.kind));
        let part = Part {
            manifest: manifest.seal().map_err(|it| Error::invalid(it.to_string()))?,
            index: self.index,
            is_last: self.next.is_none(),
            bytes: totals.bytes.min(totals.chunks * CHUNK),
            entries: totals.entries,
            runs: draft.runs,
            repeated: draft.repeated,
            is_continued,
            is_cut: self.is_inside_file(),
        };
        self.index += 1;
        Ok((part, draft.slots))
    }

    /// Adds an entry with as many chunks as fit, and finds what comes next.
    fn add(&mut self, draft: &mut Draft, mut entry: Entry, from: Slot) -> Result<()> {
        let number = from.number;
        if let Kind::HardLink(first) = &entry.kind {
            let meta = Meta { xattrs: Vec::new(), ..self.state.meta(number)? };
            draft.repeat(first.clone(), meta, Kind::File(FileBody::default()));
        }
        if let Some(parent) = entry.path.parent() {
            draft.repeat(parent, Meta::default(), Kind::Folder);
        }
        if let Some(size) = body(&entry).map(|it| it.size) {
            let count = self.memory_max.saturating_sub(draft.memory) / CHUNK_MEMORY + 1;
            let mut rest = self.state.chunks(number, from.index..u64::MAX);
            let chunks = rest.by_ref().take(count).collect::<Result<Vec<_>>>()?;
            if let Some((index, _)) = rest.next().transpose()? {
                self.next = Some((entry.clone(), Slot::new(number, index)));
                if from.index == 0 {
                    draft.runs = self.runs(number, size)?;
                }
            }
            draft.memory += chunks.len() * CHUNK_MEMORY;
            draft.slots.extend(chunks.iter().map(|(index, id)| (*id, Slot::new(number, *index))));
            entry.kind = Kind::File(body_of(chunks.into_iter().map(Ok), size)?);
        }
        draft.insert(entry);
        if self.next.is_none() { self.advance() } else { Ok(()) }
    }

    fn advance(&mut self) -> Result<()> {
        let next = self.walk.next_entry(&self.state)?;
        self.next = next.map(|(entry, number)| (entry, Slot::new(number, 0)));
        Ok(())
    }

    fn is_inside_file(&self) -> bool {
        self.next.as_ref().is_some_and(|(_, from)| from.index > 0)
    }

    /// Short holes count as data. That limits the count of runs.
    fn runs(&self, number: Number, size: u64) -> Result<Vec<Range<u64>>> {
        let (mut runs, short) = (Vec::<Range<u64>>::new(), size.div_ceil(CHUNK) / RUNS_MAX);
        for chunk in self.state.chunks(number, 0..u64::MAX) {
            let (index, _) = chunk?;
            match runs.last_mut() {
                Some(run) if index - run.end <= short => run.end = index + 1,
                _ => runs.push(index..index + 1),
            }
        }
        Ok(runs)
    }
}

impl Draft {
    /// Adds an earlier entry and the folders above it, unless they are there.
    fn repeat(&mut self, path: RelPath, meta: Meta, kind: Kind) {
        let folder = |path| Entry { path, meta: Meta::default(), kind: Kind::Folder };
        let mut next = Some(Entry { path, meta, kind });
        while let Some(entry) = next.filter(|it| !self.entries.contains_key(&it.path)) {
            next = entry.path.parent().map(folder);
            self.repeated += 1;
            self.insert(entry);
        }
    }

    fn insert(&mut self, entry: Entry) {
        let target = match &entry.kind {
            Kind::Symlink(text) => text.0.len(),
            Kind::HardLink(first) => first.as_bytes().len(),
            _ => 0,
        };
        let xattrs = entry.meta.xattrs.iter();
        let xattrs = xattrs.map(|it| XATTR_MEMORY + it.name.0.len() + it.value.0.len());
        self.memory += ENTRY_MEMORY + entry.path.as_bytes().len() + target + xattrs.sum::<usize>();
        self.entries.insert(entry.path.clone(), entry);
    }
}

/// A part ends at 1 GiB of data, or at about 15,000 small files.
const MEMORY_MAX: usize = 8 << 20;
/// No manifest holds more.
const WHOLE_MEMORY_MAX: usize = 4 * MANIFEST_BYTES_MAX + ENTRIES_MAX * ENTRY_MEMORY;
/// Estimates of the memory in bytes, without names and values.
const ENTRY_MEMORY: usize = 384;
const XATTR_MEMORY: usize = 64;
const CHUNK_MEMORY: usize = 128;
/// Only memory images depend on the page size, and a volume has none.
const PAGE_BYTES: u32 = 4096;
