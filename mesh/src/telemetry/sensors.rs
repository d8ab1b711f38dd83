//! The sensors and counters of the board, from `/proc` and `/sys`.

#[cfg(test)]
mod tests;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use rustix::fs::statvfs;

use super::{Readings, TOO_EARLY};
use crate::board::facts::bytes_in;
use crate::board::health::device::Device;

/// A value, or why there is none.
type Sensed<T> = Result<T, &'static str>;

/// Reads all sensors, and keeps the counters from which rates follow.
pub(crate) struct Sensors {
    /// The folder that holds `proc` and `sys`.
    root: PathBuf,
    home: PathBuf,
    before: Option<Counters>,
}

struct Counters {
    at: Instant,
    /// The busy ticks of all cores, and all their ticks.
    cpu: Sensed<[u64; 2]>,
    /// Bytes in and out.
    network: Sensed<[u64; 2]>,
    written_bytes: Sensed<u64>,
    /// For each package of the processor: microjoules, and the value at which the counter wraps.
    energy: Sensed<Vec<[u64; 2]>>,
}

impl Sensors {
    /// The sensors below `root`, and the disk of the data folder `home`.
    pub(crate) fn new(root: PathBuf, home: &Path) -> Self {
        Self { root, home: home.to_owned(), before: None }
    }

    /// Each metric of the board. Rates are those since the last call. Blocks.
    pub(crate) fn read(&mut self, at: Instant) -> Readings {
        let (stat, memory) = (self.text("proc/stat"), self.text("proc/meminfo"));
        let (total, free) = (bytes_in(&memory, "MemTotal"), bytes_in(&memory, "MemAvailable"));
        let used = total.zip(free).map(|(total, free)| total.saturating_sub(free));
        let cores = stat.lines().filter(|it| it.starts_with("cpu") && !it.starts_with("cpu "));
        let cores = Some(cores.count() as f64).filter(|cores| *cores > 0.0);
        let now = Counters {
            at,
            cpu: ticks(&stat).ok_or(NO_PROC),
            network: self.network(),
            written_bytes: self.written_bytes(),
            energy: self.energy(),
        };
        let (before, disk) = (self.before.take(), self.disk());
        let before = before.as_ref();
        let mut all = Readings::default();
        all.put("cpu", now.cpu_since(before));
        all.put("cores", cores.ok_or(NO_PROC));
        all.put("frequency", self.frequency());
        all.put("memory", used.map(|it| it as f64).ok_or(NO_PROC));
        all.put("memory_total", total.map(|it| it as f64).ok_or(NO_PROC));
        all.put("disk", disk.map(|[used, _]| used));
        all.put("disk_total", disk.map(|[_, total]| total));
        all.put("network_in", now.rate(before, |it| Ok(it.network?[0])));
        all.put("network_out", now.rate(before, |it| Ok(it.network?[1])));
        all.put("temperature", self.temperature());
        all.put("throttled", self.throttled());
        all.put("power", self.power().map_or_else(|| now.watts_since(before), Ok));
        all.put("disk_write", now.rate(before, |it| it.written_bytes));
        all.put("disk_written", now.written_bytes.map(|it| it as f64));
        self.before = Some(now);
        all
    }

    /// The used bytes, and those with the free ones. The reserve of root counts for neither, as in the percentage of `df`.
    fn disk(&self) -> Sensed<[f64; 2]> {
        let disk = statvfs(&self.home).ok().filter(|it| it.f_blocks > 0);
        let disk = disk.ok_or("the file system of the data folder does not report its size")?;
        let used = disk.f_blocks.saturating_sub(disk.f_bfree);
        Ok([used, used + disk.f_bavail].map(|blocks| blocks as f64 * disk.f_frsize as f64))
    }

    fn frequency(&self) -> Sensed<f64> {
        let policies = entries(&self.root.join("sys/devices/system/cpu/cpufreq"), "policy");
        let kilohertz = policies.iter().filter_map(|it| number(&it.join("scaling_cur_freq"))).max();
        kilohertz.map(|it| it as f64 * 1e3).ok_or("the kernel has no cpufreq driver for this board")
    }

    /// Bridges, tunnels and the veth interfaces of containers would count the same bytes again. They count only if there is
    /// no physical network interface.
    fn network(&self) -> Sensed<[u64; 2]> {
        let text = self.text("proc/net/dev");
        let all = text.lines().filter_map(|line| {
            let (name, fields) = line.trim_start().split_once(':').filter(|it| it.0 != "lo")?;
            let mut fields = fields.split_whitespace().map(|it| it.parse::<u64>().ok());
            let is_card = self.root.join("sys/class/net").join(name).join("device").exists();
            Some((is_card, [fields.next()??, fields.nth(7)??]))
        });
        let all: Vec<_> = all.collect();
        let has_card = all.iter().any(|(is_card, _)| *is_card);
        let counted = all.into_iter().filter(|(is_card, _)| *is_card == has_card).map(|it| it.1);
        let sum = counted.reduce(|a, b| [a[0].wrapping_add(b[0]), a[1].wrapping_add(b[1])]);
        sum.ok_or("the board has no network interface")
    }

    /// The hottest sensor of the processor, or else the hottest thermal zone.
    fn temperature(&self) -> Sensed<f64> {
        let is_processor = |name: &str| PROCESSORS.iter().any(|it| name.contains(it));
        let zones = entries(&self.root.join("sys/class/thermal"), "thermal_zone");
        let of_processor = zones.iter().filter(|it| is_processor(&word(&it.join("type"))));
        let monitors = || self.monitors(is_processor).into_iter().map(|it| it.join("temp1_input"));
        hottest(of_processor.map(|it| it.join("temp")))
            .or_else(|| hottest(monitors()))
            .or_else(|| hottest(zones.iter().map(|it| it.join("temp"))))
            .ok_or("the board has no temperature sensor")
    }

    fn throttled(&self) -> Sensed<f64> {
        let chips = entries(&self.root.join("sys/devices/platform"), "soc");
        let mut firmware = chips.iter().flat_map(|chip| entries(chip, "soc"));
        let flags = firmware.find_map(|it| {
            u64::from_str_radix(word(&it.join("get_throttled")).trim_start_matches("0x"), 16).ok()
        });
        // Kernels without that file report only a low voltage.
        let alarm = || number(&self.monitors(|it| it == "rpi_volt").pop()?.join("in0_lcrit_alarm"));
        match flags.ok_or_else(alarm) {
            Ok(flags) => Ok(f64::from(u8::from(flags & THROTTLED_NOW != 0))),
            Err(Some(0)) => Err("the voltage is good, and this kernel does not report overheating"),
            Err(Some(_)) => Ok(1.0),
            Err(None) => Err("only a Raspberry Pi reports when it is throttled"),
        }
    }

    /// A meter in the supply, such as the INA219. The meter of a graphics card does not measure the power of the board.
    fn power(&self) -> Option<f64> {
        let meters = self.monitors(|name| name.starts_with("ina") || name == "power_meter");
        let files =
            meters.iter().flat_map(|it| [it.join("power1_input"), it.join("power1_average")]);
        files.filter_map(|it| number(&it)).max().map(|microwatts| microwatts as f64 / 1e6)
    }

    /// The counters of RAPL.
    fn energy(&self) -> Sensed<Vec<[u64; 2]>> {
        let mut zones = entries(&self.root.join("sys/class/powercap"), "intel-rapl:");
        zones.retain(|it| word(&it.join("name")).starts_with("package"));
        if zones.is_empty() {
            return Err("the board has no power sensor");
        }
        let read = |it: &PathBuf| {
            Some([number(&it.join("energy_uj"))?, number(&it.join("max_energy_range_uj"))?])
        };
        zones.iter().map(read).collect::<Option<_>>().ok_or("only root may read the power sensor")
    }

    /// The bytes written to the whole device that holds the data folder, since all its partitions wear it out.
    fn written_bytes(&self) -> Sensed<u64> {
        let read = || Device::of(&self.root, &self.home)?.statistics().get(6).copied();
        let sectors = read().ok_or("the data folder is not on a block device")?;
        Ok(sectors.saturating_mul(SECTOR_BYTES))
    }

    /// The devices of hwmon with such a name. Others are left alone: reading the sensor of a disk would wake it up.
    fn monitors(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
        let mut all = entries(&self.root.join("sys/class/hwmon"), "hwmon");
        all.retain(|it| is_wanted(&word(&it.join("name"))));
        all
    }

    fn text(&self, file: &str) -> String {
        word(&self.root.join(file))
    }
}

impl Counters {
    fn cpu_since(&self, before: Option<&Self>) -> Sensed<f64> {
        let ([busy, all], [was_busy, was_all]) = (self.cpu?, before.ok_or(TOO_EARLY)?.cpu?);
        let ticks = all.checked_sub(was_all).filter(|ticks| *ticks > 0).ok_or(TOO_EARLY)?;
        Ok((busy.saturating_sub(was_busy) as f64 / ticks as f64).min(1.0))
    }

    fn rate(&self, before: Option<&Self>, count: impl Fn(&Self) -> Sensed<u64>) -> Sensed<f64> {
        let (now, before) = (count(self)?, before.ok_or(TOO_EARLY)?);
        let grown = count(before).ok().and_then(|before| now.checked_sub(before));
        Ok(grown.ok_or(TOO_EARLY)? as f64 / self.seconds_since(before)?)
    }

    fn watts_since(&self, before: Option<&Self>) -> Sensed<f64> {
        let (now, before) = (self.energy.as_ref().map_err(|why| *why)?, before.ok_or(TOO_EARLY)?);
        let pairs = now.iter().zip(before.energy.as_ref().map_err(|_| TOO_EARLY)?);
        let used = pairs.map(|([now, range], [was, _])| {
            now.checked_sub(*was).unwrap_or_else(|| range.saturating_sub(*was) + now) as f64
        });
        Ok(used.sum::<f64>() / 1e6 / self.seconds_since(before)?)
    }

    fn seconds_since(&self, before: &Self) -> Sensed<f64> {
        Some((self.at - before.at).as_secs_f64()).filter(|it| *it > 0.0).ok_or(TOO_EARLY)
    }
}

/// The time of guests is part of `user`, so only eight fields count. A core that waits for a disk is free.
fn ticks(stat: &str) -> Option<[u64; 2]> {
    let fields = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().take(8);
    let fields: Vec<u64> = fields.map(|it| it.parse().ok()).collect::<Option<_>>()?;
    let all: u64 = fields.iter().sum();
    Some([all - fields.get(3)? - fields.get(4)?, all])
}

/// A sensor that is not wired shows 0 or an absurd value.
fn hottest(files: impl Iterator<Item = PathBuf>) -> Option<f64> {
    let millidegrees = files.filter_map(|file| word(&file).parse::<i32>().ok());
    let real = millidegrees.filter(|it| *it != 0 && (-60_000..=150_000).contains(it));
    real.max().map(|it| f64::from(it) / 1e3)
}

/// The entries of a folder whose names begin like this, sorted.
fn entries(folder: &Path, prefix: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(folder).into_iter().flatten().flatten();
    let wanted = all.filter(|it| it.file_name().to_string_lossy().starts_with(prefix));
    let mut wanted: Vec<PathBuf> = wanted.map(|it| it.path()).collect();
    wanted.sort();
    wanted
}

/// The trimmed text of a file. Empty if it cannot be read.
fn word(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_default().trim().to_owned()
}

fn number(file: &Path) -> Option<u64> {
    word(file).parse().ok()
}

const NO_PROC: &str = "/proc does not report it";
/// Parts of the names of thermal zones and monitors that belong to the processor.
const PROCESSORS: [&str; 6] = ["cpu", "CPU", "soc", "x86_pkg", "coretemp", "k10temp"];
/// Low voltage, a capped frequency, throttling, and the soft limit of temperature. Higher bits record past events.
const THROTTLED_NOW: u64 = 0xf;
/// The kernel counts in this unit, whatever the device has.
const SECTOR_BYTES: u64 = 512;
