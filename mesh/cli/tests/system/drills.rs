//! Drills: a standby test-starts a service from its copy of the data, without any effect that clients could notice.

use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use hedgerow_testkit::{Board, Hardware, Unflushed, WeakMesh, board_number, skip, temp_dir, until};

use crate::harness::boards::founder_and_guest;
use crate::harness::program::{FailsWith as _, HEDGEROW, file};
use crate::health::service;
use crate::update::{RELEASE_0_3_1, released};

/// A service that fails late if `state/bad` exists. Each start records its network namespace in the test's folder, and
/// writes into the service's own folders.
const PICKY: &str = r#"
name = "picky"
command = ["sh", "-c", """
[ -e state/bad ] && sleep 4 && exit 7
readlink /proc/self/ns/net > OUTSIDE/network-$HEDGEROW_EPOCH
touch ran state/ran
exec python3 -m http.server -b 127.0.0.1 $PORT_HTTP
"""]
state = "state"
port = [{ name = "http" }]
drill = "1s"
"#;

#[test]
fn a_drill_finds_a_copy_that_does_not_start_and_leaves_nothing_behind() {
    if !rustix::process::geteuid().is_root() {
        return skip("only root may hold drills");
    }
    let (founder, outside) = (Board::founder(HEDGEROW), temp_dir());
    let guest = Board::joined(&founder, "guest");
    founder.until_master();
    let text = PICKY.replace("OUTSIDE", outside.path().to_str().unwrap());
    let ran = founder.json(&["run", &file(&founder, &text)]);
    let (active, standby) =
        if ran["active"] == "guest" { (&guest, &founder) } else { (&founder, &guest) };
    until("there was a drill", || service(active)["drill"].is_object());
    assert_eq!(service(active)["drill"]["fault"], "");
    assert!(active.text(&["status", "-v"]).prose().contains("drill passed"));
    let network =
        |epoch| fs::read_to_string(outside.path().join(format!("network-{epoch}"))).unwrap();
    assert_ne!(network(0), network(ran["epoch"].as_u64().unwrap()));
    assert_eq!(fs::read_dir(standby.home.join("services/picky")).unwrap().count(), 0);
    until("the copy is thrown away", || !standby.home.join("run/drill-state").exists());

    fs::write(active.home.join("services/picky/state/bad"), "").unwrap();
    until("a drill fails", || {
        service(active)["why"].as_str().unwrap().contains("in a drill: it ended with exit code 7")
    });
    until("it is unprotected", || [active, standby].iter().all(|it| service(it)["ready"] == false));
    founder.try_json(&["failover", "picky"]).fails_with(1, "not-carried-out", "`--drill off`");
    assert_eq!(service(active)["starts"], 1, "the service itself runs on");

    fs::remove_file(active.home.join("services/picky/state/bad")).unwrap();
    founder.json(&["run", &file(&founder, &text), "--drill", "off"]);
    until("it is protected without a drill", || {
        let it = service(active);
        it["ready"] == true && it["drill"].is_null()
    });
}

/// A service in a shared network that ends in each drill, as if it missed its database.
const DEPENDENT: &str = r#"
name = "app"
command = ["sh", "-c", "printenv HEDGEROW_EPOCH | grep -qx 0 && exit 7; touch state/ran; exec sleep 600"]
state = "state"
networks = ["back"]
drill = "1s"
"#;

#[test]
fn a_service_that_needs_another_one_stays_protected_if_it_does_not_come_up_in_a_drill() {
    if !rustix::process::geteuid().is_root() {
        return skip("only root may hold drills");
    }
    let (founder, guest) = founder_and_guest();
    founder.until_master();
    founder.json(&["run", &file(&founder, DEPENDENT)]);
    until("the drill is reported, and the service is protected", || {
        [&founder, &guest].into_iter().map(service).all(|it| {
            let why = it["why"].as_str().unwrap_or_default();
            why.contains("another service") && why.contains("exit code 7") && it["ready"] == true
        })
    });
    until("an event says so", || founder.text(&["events"]).prose().contains("was not tested"));
    founder.json(&["failover", "app"]);
}

/// The file in which a standby stores the failure of [`run_failing`].
fn stored(board: &Board) -> Option<PathBuf> {
    let mut paths = board.home.read_dir().unwrap().map(|it| it.unwrap().path());
    paths.find(|it| it.to_str().is_some_and(|it| it.contains(".hedgerow-drill-app.0")))
}

/// Runs a service on weak boards until it has failed a drill. Returns its standby.
fn run_failing(boards: &[Board]) -> &Board {
    let text = DEPENDENT.replace("networks", "# networks");
    boards[0].json(&["run", &file(&boards[0], &text)]);
    until("a drill fails", || service(&boards[0])["drill"].to_string().contains("exit code 7"));
    &boards[board_with(boards, "standby")]
}

fn board_with(boards: &[Board], role: &str) -> usize {
    board_number(&service(&boards[0])[role])
}

fn two_weak_boards() -> Option<WeakMesh> {
    let mut mesh = WeakMesh::new(HEDGEROW, &[Hardware::default(); 2])?;
    mesh.start(&["--preset", "wan"]);
    Some(mesh)
}

#[test]
fn a_failed_drill_outlives_a_power_cut_of_all_boards() {
    let Some(mut mesh) = two_weak_boards() else { return };
    let path = stored(run_failing(&mesh.boards)).unwrap();
    assert_ne!(path.metadata().unwrap().len(), 0, "it is stored before it is shown");
    // A stopped service has no drills, so only the stored failure can end its protection.
    mesh.boards[0].json(&["stop", "app"]);
    mesh.cut_power(&[0, 1], Unflushed::Lost);
    let cut = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    (0..2).for_each(|it| mesh.boot(it));
    let shows_failure = |state: &str| {
        mesh.boards.iter().map(service).all(|it| {
            let is_old = it["drill"]["at"].as_u64().is_some_and(|at| at <= cut);
            it["state"] == state && it["ready"] == false && is_old
        })
    };
    until("the stopped service is unprotected", || shows_failure("stopped"));
    assert!(service(&mesh.boards[0])["why"].to_string().contains("after a `start`"));
    mesh.boards[0].json(&["start", "app"]);
    until("the running service is unprotected", || shows_failure("running"));
}

#[test]
fn a_failed_drill_ends_with_its_service() {
    let Some(mesh) = two_weak_boards() else { return };
    let (founder, standby) = (&mesh.boards[0], run_failing(&mesh.boards));
    founder.json(&["stop", "app"]);
    until("all boards know the failure", || mesh.boards.iter().all(knows_failure));
    founder.json(&["rm", "app"]);
    until("the failure is removed", || stored(standby).is_none());
}

#[test]
fn a_failed_drill_counts_between_two_releases() {
    if !rustix::process::geteuid().is_root() {
        return skip("only root may hold drills");
    }
    let Some(release) = released(RELEASE_0_3_1) else { return };
    for old in 0..2 {
        let mut boards = [Board::new(HEDGEROW), Board::new(HEDGEROW)];
        boards[old].program.clone_from(&release);
        let [active, standby] = &mut boards;
        active.init_or_join(None);
        active.up("active");
        active.until_master();
        active.json(&["run", &file(active, &DEPENDENT.replace("networks", "# networks"))]);
        standby.init_or_join(Some(active));
        standby.up("standby");
        until("the new release shows the failure", || {
            let it = service(&boards[1 - old]);
            it["ready"] == false && it["why"].as_str().is_some_and(|it| it.contains("exit code 7"))
        });
    }
}

/// Whether `status` on this board names the failed drill of the stopped service.
fn knows_failure(board: &Board) -> bool {
    let it = service(board);
    let has_problem = board.status().is_some_and(|it| it.to_string().contains("drill-failed"));
    it["state"] == "stopped" && it["ready"] == false && has_problem
}

#[test]
fn a_failed_drill_outlives_its_active_and_damage_to_its_file() {
    let Some(mut mesh) = WeakMesh::new(HEDGEROW, &[Hardware::default(); 3]) else { return };
    mesh.start(&["--preset", "wan"]);
    // Any board may become the active, and stay off.
    for key in ["operator.key", "operator.credential"] {
        let copy = mesh.boards[1].home.join(key);
        fs::copy(mesh.boards[0].home.join(key), &copy).unwrap();
        fs::File::open(copy).unwrap().sync_all().unwrap();
    }
    run_failing(&mesh.boards);
    until("it is announced", || mesh.boards.iter().all(|it| service(it)["drill"].is_object()));
    until("only the drill prevents a move", || {
        mesh.boards[0].text(&["failover", "app"]).err.contains("drill")
    });
    mesh.boards[0].json(&["stop", "app"]);
    until("all boards know the failure", || mesh.boards.iter().all(knows_failure));
    let active = board_with(&mesh.boards, "active");
    let others = [(active + 1) % 3, (active + 2) % 3];

    let standby = board_with(&mesh.boards, "standby");
    mesh.cut_power(&[0, 1, 2], Unflushed::Lost);
    others.iter().for_each(|it| mesh.power_on(*it));
    fs::write(stored(&mesh.boards[standby]).unwrap(), [0; 99]).unwrap();
    others.iter().for_each(|it| mesh.up(*it));
    until("the failure is known again", || {
        others.iter().all(|it| knows_failure(&mesh.boards[*it]))
    });

    // The standby still takes over.
    mesh.boards[usize::from(active == 0)].json(&["start", "app"]);
    until("it runs", || service(&mesh.boards[others[0]])["state"] == "running");
}
