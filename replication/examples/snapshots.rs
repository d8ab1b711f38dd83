//! `cargo run --release -p hedgerow-replication --features measure --example snapshots -- [MEGABYTES] [FILES] [ROUNDS] [FOLDER]`
//!
//! How long a service is paused for a state, how much is written to the disks, and how long a takeover needs, when
//! both boards hold snapshots. In each round, five pages of a large file change. Defaults: 256 MB, 1000 idle files, 50
//! rounds; everything is below FOLDER (default: the system's temporary one). Needs root and btrfs-progs.

use std::error::Error;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hedgerow_replication::btrfs::{Image, Snapshots, subvolume};
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_replication::{CaptureOptions, CkptId, Layer, Store, StoreConfig};
use hedgerow_sys::mounts::Mount;

const PAGE: u64 = 4096;

fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let megabytes: u64 = args.next().map_or(Ok(256), |text| text.parse())?;
    let files: u64 = args.next().map_or(Ok(1000), |text| text.parse())?;
    let rounds: u64 = args.next().map_or(Ok(50), |text| text.parse())?;
    let base = args.next().map_or_else(std::env::temp_dir, PathBuf::from);
    let dir = base.join(format!("hedgerow-snapshots-{}", std::process::id()));
    fs::create_dir_all(&dir)?;
    let boards =
        ["active", "standby"].map(|name| Board::new(&dir, name, (megabytes * 3 + 256) << 20));
    let outcome = match &boards {
        [Ok(active), Ok(standby)] => {
            run(&dir, active, standby, (megabytes << 20) / PAGE, files, rounds)
        }
        [Err(error), _] | [_, Err(error)] => Err(error.to_string().into()),
    };
    for name in ["active", "standby"] {
        Image::remove(&dir.join(name).with_extension("image"), &dir.join(name))?;
    }
    fs::remove_dir_all(&dir)?;
    outcome
}

/// A board with a btrfs of its own.
struct Board {
    snapshots: Snapshots,
    disk: PathBuf,
}

impl Board {
    fn new(dir: &Path, name: &str, bytes: u64) -> Result<Self, Box<dyn Error>> {
        let disk = dir.join(name);
        let image = Image::open(&disk.with_extension("image"), &disk, bytes)?;
        Ok(Self { snapshots: Snapshots::open(image.folder())?, disk })
    }

    /// Bytes that were written to the disk of this board.
    fn written(&self) -> Result<u64, Box<dyn Error>> {
        let mount = Mount::all()?.into_iter().find(|it| it.point == self.disk);
        let source = mount.ok_or("not mounted")?.source;
        let device = Path::new("/sys/block").join(source.strip_prefix("/dev")?);
        let counts = fs::read_to_string(device.join("stat"))?;
        let sectors = counts.split_whitespace().nth(6).ok_or("no count of written sectors")?;
        Ok(sectors.parse::<u64>()? * 512)
    }
}

fn run(
    dir: &Path,
    active: &Board,
    standby: &Board,
    pages: u64,
    files: u64,
    rounds: u64,
) -> Result<(), Box<dyn Error>> {
    let live = active.snapshots.live();
    active.snapshots.begin_empty()?;
    let big = File::create_new(live.join("big"))?;
    for page in 0..pages {
        big.write_all_at(&random_page(page), page * PAGE)?;
    }
    for number in 0..files {
        fs::write(live.join(format!("idle-{number}")), number.to_string())?;
    }
    let mut store = Store::open(Arc::new(OsVfs::new(dir.join("store"))?), StoreConfig::default())?;
    let mut times: [Vec<Duration>; 4] = Default::default();
    let (mut before, mut packs, mut disks) = (None, 0, [0; 2]);
    for seq in 0..=rounds {
        for write in 0..5 {
            let page = (seq * 5 + write) * 7919 % pages;
            big.write_all_at(&random_page(pages + seq * 5 + write), page * PAGE)?;
        }
        let options = CaptureOptions {
            ckpt: CkptId { epoch: 1, seq },
            layer: Layer::Instance,
            page_bytes: 4096,
            now_ns: 0,
            previous: None,
            full: false,
        };
        let started = Instant::now();
        subvolume::sync(&live)?;
        let synced = Instant::now();
        active.snapshots.take(options.ckpt)?;
        let taken = Instant::now();
        let used = store.used_bytes();
        let mut draft = store.begin("shop")?;
        let (state, _) = active.snapshots.read(&options, before.as_ref(), &mut draft)?;
        let _ = draft.commit(&state)?;
        let read = Instant::now();
        let options = RestoreOptions::default();
        standby.snapshots.put(before.as_ref(), &state, &store.chunks("shop"), options)?;
        let put = Instant::now();
        // The first round copies everything.
        if seq > 0 {
            let spent = [synced - started, taken - synced, read - taken, put - read];
            times.iter_mut().zip(spent).for_each(|(times, spent)| times.push(spent));
            packs += store.used_bytes() - used;
        } else {
            disks = [active.written()?, standby.written()?];
        }
        active.snapshots.keep(&[state.ckpt])?;
        standby.snapshots.keep(&[state.ckpt])?;
        store.gc("shop", &[])?;
        before = Some(state);
    }
    print(&mut times);
    let started = Instant::now();
    standby.snapshots.begin_from(CkptId { epoch: 1, seq: rounds })?;
    println!("{:24} {:9.1}", "takeover", started.elapsed().as_secs_f64() * 1e3);

    let own = rounds * 5 * PAGE;
    let kib = |bytes: u64| bytes as f64 / 1024.0;
    println!("{:24} {:>9}", "KiB", "all");
    println!("{:24} {:9.1}", "written by the service", kib(own));
    println!(
        "{:24} {:9.1}",
        "written by the active",
        kib(active.written()? - disks[0] + packs - own)
    );
    println!("{:24} {:9.1}", "written by the standby", kib(standby.written()? - disks[1] + packs));
    Ok(())
}

fn print(times: &mut [Vec<Duration>; 4]) {
    let names = ["written to disk before", "paused", "read and stored", "copied on the standby"];
    println!("{:24} {:>9} {:>9}", "ms", "median", "longest");
    for (name, times) in names.iter().zip(times) {
        times.sort();
        let ms = |time: Option<&Duration>| time.map_or(0.0, |time| time.as_secs_f64() * 1e3);
        println!("{name:24} {:9.1} {:9.1}", ms(times.get(times.len() / 2)), ms(times.last()));
    }
}

/// A page that does not compress.
fn random_page(seed: u64) -> Vec<u8> {
    let mut page = vec![0; PAGE as usize];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut page);
    page
}
