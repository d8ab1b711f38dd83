//! The time and the memory of long tails. Run it alone, because it reads the peak memory of the process.

use std::fs;
use std::sync::Arc;
use std::time::Instant;

use hedgerow_replication::CkptId;
use hedgerow_replication::log::{Change, Writer};
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_volume::follow::Tail;
use hedgerow_volume::fs::OsFs;
use hedgerow_volume::scan::Scan;
use hedgerow_volume::state::random::Edits;
use hedgerow_volume::volume::Volume;

const FILE_BYTES: usize = 32 << 20;

#[test]
#[ignore = "a measurement"]
fn scattered_writes_to_a_database() {
    measure(32 << 20, 150);
    measure(2 << 30, 1000);
}

fn measure(log_bytes: u64, write_bytes: usize) {
    let (top, id) = (tempfile::tempdir().unwrap(), |seq| CkptId { epoch: 1, seq });
    let [index, live, limbo, log] = ["index", "live", "limbo", "log"].map(|it| top.path().join(it));
    [&index, &live, &limbo].into_iter().try_for_each(fs::create_dir).unwrap();
    fs::write(live.join("db"), vec![1; FILE_BYTES]).unwrap();
    let folder = OsFs::open(&live, &limbo, RestoreOptions::default()).unwrap();
    let mut volume = Volume::open(Arc::new(OsVfs::new(&index).unwrap()), Arc::new(folder)).unwrap();
    volume.rescan(&Scan::default()).unwrap();
    let (mut writer, mut random) = (Writer::new(&log).unwrap(), Edits::new(0));
    for seq in 1..=log_bytes >> 25 {
        writer.cut(id(seq));
        while writer.flushed().unwrap().offset < 1 << 25 {
            let offset = random.below(FILE_BYTES as u64);
            let bytes = &vec![offset as u8; write_bytes];
            writer.append(&Change::Write { path: b"db", inode: 1, offset, bytes, mtime_ns: 0 });
        }
    }
    fs::write("/proc/self/clear_refs", "5").unwrap();
    let began = Instant::now();
    let tail = Tail::read(volume.trees(), volume.head(), &log, id(1), None).unwrap();
    let (read, changes) = (began.elapsed(), tail.replayed().changes);
    tail.into_state(&mut volume).unwrap();
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find(|line| line.starts_with("VmHWM")).unwrap();
    println!("{changes} writes: read after {read:?}, staged after {:?}; {peak}", began.elapsed());
}
