//! Measures what a mesh costs while nothing happens.
//!
//! `cargo build --release -p hedgerow-cli && cargo run --release -p hedgerow --features measure --example idle -- --boards 5 --minutes 10`
//!
//! Starts real boards (`HEDGEROW_MEASURE`, or the `hedgerow` binary beside this one), lets them join and settle, waits, and
//! prints for each of them memory, processor time and bytes on the wire. The numbers include every process
//! of Hedgerow, and runc, but not the programs of the services. As root each board gets a network namespace
//! of its own, all on one bridge, so that its bytes can be counted (with the headers of Ethernet, IP and
//! TCP or QUIC); otherwise all are on loopback, where they cannot. Everything vanishes with this process.
//!
//! | option | meaning |
//! |---|---|
//! | `--preset wan` | the preset of all boards; `lan` without it |
//! | `--services 12` | the number of idle processes. Each has a state of ten files, and holds one of them open |
//! | `--containers 12` | the number of such containers. Needs root, runc, nft, umoci and busybox |

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use hedgerow_testkit::{Board, Lan, form_mesh, temp_dir, until, until_formed};
use serde_json::Value;

/// The time for the traffic of joining to end.
const SETTLE: Duration = Duration::from_secs(20);
/// What each service does. The only process that stays is [`PROGRAM`].
const SCRIPT: &str =
    "for n in 1 2 3 4 5 6 7 8 9; do echo $n > data/$n; done; exec sleep 999999 3>> data/log";
const PROGRAM: &str = "sleep";
const MAKE_IMAGE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/cli/tests/system/containers/image.sh");

type Result<T> = std::result::Result<T, Box<dyn Error>>;

struct Options {
    boards: usize,
    processes: usize,
    containers: usize,
    preset: String,
    window: Duration,
}

/// A board's current memory use, and its total CPU time and traffic.
#[derive(Default)]
struct Usage {
    rss_kib: f64,
    pss_kib: f64,
    /// Two readings of the processor time of each process, in milliseconds. The first one has steps of 10 ms, and the
    /// second one lacks the threads and children that have ended.
    cpu_ms: BTreeMap<u32, [f64; 2]>,
    sent: f64,
    received: f64,
}

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let option = |name: &str, default: &str| {
        let at = args.iter().position(|word| word == name);
        at.and_then(|at| args.get(at + 1)).map_or(default, String::as_str).to_owned()
    };
    let options = Options {
        boards: option("--boards", "5").parse()?,
        processes: option("--services", "0").parse()?,
        containers: option("--containers", "0").parse()?,
        preset: option("--preset", "lan"),
        window: Duration::try_from_secs_f64(option("--minutes", "10").parse::<f64>()? * 60.0)?,
    };
    let is_root = rustix::process::geteuid().is_root();
    let (lan, dir) = (is_root.then(|| Lan::new(options.boards)).flatten(), temp_dir());
    let mut boards = form_mesh(program()?, options.boards, |board, index| {
        start(board, index, lan.as_ref(), &options.preset)
    });
    until_formed(&boards);
    let measured = measure(dir.path(), &boards, &options, lan.is_some());
    boards.iter_mut().for_each(Board::kill);
    if options.processes + options.containers > 0 {
        // Services end with their leases.
        sleep(Duration::from_secs(7));
    }
    measured
}

fn measure(folder: &Path, boards: &[Board], options: &Options, counts_bytes: bool) -> Result<()> {
    let per_service = run_services(folder, boards, options)?;
    sleep(SETTLE);
    eprintln!("measuring");
    let (began, before) = (Instant::now(), read_usage(boards));
    sleep(options.window);
    let (seconds, after) = (began.elapsed().as_secs_f64(), read_usage(boards));
    let Options { boards: count, processes, containers, preset, .. } = options;
    are_protected(&boards[0], processes + containers)?;
    println!(
        "{count} boards, {processes} processes, {containers} containers, {preset}, {seconds:.0} s"
    );
    println!("board    RSS KiB  PSS KiB  processes  CPU ms/s  sent B/s  received B/s");
    for (number, (old, new)) in (1..).zip(before.iter().zip(&after)) {
        let rate =
            |bytes| if counts_bytes { format!("{:.0}", bytes / seconds) } else { "unknown".into() };
        let (sent, received) = (rate(new.sent - old.sent), rate(new.received - old.received));
        let (rss, pss, processes) = (new.rss_kib, new.pss_kib, new.cpu_ms.len());
        let cpu = new.cpu_ms_since(old) / seconds;
        println!(
            "board-{number} {rss:>8} {pss:>8} {processes:>10} {cpu:>9.2} {sent:>9} {received:>13}"
        );
    }
    if let Some(kib) = per_service {
        println!("each further process service, with its standby: PSS {kib:.0} KiB");
    }
    Ok(())
}

/// Starts the services. Returns the mesh's memory per additional process service, in KiB. The first service of each
/// board is not counted.
fn run_services(at: &Path, boards: &[Board], options: &Options) -> Result<Option<f64>> {
    let run_all = |numbers: std::ops::Range<usize>, keys: &str, folder: &str| {
        for number in numbers.clone() {
            let file = at.join(format!("{number}.toml"));
            let command = format!(r#"["/bin/sh", "-c", "cd {folder}; {SCRIPT}"]"#);
            fs::write(&file, format!("name = \"s{number}\"\ncommand = {command}\n{keys}\n"))?;
            boards[0].json(&["run", &file.to_string_lossy()]);
        }
        until("all services are protected", || are_protected(&boards[0], numbers.end).is_ok());
        Result::Ok(read_usage(boards).iter().map(|usage| usage.pss_kib).sum::<f64>())
    };
    let (first, all) = (options.processes.min(boards.len()), options.processes);
    let before = run_all(0..first, r#"state = "data""#, ".")?;
    let after = run_all(first..all, r#"state = "data""#, ".")?;
    if options.containers > 0 {
        let output = Command::new(MAKE_IMAGE).arg(at).arg("").output()?;
        if !output.status.success() {
            return Err(format!("cannot make the image: {output:?}").into());
        }
        // A container has one drill a day, and the first one would fall into the measurement.
        let keys = "image = \"./image/\"\nvolumes = [\"data:/data\"]\ndrill = \"off\"";
        run_all(all..all + options.containers, keys, "/")?;
    }
    Ok((all > first).then(|| (after - before) / (all - first) as f64))
}

/// Fails unless this many services run, each with a ready standby if the mesh has another board.
fn are_protected(board: &Board, count: usize) -> Result<()> {
    let status = board.status().ok_or("the first board does not answer")?;
    let works =
        |it: &&Value| it["state"] == "running" && (it["ready"] == true || status["up"] == 1);
    let found = status["workloads"].as_array().into_iter().flatten().filter(works).count();
    if found == count {
        Ok(())
    } else {
        Err(format!("{found} of {count} services are protected").into())
    }
}

fn read_usage(boards: &[Board]) -> Vec<Usage> {
    let names = fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = names.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let parents: BTreeMap<u32, u32> =
        ids.map(|id| (id, number(&read(id, "stat"), ") ", 1) as u32)).collect();
    let one = |Board { home, daemon, .. }: &Board| {
        let agent = daemon.as_ref().expect("each board runs");
        // Shims and their writers are not children of the agent. Their command lines contain the agent's socket folder.
        let sockets = home.join("run/live").canonicalize().unwrap_or_else(|_| home.clone());
        let is_shim = |id: &u32| {
            read(*id, "cmdline").split('\0').any(|it| Path::new(it).starts_with(&sockets))
        };
        let roots: Vec<u32> = parents.keys().copied().filter(is_shim).chain([agent.id()]).collect();
        let mut usage = Usage::default();
        for &id in parents.keys() {
            let mut ancestors = std::iter::successors(Some(id), |id| parents.get(id).copied());
            if ancestors.any(|id| roots.contains(&id)) && read(id, "comm").trim() != PROGRAM {
                usage.add(id);
            }
        }
        let devices = read(agent.id(), "net/dev");
        (usage.sent, usage.received) =
            (number(&devices, "cable:", 8), number(&devices, "cable:", 0));
        usage
    };
    boards.iter().map(one).collect()
}

impl Usage {
    fn add(&mut self, process: u32) {
        let (memory, stat) = (read(process, "smaps_rollup"), read(process, "stat"));
        self.rss_kib += number(&memory, "Rss:", 0);
        self.pss_kib += number(&memory, "Pss:", 0);
        let ticks: f64 = (11..15).map(|at| number(&stat, ") ", at)).sum();
        let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
        let times = threads.filter_map(|it| fs::read_to_string(it.path().join("schedstat")).ok());
        let ns: f64 = times.map(|text| number(&text, "", 0)).sum();
        let tick_ms = 1000.0 / rustix::param::clock_ticks_per_second() as f64;
        self.cpu_ms.insert(process, [ticks * tick_ms, ns / 1e6]);
    }

    /// The larger of the two readings counts.
    fn cpu_ms_since(&self, old: &Self) -> f64 {
        let used = |at: usize| {
            let before = |id| old.cpu_ms.get(id).map_or(0.0, |ms| ms[at]);
            self.cpu_ms.iter().map(|(id, ms)| ms[at] - before(id)).sum::<f64>()
        };
        used(0).max(used(1))
    }
}

/// Empty if the process has ended.
fn read(process: u32, file: &str) -> String {
    fs::read_to_string(format!("/proc/{process}/{file}")).unwrap_or_default()
}

/// The number in word `at` after `key`; 0 if there is none.
fn number(text: &str, key: &str, at: usize) -> f64 {
    let word = text.split_once(key).and_then(|(_, rest)| rest.split_whitespace().nth(at));
    word.and_then(|word| word.parse().ok()).unwrap_or(0.0)
}

fn start(board: &mut Board, index: usize, lan: Option<&Lan>, preset: &str) {
    let address = lan.map_or("127.0.0.1".to_owned(), |_| Lan::address(index));
    let [quic, tcp] = ["udp/0/quic-v1", "tcp/0"].map(|it| format!("--listen=/ip4/{address}/{it}"));
    let (name, parent) = (format!("board-{}", index + 1), std::process::id().to_string());
    let options = ["--no-mdns", "--parent", &parent, "--preset", preset, &quic, &tcp];
    match lan {
        Some(lan) => lan.up_with(board, index, &name, &options),
        None => board.up_as(board.command(&[&["up", "--name", &name], &options[..]].concat())),
    }
}

fn program() -> Result<PathBuf> {
    if let Some(program) = std::env::var_os("HEDGEROW_MEASURE") {
        return Ok(program.into());
    }
    // Cargo puts examples below the binaries.
    let example = std::env::current_exe()?;
    let program = example.ancestors().nth(2).ok_or("no folder")?.join("hedgerow");
    if program.exists() {
        Ok(program)
    } else {
        Err("first: cargo build --release -p hedgerow-cli".into())
    }
}
