//! A client is a computer that gives orders, but is not a board. In these tests, a `Board` without a daemon stands for
//! the client's folder. The gateway is the board through which the client connects.

mod guards;
mod meshes;
mod networks;

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;

use hedgerow_testkit::{Board, Running, until};
use rustix::process::Signal;
use serde_json::Value;

use crate::harness::loopback::{add_board, mesh_of};
use crate::harness::program::{FailsWith as _, HEDGEROW, assert_fits_screen, file};
use crate::harness::publisher::{Publisher, version};
use crate::health::service;

/// A command that runs in the background, with its output in a file.
struct Background {
    process: Running,
    output: PathBuf,
}

impl Background {
    fn start(client: &Board, args: &[&str]) -> Self {
        let path = client.home.with_file_name(args[0]);
        let (output, mut command) = (File::create(&path).unwrap(), client.command(args));
        command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output);
        Self { process: Running(command.spawn().unwrap()), output: path }
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
    }

    fn until_failed(&mut self) -> String {
        until("the command ends", || self.process.0.try_wait().unwrap().is_some());
        assert!(!self.process.0.wait().unwrap().success());
        self.output()
    }
}

fn vault(password: &str) -> String {
    format!(
        r#"name = "vault"
command = ["sh", "-c", "printf %s \"$PASSWORD\" | tr a-z A-Z > got; exec sleep 1000"]
secrets = {{ PASSWORD = "{password}" }}"#
    )
}

fn has_secret(boards: &[Board], password: &str) -> bool {
    let got = |board: &Board| fs::read_to_string(board.home.join("services/vault/got"));
    boards.iter().any(|board| got(board).is_ok_and(|it| it == password))
}

fn names(status: &Value) -> Vec<&str> {
    let nodes = status["nodes"].as_array().unwrap().iter();
    let mut names: Vec<&str> = nodes.map(|node| node["name"].as_str().unwrap()).collect();
    names.sort_unstable();
    names
}

#[test]
fn a_client_with_the_root_key_outlives_the_board_that_ran_init() {
    let mut boards = mesh_of(3);
    let client = boards[0].client();
    fs::rename(boards[0].home.join("root.key"), client.home.join("root.key")).unwrap();
    let listed = client.json(&["mesh", "ls"]);
    assert_eq!((&listed[0]["root_key"], &listed[0]["expires"]), (&"valid".into(), &0.into()));
    client.json(&["doctor"]);
    client.json(&["drain", "pi-0"]);
    // The rollback below orders the same secrets through another gateway.
    client.json(&["--via", "pi-0", "run", &file(&client, &vault("tulip"))]);
    until("the service has its password", || has_secret(&boards, "TULIP"));
    let status = client.text(&["--via", "pi-0", "status"]);
    assert!(status.prose().ends_with("is connected through the board pi-0."), "{status:?}");
    assert_fits_screen(&status.out);
    until("it has a standby", || service(&boards[1])["ready"] == true);

    let events = Background::start(&client, &["events", "-f", "-o", "json"]);
    until("it follows", || events.output().contains("member-up"));
    boards[0].signal(Signal::KILL);
    drop(boards.remove(0));
    let changed = file(&client, &vault("aster"));
    until("the service is changed", || client.try_json(&["run", &changed]).code == Some(0));
    until("it has the new password", || {
        has_secret(&boards, "ASTER") && !has_secret(&boards, "TULIP")
    });
    client.json(&["rollback", "vault"]);
    until("it has the old password", || has_secret(&boards, "TULIP"));

    boards.insert(0, client);
    add_board(&mut boards, &[]);
    let client = boards.remove(0);
    until("the new board is in", || client.json(&["status"])["up"] == 3);
    until("the events go on", || events.output().contains("pi-3"));
    assert_eq!(client.json(&["ticket", "ls"]).as_array().unwrap().len(), 2);
    for board in &boards {
        let knows_all = || names(&board.status().unwrap()) == ["pi-0", "pi-1", "pi-2", "pi-3"];
        until("the boards are the only members", knows_all);
        assert!(!board.events().contains("refused"), "{}", board.events());
    }

    let key = client.json(&["mesh", "ls"])[0]["operator"].clone();
    client.json(&["ticket", "revoke", "--operator", key.as_str().unwrap()]);
    until("it is refused", || {
        client.try_json(&["ps"]).err.contains("the root key makes a new one")
    });
    fs::remove_file(client.home.join("operator.key")).unwrap();

    // The client never sends the revocation of a board through that same board.
    let gateway = client.json(&["status"])["node"].as_str().unwrap().to_owned();
    client
        .try_json(&["--via", &gateway, "ticket", "revoke", "--node", &gateway])
        .failure(3, "no-gateway");
    let name = client.json(&["--via", &gateway, "status"])["name"].as_str().unwrap().to_owned();
    client.json(&["ticket", "revoke", "--node", &name]);
    client.try_json(&["--via", &gateway, "ps"]).failure(4, "not-found");
    assert_ne!(client.json(&["status"])["node"], gateway);
}

#[test]
fn a_client_can_do_nothing_without_its_key_or_after_its_revocation() {
    let founder = Board::founder(HEDGEROW);
    Board::new(HEDGEROW)
        .try_json(&["join", "--client", &founder.ticket()])
        .failure(5, "not-an-operator");
    let (client, thief) = (founder.client(), founder.client());
    fs::copy(client.home.join("operator.credential"), thief.home.join("operator.credential"))
        .unwrap();
    thief.try_json(&["status"]).fails_with(1, "refused", "not signed by an operator");
    fs::remove_file(thief.home.join("operator.key")).unwrap();
    thief.try_json(&["ps"]).fails_with(7, "data-folder", "join --client");

    // Only the gateway can end this command, because the command starts no remote task.
    let mut events = Background::start(&client, &["events", "-f", "-o", "json"]);
    until("it follows", || events.output().contains("started"));
    let key = client.json(&["mesh", "ls"])[0]["operator"].clone();
    founder.json(&["ticket", "revoke", "--operator", key.as_str().unwrap()]);
    assert!(events.until_failed().contains("the operator was revoked"));
    for args in [&["status"][..], &["stop", "kv"], &["status", "founder"]] {
        client.try_json(args).failure(1, "refused");
    }

    // A refused ticket changes nothing. A valid ticket gives the client a new key.
    let (revoked, before) = (founder.operator_ticket(), client.json(&["mesh", "ls"]));
    founder.json(&["ticket", "revoke", &revoked]);
    client.try_json(&["join", "--client", &revoked]).failure(5, "refused");
    assert_eq!(client.json(&["mesh", "ls"]), before);
    assert_ne!(client.json(&["join", "--client", &founder.operator_ticket()])["operator"], key);
    assert_eq!(client.text(&["exec", "founder", "echo", "here"]).out, "here\n");
}

#[test]
fn a_client_pushes_a_release() {
    let mut publisher = Publisher::new();
    let client = publisher.board.client();
    let founder = std::mem::replace(&mut publisher.board, client);
    publisher.add("one", &[]);
    publisher.push_ok();
    assert_eq!(version(&founder), "one");
    publisher.add("two", &[]);
    publisher.update(&["export", "all.tar"]).json();
    publisher.update(&["import", "all.tar"]).json();
    until("the second one is installed", || version(&founder) == "two");
}
