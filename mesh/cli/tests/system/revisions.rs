//! The mesh stores each version (revision) of a service: `show`, `history`, `diff`, `rollback` and `pull`.

use std::fs;
use std::path::Path;

use hedgerow_sys::files::RESERVED;
use hedgerow_testkit::{Board, Outcome, TIMEOUT, finish_within, temp_dir, until};
use rustix::fs::{CWD, Mode, mkfifoat};
use serde_json::Value;

use crate::harness::containers::Home;
use crate::harness::program::HEDGEROW;
use crate::health::service;

fn greeter(greeting: &str, password: &str) -> String {
    format!(
        r#"# Greets.
name = "greeter"
command = ["sh", "-c", "echo $GREETING $WORD $FROM_FILE > said; exec sleep 1000"]
env = {{ GREETING = "{greeting}" }}
secrets = {{ WORD = "{password}", FROM_FILE = {{ file = "word.txt" }} }}
"#
    )
}

/// A running board that has joined with a ticket for this role.
pub(crate) fn joined_as(founder: &Board, name: &str, role: &str) -> Board {
    let mut board = Board::new(HEDGEROW);
    board.join(founder.json(&["ticket", "new", "--role", role])["ticket"].as_str().unwrap());
    board.up(name);
    board
}

pub(crate) fn operator(founder: &Board, name: &str) -> Board {
    joined_as(founder, name, "operator")
}

/// Prints the status and the log of the boards if the test fails.
struct DumpOnFailure<'a>(&'a [&'a Board]);

impl Drop for DumpOnFailure<'_> {
    fn drop(&mut self) {
        for board in self.0.iter().filter(|_| std::thread::panicking()) {
            println!("{}\n{}", board.text(&["status"]).out, board.log());
        }
    }
}

fn until_output(boards: &[&Board], text: &str) {
    let output = |it: &&Board| fs::read_to_string(it.home.join("services/greeter/said"));
    let _dump = DumpOnFailure(boards);
    until(text, || boards.iter().flat_map(output).any(|it| it.trim() == text));
}

fn revisions_on(board: &Board) -> usize {
    fs::read_dir(board.home.join(".hedgerow-revisions/greeter")).into_iter().flatten().count()
}

/// One line for each revision: its number, its cause, and whether it is the current revision.
fn history(board: &Board, name: &str) -> Vec<String> {
    let all = board.json(&["history", name]);
    let line = |it: &Value| {
        format!("{} {} {}", it["revision"], it["cause"].as_str().unwrap(), it["present"])
    };
    all.as_array().unwrap().iter().map(line).collect()
}

#[test]
fn files_and_secrets_outlive_the_board_that_ordered_them() {
    let (mut founder, dir) = (Board::founder(HEDGEROW), temp_dir());
    until("a master is elected", || founder.status().unwrap()["master"].is_object());
    fs::create_dir_all(dir.path()).unwrap();
    let file = dir.path().join("greeter.toml");
    fs::write(dir.path().join("word.txt"), "poppy\n").unwrap();
    for (greeting, password) in [("hello", "tulip"), ("moin", "aster"), ("moin", "aster")] {
        fs::write(&file, greeter(greeting, password)).unwrap();
        founder.json(&["run", file.to_str().unwrap()]);
    }
    assert_eq!(history(&founder, "greeter"), ["1 run false", "2 run true"]);

    // These boards join later, so they have received no order.
    let (second, third) = (operator(&founder, "second"), operator(&founder, "third"));
    until("a standby has fetched them", || revisions_on(&second) + revisions_on(&third) == 2);
    second.until_three_voters();
    until("it is protected", || service(&founder)["ready"] == true);
    founder.crash();
    fs::remove_dir_all(dir.path()).unwrap();
    let alive = [&second, &third];
    until_output(&alive, "moin aster poppy");
    until("it runs again", || alive.iter().all(|it| service(it)["active"] != "founder"));

    let shown = third.text(&["show", "greeter"]).out;
    assert!(shown.contains("# Greets.") && shown.contains(r#"GREETING = "moin""#), "{shown}");
    let Outcome { out: diff, err, .. } = third.text(&["diff", "greeter"]);
    assert!(err.contains("`--secrets`"), "{err}");
    assert!(diff.contains(r#"-env = { GREETING = "hello" }"#), "{diff}");
    assert!(diff.contains("+env.WORD = <hidden>"), "{diff}");
    let all = [
        shown,
        diff,
        third.try_json(&["show", "greeter"]).out,
        third.text(&["history", "greeter"]).out,
    ];
    assert!(!["tulip", "aster", "poppy"].iter().any(|it| all.concat().contains(it)), "{all:?}");
    assert!(third.text(&["show", "greeter", "1", "--secrets"]).out.contains("tulip"));

    // The same files from another board restart nothing.
    third.json(&["show", "greeter", "--to", dir.path().to_str().unwrap()]);
    let (file, before) = (dir.path().join("greeter/greeter.toml"), service(&third)["spec"].clone());
    assert_eq!(third.json(&["diff", file.to_str().unwrap()])["diff"], "");
    assert_eq!(third.json(&["run", file.to_str().unwrap()])["spec"], before);

    third.json(&["rollback", "greeter"]);
    until_output(&alive, "hello tulip poppy");
    assert_eq!(history(&second, "greeter"), ["1 run false", "2 run false", "3 rollback to 1 true"]);
    third.try_json(&["rollback", "greeter", "7"]).failure(4, "no-revision");

    third.json(&["rm", "greeter", "--force"]);
    until("the secrets go with the service", || revisions_on(&second) + revisions_on(&third) == 0);
}

#[test]
fn a_board_with_the_name_of_the_active_gets_no_revision() {
    let (founder, dir) = (Board::founder(HEDGEROW), temp_dir());
    let twin = Board::joined(&founder, "founder");
    until("a master is elected", || twin.status().unwrap()["master"].is_object());
    founder.json(&["drain", twin.id().as_str().unwrap()]);
    fs::create_dir_all(dir.path()).unwrap();
    let file = dir.path().join("greeter.toml");
    let text =
        "name = 'greeter'\ncommand = [\n'sh', '-c', 'exec sleep 1000',\n'--token',\n'aster',\n]\n";
    fs::write(&file, text).unwrap();
    founder.json(&["run", file.to_str().unwrap()]);
    assert_eq!((revisions_on(&founder), revisions_on(&twin)), (1, 0));
    assert!(!founder.try_json(&["show", "greeter"]).out.contains("aster"));
}

#[test]
fn a_revision_of_a_revoked_operator_runs_only_if_it_is_named() {
    let (founder, dir) = (Board::founder(HEDGEROW), temp_dir());
    let thief = operator(&founder, "thief");
    until("a master is elected", || thief.status().unwrap()["master"].is_object());
    founder.json(&["drain", "thief"]);
    fs::create_dir_all(dir.path()).unwrap();
    let file = dir.path().join("greeter.toml");
    fs::write(dir.path().join("word.txt"), "poppy").unwrap();
    for (board, greeting) in [(&thief, "boo"), (&founder, "hello")] {
        fs::write(&file, greeter(greeting, "tulip")).unwrap();
        board.json(&["run", file.to_str().unwrap()]);
    }
    assert_eq!(revisions_on(&thief), 0, "the table does not name that board");
    let key = founder.json(&["history", "greeter"])[0]["operator"].clone();
    founder.json(&["ticket", "revoke", "--operator", key.as_str().unwrap()]);
    founder.try_json(&["rollback", "greeter"]).failure(1, "untrusted-revision");
    thief.try_json(&["show", "greeter", "--secrets"]).failure(1, "refused");
    founder.json(&["rollback", "greeter", "1"]);
    until_output(&[&founder], "boo tulip poppy");
}

const SITE: &str = r#"
services:
  web:
    image: 127.0.0.1:5000/site:1
    command: ["sh", "-c", "cp /version /site/big /data && exec httpd -f -p 80 -h /data"]
    environment:
      ADMIN: ${ADMIN}
    ports: ["8080:80"]
    stop_grace_period: 1s
    volumes: ["data:/data", "./site:/site:ro"]
volumes:
  data:
"#;

/// Gives the tag a new image, which has the file `/version` if `version` is not empty.
pub(crate) fn push(home: &Home, version: &str) {
    let folder = home.dir.path().join("site-image");
    let script = format!(
        "set -e; rm -rf {0}; mkdir -p {0}/root/bin; cd {0}; cp /bin/busybox root/bin
        for it in sh cp httpd; do ln -s busybox root/bin/$it; done
        [ -z '{version}' ] || printf {version} > root/version
        umoci init --layout oci; umoci new --image oci:1; umoci insert --image oci:1 root /
        skopeo copy -q --insecure-policy --dest-tls-verify=false oci:oci:1 docker://127.0.0.1:5000/site:1",
        folder.display()
    );
    home.lan.shell(0, &script);
}

/// A command on the first board that reaches the registry.
pub(crate) fn command(home: &Home, folder: &Path, args: &[&str]) -> Outcome {
    let mut command = home.lan.enter(0);
    command.arg(&home.boards[0].program).arg("--home").arg(&home.boards[0].home);
    command.current_dir(folder).args(["-o", "json"]).args(args);
    finish_within(command, "", 4 * TIMEOUT)
}

#[test]
fn a_new_image_gets_its_trial_while_the_revisions_cannot_be_read() {
    let Some(home) = Home::new("sd", "") else { return };
    let folder = home.dir.path().join("shop");
    fs::create_dir_all(folder.join("site")).unwrap();
    for (name, text) in [("compose.yaml", SITE), (".env", "ADMIN=tulip\n"), ("site/big", "")] {
        fs::write(folder.join(name), text).unwrap();
    }
    push(&home, "one");
    command(&home, &folder, &["run"]).json();
    home.until(0, "it is protected", |it| it["ready"] == true);

    // The read of a pipe blocks like that of a stalled card.
    for board in &home.boards {
        let revisions = board.home.join(format!("{RESERVED}-revisions/shop"));
        fs::create_dir_all(&revisions).unwrap();
        mkfifoat(CWD, revisions.join("stalled"), Mode::RUSR).unwrap();
    }
    push(&home, "");
    command(&home, &folder, &["run"]).failure(1, "reverted");
    until("the old image serves", || home.page(0, "version") == "one");
}

#[test]
fn a_repeated_deployment_of_an_image_that_has_failed_fails_without_another_trial() {
    let Some(home) = Home::with_one_board("wan") else { return };
    let folder = home.dir.path().join("shop");
    fs::create_dir_all(folder.join("site")).unwrap();
    for (name, text) in [("compose.yaml", SITE), (".env", "ADMIN=tulip\n"), ("site/big", "")] {
        fs::write(folder.join(name), text).unwrap();
    }
    let deploy = || command(&home, &folder, &["run"]);
    push(&home, "one");
    deploy().json();

    push(&home, "");
    deploy().failure(1, "reverted");
    let before = history(&home.boards[0], "shop");
    assert!(deploy().failure(1, "reverted").contains("site:1 has failed an earlier trial"));
    assert_eq!(history(&home.boards[0], "shop"), before);

    push(&home, "two");
    deploy().json();
    until("the corrected image serves", || home.page(0, "version") == "two");

    // No deployment has asked for this image.
    push(&home, "");
    command(&home, &folder, &["pull"]).failure(1, "reverted");
    deploy().json();
}

#[test]
fn pull_takes_a_newer_image_only_if_it_passes_its_trial() {
    let Some(home) = Home::new("sd", "") else { return };
    let folder = home.dir.path().join("shop");
    fs::create_dir_all(folder.join("site")).unwrap();
    // This file is too large to be embedded in the order.
    let big = "page ".repeat(10_000);
    for (name, text) in [("compose.yaml", SITE), (".env", "ADMIN=tulip\n"), ("site/big", &big)] {
        fs::write(folder.join(name), text).unwrap();
    }
    push(&home, "one");
    command(&home, &folder, &["run"]).json();
    home.until(0, "it is protected", |it| it["ready"] == true);
    let pull = || command(&home, &folder, &["pull"]);
    assert_eq!(pull().json()["shop"], serde_json::json!({}));

    push(&home, "");
    pull().failure(1, "reverted");
    until("the old image serves", || home.page(0, "version") == "one");
    assert_eq!(history(&home.boards[0], "shop"), ["1 run true", "2 pull false"]);

    push(&home, "two");
    let preview = command(&home, &folder, &["run", "--dry-run"]).json();
    assert!(preview["warnings"].to_string().contains("site:1 has moved"), "{preview}");
    let newer = command(&home, &folder, &["pull", "--check"]).json();
    assert!(newer["shop"]["127.0.0.1:5000/site:1"].is_string());
    assert_eq!(history(&home.boards[0], "shop").len(), 2);
    assert!(pull().json()["shop"]["127.0.0.1:5000/site:1"].is_string());
    until("the new image serves", || home.page(0, "version") == "two");
    let before = home.service(0)["spec"].clone();
    assert_eq!(command(&home, &folder, &["run"]).json()["spec"], before, "nothing restarts");

    let copy = home.dir.path().join("copy");
    assert!(!home.boards[0].try_json(&["show", "shop"]).out.contains("tulip"));
    home.boards[0].json(&["show", "shop", "--to", copy.to_str().unwrap()]);
    assert_eq!(command(&home, &copy.join("shop"), &["diff"]).json()["diff"], "");
    // This secret value also occurs in the compose file.
    fs::write(copy.join("shop/.env"), "ADMIN=httpd\n").unwrap();
    let diff = command(&home, &copy.join("shop"), &["diff"]).json()["diff"].to_string();
    assert!(diff.contains("+containers.web.env.ADMIN = <hidden>"), "{diff}");
    assert!(!diff.contains("update_by_move"), "{diff}");

    let copied = command(&home, &copy.join("shop"), &["run", "-d", "--dry-run"]).json();
    assert_eq!(copied["refused"], serde_json::json!([]));

    assert_eq!(command(&home, &folder, &["show", "2"]).json()["cause"], "pull");
    assert_eq!(command(&home, &folder, &["history"]).json()[0]["service"], "shop");
    command(&home, &folder, &["rollback"]).json();
    until("the image from before the failed one serves", || home.page(0, "version") == "one");

    fs::write(copy.join("shop/site/big"), "small").unwrap();
    let warnings = command(&home, &copy.join("shop"), &["diff"]).json()["warnings"].to_string();
    assert!(warnings.contains("site:1 was rolled back"), "{warnings}");
    command(&home, &copy.join("shop"), &["run"]).json();
    let all = command(&home, &folder, &["history"]).json();
    assert_eq!(all[4]["images"], all[0]["images"], "the rollback holds");
    let listed = home.boards[0].text(&["history", "shop"]).prose();
    assert!(listed.contains("content of site") && !listed.contains("seeds"), "{listed}");
    assert_eq!(listed.matches("not applied").count(), 1, "{listed}");

    fs::write(folder.join("compose.yaml"), SITE.replace("site:1", "site:missing")).unwrap();
    let warnings = command(&home, &folder, &["diff"]).json()["warnings"].to_string();
    assert!(warnings.contains("an image was not compared"), "{warnings}");
}

#[test]
fn the_trial_of_a_pull_does_not_keep_a_service_from_scaling() {
    let Some(home) = Home::new("sd", "") else { return };
    let folder = home.dir.path().join("shop");
    fs::create_dir_all(&folder).unwrap();
    let file = "services:\n  web:\n    image: 127.0.0.1:5000/site:1\n    command: [httpd, -f]\n    stop_grace_period: 1s\n";
    fs::write(folder.join("compose.yaml"), file).unwrap();
    push(&home, "one");
    command(&home, &folder, &["run"]).json();
    home.until(0, "it is protected", |it| it["ready"] == true);
    push(&home, "two");
    command(&home, &folder, &["pull"]).json();
    command(&home, &folder, &["scale", "shop", "2"]).json();
    assert_eq!(history(&home.boards[0], "shop"), ["1 run false", "2 pull false", "3 scale true"]);
    assert_eq!(home.boards[0].ps().as_array().unwrap().len(), 2);
}
