//! The service's output: bounded, rotated, with the time of day and the stream before each line.
//!
//! `2026-11-21T23:16:38.123Z out listening on 8080`. A line longer than [`LINE_BYTES_MAX`] is cut; its
//! further pieces begin with `out+`. A log has at most [`FILES_MAX`] files of at most [`FILE_BYTES_MAX`]. If
//! a file cannot be written, lines are lost and counted, but neither the service nor the shim stops.
//!
//! In a service with several containers, each line begins with the name of its container: `db | ready`. Each container has a log
//! of its own, so that a noisy one does not push out the lines of a quiet one.
//!
//! The shim owns the pipes, so that the service can still write when the agent dies.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use rustix::time::{ClockId, clock_gettime};

use super::instance::Files;

/// Longest piece of a line.
pub const LINE_BYTES_MAX: usize = 4 * 1024;
/// Longest file.
pub const FILE_BYTES_MAX: u64 = 4 << 20;
/// The number of files of one log: the current file and the rotated ones.
pub const FILES_MAX: u32 = 4;
/// The separator between the name of a container and its line.
pub const LABEL_END: &str = " | ";

/// Which of the two streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stream {
    Out,
    Err,
}

/// The logs of an instance, and the two unfinished lines.
#[derive(Debug)]
pub(crate) struct Logs {
    /// The first log gets the lines without a container name.
    logs: Vec<Log>,
    /// The index in `logs` of each container.
    labels: BTreeMap<Vec<u8>, usize>,
    unfinished: [Unfinished; 2],
}

#[derive(Debug, Default)]
struct Unfinished {
    bytes: Vec<u8>,
    /// The index of the log that got the first piece of this line.
    continues: Option<usize>,
}

/// One file that is rotated.
#[derive(Debug, Default)]
struct Log {
    path: PathBuf,
    file: Option<File>,
    bytes: u64,
    unwritten: Vec<u8>,
    unwritten_lines: u64,
    lines_lost: u64,
}

impl Logs {
    /// Opens the logs in a folder, and appends to existing files. The logs of other containers than these are removed.
    pub(crate) fn open(folder: &Path, containers: &[String]) -> Self {
        for former in containers_in(folder).iter().filter(|it| !containers.contains(it)) {
            let path = path_of(folder, Some(former));
            (0..FILES_MAX).for_each(|age| drop(fs::remove_file(older(&path, age))));
        }
        let names = [None].into_iter().chain(containers.iter().map(|it| Some(&**it)));
        Self {
            logs: names.map(|name| Log::open(path_of(folder, name))).collect(),
            labels: containers.iter().map(|it| it.clone().into_bytes()).zip(1..).collect(),
            unfinished: Default::default(),
        }
    }

    /// Takes the bytes that were read from one stream.
    pub(crate) fn take(&mut self, stream: Stream, bytes: &[u8]) {
        let mut line = std::mem::take(&mut self.unfinished[stream as usize]);
        for byte in bytes {
            if *byte == b'\n' {
                self.push(stream, &mut line);
                line.continues = None;
                continue;
            }
            if line.bytes.len() == LINE_BYTES_MAX {
                self.push(stream, &mut line);
            }
            line.bytes.push(*byte);
        }
        self.unfinished[stream as usize] = line;
        self.logs.iter_mut().for_each(Log::write);
    }

    /// Writes the unfinished lines.
    pub(crate) fn finish(&mut self) {
        for stream in [Stream::Out, Stream::Err] {
            if !self.unfinished[stream as usize].bytes.is_empty() {
                self.take(stream, b"\n");
            }
        }
    }

    pub(crate) fn lines_lost(&self) -> u64 {
        self.logs.iter().map(|log| log.lines_lost).sum()
    }

    /// Moves a piece of a line to its log.
    fn push(&mut self, stream: Stream, line: &mut Unfinished) {
        let name = match (stream, line.continues.is_some()) {
            (Stream::Out, false) => " out ",
            (Stream::Out, true) => " out+ ",
            (Stream::Err, false) => " err ",
            (Stream::Err, true) => " err+ ",
        };
        let index = *line.continues.get_or_insert_with(|| self.index_of(&line.bytes));
        let log = &mut self.logs[index];
        log.unwritten.extend_from_slice(utc(unix_ms()).as_bytes());
        log.unwritten.extend_from_slice(name.as_bytes());
        log.unwritten.append(&mut line.bytes);
        log.unwritten.push(b'\n');
        log.unwritten_lines += 1;
        if log.unwritten.len() >= BATCH_BYTES {
            log.write();
        }
    }

    fn index_of(&self, line: &[u8]) -> usize {
        let (label, rest) = line.split_at(line.iter().position(|it| *it == b' ').unwrap_or(0));
        let index = self.labels.get(label).filter(|_| rest.starts_with(LABEL_END.as_bytes()));
        index.copied().unwrap_or(0)
    }
}

impl Log {
    fn open(path: PathBuf) -> Self {
        let mut log = Self { path, ..Self::default() };
        log.reopen();
        log
    }

    fn write(&mut self) {
        let (text, lines) =
            (std::mem::take(&mut self.unwritten), std::mem::take(&mut self.unwritten_lines));
        if lines == 0 {
            return;
        }
        if self.file.is_none() {
            self.reopen();
        }
        let bytes = text.len() as u64;
        if self.bytes + bytes > FILE_BYTES_MAX {
            self.rotate();
        }
        let written = match &mut self.file {
            Some(file) => file.write_all(&text),
            None => Err(io::ErrorKind::NotFound.into()),
        };
        match written {
            Ok(()) => self.bytes += bytes,
            Err(_) => self.lines_lost += lines,
        }
    }

    fn rotate(&mut self) {
        for age in (0..FILES_MAX - 1).rev() {
            let _ = fs::rename(older(&self.path, age), older(&self.path, age + 1));
        }
        self.reopen();
    }

    fn reopen(&mut self) {
        self.file = OpenOptions::new().append(true).create(true).open(&self.path).ok();
        self.bytes =
            self.file.as_ref().and_then(|file| file.metadata().ok()).map_or(0, |it| it.len());
    }
}

/// The newest file of a container's log, or of the log with all other lines.
pub fn path_of(folder: &Path, container: Option<&str>) -> PathBuf {
    folder.join(container.map_or(Files::LOG.to_owned(), |name| format!("container.{name}.log")))
}

/// The file that was the newest one this many rotations ago.
pub fn older(newest: &Path, age: u32) -> PathBuf {
    let mut path = newest.as_os_str().to_owned();
    if age > 0 {
        path.push(format!(".{age}"));
    }
    path.into()
}

/// The containers that have a log in this folder, sorted.
pub fn containers_in(folder: &Path) -> Vec<String> {
    let name = |file: fs::DirEntry| {
        let file = file.file_name();
        let rest = file.to_str()?.strip_prefix("container.")?;
        // The newest file is missing for a moment during a rotation.
        Some(rest.strip_suffix(".log").or(rest.strip_suffix(".log.1"))?.to_owned())
    };
    let mut all: Vec<_> =
        fs::read_dir(folder).into_iter().flatten().flatten().filter_map(name).collect();
    all.sort();
    all.dedup();
    all
}

/// Milliseconds since 1970. The clock may be wrong on a board without a battery.
pub fn unix_ms() -> u64 {
    let now = clock_gettime(ClockId::Realtime);
    let secs = u64::try_from(now.tv_sec).unwrap_or(0);
    let ms = u64::try_from(now.tv_nsec / 1_000_000).unwrap_or(0);
    secs.saturating_mul(1_000).saturating_add(ms)
}

/// `2026-11-21T23:16:38.123Z`.
pub fn utc(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    format!("{:.3}", time.unwrap_or(Timestamp::MAX))
}

/// Lines are written together up to about this size, so a lot of output costs few system calls.
const BATCH_BYTES: usize = 16 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_day_reads_right() {
        assert_eq!(utc(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(utc(951_782_400_000), "2000-02-29T00:00:00.000Z");
        assert_eq!(utc(1_795_302_998_123), "2026-11-21T23:16:38.123Z");
    }

    #[test]
    fn lines_of_the_two_streams_do_not_mix_and_long_ones_are_cut() {
        let dir = hedgerow_testkit::temp_dir();
        let mut logs = Logs::open(dir.path(), &[]);
        logs.take(Stream::Out, b"one ");
        logs.take(Stream::Err, b"bad\n");
        logs.take(Stream::Out, b"line\n");
        logs.take(Stream::Out, &[b'x'; LINE_BYTES_MAX + 1]);
        logs.finish();
        let text = fs::read_to_string(path_of(dir.path(), None)).unwrap();
        let lines: Vec<&str> = text.lines().map(|line| &line[25..]).collect();
        assert_eq!(lines[..2], ["err bad", "out one line"]);
        assert_eq!(lines[2].len(), 4 + LINE_BYTES_MAX);
        assert_eq!(lines[3], "out+ x");
    }

    #[test]
    fn a_flood_stays_within_the_files() {
        let dir = hedgerow_testkit::temp_dir();
        let mut logs = Logs::open(dir.path(), &[]);
        for _ in 0..500 {
            logs.take(Stream::Out, "\n".repeat(1_000).as_bytes());
            logs.take(Stream::Err, &[b'y'; 10_000]);
        }
        let sizes: Vec<u64> =
            fs::read_dir(&dir).unwrap().map(|it| it.unwrap().metadata().unwrap().len()).collect();
        assert_eq!(sizes.len(), FILES_MAX as usize);
        assert!(sizes.iter().all(|size| *size <= FILE_BYTES_MAX), "{sizes:?}");
        assert_eq!(logs.lines_lost(), 0);
    }

    #[test]
    fn a_noisy_container_leaves_the_log_of_a_quiet_one_alone() {
        let dir = hedgerow_testkit::temp_dir();
        let mut logs = Logs::open(dir.path(), &["db".to_owned(), "web".to_owned()]);
        logs.take(Stream::Err, b"db | ready\nother | line\n");
        let long = format!("web | {}\n", "db | ".repeat(2_000));
        (0..200).for_each(|_| logs.take(Stream::Out, long.as_bytes()));
        let text = |name| fs::read_to_string(path_of(dir.path(), name)).unwrap().split_off(25);
        assert_eq!(text(Some("db")), "err db | ready\n");
        assert_eq!(text(None), "err other | line\n");
        Logs::open(dir.path(), &["db".to_owned()]);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 2, "web has left the service");
    }

    #[test]
    fn a_file_that_cannot_be_written_costs_lines_only() {
        let dir = hedgerow_testkit::temp_dir();
        let folder = dir.path().join("late");
        let mut logs = Logs::open(&folder, &[]);
        logs.take(Stream::Out, b"a\nb\n");
        assert_eq!(logs.lines_lost(), 2);
        fs::create_dir(&folder).unwrap();
        logs.take(Stream::Out, b"c\n");
        assert!(fs::read_to_string(path_of(&folder, None)).unwrap().ends_with(" out c\n"));
    }
}
