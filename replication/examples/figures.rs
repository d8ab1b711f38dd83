//! `cargo run --release -p hedgerow-replication --features measure --example figures -- [MEGABYTES] [DIRTY_PERMILLE] [FOLDER]`
//!
//! Measures one change of a state, from the capture to a durable copy and back to a folder. Prints the bytes and
//! milliseconds of each step. Then measures a service that writes a few pages between captures.
//!
//! Defaults: 64 MB, 10 ‰ of the 4 KiB pages dirty, a quarter of each dirty page changed. The content is half random
//! data, half text. Stores and folders are in FOLDER (default: the system's temporary folder), so that disk determines
//! the fsync time. Expected on two cores and a fast disk: a delta of about 170 KB, encode and apply well below 100 ms
//! each.

use std::error::Error;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Instant, UNIX_EPOCH};

use hedgerow_replication::capture::{OpenFiles, Scan, TrackedFolder};
use hedgerow_replication::delta::{Delta, DeltaReceiver, Effort, Index};
use hedgerow_replication::vfs::OsVfs;
use hedgerow_replication::{
    CaptureOptions, Captured, CkptId, Layer, Store, StoreConfig, capture, restore,
};

const PAGE: usize = 4096;

fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let megabytes: usize = args.next().map_or(Ok(64), |text| text.parse())?;
    let dirty_permille: usize = args.next().map_or(Ok(10), |text| text.parse())?;
    let base = args.next().map_or_else(std::env::temp_dir, PathBuf::from);
    let dir = base.join(format!("hedgerow-figures-{}", std::process::id()));
    let live = dir.join("live");
    fs::create_dir_all(&live)?;
    let pages = megabytes * (1 << 20) / PAGE;
    fs::write(live.join("state"), content(pages))?;
    let outcome = run(&dir, &live, pages, dirty_permille);
    fs::remove_dir_all(&dir)?;
    outcome
}

fn run(dir: &Path, live: &Path, pages: usize, permille: usize) -> Result<(), Box<dyn Error>> {
    let open = |name: &str| -> Result<Store, Box<dyn Error>> {
        Ok(Store::open(Arc::new(OsVfs::new(dir.join(name))?), StoreConfig::default())?)
    };
    let (mut active, mut standby) = (open("active")?, open("standby")?);
    println!(
        "snapshot {} KiB, {} of {pages} pages dirty",
        (pages * PAGE) >> 10,
        pages * permille / 1000
    );
    println!("{:32} {:>9} {:>9}", "", "KiB", "ms");
    let first = round(&mut active, &mut standby, live, 1, None)?;
    dirty(&live.join("state"), pages, pages * permille / 1000)?;
    round(&mut active, &mut standby, live, 2, Some(&first))?;

    let start = Instant::now();
    let reopened = open("standby")?;
    print_row("reopen the store", reopened.used_bytes(), start);
    let start = Instant::now();
    let state = reopened.manifest("shop", CkptId { epoch: 1, seq: 2 })?;
    restore(&state, &reopened.chunks("shop"), &dir.join("copy"), Default::default())?;
    print_row("restore", (pages * PAGE) as u64, start);
    let same = fs::read(dir.join("copy/state"))? == fs::read(live.join("state"))?;
    println!("restored copy is {}", if same { "identical" } else { "DIFFERENT" });
    measure_busy_service(&mut active, live, pages)
}

/// Captures a service ten times. The service writes five pages of its only file before each capture, and one page
/// during it.
fn measure_busy_service(
    store: &mut Store,
    live: &Path,
    pages: usize,
) -> Result<(), Box<dyn Error>> {
    const STATES: usize = 10;
    const WRITES: usize = 5;
    println!("-- {STATES} snapshots, {} pages written for each", WRITES + 1);
    let mut folder = TrackedFolder::new(live, 4096, true)?;
    let (mut written, mut stored, mut pauses) = (0, 0, Vec::new());
    for number in 0..=STATES {
        let seq = 3 + number as u64;
        let mut draft = store.begin("shop")?;
        for paused in [false, true] {
            let writes = if paused { 1 } else { WRITES };
            for write in 0..writes {
                let page = (number * 7919 + write * 104_729 + usize::from(paused)) % pages;
                let file = fs::File::options().write(true).open(live.join("state"))?;
                file.write_all_at(&[number as u8 + 1; PAGE], (page * PAGE) as u64)?;
                written += PAGE as u64;
            }
            let now_ns = UNIX_EPOCH.elapsed()?.as_nanos() as i64;
            let start = Instant::now();
            let open = OpenFiles::none();
            folder.scan(Scan { now_ns, open: &open, still: paused, full: false }, &mut draft)?;
            if paused {
                pauses.push(start.elapsed());
            }
        }
        let state = folder.seal(CkptId { epoch: 1, seq }, Layer::Instance, None)?;
        let _ = draft.commit(&state)?;
        let used = store.used_bytes();
        // The first capture reads everything, and is not counted.
        if number == 0 {
            (written, pauses) = (0, Vec::new());
            stored = used;
        } else if number == STATES {
            stored = used - stored;
        }
    }
    pauses.sort_unstable();
    println!("{:32} {:9.1}", "written by the service", kib(written));
    println!("{:32} {:9.1}", "written to the disk for copies", kib(stored));
    println!("{:32} {:9} {:9.1}", "paused, median", "", pauses[STATES / 2].as_secs_f64() * 1000.0);
    Ok(())
}

fn round(
    active: &mut Store,
    standby: &mut Store,
    live: &Path,
    seq: u64,
    previous: Option<&Captured>,
) -> Result<Captured, Box<dyn Error>> {
    println!("-- {}", if previous.is_some() { "delta" } else { "full" });
    let start = Instant::now();
    let options = CaptureOptions {
        ckpt: CkptId { epoch: 1, seq },
        layer: Layer::Instance,
        page_bytes: 4096,
        now_ns: 0,
        previous,
        full: false,
    };
    let mut draft = active.begin("shop")?;
    let captured = capture(live, &options, &mut draft)?;
    print_row("capture", captured.report.read_bytes, start);
    let start = Instant::now();
    let before = standby.used_bytes();
    let _ = draft.commit(&captured.manifest)?;
    print_row("commit on the active", captured.manifest.bytes().len() as u64, start);
    let start = Instant::now();
    let chunks = active.chunks("shop");
    let old = previous.map(|old| &old.manifest);
    let sent =
        Delta::make(&captured.manifest, old, &chunks, &mut Index::default(), Effort::Normal)?;
    print_row("encode: bytes to send", sent.len_bytes() as u64, start);

    let start = Instant::now();
    let mut receiver = DeltaReceiver::open(standby, "shop", sent.head)?;
    for frame in &sent.frames {
        receiver.accept(frame)?;
    }
    print_row("receive", sent.len_bytes() as u64, start);
    let start = Instant::now();
    let _ = receiver.finish(standby)?;
    print_row("apply until durable: stored", standby.used_bytes() - before, start);
    Ok(captured)
}

/// Every other page is random data, the rest are like a log.
fn content(pages: usize) -> Vec<u8> {
    let mut bytes = vec![0; pages * PAGE];
    for (number, page) in bytes.chunks_mut(PAGE).enumerate() {
        if number % 2 == 0 {
            fill(page, number as u64);
        } else {
            let text = format!("{number:08} GET /orders/{} 200 12 ms\n", number * 7919);
            page.iter_mut().zip(text.bytes().cycle()).for_each(|(to, from)| *to = from);
        }
    }
    bytes
}

/// Changes 1,024 bytes in each of `dirty` pages spread evenly.
fn dirty(file: &Path, pages: usize, dirty: usize) -> Result<(), Box<dyn Error>> {
    let file = fs::File::options().write(true).open(file)?;
    for number in 0..dirty {
        let page = number * pages / dirty.max(1);
        let mut bytes = [0; 1024];
        fill(&mut bytes, (number + 1_000_000) as u64);
        file.write_all_at(&bytes, (page * PAGE + 512) as u64)?;
    }
    Ok(())
}

fn fill(bytes: &mut [u8], seed: u64) {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&seed.to_le_bytes());
    hasher.finalize_xof().fill(bytes);
}

fn print_row(label: &str, bytes: u64, since: Instant) {
    println!("{label:32} {:9.1} {:9.1}", kib(bytes), since.elapsed().as_secs_f64() * 1000.0);
}

fn kib(bytes: u64) -> f64 {
    bytes as f64 / 1024.0
}
