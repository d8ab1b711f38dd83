//! Makes a delta, one frame at a time.
//!
//! The hash maps here serve only for look-ups. The same states, index and compression levels give the same bytes.

mod gaps;

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use self::gaps::Gaps;
use super::frame::{self, Column, PLAIN_BYTES_MAX, PREFIX_BYTES_MAX};
use super::index::{Index, Key, Role, key};
use super::matcher::{Debt, Matcher};
use super::outline::OUTLINE_CHUNK_BYTES;
use super::sequence::Sequence;
use super::steps::{Chunks, Step, StepWriter};
use super::{DeltaError, Effort, Head};
use crate::chunk::ChunkSource;
use crate::manifest::{Manifest, SealedManifest};
use crate::store::StoreError;

/// The usual length of a frame. A disconnect loses the frame that is in flight.
const FRAME_BYTES: usize = 64 << 10;
/// A frame covers at most this many bytes of new chunks, so that one call takes a short time.
const READ_BYTES_MAX: usize = 16 << 20;
/// A literal of at least this length may compress better with a prefix.
const PREFIX_LITERAL_BYTES_MIN: usize = 16;
/// [`Encoder::update_index_in_part`] reads this many old bytes for each changed byte, within these limits.
const INDEXED_FOR_EACH_BYTE: u64 = 16;
const INDEXED_BYTES_MIN: u64 = 1 << 20;
const INDEXED_BYTES_MAX: u64 = 128 << 20;

/// Makes the frames of one delta. The encoder borrows nothing, so the store can do other work between two frames.
///
/// Memory: 8 MiB of chunks, the outlines of both states, and about 110 bytes for each chunk of the new state.
pub struct Encoder {
    head: Head,
    sequence: Sequence,
    /// The number of the first occurrence of each chunk in the sequence.
    numbers: HashMap<Key, u32>,
    /// For each chunk of the new state: the old chunk at the same offset of the same file.
    counterparts: Vec<Option<u32>>,
    /// The number of the new state's first chunk.
    first: usize,
    next: usize,
    /// The shift of the last copy: its source position minus its target position.
    shift: i64,
    /// The target for the uncompressed size of a frame, from the compression ratio of the last frame.
    plain_goal: usize,
    /// The chunks of earlier frames of which more than a quarter were literals.
    literal_chunks: Vec<usize>,
    debt: Debt,
}

/// A frame that is being built.
struct Draft {
    steps: StepWriter,
    gaps: Gaps,
    /// Candidates for the prefix: the chunks whose bytes were replaced by literals, and by how many.
    replaced: BTreeMap<usize, usize>,
}

impl Encoder {
    /// Begins the delta from `old` to `new`; without `old`, the whole state. Reads no chunk.
    pub fn new(new: &SealedManifest, old: Option<&SealedManifest>) -> Self {
        let chunk_bytes =
            old.map_or(0, |old| old.chunk_bytes).max(new.chunk_bytes).max(OUTLINE_CHUNK_BYTES);
        let mut sequence = Sequence::new(chunk_bytes);
        let old_outline = old.map_or(0, |old| sequence.push_state(old));
        let first = sequence.chunks.len();
        let outline = sequence.push_state(new);
        let (mut numbers, mut new_bytes) = (HashMap::with_capacity(first), 0);
        for (number, chunk @ (id, len)) in sequence.chunks.iter().enumerate() {
            let known = *numbers.entry(key(id)).or_insert(number as u32) as usize;
            if number >= first && (known == number || sequence.chunks[known] != *chunk) {
                new_bytes += u64::from(*len);
            }
        }
        let mut counterparts = old.map(|old| counterparts(new, old)).unwrap_or_default();
        counterparts.extend((old_outline as u32..first as u32).map(Some));
        let head = Head {
            from: old.map(SealedManifest::hash),
            to: new.hash(),
            ckpt: new.ckpt,
            new_bytes,
            chunk_bytes,
            content_chunks: (outline - first) as u32,
            outline_chunks: (sequence.chunks.len() - outline) as u32,
        };
        let (shift, plain_goal) = (-sequence.start(first), 2 * FRAME_BYTES);
        Self {
            head,
            sequence,
            numbers,
            counterparts,
            first,
            next: first,
            shift,
            plain_goal,
            literal_chunks: Vec::new(),
            debt: Debt::default(),
        }
    }

    /// The head, which is sent first.
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// Indexes the old state. Call this before the first frame, or moved content is not found.
    ///
    /// Reads the old chunks that the index lacks, up to `read_bytes_max`, and the replaced chunks first. An index that
    /// was used for the delta to the old state is complete already.
    pub fn update_index(&self, index: &mut Index, chunks: &dyn ChunkSource, read_bytes_max: u64) {
        let (old, new) = self.sequence.chunks.split_at(self.first);
        let mut roles = vec![Role::Leaves; old.len()];
        for (id, _) in new {
            if let Some(role) = roles.get_mut(self.numbers[&key(id)] as usize) {
                *role = Role::Stays;
            }
        }
        let role = |key: &Key| {
            let number = self.numbers.get(key);
            number.and_then(|number| roles.get(*number as usize).copied()).unwrap_or(Role::Free)
        };
        let bytes = |state: &[(_, u32)]| state.iter().map(|(_, len)| u64::from(*len)).sum::<u64>();
        let mut known = index.begin(bytes(old).max(bytes(new)), role);
        let mut lacking: Vec<(usize, Key)> = old
            .iter()
            .map(|(id, _)| key(id))
            .enumerate()
            .filter(|(_, key)| known.insert(*key))
            .collect();
        lacking.sort_by_key(|(number, _)| roles[*number] == Role::Stays);
        let mut read_bytes = 0;
        for (number, key) in lacking {
            read_bytes += u64::from(old[number].1);
            if read_bytes > read_bytes_max {
                break;
            }
            if let Ok(bytes) = self.sequence.uncached(number, &mut |id| chunks.read_chunk(id)) {
                index.insert(key, roles[number], &bytes);
            }
        }
    }

    /// [`Encoder::update_index`] with the read limit that boards use. After a restart the index is empty. Each delta
    /// rebuilds only a part of the index, so a small commit never waits until a large state is read.
    #[doc(hidden)]
    pub fn update_index_in_part(&self, index: &mut Index, chunks: &dyn ChunkSource) {
        let bytes = self.head.new_bytes * INDEXED_FOR_EACH_BYTE;
        self.update_index(index, chunks, bytes.clamp(INDEXED_BYTES_MIN, INDEXED_BYTES_MAX));
    }

    /// The number of chunks before the next frame.
    #[doc(hidden)]
    pub fn done(&self) -> u32 {
        (self.next - self.first) as u32
    }

    /// Skips the first `done` chunks: see [`DeltaReceiver::done`](super::DeltaReceiver::done).
    pub fn resume_at(&mut self, done: u32) {
        self.next = self.first + done.min(self.head.chunks()) as usize;
        self.literal_chunks.clear();
    }

    /// True after the last frame.
    pub fn is_done(&self) -> bool {
        self.next == self.sequence.chunks.len()
    }

    /// Makes the next frame, and adds its chunks to the index. Call it until [`Encoder::is_done`].
    ///
    /// Fails if a chunk of the new state cannot be read. A damaged chunk of the old state is skipped.
    pub fn frame(
        &mut self,
        index: &mut Index,
        chunks: &dyn ChunkSource,
        effort: Effort,
    ) -> Result<Vec<u8>, DeltaError> {
        self.short_frame(index, chunks, effort, READ_BYTES_MAX)
    }

    /// Like [`Encoder::frame`], but the frame ends once it covers `new_bytes_max` of new chunks. So the small states
    /// of a simulation have several frames.
    #[doc(hidden)]
    pub fn short_frame(
        &mut self,
        index: &mut Index,
        chunks: &dyn ChunkSource,
        effort: Effort,
        new_bytes_max: usize,
    ) -> Result<Vec<u8>, DeltaError> {
        let mut draft =
            Draft { steps: StepWriter::default(), gaps: Gaps::new(), replaced: BTreeMap::new() };
        let (mut number, mut read_bytes) = (self.next, 0);
        while number < self.sequence.chunks.len()
            && draft.steps.len_bytes() < self.plain_goal
            && read_bytes < new_bytes_max.clamp(1, READ_BYTES_MAX)
        {
            if let Some(kept) = self.kept(number) {
                self.shift = self.sequence.start(kept.start) - self.sequence.start(number);
                let run = Chunks::Kept { count: kept.len() as u32, shift: self.shift };
                draft.steps.chunks(run, self.head.chunk_bytes);
                number += kept.len();
            } else {
                read_bytes += self.describe(number, index, chunks, &mut draft)?;
                number += 1;
            }
        }
        let prefix = self.prefix(&mut draft, chunks, effort);
        let span = (self.done(), (number - self.next) as u32);
        let frame = frame::seal(&self.head, span, &draft.steps.columns, &prefix, effort)
            .map_err(DeltaError::Compress)?;
        let goal = draft.steps.len_bytes() as u64 * FRAME_BYTES as u64 / frame.len() as u64;
        self.plain_goal = goal.clamp(FRAME_BYTES as u64, PLAIN_BYTES_MAX as u64 / 2) as usize;
        self.next = number;
        Ok(frame)
    }

    fn counterpart(&self, number: usize) -> Option<usize> {
        Some((*self.counterparts.get(number - self.first)?)? as usize)
    }

    /// The earlier chunks that are equal to the chunks from `number` on.
    fn kept(&self, number: usize) -> Option<Range<usize>> {
        let all = &self.sequence.chunks;
        let (shifted, _) = self.sequence.locate(self.sequence.start(number) + self.shift);
        let anywhere = self.numbers[&key(&all[number].0)] as usize;
        let mut sources = self.counterpart(number).into_iter().chain([shifted, anywhere]);
        let source = sources.find(|source| *source < number && all[*source] == all[number])?;
        let count = all[source..].iter().zip(&all[number..]).take_while(|(a, b)| a == b).count();
        Some(source..source + count)
    }

    /// Writes the steps of a new chunk. Returns its length.
    fn describe(
        &mut self,
        number: usize,
        index: &mut Index,
        chunks: &dyn ChunkSource,
        draft: &mut Draft,
    ) -> Result<usize, StoreError> {
        let new = &self.sequence.uncached(number, &mut |id| chunks.read_chunk(id))?;
        let (id, len) = self.sequence.chunks[number];
        if new.len() != len as usize {
            return Err(StoreError::ChunkMissing { id });
        }
        let counterpart = self
            .counterpart(number)
            .map(|old| self.sequence.start(old) - self.sequence.start(number));
        let mut matcher = Matcher {
            sequence: &mut self.sequence,
            chunks,
            index,
            debt: &mut self.debt,
            numbers: &self.numbers,
            number,
            new,
        };
        let before = draft.literal_bytes();
        let (mut at, mut shift) = (0, counterpart.unwrap_or(self.shift));
        draft.steps.chunks(Chunks::New { len: new.len() }, self.head.chunk_bytes);
        for found in matcher.matches(self.shift, shift) {
            draft.gap(&mut matcher, at..found.start, if at == 0 { found.shift } else { shift });
            (at, shift) = (found.end, found.shift);
            draft.steps.step(Step::Copy { shift, len: found.end - found.start });
        }
        draft.gap(&mut matcher, at..new.len(), shift);
        self.shift = shift;
        if (draft.literal_bytes() - before) * 4 > new.len() {
            self.literal_chunks.push(number);
        }
        index.insert(key(&id), Role::Stays, new);
        Ok(new.len())
    }

    /// Chooses chunks that resemble the literals of the frame, and names them in the frame. Returns their content.
    fn prefix(&mut self, draft: &mut Draft, chunks: &dyn ChunkSource, effort: Effort) -> Vec<u8> {
        let capacity = effort.prefix_bytes(draft.literal_bytes());
        let mut replaced: Vec<_> = draft.replaced.range(..self.next).collect();
        replaced.sort_by_key(|(_, bytes)| std::cmp::Reverse(**bytes));
        let literal_chunks = self.literal_chunks.iter().rev().filter(|number| **number < self.next);
        let literal_chunks = literal_chunks.take(capacity / 2 / self.head.chunk_bytes as usize);
        let (mut numbers, mut bytes) = (Vec::new(), 0);
        let read = &mut |id: &_| chunks.read_chunk(id);
        let candidates = literal_chunks.chain(replaced.iter().map(|(number, _)| *number));
        for number in candidates.take(PREFIX_BYTES_MAX / self.head.chunk_bytes as usize) {
            if bytes < capacity && !numbers.contains(number) {
                bytes += self.sequence.chunks[*number].1 as usize;
                numbers.push(*number);
            }
        }
        numbers.sort_unstable();
        let mut prefix = Vec::with_capacity(bytes);
        numbers.retain(|number| {
            let content = self.sequence.content(*number, read).unwrap_or_default();
            prefix.extend_from_slice(content);
            !content.is_empty()
        });
        draft.steps.prefix(&numbers);
        prefix
    }
}

impl Draft {
    fn literal_bytes(&self) -> usize {
        self.steps.columns[Column::Literals as usize].len()
    }

    /// Writes the bytes between two copies.
    fn gap(&mut self, matcher: &mut Matcher<'_>, gap: Range<usize>, shift: i64) {
        let new = &matcher.new[gap.clone()];
        if new.is_empty() {
            return;
        }
        if let Some(bytes) = self.gaps.difference(matcher.source(gap.start, shift), new) {
            return self.steps.step(Step::Difference { shift, bytes });
        }
        self.steps.step(Step::Literal(new));
        if new.len() >= PREFIX_LITERAL_BYTES_MIN {
            *self.replaced.entry(matcher.locate(gap.start, shift).0).or_default() += new.len();
        }
    }
}

/// For each chunk of `new`: the number of the chunk of `old` at the same offset of the same file.
fn counterparts(new: &Manifest, old: &Manifest) -> Vec<Option<u32>> {
    let (mut old_files, mut first, mut counterparts) = (old.files().peekable(), 0, Vec::new());
    for (entry, body) in new.files() {
        while let Some((_, skipped)) = old_files.next_if(|(old, _)| old.path < entry.path) {
            first += skipped.chunks(old.chunk_bytes).count() as u32;
        }
        let same = old_files.peek().filter(|(old, _)| old.path == entry.path);
        let chunks = same.into_iter().flat_map(|(_, body)| body.chunks(old.chunk_bytes));
        let mut chunks = chunks.map(|at| at.index).zip(first..).peekable();
        for at in body.chunks(new.chunk_bytes) {
            while chunks.next_if(|(index, _)| *index < at.index).is_some() {}
            counterparts
                .push(chunks.next_if(|(index, _)| *index == at.index).map(|(_, number)| number));
        }
    }
    counterparts
}
