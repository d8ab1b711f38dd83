//! A log with records in memory, beside the same log on the disk.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use hedgerow_replication::log::{Change, Position, Touched, Writer, memory, read, remove_before};
use hedgerow_testkit::Rng;

use super::{pieces, start, write};
use crate::common::{MemoryDir, ckpt};

fn writer_with_memory(log: &Path) -> Writer {
    let mut writer = Writer::new(log).unwrap();
    fs::create_dir(log.join(memory::LINK)).unwrap();
    writer.use_memory(true);
    writer.cut(ckpt(1));
    writer
}

fn records(log: &Path, from: Position, to: Position) -> Vec<u8> {
    pieces(log, from, to, 50_000).into_iter().flat_map(|(_, bytes)| bytes).collect()
}

fn used_bytes(path: &Path) -> u64 {
    fs::metadata(path).unwrap().blocks() * 512
}

#[test]
fn targets_and_captures_read_the_same_as_from_the_disk() {
    for seed in 0..20 {
        let (scratch, mut rng) = (MemoryDir::new(), Rng::new(seed));
        let (mixed, plain) = (scratch.join("mixed"), scratch.join("plain"));
        let mut writers = [writer_with_memory(&mixed), Writer::new(&plain).unwrap()];
        writers[1].cut(ckpt(1));

        let (mut ends, mut released) = (vec![start(1)], start(1));
        for step in 2..60 {
            let (length, name) = (1 + rng.below(9000) as usize, format!("file-{}", rng.below(5)));
            let (bytes, offset) = (rng.bytes(length), rng.below(1 << 22));
            match rng.below(10) {
                0 => writers.iter_mut().for_each(|it| it.cut(ckpt(step))),
                1 => writers[0].use_memory(rng.below(3) > 0),
                2 => {
                    released = released.max(*rng.pick(&ends));
                    memory::release(&mixed, released).unwrap();
                }
                3 => {
                    let removal = Change::Remove { path: name.as_bytes() };
                    writers.iter_mut().for_each(|it| it.append(&removal));
                }
                _ => writers.iter_mut().for_each(|it| it.append(&write(&name, offset, &bytes))),
            }

            let [end, twin] = writers.each_mut().map(|it| it.flush().unwrap());
            assert_eq!(end, twin);
            assert_eq!(fs::metadata(mixed.join(end.state.to_string())).unwrap().len(), end.offset);
            assert!(records(&mixed, released, end) == records(&plain, released, end), "{seed}");
            ends.push(end);

            let (one, other) = (*rng.pick(&ends), *rng.pick(&ends));
            let touched = |log| Touched::between(log, one.min(other), one.max(other)).unwrap();
            assert_eq!(
                format!("{:?}", touched(&mixed)),
                format!("{:?}", touched(&plain)),
                "{seed}"
            );
        }
    }
}

#[test]
fn only_the_records_for_a_target_that_lags_reach_the_disk() {
    let scratch = MemoryDir::new();
    let (log, bytes) = (scratch.join("log"), vec![7; 100_000]);
    let mut writer = writer_with_memory(&log);
    let mut append = || {
        writer.append(&write("db", 0, &bytes));
        writer.flush().unwrap()
    };

    (0..100).for_each(|_| memory::release(&log, append()).unwrap());
    assert_eq!(used_bytes(&log.join("1.1")), 0);
    assert_eq!(read(&log, start(1), append(), 1 << 20).unwrap(), None, "it needs a state");
    assert!(memory::was_used_after(&log, ckpt(1)));

    let lags_from = append();
    let end = (0..100).map(|_| append()).max().unwrap();
    assert!(used_bytes(&memory::path(&log, ckpt(1))) < 5 << 20);
    assert_eq!(records(&log, lags_from, end).len() as u64, end.offset - lags_from.offset);

    remove_before(&log, ckpt(2)).unwrap();
    let names = |folder| fs::read_dir(folder).unwrap().count();
    assert_eq!((names(log.join(memory::LINK)), names(log)), (0, 1));
}

#[test]
fn without_its_summary_anything_may_have_changed() {
    let scratch = MemoryDir::new();
    let log = scratch.join("log");
    let mut writer = writer_with_memory(&log);
    writer.append(&write("db", 0, b"row"));
    let end = writer.flush().unwrap();

    let summary = fs::read(log.join("1.1.summary")).unwrap();
    for place in 0..summary.len() {
        fs::write(log.join("1.1.summary"), &summary[..place]).unwrap();
        assert!(Touched::between(&log, start(1), end).is_none(), "cut at {place}");
    }
}
