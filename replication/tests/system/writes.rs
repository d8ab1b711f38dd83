//! Snapshots of a folder that a program changes with random system calls.

use std::fs;
use std::process::Command;
use std::time::Duration;

use hedgerow_replication::CaptureOptions;
use hedgerow_replication::btrfs::{Snapshots, subvolume};
use hedgerow_replication::chunk::MemChunks;
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_testkit::{Rng, Running};
use rustix::process::{Pid, Signal, kill_process};

use crate::common::writes::{STATES, assert_same, freeze, full_capture, now_ns, start};
use crate::common::{capture_options, ckpt};
use crate::disk::Disk;

/// The active and its standby hold states as snapshots, and only what differs is read and written.
#[test]
fn a_snapshot_is_what_the_folder_held_on_both_boards() {
    let Some(disk) = Disk::new() else { return };
    let [mut active, mut standby] = ["a", "b"].map(|board| {
        fs::create_dir(disk.at(board)).unwrap();
        Snapshots::open(&disk.at(board)).unwrap()
    });
    active.begin_empty().unwrap();
    let (mut program, mut rng) = (start(&active.live(), 21), Rng::new(21));
    let (mut chunks, mut last) = (MemChunks::default(), None);
    for seq in 1..=2 * STATES {
        std::thread::sleep(Duration::from_millis(rng.below(30)));
        if program.0.try_wait().unwrap().is_some() {
            program = start(&active.live(), 21 + seq);
            continue;
        }
        subvolume::sync(&active.live()).unwrap();
        freeze(&program.0);
        active.take(ckpt(seq)).unwrap();
        let real = full_capture(&active.live(), seq);
        kill_process(Pid::from_child(&program.0), Signal::CONT).unwrap();

        let options = CaptureOptions { now_ns: now_ns(), ..capture_options(seq) };
        let (state, _) = active.read(&options, last.as_ref(), &mut chunks).unwrap();
        assert_same(&state, &real, &format!("state {seq}"));
        standby.put(last.as_ref(), &state, &chunks, RestoreOptions::default()).unwrap();
        active.keep(&[ckpt(seq)]).unwrap();
        standby.keep(&[ckpt(seq)]).unwrap();
        if rng.below(8) == 0 {
            // The standby takes over.
            program = Running(Command::new("true").spawn().unwrap());
            std::mem::swap(&mut active, &mut standby);
            active.begin_from(ckpt(seq)).unwrap();
            assert_same(
                &full_capture(&active.live(), seq),
                &real,
                &format!("taken over with state {seq}"),
            );
        }
        last = Some(state);
    }
}
