//! `replication/bench/run` calls this program for Hedgerow's part of the benchmark.
//!
//! ```text
//! deltas rounds EFFORT OUT STATE…   a delta to each next state, as a board makes it; prints bytes, CPU seconds and index bytes
//! deltas make OLD NEW DELTA         the same as `hedgerow delta make`; prints the peak memory in bytes
//! deltas apply OLD DELTA OUT        the same as `hedgerow delta apply`; prints the peak memory in bytes
//! ```

use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::Duration;

use hedgerow_replication::chunk::{ChunkSink, ChunkSource, MemChunks};
use hedgerow_replication::delta::files::{self, FileChunks};
use hedgerow_replication::delta::{Delta, Effort, Index};
use hedgerow_replication::restore::{RestoreOptions, restore};
use rustix::time::{ClockId, clock_gettime};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

fn main() -> Outcome {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["rounds", effort, out, first, ref later @ ..] => {
            let effort = Effort::ALL.into_iter().find(|known| known.name() == effort);
            return rounds(effort.ok_or("no such effort")?, out.as_ref(), first, later);
        }
        ["make", old, new, delta] => {
            files::make(old.as_ref(), new.as_ref(), delta.as_ref(), Effort::default())?;
        }
        ["apply", old, delta, out] => files::apply(old.as_ref(), delta.as_ref(), out.as_ref())?,
        _ => return Err("run replication/bench/run, which calls this program".into()),
    }
    let status = fs::read_to_string("/proc/self/status")?;
    let peak = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
    println!("{}", peak.ok_or("no peak memory")?.parse::<u64>()? * 1024);
    Ok(())
}

/// Each round reads and hashes the whole new state, makes the delta, and keeps the index. A receiver that has only the
/// first state applies the deltas, and writes its states to `out/1`, `out/2` and so on.
fn rounds(effort: Effort, out: &Path, first: &str, later: &[&str]) -> Outcome {
    let (mut chunks, mut index) = (FileChunks::default(), Index::default());
    let mut old = chunks.capture(first.as_ref())?;
    Delta::make(&old, Some(&old), &chunks, &mut index, effort)?;
    let mut received = MemChunks::default();
    for (id, _) in old.chunks() {
        received.put(id, &chunks.read_chunk(&id)?)?;
    }
    for (number, folder) in (1..).zip(later) {
        let before = cpu()?;
        let new = chunks.capture(folder.as_ref())?;
        let delta = Delta::make(&new, Some(&old), &chunks, &mut index, effort)?;
        let seconds = (cpu()? - before).as_secs_f64();
        println!("{} {seconds} {}", delta.len_bytes(), index.len_bytes());
        old = delta.apply(Some(&old), &mut received)?;
        let options = RestoreOptions { ignore_owners: true };
        restore(&old, &received, &out.join(format!("{number}")), options)?;
    }
    Ok(())
}

/// User and system time of all threads.
fn cpu() -> Outcome<Duration> {
    Ok(clock_gettime(ClockId::ProcessCPUTime).try_into()?)
}
