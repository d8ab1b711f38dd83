use std::time::Duration;

use super::*;

/// A fake `/proc` and `/sys`. The data folder is its top.
struct Board(tempfile::TempDir);

impl Board {
    fn with(files: &[(&str, &str)]) -> Self {
        let board = Self(hedgerow_testkit::temp_dir());
        board.write(files);
        board
    }

    fn write(&self, files: &[(&str, &str)]) {
        for (path, text) in files {
            let path = self.0.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
    }

    /// The readings if these files change within two seconds.
    fn after(&self, changes: &[(&str, &str)]) -> Readings {
        let (mut sensors, at) = (Sensors::new(self.0.path().into(), self.0.path()), Instant::now());
        sensors.read(at);
        self.write(changes);
        sensors.read(at + Duration::from_secs(2))
    }
}

#[test]
fn a_raspberry_pi_reports_all_metrics() {
    let cards = |bytes: u64| {
        ["lo", "eth0", "docker0"]
            .map(|it| format!(" {it}: {bytes} 0 0 0 0 0 0 0 {} 0\n", bytes * 2))
            .concat()
    };
    let board = Board::with(&[
        ("proc/stat", "cpu  10 0 10 70 10 0 0 0 5 0\ncpu0 1\ncpu1 1\nintr 1"),
        ("proc/meminfo", "MemTotal: 1000 kB\nMemAvailable: 600 kB"),
        ("proc/net/dev", &cards(1000)),
        ("proc/self/mounts", "/dev/mmcblk0p2 / btrfs rw 0 0"),
        ("sys/class/net/eth0/device/id", ""),
        ("sys/block/mmcblk0/stat", "1 0 8 0 1 0 100 0"),
        ("sys/block/mmcblk0/mmcblk0p2/partition", "2"),
        ("sys/class/block/.keep", ""),
        ("sys/devices/system/cpu/cpufreq/policy0/scaling_cur_freq", "1500000"),
        ("sys/devices/platform/soc/soc:firmware/get_throttled", "50005"),
        ("sys/class/thermal/thermal_zone0/type", "cpu-thermal"),
        ("sys/class/thermal/thermal_zone0/temp", "61500"),
        ("sys/class/thermal/thermal_zone1/type", "battery"),
        ("sys/class/thermal/thermal_zone1/temp", "90000"),
        ("sys/class/hwmon/hwmon2/name", "ina219"),
        ("sys/class/hwmon/hwmon2/power1_input", "3250000"),
    ]);
    let link = board.0.path().join("sys/class/block/mmcblk0p2");
    std::os::unix::fs::symlink("../../block/mmcblk0/mmcblk0p2", link).unwrap();
    let all = board.after(&[
        ("proc/stat", "cpu  30 0 15 135 20 0 0 0 9 0\ncpu0 1\ncpu1 1\nintr 1"),
        ("proc/net/dev", &cards(3000)),
        ("sys/block/mmcblk0/stat", "1 0 8 0 1 0 108 0"),
    ]);
    assert_eq!(all.missing, [].into());
    for (metric, value) in [
        ("cpu", 0.25),
        ("cores", 2.0),
        ("frequency", 1.5e9),
        ("memory", 409_600.0),
        ("network_in", 1000.0),
        ("network_out", 2000.0),
        ("temperature", 61.5),
        ("throttled", 1.0),
        ("power", 3.25),
        ("disk_write", 2048.0),
        ("disk_written", 55_296.0),
    ] {
        assert_eq!(all.values[metric], value, "{metric}");
    }
    let earlier = board.after(&[("sys/devices/platform/soc/soc:firmware/get_throttled", "50000")]);
    assert_eq!(earlier.values["throttled"], 0.0);
}

#[test]
fn a_missing_or_broken_sensor_gives_a_reason_and_no_value() {
    let broken = [("sys/class/thermal/thermal_zone0/temp", "0"), ("proc/stat", "cpu  x")];
    let all = Board::with(&broken).after(&[]);
    assert_eq!(Vec::from_iter(all.values.keys()), ["disk", "disk_total"]);
    assert_eq!(all.missing.len(), 12);
}

#[test]
fn a_counter_of_energy_may_begin_again() {
    let board = Board::with(&[
        ("sys/class/powercap/intel-rapl:0/name", "package-0"),
        ("sys/class/powercap/intel-rapl:0/max_energy_range_uj", "100000000"),
        ("sys/class/powercap/intel-rapl:0/energy_uj", "96000000"),
        ("sys/class/powercap/intel-rapl:0:0/name", "core"),
    ]);
    let all = board.after(&[("sys/class/powercap/intel-rapl:0/energy_uj", "8000000")]);
    assert_eq!(all.values["power"], 6.0);
}
