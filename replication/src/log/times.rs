//! Finds a second in a log. The file server writes the time before the first change of each second.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::record::Record;
use super::segment::Segment;
use super::{Change, LogError, Position};
use crate::manifest::CkptId;
use crate::vfs::OsVfs;

/// The start of a segment, as far as it can be replayed and has times. All times are unix seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Outline {
    /// The times of its first and its last change.
    pub times: Option<(u64, u64)>,
    /// The length of its records.
    pub bytes: u64,
    /// The segment that continues it.
    pub next: Option<CkptId>,
    /// The time that has ended the search.
    pub refused: Option<u64>,
}

/// Reads the segment `id` as long as `accepts` its times. It also ends at damage, at a write without its bytes, and at a
/// change without a time, which is from an earlier release.
///
/// # Errors
/// The disk returns an error, or the format is unknown.
pub fn outline(
    folder: &Path,
    id: CkptId,
    mut accepts: impl FnMut(u64) -> bool,
) -> Result<Outline, LogError> {
    let mut outline = Outline::default();
    let Some(mut segment) = Segment::open(&OsVfs::at(folder), id)? else { return Ok(outline) };

    let found = segment.scan_while(0, u64::MAX, |_, record| {
        Ok::<_, LogError>(match record {
            Record::Time(unix) if accepts(unix) => {
                outline.times = Some((outline.times.map_or(unix, |(first, _)| first), unix));
                true
            }
            Record::Time(unix) => {
                outline.refused = Some(unix);
                false
            }
            Record::Change(Change::Omitted { .. }) => false,
            Record::Change(_) => outline.times.is_some(),
            Record::Begin | Record::Next(_) => true,
        })
    })?;
    Ok(Outline { bytes: found.offset, next: found.next, ..outline })
}

/// Where the search for a second has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Found {
    /// A replay up to here has no change of that second or of a later one.
    pub end: Position,
    /// The time of the last change before `end`.
    pub before: Option<u64>,
    /// The time of the change at `end`. None: the log ends there.
    pub after: Option<u64>,
}

/// Follows the log from the state `from` to the first change that was not made before the second `unix`.
///
/// # Errors
/// As for [`outline`].
pub fn find(folder: &Path, mut from: CkptId, unix: u64) -> Result<Found, LogError> {
    let mut before = None;
    loop {
        let Outline { times, bytes, next, refused } = outline(folder, from, |time| time < unix)?;
        before = times.map(|(_, last)| last).or(before);
        match next {
            Some(id) => from = id,
            None => {
                // Without a change, the position is that of the state itself.
                let offset = if times.is_some() { bytes } else { 0 };
                return Ok(Found { end: Position { state: from, offset }, before, after: refused });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{Touched, Writer, for_each_change_before};

    const fn state(seq: u64) -> CkptId {
        CkptId { epoch: 1, seq }
    }

    fn write(writer: &mut Writer, unix: u64) {
        writer.set_time(unix);
        writer.append(&Change::Write {
            path: b"a",
            inode: 7,
            offset: unix,
            bytes: b"x",
            mtime_ns: 0,
        });
    }

    /// The seconds of the writes that a restore to `unix` gets, and the time of the next write.
    fn restored(folder: &Path, unix: u64) -> (Vec<u64>, Option<u64>) {
        let (found, mut seconds) = (find(folder, state(1), unix).unwrap(), Vec::new());
        let note = |_, change: Change<'_>| {
            let Change::Write { offset, .. } = change else { panic!("{change:?}") };
            seconds.push(offset);
            Ok::<_, LogError>(())
        };
        let read = for_each_change_before(&OsVfs::at(folder), state(1), Some(found.end), note);
        assert_eq!(read.unwrap().end, found.end);
        assert_eq!(found.before, seconds.last().copied());
        (seconds, found.after)
    }

    #[test]
    fn a_second_has_all_earlier_changes_and_none_after_a_write_without_its_bytes() {
        let folder = hedgerow_testkit::temp_dir();
        let mut writer = Writer::new(folder.path()).unwrap();
        writer.cut(state(1));
        [10, 10, 11].into_iter().for_each(|unix| write(&mut writer, unix));
        writer.cut(state(2));
        write(&mut writer, 20);
        writer.omit_bytes();
        write(&mut writer, 20);
        writer.cut(state(3));
        write(&mut writer, 30);
        let end = writer.flush().unwrap();

        assert_eq!(restored(folder.path(), 10), (vec![], Some(10)));
        assert_eq!(restored(folder.path(), 11), (vec![10, 10], Some(11)));
        assert_eq!(restored(folder.path(), 15), (vec![10, 10, 11], Some(20)));
        assert_eq!(restored(folder.path(), 99), (vec![10, 10, 11, 20], None));

        let touched = Touched::between(folder.path(), Position::of(state(1)), end).unwrap();
        assert_eq!(Vec::from_iter(touched.inodes()), [7], "a time is no file");
    }

    #[test]
    fn a_clock_that_goes_back_does_not_reorder_changes() {
        let folder = hedgerow_testkit::temp_dir();
        let mut writer = Writer::new(folder.path()).unwrap();
        writer.cut(state(1));
        [50, 60, 5, 70].into_iter().for_each(|unix| write(&mut writer, unix));
        writer.flush().unwrap();

        assert_eq!(restored(folder.path(), 55).0, [50]);
        assert_eq!(restored(folder.path(), 65).0, [50, 60, 5]);
    }

    #[test]
    fn a_log_without_times_has_no_seconds() {
        let folder = hedgerow_testkit::temp_dir();
        let mut writer = Writer::new(folder.path()).unwrap();
        writer.cut(state(1));
        writer.append(&Change::Remove { path: b"a" });
        writer.cut(state(2));
        assert_eq!(find(folder.path(), state(1), 99).unwrap().end, Position::of(state(1)));
    }
}
