//! The content of the columns of a frame: the steps that build its chunks.
//!
//! The *shift* of a step is the position of its source in the sequence, minus the position of its target. Bytes that
//! moved together have one shift, whatever changed between them. Both sides remember the last [`RECENT`] shifts of a
//! frame. The *code* of a shift is its index in this list. The code of a new shift is [`RECENT`] plus the index of the
//! nearest recent shift.
//!
//! | column | content, numbers in LEB128 |
//! |---|---|
//! | `Prefix` | the numbers of the chunks of the prefix, each minus the number before it (zigzag) |
//! | `Chunks` | kept chunks: 2 × count, then a code. A new chunk: 2 × (chunk size − its length) + 1 |
//! | `Steps` | 4 × value + kind. The value of a copy or a seek is a code; other values are lengths |
//! | `LengthsLow`, `LengthsHigh` | the two bytes of the length of each copy |
//! | `Distances` | each new shift minus the nearest recent one (zigzag) |
//! | `Differences` | new byte minus old byte, with the last shift |
//! | `ShortLiterals`, `Literals` | new bytes |
//!
//! A length of 0 means the rest of the chunk. A seek sets the shift for the difference that follows it.

use serde::Serialize;

use super::frame::{COLUMNS, Column, Columns};
use crate::codec::{Reader, put_signed, put_varint};

const RECENT: usize = 8;
const LITERAL: u32 = 0;
const DIFFERENCE: u32 = 1;
const COPY: u32 = 2;
const SEEK: u32 = 3;
/// Literals up to this length are mostly numbers, and longer ones mostly text or code.
const SHORT_BYTES_MAX: usize = 8;

/// The next chunks of the new state.
#[derive(Clone, Copy)]
pub(super) enum Chunks {
    /// Chunks that are in the sequence already.
    Kept { count: u32, shift: i64 },
    /// One chunk, whose steps follow.
    New { len: usize },
}

/// The next bytes of a new chunk, at least one.
#[derive(Clone, Copy)]
pub(super) enum Step<'a> {
    Literal(&'a [u8]),
    Difference { shift: i64, bytes: &'a [u8] },
    Copy { shift: i64, len: usize },
}

impl Step<'_> {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Literal(bytes) | Self::Difference { bytes, .. } => bytes.len(),
            Self::Copy { len, .. } => *len,
        }
    }
}

/// The last shifts, newest first.
#[derive(Default)]
struct Recent([i64; RECENT]);

impl Recent {
    fn move_to_front(&mut self, code: usize, shift: i64) {
        self.0.copy_within(..code.min(RECENT - 1), 1);
        self.0[0] = shift;
    }
}

/// Writes the columns of a frame.
#[derive(Default)]
pub(super) struct StepWriter {
    pub(super) columns: Columns,
    recent: Recent,
    /// The remaining bytes of the current chunk.
    rest: usize,
}

impl StepWriter {
    pub(super) fn len_bytes(&self) -> usize {
        self.columns.iter().map(Vec::len).sum()
    }

    pub(super) fn prefix(&mut self, numbers: &[usize]) {
        for (number, before) in numbers.iter().zip([&0].into_iter().chain(numbers)) {
            put_signed(self.column(Column::Prefix), *number as i64 - *before as i64);
        }
    }

    pub(super) fn chunks(&mut self, chunks: Chunks, chunk_bytes: u32) {
        match chunks {
            Chunks::Kept { count, shift } => {
                let code = self.code(shift);
                put_varint(self.column(Column::Chunks), count << 1);
                put_varint(self.column(Column::Chunks), code);
            }
            Chunks::New { len } => {
                self.rest = len;
                put_varint(self.column(Column::Chunks), (chunk_bytes - len as u32) << 1 | 1);
            }
        }
    }

    pub(super) fn step(&mut self, step: Step<'_>) {
        self.rest -= step.len();
        let len = if self.rest == 0 { 0 } else { step.len() as u32 };
        let token = match step {
            Step::Literal(bytes) => {
                self.column(literal_column(bytes.len())).extend_from_slice(bytes);
                len << 2 | LITERAL
            }
            Step::Difference { shift, bytes } => {
                if let code @ 1.. = self.code(shift) {
                    put_varint(self.column(Column::Steps), code << 2 | SEEK);
                }
                self.column(Column::Differences).extend_from_slice(bytes);
                len << 2 | DIFFERENCE
            }
            Step::Copy { shift, .. } => {
                let [low, high, ..] = len.to_le_bytes();
                self.column(Column::LengthsLow).push(low);
                self.column(Column::LengthsHigh).push(high);
                self.code(shift) << 2 | COPY
            }
        };
        put_varint(self.column(Column::Steps), token);
    }

    fn code(&mut self, shift: i64) -> u32 {
        let recent = self.recent.0;
        let code = recent.iter().position(|known| *known == shift).unwrap_or_else(|| {
            let nearest = (0..RECENT).min_by_key(|at| recent[*at].abs_diff(shift)).unwrap_or(0);
            put_signed(self.column(Column::Distances), shift - recent[nearest]);
            RECENT + nearest
        });
        self.recent.move_to_front(code, shift);
        code as u32
    }

    fn column(&mut self, column: Column) -> &mut Vec<u8> {
        &mut self.columns[column as usize]
    }
}

/// Reads the columns of a frame. `None` means that they are malformed.
pub(super) struct StepReader<'a> {
    columns: [Reader<'a>; COLUMNS],
    recent: Recent,
}

impl<'a> StepReader<'a> {
    pub(super) fn new(columns: &'a Columns) -> Self {
        Self { columns: columns.each_ref().map(|bytes| Reader(bytes)), recent: Recent::default() }
    }

    pub(super) fn prefix(&mut self, chunks_max: usize) -> Option<Vec<usize>> {
        let (column, mut numbers, mut number) = (self.column(Column::Prefix), Vec::new(), 0i64);
        while !column.is_empty() && numbers.len() < chunks_max {
            number = number.checked_add(column.signed()?)?;
            numbers.push(usize::try_from(number).ok()?);
        }
        column.is_empty().then_some(numbers)
    }

    /// At least one chunk, and at most `rest`.
    pub(super) fn chunks(&mut self, rest: u32, chunk_bytes: u32) -> Option<Chunks> {
        let token = self.column(Column::Chunks).varint()?;
        let value = token >> 1;
        if token & 1 == 1 {
            return (value < chunk_bytes)
                .then(|| Chunks::New { len: (chunk_bytes - value) as usize });
        }
        let code = self.column(Column::Chunks).varint()?;
        (1..=rest)
            .contains(&value)
            .then_some(Chunks::Kept { count: value, shift: self.shift(code)? })
    }

    /// A step of at most `rest` bytes.
    pub(super) fn step(&mut self, rest: usize) -> Option<Step<'a>> {
        let length = |len: u32| match len as usize {
            0 => Some(rest),
            len => (len < rest).then_some(len),
        };
        let mut token = self.column(Column::Steps).varint()?;
        if token & 3 == SEEK {
            self.shift(token >> 2)?;
            token = self.column(Column::Steps).varint()?;
        }
        match (token & 3, token >> 2) {
            (LITERAL, len) => {
                let len = length(len)?;
                self.column(literal_column(len)).bytes(len).map(Step::Literal)
            }
            (DIFFERENCE, len) => {
                let bytes = self.column(Column::Differences).bytes(length(len)?)?;
                Some(Step::Difference { shift: self.recent.0[0], bytes })
            }
            (COPY, code) => {
                let low = self.column(Column::LengthsLow).byte()?;
                let len = u16::from_le_bytes([low, self.column(Column::LengthsHigh).byte()?]);
                Some(Step::Copy { shift: self.shift(code)?, len: length(len.into())? })
            }
            _ => None,
        }
    }

    /// True if the steps have used all bytes.
    pub(super) fn is_done(&self) -> bool {
        self.columns[Column::Chunks as usize..].iter().all(Reader::is_empty)
    }

    fn shift(&mut self, code: u32) -> Option<i64> {
        let (code, recent) = (code as usize, self.recent.0);
        let shift = match code.checked_sub(RECENT) {
            None => recent[code],
            Some(near) => {
                recent.get(near)?.checked_add(self.column(Column::Distances).signed()?)?
            }
        };
        self.recent.move_to_front(code, shift);
        // A source must come before its target.
        (shift < 0).then_some(shift)
    }

    fn column(&mut self, column: Column) -> &mut Reader<'a> {
        &mut self.columns[column as usize]
    }
}

fn literal_column(len: usize) -> Column {
    if len <= SHORT_BYTES_MAX { Column::ShortLiterals } else { Column::Literals }
}

/// Statistics of a delta: where the content of the new state comes from. The list of files counts as content.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct DeltaStats {
    /// Chunks that the receiver has already.
    pub kept_chunks: u32,
    /// All other chunks. The next three fields add up to their size.
    pub new_chunks: u32,
    /// Bytes that are copied from bytes that the receiver has.
    pub copied_bytes: u64,
    /// Bytes that are sent as differences to such bytes.
    pub difference_bytes: u64,
    /// Bytes that are sent as literals, before compression.
    pub literal_bytes: u64,
}

impl DeltaStats {
    pub(super) fn chunks(&self) -> u32 {
        self.kept_chunks + self.new_chunks
    }

    /// Counts a frame of this many chunks.
    pub(super) fn add(&mut self, columns: &Columns, chunks: u32, chunk_bytes: u32) -> Option<()> {
        let (mut reader, end) = (StepReader::new(columns), self.chunks() + chunks);
        while self.chunks() < end {
            match reader.chunks(end - self.chunks(), chunk_bytes)? {
                Chunks::Kept { count, .. } => self.kept_chunks += count,
                Chunks::New { len: mut rest } => {
                    while rest > 0 {
                        let step = reader.step(rest)?;
                        let sum = match step {
                            Step::Literal(_) => &mut self.literal_bytes,
                            Step::Difference { .. } => &mut self.difference_bytes,
                            Step::Copy { .. } => &mut self.copied_bytes,
                        };
                        *sum += step.len() as u64;
                        rest -= step.len();
                    }
                    self.new_chunks += 1;
                }
            }
        }
        reader.is_done().then_some(())
    }
}
