//! The disk with the data folder: whether it can be written, how fast, and how much space is left.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use hedgerow::net::faults;
use hedgerow_core::base::promises::Preset;
use rustix::fs::{Mode, OFlags};

use super::{Board, Finding};
use crate::base::folder::unfit;

/// How often a block is written and synced.
const WRITES: usize = 20;
/// The size of such a block, bytes. Records of the journal are smaller.
const BLOCK: usize = 4096;

/// Writes to the data folder, or to the folder in which it would be made.
pub(super) fn folder(board: &Board) -> Vec<Finding> {
    let dir = board.nearest_folder();
    let shown = dir.display();
    let mut times = match write(&dir) {
        Ok(times) => times,
        Err(error) if error.kind() == ErrorKind::Unsupported => {
            return vec![match unfit(&dir) {
                Some(why) => Finding::missing(format!("{why}: choose another folder with --home")),
                None => Finding::ok(format!("the speed of {shown} cannot be measured: {error}")),
            }];
        }
        Err(error) => return vec![Finding::fault(faults::unwritable(&dir, &error))],
    };
    times.sort_unstable();
    let (median, worst) = (times[WRITES / 2], times[WRITES - 1]);
    let speed = format!(
        "a write to {shown} is on the disk after {:.1} ms, at worst after {:.1} ms",
        median.as_secs_f64() * 1e3,
        worst.as_secs_f64() * 1e3
    );
    let preset = board.settings.as_ref().ok().map(|settings| settings.preset);
    let mut found = vec![match preset.filter(|preset| preset.stall_max() < worst) {
        // No preset allows more.
        Some(preset) if preset.lease >= Preset::WAN.lease => Finding::weak(format!(
            "{speed}. That can stop the services of this board: use a better card"
        )),
        Some(preset) => Finding::weak(format!(
            "{speed}. That is longer than the preset `{}` allows ({} ms): choose one with longer leases \
             in hedgerow.toml (`auto`, `wan`), or use a better card",
            preset.name,
            preset.stall_max().as_millis()
        )),
        None => Finding::ok(speed),
    }];
    found.extend(faults::volatile(&dir).map(Finding::fault));
    found.push(match (faults::disk_space(&dir), faults::free(&dir)) {
        (Some(fault), _) => Finding::fault(fault),
        (None, Some(free)) => Finding::ok(format!("{} MiB are free in {shown}", free >> 20)),
        (None, None) => Finding::ok(format!("the free space in {shown} is unknown")),
    });
    found
}

/// Whether services with the write log get their file server here.
pub(super) fn write_log(_: &Board) -> Vec<Finding> {
    vec![Finding::ok(match hedgerow_files::check() {
        Ok(()) => "this board can log the writes of services".to_owned(),
        Err(why) => format!("a service with the write log runs here without it: {why}"),
    })]
}

/// Measures the time to write and sync each block. The file is anonymous, so it needs no cleanup.
fn write(folder: &Path) -> io::Result<Vec<Duration>> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let mut file = File::from(rustix::fs::open(folder, flags, Mode::RUSR | Mode::WUSR)?);
    let block = [7; BLOCK];
    let once = |_| {
        let begun = Instant::now();
        file.write_all(&block)?;
        file.sync_all()?;
        Ok(begun.elapsed())
    };
    (0..WRITES).map(once).collect()
}
