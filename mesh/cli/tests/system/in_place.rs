//! States in place: the state folder is the only copy of the data on a board.

mod damage;
mod deltas;
mod direct;
mod downgrade;
mod further_disk;
mod history;
mod space;
mod unsent;
mod wear;

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use hedgerow::net::Home;
use hedgerow_testkit::{
    Board, SmallDisk, TIMEOUT, Unflushed, finish_within, temp_dir, until, until_within,
};
use hedgerow_volume::parts::Parts;

use crate::harness::program::{HEDGEROW, file};
use crate::health::service;
use crate::power_cuts::{OBSERVER, Setup};
use crate::update::{RELEASE_0_3_1, released};
use crate::write_log::Cluster;

#[test]
fn one_copy_is_repaired_taken_over_exported_and_restored() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (first, second) = protected(&cluster);
    until_in_place(&cluster.boards[second], "notes");
    write(&cluster, first, "dd if=/dev/urandom of=data bs=1M count=8 iflag=fullblock conv=fsync");
    write(&cluster, first, "echo old > word; sync word");
    let at = checkpoint(&cluster.boards[0]);
    let home = |board: usize| cluster.boards[board].home.clone();
    let (live, private) = (home(first).join(LIVE), home(second).join(PRIVATE));
    let old = content(&live);
    assert!(content(&private) == old);
    assert!(disk_kib(&home(first).join(VOLUME)) < 8 << 10, "the active has a second copy");

    flip_bit(&live.join("data"), 3_500_000);
    flip_bit(&private.join("data"), 5_500_000);
    let report = cluster.boards[0].json(&["scrub"]);
    assert!((0..2_usize).all(|it| report["copies"][it]["result"]["repaired"] == 1), "{report}");
    assert!(content(&live) == old && content(&private) == old);

    // Only the log has these changes, and only the guard has what they replace.
    write(&cluster, first, OVERWRITE);
    let new = content(&live);
    assert!(exported(&cluster.boards[0], &["--at", &at]) == old);
    // While it is open, no other file gets its inode.
    let held = File::open(private.join("data")).unwrap();
    let refused = cluster.boards[0].try_json(&["recover", "notes", "--from", &second.to_string()]);
    let said = refused.failure(2, "not-forced");
    assert!(said.contains(&format!("of notes on {second} ")) && said.contains(" ago"), "{said}");
    cluster.cut_power(first);
    assert!(exported(&cluster.boards[first], &["--at", &at]) == old);
    assert!(exported(&cluster.boards[first], &[]) == new);
    until_runs_on(&cluster, second);
    let live = live_folder(&cluster, second);
    assert!(content(&live) == new);
    assert_eq!(fs::metadata(live.join("data")).unwrap().ino(), held.metadata().unwrap().ino());

    cluster.up(first);
    until_both_have(&cluster, &new);
    assert!(exported(&cluster.boards[0], &[]) == new);
    cluster.boards[0].json(&["restore", "notes", "--at", &at]);
    until_both_have(&cluster, &old);
}

#[test]
fn a_checkpoint_outlasts_the_board_that_has_made_it() {
    let text = format!("keep_states = {{ hourly = 0, daily = 0 }}\n{NOTES}");
    let Some(mut cluster) = Cluster::with(DEFAULT) else { return };
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], &text), "--drill", "off"]);
    let (first, second) = protected(&cluster);
    write(&cluster, first, SMALL_FILES);
    let (old, at) = (content(&live_folder(&cluster, first)), checkpoint(&cluster.boards[0]));
    for number in 0..4 {
        write(&cluster, first, &format!("echo {number} > word; sync word"));
        cluster.boards[0].json(&["stop", "notes"]);
        cluster.boards[0].json(&["start", "notes"]);
    }

    protected(&cluster);
    cluster.cut_power(first);
    until_runs_on(&cluster, second);
    assert!(exported(&cluster.boards[0], &["--at", &at]) == old);
}

#[test]
fn a_former_active_that_takes_its_service_back_has_its_last_fsyncs() {
    let Some((mut cluster, first, second)) = with_fsync_after_state() else { return };
    cluster.cut_power(first);
    fs::remove_file(cluster.boards[second].home.join(PRIVATE).join("data")).unwrap();
    until("the standby has the service", || {
        service(&cluster.boards[second])["active"] == second.to_string().as_str()
    });
    cluster.up(first);
    until_continues_with_fsync(&cluster, first);
}

#[test]
fn so_has_one_from_which_the_service_is_recovered() {
    let Some((mut cluster, first, second)) = with_fsync_after_state() else { return };
    cluster.cut_power(first);
    until_runs_on(&cluster, second);
    cluster.cut_power(second);
    cluster.up(first);
    let recover = ["recover", "notes", "--from", &first.to_string(), "--force"];
    until("it is recovered", || cluster.boards[0].try_json(&recover).code == Some(0));
    cluster.up(second);
    until_continues_with_fsync(&cluster, first);
}

/// A cluster, its active and its standby. Only the log and the active's folder have the last write.
fn with_fsync_after_state() -> Option<(Cluster, usize, usize)> {
    let cluster = with_notes(DEFAULT)?;
    let (active, standby) = protected(&cluster);
    write(&cluster, active, "echo old | tee word > data; sync word data");
    checkpoint(&cluster.boards[0]);
    write(&cluster, active, "echo new > word; sync word");
    Some((cluster, active, standby))
}

fn until_continues_with_fsync(cluster: &Cluster, board: usize) {
    until_runs_on(cluster, board);
    let live = live_folder(cluster, board);
    assert_eq!(fs::read(live.join("word")).unwrap(), b"new\n");
    until_both_have(cluster, &content(&live));
}

fn until_runs_on(cluster: &Cluster, board: usize) {
    until("the standby has taken over", || {
        let row = service(&cluster.boards[board]);
        row["active"].as_str() == Some(board.to_string().as_str()) && row["state"] == "running"
    });
}

#[test]
fn an_edit_of_a_stopped_service_is_set_aside_if_it_starts_on_the_other_board() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    write(&cluster, active, "echo old | tee word > data; sync word data");
    cluster.boards[0].json(&["stop", "notes"]);
    write(&cluster, active, "echo edited > word; sync word");
    cluster.cut_power(active);
    until("it is started", || cluster.boards[0].text(&["start", "notes"]).code == Some(0));
    until_runs_on(&cluster, standby);
    write(&cluster, standby, "echo later > data");
    cluster.up(active);
    until_both_have(&cluster, &content(&live_folder(&cluster, standby)));

    let listed = cluster.boards[0].json(&["prune", "notes", "--dry-run"]);
    let [entry] = &listed["items"].as_array().unwrap()[..] else { panic!("{listed}") };
    assert_eq!(
        content(Path::new(entry["path"].as_str().unwrap())),
        [None, Some(b"edited\n".to_vec())]
    );
}

#[test]
fn sqlite_loses_no_commit_in_blackouts_with_torn_writes() {
    let writer = include_str!("power_cuts/sqlite_writer.py");
    let Some(mut test) = Setup::with(writer, DEFAULT) else { return };
    for seed in [1, 2] {
        test.until_protected();
        // The next commits overwrite pages of this state.
        test.mesh.boards[OBSERVER].json(&["checkpoint", "writer"]);
        let (active, standby) = test.until_protected();
        let [first, last] = if seed == 1 { [active, standby] } else { [standby, active] };
        until_in_place(&test.mesh.boards[first], "writer");
        let problems = test.mesh.boards[active].status().unwrap()["problems"].to_string();
        assert!(!problems.contains("checksum"), "{problems}");
        test.mesh.cut_power(&[OBSERVER, active, standby], Unflushed::Torn { seed });
        test.boot_and_verify(&[first, OBSERVER]);
        test.mesh.boot(last);
    }
    test.until_protected();
}

#[test]
fn manifests_stay_readable_after_a_migration_but_not_for_an_older_release() {
    let Some(release) = released(RELEASE_0_3_1) else { return };
    let Some(mut cluster) = with_notes(NEVER) else { return };
    let (active, standby) = protected(&cluster);
    write(&cluster, active, SMALL_FILES);
    let (at, old) = (checkpoint(&cluster.boards[0]), content(&live_folder(&cluster, active)));
    let older = Board::at(release, cluster.boards[standby].home.clone());
    assert!(!older.home.join(VOLUME).exists());

    cluster.environment = DEFAULT;
    cluster.cut_power(standby);
    assert!(exported(&older, &["--at", &at]) == old);
    cluster.up(standby);
    cluster.cut_power(active);
    cluster.up(active);
    until_both_have(&cluster, &old);
    let (active, _) = protected(&cluster);
    write(&cluster, active, OVERWRITE);
    assert!(exported(&cluster.boards[0], &[]) == content(&live_folder(&cluster, active)));
    assert!(exported(&cluster.boards[0], &["--at", &at]) == old);

    // That release would take the outdated manifest for the newest state.
    cluster.cut_power(standby);
    let archive = older.home.join("notes.tar");
    older.try_json(&["export", "notes", archive.to_str().unwrap()]).failure(4, "no-such-state");
}

#[test]
fn a_backup_in_several_parts_is_restored_in_a_new_mesh() {
    let Some(cluster) = with_notes(DEFAULT) else { return };
    let (active, _) = protected(&cluster);
    write(&cluster, active, SMALL_FILES);
    // Long symlinks fill a part with few entries. The hard link refers to an earlier part.
    let links = "import os\nfor n in range(2000): os.symlink('x' * 4000, f'link-{n}')";
    write(&cluster, active, &format!("python3 -c \"{links}\"; ln data same"));
    let (saved, user) = (content(&live_folder(&cluster, active)), temp_dir());
    fs::write(user.path().join("passphrase"), "tulip and aster\n").unwrap();
    let order = |cluster: &Cluster, args: &[&str]| {
        let mut command = cluster.boards[0].command(args);
        command.args(["-o", "json"]).current_dir(user.path());
        command.env("HEDGEROW_PASSPHRASE_FILE", "passphrase");
        finish_within(command, "", 4 * TIMEOUT).json()
    };
    assert_eq!(order(&cluster, &["backup", "usb"])["complete"], true);
    until("the state has several parts", || {
        is_in_parts(&cluster.boards[active], "notes") == Some(true)
    });
    drop(cluster);

    let cluster = Cluster::with(DEFAULT).unwrap();
    order(&cluster, &["restore", "--from", "usb"]);
    order(&cluster, &["restore", "--from", "usb", "--to", "plain"]);
    until_both_have(&cluster, &saved);
    let plain = user.path().join("plain/services/notes/state");
    for folder in [live_folder(&cluster, protected(&cluster).0), plain] {
        assert!(content(&folder) == saved);
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 2003);
        assert_eq!(fs::metadata(folder.join("same")).unwrap().nlink(), 2);
    }
}

/// In a drill, it reads all its data and changes it in many ways. If `greedy` exists, it also fills the disk.
const DRILLED: &str = r#"
name = "notes"
command = ["sh", "-ec", """
cd state
if printenv HEDGEROW_EPOCH | grep -qx 0 && [ -e sums ]; then
  md5sum -c sums
  [ ! -e greedy ] || cat data > copy
  printf new | dd of=data bs=1 seek=100000001 conv=notrunc,fsync
  mv data many/moved; ln many/moved twin; mkfifo pipe; ln -s twin link
  [ $(ls many | wc -l) = 701 ]; exec 3< link; rm -r many twin
  tail -c +100000002 <&3 | head -c 3 | grep new
  echo drilled >> OUTSIDE/drills
fi
exec sleep 1000
"""]
state = "state"
replicate = { every = "1s" }
place.constraints = ["node.hostname != 0"]
drill = "1s"
"#;

#[test]
fn a_drill_needs_no_second_copy_and_leaves_the_standby_as_it_is() {
    let [Some(one), Some(two)] = [(); 2].map(|()| SmallDisk::ext4(300)) else { return };
    let boards = [Board::new(HEDGEROW), one.board(HEDGEROW), two.board(HEDGEROW)];
    let (Some(cluster), outside) = (Cluster::of(boards, DEFAULT), temp_dir()) else { return };
    let text = DRILLED.replace("OUTSIDE", outside.path().to_str().unwrap());
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], &text)]);
    let (active, standby) = protected(&cluster);
    let fill = "dd if=/dev/urandom of=data bs=1M count=170 iflag=fullblock conv=fsync; mkdir many";
    write(
        &cluster,
        active,
        &format!("{fill}; (cd many; seq 700 | xargs touch); md5sum data > new"),
    );
    write(&cluster, active, "mv new sums; sync .");
    let until_fault = |is_wanted: &dyn Fn(&str) -> bool| {
        until_within("a drill has that result", 4 * TIMEOUT, || {
            service(&cluster.boards[active])["drill"]["fault"].as_str().is_some_and(is_wanted)
        });
    };
    until_within("two drills have changed the data", 4 * TIMEOUT, || {
        fs::read_to_string(outside.path().join("drills")).is_ok_and(|it| it.lines().count() > 1)
    });
    until_fault(&str::is_empty);
    let private = cluster.boards[standby].home.join(PRIVATE);
    assert!(content(&private) == content(&live_folder(&cluster, active)));

    write(&cluster, active, "touch greedy; sync .");
    until_fault(&|it| it.starts_with("a drill needs more free disk for what"));
    assert_eq!(protected(&cluster), (active, standby));
    write(&cluster, active, "rm greedy; sync .");
    until_fault(&str::is_empty);

    flip_bit(&private.join("data"), 150_000_000);
    until_within("a drill finds the damage", 4 * TIMEOUT, || {
        cluster.boards[standby].log().contains("in a drill: ./data is damaged")
    });
}

/// The files `data` and `word`. They are too long to print.
type Content = [Option<Vec<u8>>; 2];

fn content(folder: &Path) -> Content {
    ["data", "word"].map(|name| fs::read(folder.join(name)).ok())
}

fn with_notes(environment: &'static [(&'static str, &'static str)]) -> Option<Cluster> {
    let cluster = Cluster::with(environment)?;
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], NOTES), "--drill", "off"]);
    Some(cluster)
}

/// Waits for the protection, and returns the active and the standby.
fn protected(cluster: &Cluster) -> (usize, usize) {
    let row = cluster.until_fsync("notes", "protected");
    let board = |role: &str| row[role].as_str().unwrap().parse().unwrap();
    (board("active"), board("standby"))
}

/// Only the board itself has the mount of the file server. So for the test, this path leads to the files below it.
fn live_folder(cluster: &Cluster, board: usize) -> PathBuf {
    cluster.boards[board].home.join(LIVE)
}

/// Runs a script in the state folder, as the service would.
fn write(cluster: &Cluster, board: usize, script: &str) {
    write_in(cluster, board, &live_folder(cluster, board), script);
}

fn write_in(cluster: &Cluster, board: usize, folder: &Path, script: &str) {
    let mut command = Command::new("nsenter");
    command.args(["--mount", "--pid", "--target", &cluster.processes(board)[0].to_string()]);
    command.args(["env", "-C"]).arg(folder).args(["sh", "-ec", script]);
    let outcome = finish_within(command, "", 2 * TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
}

/// Makes the first pinned state, and returns its name.
fn checkpoint(board: &Board) -> String {
    board.sync_standby("notes");
    let listed = board.states("notes");
    let pinned = listed["states"].as_array().unwrap().iter().find(|it| it["pinned"] == true);
    pinned.unwrap()["state"].as_str().unwrap().to_owned()
}

fn exported(board: &Board, options: &[&str]) -> Content {
    let folder = temp_dir();
    let archive = folder.path().join("notes.tar");
    board.json(&[&["export", "notes", archive.to_str().unwrap()], options].concat());
    let unpacked = Command::new("tar").arg("-xf").arg(archive).current_dir(folder.path()).status();
    assert!(unpacked.unwrap().success());
    content(folder.path())
}

fn until_both_have(cluster: &Cluster, wanted: &Content) {
    until("the active and the standby have the files in place", || {
        let (active, standby) = protected(cluster);
        [(active, LIVE), (standby, PRIVATE)].into_iter().all(|(number, folder)| {
            let board = &cluster.boards[number];
            is_in_parts(board, "notes").is_some() && content(&board.home.join(folder)) == *wanted
        })
    });
}

fn until_in_place(board: &Board, name: &str) {
    until("the board has a state in place", || is_in_parts(board, name).is_some());
}

/// Whether the newest state in place has several parts. None: there is no such state, or it changes just now.
fn is_in_parts(board: &Board, name: &str) -> Option<bool> {
    let volume = Home::at(&board.home).volume_of(name).ok()??;
    let (id, root) = volume.kept().last_key_value()?;
    Some(!Parts::new(root, *id, b"").ok()?.next_part().ok()?.0.is_last)
}

fn disk_kib(folder: &Path) -> u64 {
    let output = Command::new("du").arg("-sk").arg(folder).output().unwrap().stdout;
    String::from_utf8(output).unwrap().split('\t').next().unwrap().parse().unwrap()
}

/// As a faulty card would, it leaves the time of the file as it is.
pub(crate) fn flip_bit(path: &Path, offset: u64) {
    let (file, mut byte) = (File::options().read(true).write(true).open(path).unwrap(), [0]);
    let modified = file.metadata().unwrap().modified().unwrap();
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
    file.set_modified(modified).unwrap();
}

/// Without `strict`, the active may continue alone when this computer is busy.
const NOTES: &str = r#"
name = "notes"
command = ["sleep", "1000"]
state = "state"
replicate = { every = "1h", fsync = "strict" }
place.constraints = ["node.hostname != 0"]
"#;
const TWINS: &str = "head -c 1000000 /dev/urandom | tee data > twin; sync data twin";
const SMALL_FILES: &str = "head -c 100000 /dev/urandom > data; echo old > word; sync data word";
const OVERWRITE: &str = "dd if=/dev/urandom of=data bs=5000 seek=3 count=2 conv=notrunc,fsync; \
                         echo new > next; mv next word; sync word .";
const DEFAULT: &[(&str, &str)] = &[];
const NEVER: &[(&str, &str)] = &[("HEDGEROW_IN_PLACE", "never")];
const LIVE: &str = "services/notes/state";
const VOLUME: &str = "copies/notes.0/.in-place";
const PRIVATE: &str = "copies/notes.0/.in-place/folder";
