//! The facts about this board, read once at the start.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::trust::record::{Board, Class, Fidelity, Name};
use hedgerow_core::wire::{WIRE_VERSION, WIRE_VERSION_MIN};
use hedgerow_sys::mounts::Entry;
use rustix::fs::statfs;

use super::home::Home;

/// Linux's magic number of tmpfs and ramfs: files there do not survive a power cut.
const TMPFS_MAGIC: u64 = 0x0102_1994;
const RAMFS_MAGIC: u64 = 0x8584_58f6;

/// The hardware of a board according to its settings. Missing values are measured.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Hardware {
    /// Its class. None: the class follows from memory and cores.
    pub class: Option<Class>,
    /// Its memory, bytes.
    pub memory_bytes: Option<u64>,
    /// Its cores.
    pub cores: Option<u16>,
}

/// Reads the facts. A fact that cannot be read keeps its default, which is the most conservative value.
pub(crate) fn read(home: &Home, configured: Hardware) -> Board {
    let memory_bytes = configured.memory_bytes.unwrap_or_else(|| memory_bytes("MemTotal"));
    let cores = std::thread::available_parallelism().map_or(1, |n| n.get());
    let cores = configured.cores.unwrap_or(u16::try_from(cores).unwrap_or(u16::MAX));
    Board {
        host: Name::capped(rustix::system::uname().nodename().to_str().unwrap_or_default()),
        macs: macs(),
        arch: Text::capped(std::env::consts::ARCH),
        page_bytes: u32::try_from(rustix::param::page_size()).unwrap_or_default(),
        boot_id: boot_id(home).unwrap_or_default(),
        version: Text::capped(env!("CARGO_PKG_VERSION")),
        wire: (WIRE_VERSION_MIN, WIRE_VERSION),
        memory_bytes,
        cores,
        class: configured.class.unwrap_or_else(|| Class::of(memory_bytes, cores)),
        durable: outlives_power_cut(home.path()),
        runtimes: match home.is_witness() {
            true => Board::witness_runtimes(),
            false => List::capped([
                #[cfg(not(feature = "net"))]
                (Name::capped(Board::NO_RUNTIME), Fidelity::DiskOnly),
                #[cfg(feature = "net")]
                (Name::capped("process"), Fidelity::AppState),
                #[cfg(feature = "containers")]
                (Name::capped("oci"), container_fidelity(home)),
            ]),
        },
    }
}

/// Probes which parts of a container's state this board can copy.
#[cfg(feature = "containers")]
fn container_fidelity(home: &Home) -> Fidelity {
    use hedgerow_containers::memory::probe::{installed, probe};
    match probe(&home.path().join(super::home::RUN)) {
        Ok(()) => return Fidelity::Memory,
        Err(why) if installed("criu").is_some() => tracing::info!("{why}"),
        Err(_) => {}
    }
    Fidelity::DiskOnly
}

/// A line of `/proc/meminfo`, such as `MemTotal`.
pub(crate) fn memory_bytes(name: &str) -> u64 {
    bytes_in(&fs::read_to_string("/proc/meminfo").unwrap_or_default(), name).unwrap_or_default()
}

/// The value of a line such as `MemTotal: 1024 kB` in a file of `/proc`.
pub(crate) fn bytes_in(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let kib = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.map(|kib| kib * 1024)
}

/// The folder is a part of the id, since two copies of it may run on one kernel.
fn boot_id(home: &Home) -> Option<[u8; 16]> {
    let (boot, folder) = (hedgerow_sys::clock::boot_id().ok()?, fs::metadata(home.path()).ok()?);
    let all = format!("{boot} {} {}", folder.dev(), folder.ino());
    blake3::hash(all.as_bytes()).as_bytes().first_chunk().copied()
}

fn macs() -> List<[u8; 6], 4> {
    let mut cards: Vec<[u8; 6]> = fs::read_dir("/sys/class/net")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|card| fs::read_to_string(card.path().join("address")).ok())
        .filter_map(|text| {
            let hex = text.trim().replace(':', "");
            data_encoding::HEXLOWER.decode(hex.as_bytes()).ok()?.try_into().ok()
        })
        .filter(|mac| *mac != [0; 6])
        .collect();
    // Manufacturer addresses come first. The addresses of virtual interfaces change, and must not displace them.
    cards.sort_unstable_by_key(|mac| (mac[0] & 0b10, *mac));
    List::capped(cards)
}

/// Whether files in this folder are still there after a power cut.
pub fn outlives_power_cut(folder: &Path) -> bool {
    // An overlay is as durable as the file system of its upper layer.
    let folder = overlay_upper(folder).unwrap_or_else(|| folder.to_owned());
    let kind = statfs(&folder).map(|fs| fs.f_type as u64).unwrap_or_default();
    kind != TMPFS_MAGIC && kind != RAMFS_MAGIC
}

/// The system's folder for temporary files, or `/var/tmp` if that folder is in memory. None if both are in memory.
pub fn temp_dir_on_disk() -> Option<std::path::PathBuf> {
    [std::env::temp_dir(), "/var/tmp".into()].into_iter().find(|it| outlives_power_cut(it))
}

/// The upper layer of the overlay mount that contains the folder. None: the folder is not on an overlay.
fn overlay_upper(folder: &Path) -> Option<PathBuf> {
    let path = fs::canonicalize(folder).ok()?;
    let mount = Entry::holding("/proc/self/mounts", &path).filter(|it| it.kind == "overlay")?;
    mount.options.iter().find_map(|option| option.strip_prefix("upperdir=")).map(Into::into)
}
