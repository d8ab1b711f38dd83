//! The content of states, as bytes. The content depends only on the `Point`: the run and its number of writes.
//!
//! Each file exercises another part of the delta format. A reader compares every byte: only the exact content of a
//! point is a valid state.
//!
//! | file | between two states of one run | in a delta |
//! |---|---|---|
//! | `counters` | all numbers grow by the same amount | differences |
//! | `log` | old lines go, new lines come, and the others move | copies that the index finds; literals with a prefix |
//! | `program` | nothing changes | a kept chunk |
//! | `writes` | a few bytes change | copies from the same place |

use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::manifest::Manifest;
use hedgerow_replication::path::RelPath;

use crate::service::{Found, Point};

/// The file with the run and the number of writes.
const WRITES: &str = "writes";
/// The file that is the same in every state.
const PROGRAM: &str = "program";
const PROGRAM_BYTES: usize = 96;
/// The number of bytes in `WRITES` after its two numbers. These bytes depend on the run.
const RUN_BYTES: usize = 180;
const COUNTERS: u64 = 12;
const LOG_LINES: u64 = 24;
/// The number of writes for each line of the log.
const WRITES_PER_LINE: u64 = 4;
/// The length of a counter with its key, and of a line of the log.
const RECORD_BYTES: u64 = 16;
/// The length of all files of a state.
pub(super) const STATE_BYTES: u64 =
    (COUNTERS + LOG_LINES) * RECORD_BYTES + (PROGRAM_BYTES + 4 + 8 + RUN_BYTES) as u64;

/// The files of a state, ascending by path.
pub(super) fn files(point: Point) -> [(RelPath, Vec<u8>); 4] {
    [
        (path("counters"), counters(point)),
        (path("log"), log(point)),
        (path(PROGRAM), vec![0x48; PROGRAM_BYTES]),
        (path(WRITES), writes(point)),
    ]
}

/// Finds the point whose content a stored state has.
pub(super) fn read(state: &Manifest, chunks: &dyn ChunkSource) -> Found {
    let mut found = Vec::new();
    for (entry, body) in state.files() {
        let mut bytes = Vec::new();
        for at in body.chunks(state.chunk_bytes) {
            match chunks.read_chunk(&at.id) {
                Ok(chunk) => bytes.extend_from_slice(&chunk),
                Err(error) => return Found::Nothing(error.to_string()),
            }
        }
        found.push((entry.path.clone(), bytes));
    }
    let point = found.last().and_then(|(_, bytes)| point(bytes));
    match point.filter(|point| files(*point).as_slice() == found) {
        Some(point) => Found::State(point),
        None => Found::OtherBytes,
    }
}

fn counters(point: Point) -> Vec<u8> {
    let counter = |number: u64| {
        let key = scramble(number);
        [key.to_le_bytes(), scramble(key).wrapping_add(point.writes).to_le_bytes()]
    };
    (0..COUNTERS).map(counter).collect::<Vec<_>>().concat().concat()
}

fn log(point: Point) -> Vec<u8> {
    let first = point.writes / WRITES_PER_LINE;
    let line = |number: u64| format!("order {:09x}\n", scramble(number) >> 28);
    (first..first + LOG_LINES).map(line).collect::<String>().into_bytes()
}

/// Bits that look random, and differ for each number.
fn scramble(number: u64) -> u64 {
    number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn writes(point: Point) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4 + 8 + RUN_BYTES);
    bytes.extend_from_slice(&point.run.to_le_bytes());
    bytes.extend_from_slice(&point.writes.to_le_bytes());
    let rest =
        (0..RUN_BYTES as u32).map(|at| (point.run.wrapping_mul(0x9e37_79b9) ^ (at * at)) as u8);
    bytes.extend(rest);
    bytes
}

fn point(bytes: &[u8]) -> Option<Point> {
    let (run, rest) = bytes.split_first_chunk()?;
    let (writes, _) = rest.split_first_chunk()?;
    Some(Point { run: u32::from_le_bytes(*run), writes: u64::from_le_bytes(*writes) })
}

fn path(name: &str) -> RelPath {
    RelPath::new(name).expect("a plain name is a path")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_and_a_write_changes_few_bytes() {
        let of = |writes| self::writes(Point { run: 3, writes });
        for writes in 0..300 {
            let (before, after) = (of(writes), of(writes + 1));
            assert!(before.iter().zip(&after).filter(|(a, b)| a != b).count() <= 2, "{writes}");
            assert_eq!(point(&after), Some(Point { run: 3, writes: writes + 1 }));
        }
    }
}
