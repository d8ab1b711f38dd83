//! The history of a service whose log no other board receives.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use hedgerow_replication::CkptId;
use hedgerow_replication::log::{self, Change, Position, Writer, times};

use crate::queue::StoreWorkers;
use crate::site::recorder::Recorded;

const fn state(seq: u64) -> CkptId {
    CkptId { epoch: 1, seq }
}

fn write(writer: &mut Writer, unix: u64) -> Position {
    let bytes = &[7; 100_000];
    writer.set_time(unix);
    writer.append(&Change::Write { path: b"a", inode: 9, offset: 0, bytes, mtime_ns: 1 });
    writer.flush().unwrap()
}

#[test]
fn the_history_is_compressed_outlasts_its_agent_and_continues_after_a_gap() {
    let top = hedgerow_testkit::temp_dir();
    let stores = StoreWorkers::open(top.path()).unwrap().0;
    let site = stores.of(&crate::tests::shop()).unwrap().site;
    let (segments, history) = (site.log_folder().segments(), site.log_folder().history());
    let mut writer = Writer::new(&segments).unwrap();
    for folder in [&history, &segments.join(log::memory::LINK)] {
        fs::create_dir_all(folder).unwrap();
    }
    writer.use_memory(true);
    writer.cut(state(1));

    assert_eq!(site.record_log(Position::of(state(1))), Recorded::All, "nothing has changed");
    let end = write(&mut writer, 10);
    assert_eq!(site.record_log(end), Recorded::Off);
    site.recorder.set_on(true);
    assert_eq!(site.record_log(end), Recorded::All);
    log::memory::release(&segments, end).unwrap();

    site.recorder.close();
    write(&mut writer, 11);
    writer.cut(state(2));
    assert_eq!(site.record_log(write(&mut writer, 12)), Recorded::All);
    assert_eq!(times::find(&history, state(1), 99).unwrap().before, Some(12));
    let closed = fs::metadata(history.join(state(1).to_string())).unwrap();
    assert!(closed.len() < 100_000 && closed.nlink() == 1, "{closed:?}");

    log::memory::release(&segments, write(&mut writer, 13)).unwrap();
    assert_eq!(site.record_log(write(&mut writer, 14)), Recorded::Gap);
    writer.cut(state(3));
    assert_eq!(site.record_log(write(&mut writer, 15)), Recorded::All);
    let last_after = |base| times::find(&history, state(base), 99).unwrap().before;
    assert_eq!([1, 3].map(last_after), [Some(12), Some(15)]);
}

#[test]
fn a_start_records_the_last_writes_of_the_run_before_it() {
    let top = hedgerow_testkit::temp_dir();
    let stores = StoreWorkers::open(top.path()).unwrap().0;
    let site = stores.of(&crate::tests::shop()).unwrap().site;
    let history = site.log_folder().history();
    let mut writer = Writer::new(&site.log_folder().segments()).unwrap();
    fs::create_dir_all(&history).unwrap();
    site.recorder.set_on(true);
    writer.cut(state(1));
    site.record_log(write(&mut writer, 10));

    writer.cut(state(2));
    write(&mut writer, 11);
    site.finish_recording();
    assert_eq!(times::find(&history, state(1), 99).unwrap().before, Some(11));
}
