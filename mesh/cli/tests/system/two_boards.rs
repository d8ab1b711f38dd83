//! A mesh of two boards, which has one vote.

use std::fs;
use std::path::Path;
use std::process::Command;

use hedgerow_testkit::{Board, Hardware, Health, Lan, Unflushed, WeakMesh, temp_dir, until};
use rustix::process::Signal;
use serde_json::json;

use crate::harness::boards::shut_down;
use crate::harness::program::{HEDGEROW, file};
use crate::remedies::follow_advice;

const SERVICE: &str = "name = \"a\"\ncommand = [\"sleep\", \"999\"]\nstate = \"state\"\n";

/// The founder, which runs a service, and its standby.
fn pair() -> (Board, Board) {
    let founder = Board::founder(HEDGEROW);
    until("a master is elected", || decides(&founder, "founder"));
    founder.json(&["run", &file(&founder, SERVICE)]);
    let guest = Board::joined(&founder, "guest");
    until("it has a copy", || is_ready(&guest));
    (founder, guest)
}

fn decides(board: &Board, name: &str) -> bool {
    board
        .status()
        .is_some_and(|it| it["master"]["reigns"] == true && it["master"]["voters"] == json!([name]))
}

fn is_ready(board: &Board) -> bool {
    board.ps()[0]["ready"] == true
}

fn runs_on(board: &Board, name: &str) -> bool {
    let ps = board.ps();
    ps[0]["state"] == "running" && ps[0]["active"] == name
}

#[test]
fn the_vote_moves_before_either_board_stops() {
    let (mut founder, mut guest) = pair();
    shut_down(&mut founder);
    until("the guest continues", || decides(&guest, "guest") && runs_on(&guest, "guest"));

    founder.up("founder");
    until("it has a copy again", || is_ready(&founder));
    founder.json(&["drain", "guest"]);
    until("the guest is empty", || decides(&founder, "founder") && runs_on(&founder, "founder"));
    guest.kill();
    founder.json(&["stop", "a"]);
}

#[test]
fn nobody_is_told_to_add_a_board_while_the_standby_reboots() {
    let (founder, mut guest) = pair();
    guest.signal(Signal::POWER);
    guest.wait_exit();
    let why = || founder.ps()[0]["why"].to_string();
    until("`ps` names the reboot", || why().contains("while its standby is rebooting"));
    assert!(!why().contains("add a board"), "{}", why());
}

#[test]
fn the_survivor_continues_without_a_key_and_the_other_sets_its_writes_aside() {
    let (mut founder, guest) = pair();
    let recover = ["recover", "--dead", "founder", "--force"];
    let has_log = !founder.ps()[0]["fsync"].as_str().unwrap_or_default().is_empty();
    founder.kill();
    fs::write(founder.home.join("services/a/state/late"), "only here").unwrap();

    until("status names the command", || {
        guest.status().unwrap().to_string().contains(&recover.join(" "))
    });
    assert!(guest.try_json(&recover[..3]).failure(2, "not-forced").contains("run twice"));
    until("the old lease is over", || guest.try_json(&recover).code == Some(0));
    until("the guest continues", || decides(&guest, "guest") && runs_on(&guest, "guest"));
    assert!(guest.try_json(&["stop", "a"]).err.contains("operator.key"));

    founder.up("founder");
    until("the founder follows", || runs_on(&founder, "guest") && is_ready(&founder));
    until("its writes are set aside", || {
        let found = founder.json(&["prune", "a", "--dry-run"]);
        let mut paths =
            found["items"].as_array().unwrap().iter().filter_map(|it| it["path"].as_str());
        paths.any(|it| Path::new(it).join("late").exists())
    });
    assert_eq!(has_entry(&founder, "problems", "newer-data"), !has_log);
}

/// As `pair`, for a service that keeps writing. These boards have fixed addresses, so both may restart at once.
fn pair_on_lan(settings: &str) -> Option<(Lan, Board, Board)> {
    let lan = Lan::new(2)?;
    let [mut founder, mut guest] = [Board::new(HEDGEROW), Board::new(HEDGEROW)];
    founder.init_or_join(None);
    start(&lan, &mut founder, 0);
    guest.init_or_join(Some(&founder));
    start(&lan, &mut guest, 1);
    until("a master is elected", || decides(&founder, "pi-0"));

    let script = "while sleep 0.2; do date +%N > state/time; sync state/time; done";
    let text =
        format!("name = 'a'\ncommand = ['sh', '-c', '{script}']\nstate = 'state'\n{settings}");
    founder.json(&["run", &file(&founder, &text)]);
    until("it has a copy", || is_ready(&founder));
    if !runs_on(&founder, "pi-0") {
        founder.json(&["failover", "a"]);
    }
    until("the founder runs it", || runs_on(&guest, "pi-0") && is_ready(&guest));
    Some((lan, founder, guest))
}

#[test]
fn a_board_that_has_run_alone_reports_what_the_survivor_lacks() {
    for engine in ["log", "folder"] {
        let settings = format!("replicate.engine = '{engine}'");
        let Some((lan, mut founder, mut guest)) = pair_on_lan(&settings) else { return };
        lan.kill_all(1);
        guest.kill();
        until("the founder writes alone", || {
            !is_ready(&founder) && (engine != "log" || founder.ps()[0]["fsync"] == "unprotected")
        });
        lan.kill_all(0);
        founder.kill();

        start(&lan, &mut guest, 1);
        let recover = ["recover", "--dead", "pi-0", "--force"];
        until("the command is accepted", || guest.try_json(&recover).code == Some(0));
        until("the guest continues", || runs_on(&guest, "pi-1"));
        start(&lan, &mut founder, 0);
        until("the founder reports the loss", || has_entry(&founder, "problems", "newer-data"));
    }
}

#[test]
fn a_voter_from_an_old_image_waits_for_the_tables_of_the_other_board() {
    let Some((lan, mut founder, mut guest)) = pair_on_lan("replicate.engine = 'folder'") else {
        return;
    };
    let image = temp_dir();
    founder.signal(Signal::STOP);
    copy_folder(&founder.home, &image.path().join("home"));
    founder.signal(Signal::CONT);

    until("it is protected", || is_ready(&founder));
    founder.json(&["failover", "a"]);
    until("it has moved", || runs_on(&guest, "pi-1") && is_ready(&guest));
    fs::write(guest.home.join("services/a/state/new"), "after the image").unwrap();
    (0..2).for_each(|host| lan.kill_all(host));
    [&mut founder, &mut guest].into_iter().for_each(Board::kill);
    fs::remove_dir_all(&founder.home).unwrap();
    copy_folder(&image.path().join("home"), &founder.home);

    start(&lan, &mut founder, 0);
    until("the founder waits", || has_entry(&founder, "notices", "waits-for-partner"));
    start(&lan, &mut guest, 1);
    until("the founder follows", || runs_on(&founder, "pi-1") && is_ready(&founder));
    assert!(guest.home.join("services/a/state/new").exists());
    assert!(has_entry(&founder, "notices", "went-back"));
    assert!([&founder, &guest].iter().all(|it| !has_entry(it, "problems", "newer-data")));
}

fn start(lan: &Lan, board: &mut Board, host: usize) {
    lan.up_with(board, host, &format!("pi-{host}"), &["--listen", "/ip4/0.0.0.0/tcp/4710"]);
}

fn has_entry(board: &Board, list: &str, code: &str) -> bool {
    let status = board.status().unwrap_or_default();
    status[list].as_array().is_some_and(|all| all.iter().any(|it| it["code"] == code))
}

fn copy_folder(from: &Path, to: &Path) {
    assert!(Command::new("cp").args(["-a", "-x"]).args([from, to]).status().unwrap().success());
}

#[test]
fn a_voter_without_a_cable_does_not_take_the_service_of_the_other_board() {
    let Some((lan, founder, guest)) = pair_on_lan("") else { return };
    founder.json(&["failover", "a"]);
    until("it has moved", || runs_on(&founder, "pi-1") && is_ready(&founder));
    let epoch = founder.ps()[0]["epoch"].clone();

    assert!(lan.plug(0, false));
    until("the other board counts as down", || has_entry(&founder, "problems", "board-down"));
    // A takeover would be due by now. A correct program passes with any pause.
    std::thread::sleep(std::time::Duration::from_secs(8));
    assert!(lan.plug(0, true));
    until("it continues", || runs_on(&guest, "pi-1") && is_ready(&guest) && is_ready(&founder));
    assert_eq!(founder.ps()[0]["epoch"], epoch);
}

/// Two weak boards, of which the voter runs a service that keeps writing.
fn weak_pair(options: &[&str]) -> Option<WeakMesh> {
    let mut mesh = WeakMesh::new(HEDGEROW, &[Hardware::default(); 2])?;
    mesh.start(options);
    let script = "while sleep 0.2; do date +%N >> state/time; sync state/time; done";
    let text = format!("name = 'a'\ncommand = ['sh', '-c', '{script}']\nstate = 'state'");
    mesh.boards[0].run("a.toml", &text);
    until("it has a copy", || is_ready(&mesh.boards[0]));
    if !runs_on(&mesh.boards[0], "pi-0") {
        mesh.boards[0].json(&["failover", "a"]);
    }
    until("the voter runs it", || runs_on(&mesh.boards[1], "pi-0") && is_ready(&mesh.boards[1]));
    Some(mesh)
}

#[test]
fn the_advice_of_a_voter_that_has_abdicated_for_a_dead_board_can_be_followed() {
    // The other board continues only after the long leases of this preset.
    let Some(mut mesh) = weak_pair(&["--preset", "wan"]) else { return };
    mesh.card(0).set_health(Health::Stalled);
    until("the voter abdicates", || {
        mesh.boards[0].log().contains("the other board is to continue")
    });
    mesh.cut_power(&[1], Unflushed::Lost);
    mesh.card(0).set_health(Health::Good);

    follow_advice(&mesh.boards[0], "vote-given-away");
    until("the voter continues", || {
        decides(&mesh.boards[0], "pi-0") && runs_on(&mesh.boards[0], "pi-0")
    });
}

#[test]
fn the_other_board_continues_by_itself_when_the_card_of_the_voter_fails() {
    let Some(mut mesh) = weak_pair(&[]) else { return };
    mesh.card(0).set_health(Health::WritesFail);
    until("the other board continues", || {
        decides(&mesh.boards[1], "pi-1") && runs_on(&mesh.boards[1], "pi-1")
    });

    // The card has nothing of that move.
    mesh.cut_power(&[0], Unflushed::Lost);
    mesh.boot(0);
    until("the former voter follows", || runs_on(&mesh.boards[0], "pi-1"));
    assert!(decides(&mesh.boards[1], "pi-1"));
}
