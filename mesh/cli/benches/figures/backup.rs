//! Measures a first and a second backup of one service, and of the same files with restic. The free disk space must be
//! six times the size of the files.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use hedgerow_testkit::{Board, TempDir, finish_within, has_programs, temp_dir};

use crate::harness::offsite::{Protocol, Server};
use crate::harness::program::HEDGEROW;

const FILES: u64 = 1000;
const TIMEOUT: Duration = Duration::from_secs(1800);

/// How 1 % of the bytes changes.
#[derive(Clone, Copy)]
enum Change {
    Files,
    /// Pages of this size at random places in one file.
    Pages(u64),
}

/// `--megabytes=N` sets the size of the state.
pub(crate) fn versus_restic() {
    if Command::new("restic").arg("version").output().is_err() {
        return eprintln!("restic is not installed");
    }
    let bytes = size_or(1000);
    measure("files", bytes, &[Change::Files]);
    measure("one file", bytes, &[16 << 10, 8 << 10, 4 << 10].map(Change::Pages));
}

fn size_or(megabytes: u64) -> u64 {
    let given = std::env::args().find_map(|it| it.strip_prefix("--megabytes=")?.parse().ok());
    given.unwrap_or(megabytes) * 1_000_000
}

/// A first backup to S3 and by SFTP, and the traffic for the last file of it.
pub(crate) fn offsite() {
    let (bytes, mut random) = (size_or(2000), blake3::Hasher::new().finalize_xof());
    for protocol in [Protocol::S3, Protocol::Sftp] {
        let disk = temp_dir();
        let server =
            has_programs(&["restic", "time"]).then(|| Server::start(protocol, disk.path()));
        let Some(Some(server)) = server else { return };
        let (board, dir) = with_service();
        let state = board.home.join("services/db/state");
        (0..FILES).for_each(|it| write(&state.join(it.to_string()), bytes / FILES, &mut random));
        // A protected service has a recent state, too.
        finish_within(board.command(&["checkpoint", "db"]), "", TIMEOUT);
        let timed = |line: String| {
            let mut command = Command::new("time");
            server.set_env(command.args(["-f", "%M", "-o", "kib"]).args(line.split(' ')));
            let seconds = run(command, dir.path(), "none").0;
            let kib: u64 =
                fs::read_to_string(dir.path().join("kib")).unwrap().trim().parse().unwrap();
            (seconds, kib * 1024 / 1_000_000)
        };
        let restic =
            format!("restic --repo {} -p passphrase --cache-dir cache", server.target("restic"));
        let hedgerow = |words: &str| {
            let (program, home, target) =
                (board.program.display(), board.home.display(), server.target("ours"));
            timed(format!("{program} --home {home} {words} {target} --passphrase-file passphrase"))
        };
        timed(format!("{restic} init"));
        let (theirs, ours) =
            (timed(format!("{restic} backup {}", state.display())), hedgerow("backup"));
        let before = server.traffic();
        hedgerow("restore db --path 999 --to one --from");
        println!(
            "{protocol:?}: {:.2} × restic's time; hedgerow {:.1} s, {} MB; restic {:.1} s, {} MB; one file: {:.1} MB beyond its size",
            ours.0 / theirs.0,
            ours.0,
            ours.1,
            theirs.0,
            theirs.1,
            (server.traffic() - before - bytes / FILES) as f64 / 1e6
        );
    }
}

/// A board with the service `db`, and a folder with the passphrase.
fn with_service() -> (Board, TempDir) {
    let (board, dir) = (Board::founder(HEDGEROW), temp_dir());
    fs::write(dir.path().join("passphrase"), "tulip and aster").unwrap();
    fs::write(
        dir.path().join("db.toml"),
        "name = \"db\"\nstate = \"state\"\ncommand = [\"sleep\", \"100000\"]",
    )
    .unwrap();
    board.json(&["run", dir.path().join("db.toml").to_str().unwrap()]);
    (board, dir)
}

fn measure(layout: &str, bytes: u64, changes: &[Change]) {
    let (board, dir) = with_service();
    let state = board.home.join("services/db/state");
    let mut random = blake3::Hasher::new().finalize_xof();
    let count = if matches!(changes, [Change::Files]) { FILES } else { 1 };
    for number in 0..count {
        write(&state.join(number.to_string()), bytes / count, &mut random);
    }
    let restic = |args: &[&str]| {
        let mut restic = Command::new("restic");
        restic.args(["--repo", "restic", "--password-file", "passphrase", "--cache-dir", "cache"]);
        restic.args(args);
        restic
    };
    run(restic(&["init"]), dir.path(), "restic");
    let both = || {
        let ours = board.command(&["backup", "hedgerow", "--passphrase-file", "passphrase"]);
        let theirs = restic(&["backup", state.to_str().unwrap()]);
        let report = [(ours, "hedgerow"), (theirs, "restic")].map(|(command, name)| {
            let (seconds, added) = run(command, dir.path(), name);
            let percent = added as f64 * 100.0 / bytes as f64;
            format!("{name} {seconds:.1} s, {:.1} MB ({percent:.1} %)", added as f64 / 1e6)
        });
        report.join(", ")
    };
    println!("first: {layout}: {}", both());
    for change in changes {
        let what = change.apply(&state, bytes, &mut random);
        println!("second: {what}: {}", both());
    }
    let mut check = board.command(&["backup", "check", "hedgerow", "--passphrase-file"]);
    check.arg("passphrase");
    let ours = run(check, dir.path(), "hedgerow").0;
    let theirs = run(restic(&["check", "--read-data"]), dir.path(), "restic").0;
    println!("check: {layout}: hedgerow {ours:.1} s, restic {theirs:.1} s");
}

impl Change {
    fn apply(self, state: &Path, bytes: u64, random: &mut blake3::OutputReader) -> String {
        let Self::Pages(page) = self else {
            for number in (0..FILES).step_by(100) {
                write(&state.join(number.to_string()), bytes / FILES, random);
            }
            return format!("10 of {FILES} files");
        };
        let file = File::options().write(true).open(state.join("0")).unwrap();
        for _ in 0..bytes / page / 100 {
            let mut index = [0; 8];
            random.fill(&mut index);
            let index = u64::from_le_bytes(index) % (bytes / page);
            file.write_all_at(&content(page, random), index * page).unwrap();
        }
        file.sync_all().unwrap();
        format!("scattered pages of {} KiB", page >> 10)
    }
}

/// Random bytes, so that compression does not affect the result.
fn content(bytes: u64, random: &mut blake3::OutputReader) -> Vec<u8> {
    let mut content = vec![0; bytes.try_into().unwrap()];
    random.fill(&mut content);
    content
}

fn write(path: &Path, bytes: u64, random: &mut blake3::OutputReader) {
    let mut file = File::create(path).unwrap();
    for start in (0..bytes).step_by(1 << 20) {
        file.write_all(&content((bytes - start).min(1 << 20), random)).unwrap();
    }
    file.sync_all().unwrap();
}

/// The seconds that a command takes, and the bytes by which its repository grows.
fn run(mut command: Command, dir: &Path, repository: &str) -> (f64, u64) {
    command.current_dir(dir);
    let (before, begun) = (size(&dir.join(repository)), Instant::now());
    finish_within(command, "", TIMEOUT).success();
    (begun.elapsed().as_secs_f64(), size(&dir.join(repository)).saturating_sub(before))
}

fn size(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().map(|it| it.unwrap().path());
    entries.map(|it| if it.is_dir() { size(&it) } else { it.metadata().unwrap().len() }).sum()
}
