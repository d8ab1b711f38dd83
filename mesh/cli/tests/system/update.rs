//! Boards of earlier releases and of the current build in one mesh. `HEDGEROW_RELEASED` names the folder with the
//! programs of those releases, and `.ci/released` builds them.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use hedgerow_testkit::{Board, process_ids, skip, until, until_some};
use rustix::mount::{MountPropagationFlags, mount_change};
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::UnshareFlags;

use crate::harness::boards::{copy_operator, shut_down};
use crate::harness::program::{FailsWith as _, HEDGEROW, file};
use crate::harness::writers::Writers;
use crate::images::{own_network, save_image_with};

/// The commits of the releases.
pub(crate) const RELEASE_0_1: &str = "5f2ce83";
pub(crate) const RELEASE_0_3: &str = "7a045d4";
pub(crate) const RELEASE_0_3_1: &str = "cf0cc37";
pub(crate) const RELEASE_0_4: &str = "252f08d";

/// Each board has a link to its own program in the service's folder, so the service is updated with it.
const KV: &str = r#"
name = "kv"
command = ["./hedgerow", "kv", "--data", "state", "--port", "${PORT_HTTP}", "--commit", "standby"]
state = "state"
port = [{ name = "http" }]
replicate = { every = "1s", commit = "standby" }
"#;

/// This service only calls `fdatasync`, so nothing but the write log protects its last writes.
const KV_WITH_WRITE_LOG: &str = r#"
name = "kv"
command = ["./hedgerow", "kv", "--data", "state", "--port", "${PORT_HTTP}"]
state = "state"
port = [{ name = "http" }]
replicate = { engine = "log" }
"#;

/// Boards of wire version 1 cannot read the key `about`.
const NEEDS_WIRE_VERSION_2: &str = r#"
name = "idle"
about = "waits"
command = ["/bin/sh", "-c", "exec sleep 1000"]
"#;

#[test]
fn three_boards_of_0_1_are_updated_one_by_one_and_no_acknowledged_write_is_lost() {
    let Some(released) = released(RELEASE_0_1) else { return };
    let mut boards = mesh([&released; 3], KV);
    let writers = Writers::start(boards.iter().map(|board| board.home.clone()).collect());
    writers.until_progress();

    // The new program of the active board adopts the service.
    let (first, epoch) = wait_until_protected(&boards);
    let started = writers.service_started();
    install(&boards[first], current_program());
    let file = boards[first].home.join("idle.toml");
    fs::write(&file, NEEDS_WIRE_VERSION_2).unwrap();
    let run = ["run", file.to_str().unwrap()];
    boards[first].try_json(&run).fails_with(1, "update-first", "restart `hedgerow up`");
    restart(&mut boards, first);
    let now = (wait_until_protected(&boards), writers.service_started());
    assert_eq!(now, ((first, epoch), started), "not the same process:\n{}", boards[first].log());
    until("the operator is warned that the old shim hides no keys", || {
        let exposed = boards[first].status().unwrap()["exposed"]["kv"].to_string();
        exposed.contains("an older release started it")
    });
    writers.until_progress();

    // A package manager replaces the program file some time before the restart. An agent that still runs the old
    // release takes the service over, and starts the service with the new file.
    (0..3).for_each(|at| install(&boards[at], current_program()));
    crash(&mut boards[first]);
    writers.until_progress();
    start(&mut boards[first], first);
    let (second, epoch) = wait_until_protected(&boards);
    assert_ne!(second, first, "another board has taken the service over");

    boards[first].json(&["drain", &name(second)]);
    until("the service has moved", || wait_until_protected(&boards).1 > epoch);
    restart(&mut boards, second);
    boards[first].json(&["undrain", &name(second)]);
    writers.until_progress();

    let third = 3 - first - second;
    let refused = boards[first].try_json(&run).failure(1, "update-first");
    assert!(refused.contains(&format!("update Hedgerow on {} first", name(third))), "{refused}");
    restart(&mut boards, third);
    wait_until_protected(&boards);
    boards[first].json(&run);

    writers.until_progress();
    writers.audit();
}

#[test]
fn three_boards_of_0_3_are_updated_one_by_one_and_no_acknowledged_write_is_lost() {
    let Some(released) = released(RELEASE_0_3) else { return };
    update_one_by_one(&mut mesh([&released; 3], KV));
}

#[test]
fn three_boards_of_0_3_1_with_the_write_log_are_updated_one_by_one_and_no_acknowledged_write_is_lost()
 {
    update_with_the_write_log(RELEASE_0_3_1);
}

#[test]
fn three_boards_of_0_4_are_updated_one_by_one_and_no_acknowledged_write_is_lost() {
    update_with_the_write_log(RELEASE_0_4);
}

fn update_with_the_write_log(commit: &str) {
    let Some(released) = released(commit) else { return };
    if let Err(why) = hedgerow_files::check() {
        return skip(&why);
    }
    let mut boards = mesh([&released; 3], KV_WITH_WRITE_LOG);
    let has_log = |boards: &[Board]| {
        until("the write log protects the service", || boards[0].ps()[0]["fsync"] == "protected")
    };
    has_log(&boards);
    update_one_by_one(&mut boards);
    has_log(&boards);
    // Removing the service unmounts its state folder.
    boards[0].json(&["rm", "kv"]);
}

#[test]
fn a_service_in_a_btrfs_image_of_0_3_1_keeps_running_and_leaves_it_at_its_next_start() {
    let Some(released) = released(RELEASE_0_3_1) else { return };
    let btrfs = hedgerow_replication::btrfs::support(&std::env::temp_dir());
    if let Err(why) = btrfs.map_err(|it| it.to_string()).and_then(|_| hedgerow_files::check()) {
        return skip(&why);
    }
    // Only this test and its boards see the images, so no failure leaves a mount.
    hedgerow_shim::contain::unshare(UnshareFlags::NEWNS).unwrap();
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
    let text = KV.replace("every = \"1s\"", "engine = \"snapshots\"");
    let mut boards = mesh([&released; 3], &text);
    let has_image = |board: &Board| board.home.join("services/kv/.hedgerow-snapshots").exists();
    let writers = Writers::start(boards.iter().map(|board| board.home.clone()).collect());
    writers.until_progress();
    let ((active, epoch), started) = (wait_until_protected(&boards), writers.service_started());
    until("active and standby have images", || {
        boards.iter().filter(|it| has_image(it)).count() == 2
    });

    for at in [active, (active + 1) % 3, (active + 2) % 3] {
        install(&boards[at], current_program());
        restart(&mut boards, at);
        assert_eq!(wait_until_protected(&boards), (active, epoch));
        // Each of these writes waits for a state on the standby.
        writers.until_progress();
    }
    assert_eq!(writers.service_started(), started);
    assert!((0..3).all(|at| has_image(&boards[at]) == (at == active)));

    let board = &boards[active];
    until("all boards are known as updated", || board.status().unwrap()["wire"] == 6);
    board.json(&["run", &file(board, &text)]);
    until("its data is in place", || board.home.join("copies/kv.0/.in-place").exists());
    assert!(!has_image(board) && !board.home.join("services/kv/.hedgerow-image").exists());
    assert_eq!(board.ps()[0]["fsync"], "local");
    writers.until_progress();
    wait_until_protected(&boards);
    crash(&mut boards[active]);
    writers.until_progress();
    start(&mut boards[active], active);
    wait_until_protected(&boards);
    writers.audit();
    boards[0].json(&["rm", "kv"]);
}

fn update_one_by_one(boards: &mut [Board]) {
    let writers = Writers::start(boards.iter().map(|board| board.home.clone()).collect());
    writers.until_progress();

    // The new program of the active board adopts the service, and sends its copies to an old standby.
    let (first, epoch) = wait_until_protected(boards);
    let started = writers.service_started();
    install(&boards[first], current_program());
    restart(boards, first);
    let now = (wait_until_protected(boards), writers.service_started());
    assert_eq!(now, ((first, epoch), started), "not the same process:\n{}", boards[first].log());
    writers.until_progress();

    // An old board takes over from these copies.
    wait_until_protected(boards);
    crash(&mut boards[first]);
    writers.until_progress();
    start(&mut boards[first], first);
    let (second, epoch) = wait_until_protected(boards);
    assert_ne!(second, first, "another board has taken the service over");

    // Now every possible standby is new, and a new board takes over from the copies of an old one.
    let third = 3 - first - second;
    install(&boards[third], current_program());
    restart(boards, third);
    assert_eq!(wait_until_protected(boards), (second, epoch));
    writers.until_progress();
    boards[first].json(&["drain", &name(second)]);
    until("the service has moved", || wait_until_protected(boards).1 > epoch);
    install(&boards[second], current_program());
    restart(boards, second);
    boards[first].json(&["undrain", &name(second)]);
    wait_until_protected(boards);
    writers.until_progress();
    writers.audit();
}

#[test]
fn boards_of_0_1_and_of_today_join_each_other_and_take_over_from_each_other() {
    take_over_from_each_other(RELEASE_0_1);
}

#[test]
fn boards_of_0_3_and_of_today_join_each_other_and_take_over_from_each_other() {
    take_over_from_each_other(RELEASE_0_3);
}

#[test]
fn beside_a_board_of_0_3_old_files_run_as_before_and_placement_must_wait() {
    let Some(released) = released(RELEASE_0_3) else { return };
    let Some(_network) = own_network() else { return };
    let (mut old, mut new) = (Board::new(HEDGEROW), Board::new(HEDGEROW));
    old.program = released;
    old.json(&["init", "home"]);
    start(&mut old, 0);
    new.join(old.json(&["ticket", "new", "--role", "operator"])["ticket"].as_str().unwrap());
    start(&mut new, 1);
    until("both are up", || {
        new.status().is_some_and(|it| it["up"] == 2 && !it["master"].is_null())
    });

    let folder = new.home.parent().unwrap();
    save_image_with(folder, &folder.join("app.tar"), "exec busybox sleep 1000");
    let compose = folder.join("compose.yaml").display().to_string();
    let keys = "mem_reservation: 32m, stop_grace_period: 1ms, deploy: { replicas: 3, placement: { constraints: [node.hostname == far] } }";
    fs::write(&compose, format!("name: app\nservices: {{ app: {{ image: ./app.tar, {keys} }} }}"))
        .unwrap();
    let ran = new.try_json(&["run", &compose]);
    assert!(
        ran.json()["state"] == "running" && ran.err.contains("boards of an older release"),
        "{ran:?}"
    );
    assert_eq!(old.json(&["run", &compose])["state"], "running");
    assert_eq!(new.ps().as_array().unwrap().len(), 1);

    let run = |keys: &str| {
        new.try_json(&[
            "run",
            &file(&new, &format!("name = 'a'\ncommand = ['sleep', '1000']\n{keys}")),
        ])
    };
    for keys in ["replicas = 2", "everywhere = true\nplace.constraints = ['node.id != a']"] {
        run(keys).failure(1, "update-first");
    }
    run("replicas = 1").json();
    for args in [&["scale", "a", "2"][..], &["failover", "a", "--to", "pi-0"], &["rebalance"]] {
        new.try_json(args).fails_with(1, "update-first", "pi-0");
    }
    old.program = current_program().into();
    old.try_json(&["scale", "a=2"]).fails_with(1, "update-first", "restart `hedgerow up`");
    for name in ["a", "app"] {
        new.json(&["rm", name]);
    }
}

fn take_over_from_each_other(commit: &str) {
    let Some(released) = released(commit) else { return };
    for programs in [
        [&released, current_program(), &released],
        [current_program(), &released, current_program()],
    ] {
        let mut boards = mesh(programs, KV);
        let writers = Writers::start(boards.iter().map(|board| board.home.clone()).collect());
        writers.until_progress();
        let (active, _) = wait_until_protected(&boards);
        crash(&mut boards[active]);
        writers.until_progress();
        start(&mut boards[active], active);
        assert_ne!(
            wait_until_protected(&boards).0,
            active,
            "another board has taken the service over"
        );
        writers.audit();
    }
}

/// The program of the release with this commit. Skips the test if the program is missing.
pub(crate) fn released(commit: &str) -> Option<PathBuf> {
    let folder = std::env::var_os("HEDGEROW_RELEASED").map(PathBuf::from);
    let program = folder.map(|it| it.join(format!("hedgerow-{commit}"))).filter(|it| it.exists());
    if program.is_none() {
        skip(&format!(
            "HEDGEROW_RELEASED names no folder with hedgerow-{commit}, see .ci/released"
        ));
    }
    program
}

fn current_program() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_hedgerow"))
}

fn name(at: usize) -> String {
    format!("pi-{at}")
}

/// Three boards that run copies of these programs, and the service on them.
fn mesh(programs: [&Path; 3], service: &str) -> Vec<Board> {
    let mut boards: Vec<Board> = Vec::new();
    for (at, program) in programs.into_iter().enumerate() {
        let mut board = Board::new(HEDGEROW);
        board.program = board.home.with_file_name("hedgerow");
        install(&board, program);
        match boards.first() {
            None => drop(board.json(&["init", "home"])),
            Some(founder) => {
                board.join(&founder.ticket());
                copy_operator(founder, &board);
            }
        }
        let folder = board.home.join("services/kv");
        fs::create_dir_all(&folder).unwrap();
        symlink(&board.program, folder.join("hedgerow")).unwrap();
        start(&mut board, at);
        boards.push(board);
    }
    until("three voters are up", || {
        boards[0].status().is_some_and(|status| status["master"]["voters_up"] == 3)
    });
    boards[0].run("kv.toml", service);
    wait_until_protected(&boards);
    boards
}

/// Replaces the file of the program that the board runs.
fn install(board: &Board, program: &Path) {
    let new = board.program.with_extension("new");
    fs::hard_link(program, &new).or_else(|_| fs::copy(program, &new).map(drop)).unwrap();
    fs::rename(new, &board.program).unwrap();
}

/// A service keeps its process only if the agent is back within the lease. On a busy computer, a restart can
/// take longer than the lease of `lan`.
fn start(board: &mut Board, at: usize) {
    board.up_with(&name(at), &["--preset", "wan"]);
}

fn restart(boards: &mut [Board], at: usize) {
    assert_eq!(shut_down(&mut boards[at]), Some(0), "{}", boards[at].log());
    start(&mut boards[at], at);
}

/// Kills the daemon, the shims and their services.
fn crash(board: &mut Board) {
    board.crash();
    until("the services are gone", || {
        let shims = shims(&board.home);
        for shim in &shims {
            let _ = kill_process(*shim, Signal::KILL);
        }
        shims.is_empty()
    });
}

fn shims(home: &Path) -> Vec<Pid> {
    let ids = process_ids().map(u32::cast_signed);
    // Release 0.1.0 has the sockets of its shims in the data folder. Later releases have them in the target of this
    // link.
    let live = fs::read_link(home.join("run/live")).unwrap_or_else(|_| home.to_owned());
    let of_board = |id: &i32| {
        let command = fs::read_to_string(format!("/proc/{id}/cmdline")).unwrap_or_default();
        let is_there = |folder: &Path| command.contains(folder.to_str().unwrap());
        command.split('\0').nth(1) == Some("shim") && (is_there(home) || is_there(&live))
    };
    ids.filter(of_board).filter_map(Pid::from_raw).collect()
}

/// Waits until every board reports that all boards are up, that three vote, and that the service has a ready standby.
/// Returns the active board and the epoch.
fn wait_until_protected(boards: &[Board]) -> (usize, u64) {
    let seen_by = |board: &Board| {
        let status = board.status()?;
        let kv = status["workloads"].as_array()?.iter().find(|it| it["instance"] == "kv")?;
        let is_protected = status["up"] == 3
            && status["master"]["voters_up"] == 3
            && kv["state"] == "running"
            && kv["ready"] == true
            && (kv["fsync"].is_null() || kv["fsync"] == "protected" || kv["fsync"] == "local")
            && kv["fill"].is_null();
        let active = (0..3).find(|at| kv["active"] == name(*at))?;
        is_protected.then_some((active, kv["epoch"].as_u64()?))
    };
    until_some("three voters are up and the service is protected", || {
        let seen = seen_by(&boards[0])?;
        boards.iter().all(|board| seen_by(board) == Some(seen)).then_some(seen)
    })
}
