//! A client in another network, and one whose boards have moved. No packet leaves the namespaces.

use std::fs;
use std::os::unix::fs::chown;

use hedgerow_lab::{Host, Lab, Link, Nat};
use hedgerow_testkit::{Board, Lan, finish, temp_dir, until};

use crate::harness::boards::shut_down;
use crate::harness::loopback::{own_network, save_image_with};
use crate::harness::program::HEDGEROW;

const NOBODY: u32 = 65_534;
const COMPOSE: &str = r#"
name: site
services:
  web:
    image: ./image.tar
    volumes: ["./pages:/pages:ro", "/srv/hedgerow-uploads:/uploads"]
    ports: ["8080:80"]
"#;

/// Starts a board in only the network namespace of `host`, because the host's mount namespace has no control groups.
fn up_in(host: &Host, board: &mut Board) {
    let up = board.command(&["up", "--name", host.name(), "--no-mdns"]);
    let start = || {
        board.up_as(up);
        Ok(())
    };
    host.within(start).unwrap();
}

#[test]
fn a_user_behind_a_nat_runs_a_compose_file_with_a_folder_and_a_local_image() {
    let Some(_lan) = own_network() else { return };
    let Some(lab) = Lab::or_skip() else { return };
    let host = |nat, name| lab.site(nat, Link::WAN).unwrap().host(name).unwrap();
    let hosts = [host(Nat::Public, "hub"), host(Nat::PortChanging, "barn")];
    let (mut hub, mut barn) = (Board::new(HEDGEROW), Board::new(HEDGEROW));
    hub.json(&["init", "home"]);
    up_in(&hosts[0], &mut hub);
    barn.join(&hub.ticket());
    up_in(&hosts[1], &mut barn);
    until("both are up", || hub.status().unwrap()["up"] == 2);

    let (laptop, dir) = (host(Nat::Symmetric, "laptop"), temp_dir());
    let project = dir.path().join("site");
    fs::create_dir_all(project.join("pages")).unwrap();
    // This file is too large for an order, so the client must upload it.
    fs::write(project.join("pages/index.html"), "from the laptop\n".repeat(2000)).unwrap();
    fs::write(project.join("compose.yaml"), COMPOSE).unwrap();
    let script = "busybox wc -l /pages/index.html; exec busybox httpd -f -h /pages";
    save_image_with(dir.path(), &project.join("image.tar"), script);
    chown(dir.path(), Some(NOBODY), Some(NOBODY)).unwrap();
    // The built program may be in a folder that only its owner can enter.
    let (built, program) = (env!("CARGO_BIN_EXE_hedgerow"), &dir.path().join("hedgerow"));
    fs::hard_link(built, program).or_else(|_| fs::copy(built, program).map(drop)).unwrap();
    let hedgerow = |args: &[&str]| {
        let mut command = laptop.command("setpriv");
        command.args([&format!("--reuid={NOBODY}"), &format!("--regid={NOBODY}")]);
        command.args(["--clear-groups", "env", "-i", &format!("HOME={}", dir.path().display())]);
        command.arg(program).args(args);
        finish(command, "")
    };
    hedgerow(&["join", "--client", &hub.operator_ticket(), "-o", "json"]).json();
    hedgerow(&["drain", "hub", "-o", "json"]).json();

    let file = project.join("compose.yaml");
    let run =
        |flags: &[&str]| hedgerow(&[&["run", file.to_str().unwrap(), "--json"], flags].concat());
    let asked = run(&[]);
    assert!(asked.code == Some(6) && asked.err.contains("is not a board"), "{asked:?}");
    run(&["--state", "/srv/hedgerow-uploads", "--dry-run"]).json();
    run(&["--state", "/srv/hedgerow-uploads"]).json();
    until("it has the folder", || hedgerow(&["logs", "site"]).out.contains("2000 /pages/index"));
    let resolved = hedgerow(&["resolve", "site"]);
    assert_eq!(resolved.out, format!("{}:8080\n", hosts[0].address()), "{resolved:?}");
    hedgerow(&["prune", "--dry-run", "-o", "json"]).json();
}

#[test]
fn a_client_finds_a_board_whose_address_has_changed() {
    let Some(lan) = Lan::new(2) else { return };
    let mut founder = Board::initialized(HEDGEROW);
    lan.up(&mut founder, 0, "founder", "wan");
    lan.go_to(1);
    let client = founder.client();
    shut_down(&mut founder);
    lan.up(&mut founder, 0, "founder", "wan");
    until("the client finds it", || client.try_json(&["ps"]).code == Some(0));
    let mut without_mdns = client.command(&["ps", "-o", "json"]);
    without_mdns.env("HEDGEROW_NO_MDNS", "true");
    finish(without_mdns, "").json();
}
