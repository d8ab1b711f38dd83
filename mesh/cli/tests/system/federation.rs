//! Federated clusters (meshes of several sites) in the network namespaces of `hedgerow_lab`. No packet leaves the
//! namespaces.

mod fixture;

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::{Duration, Instant};

use hedgerow_lab::{Board, Link, Nat};
use hedgerow_testkit::{Running, finish_within, has_programs, skip};
use serde_json::Value;

use self::fixture::{Fixture, PROGRAM, motd, run, ticket, wait};
use crate::harness::loopback::{own_network, save_image_with};
use crate::harness::machine::cached;

/// `HEDGEROW_CUT_SECONDS=600` keeps the clusters cut off for ten minutes.
const CUT_SECONDS: &str = "HEDGEROW_CUT_SECONDS";
const COMPOSE: &str =
    "name: site\nservices: {web: {image: ./image.tar, volumes: ['data:/data']}}\nvolumes: {data: }";

fn service(fixture: &Fixture, name: &str, more: &str) -> String {
    let file = fixture.lab.folder().join(format!("{name}.toml"));
    let text = format!(
        "name = '{name}'\nstate = 'data'\ncommand = ['sh', '-c', 'echo kept > data/note; exec sleep 9999']\n{more}"
    );
    fs::write(&file, text).unwrap();
    file.to_str().unwrap().to_owned()
}

fn runs(board: &Board, name: &str) -> bool {
    let status = hedgerow_testkit::get(&board.home(), "/v1/status").unwrap_or_default();
    let all = serde_json::from_str::<Value>(&status).unwrap_or_default()["workloads"].clone();
    all.as_array()
        .into_iter()
        .flatten()
        .any(|it| it["instance"] == name && it["state"] == "running")
}

#[test]
fn two_clusters_take_orders_and_releases_from_afar_and_live_on_when_cut_off() {
    let Some(_lan) = own_network() else { return };
    let Some(mut fixture) = Fixture::new() else { return };
    let mut barn = fixture.cluster("barn", Nat::PortChanging, (3, 2));
    let mut shed = fixture.cluster("shed", Nat::Symmetric, (3, 2));
    fixture.join_as_operator(&barn[0]);
    fixture.join_as_operator(&shed[0]);

    let folder = fixture.lab.folder();
    save_image_with(
        folder,
        &folder.join("image.tar"),
        "echo hello from afar; exec busybox sleep 9999",
    );
    fs::write(folder.join("compose.yaml"), COMPOSE).unwrap();
    for name in ["barn", "shed"] {
        // The first board is not a gateway, and must stay alive. Keep the container off that board, because the
        // container's board dies below.
        let there = format!("node.hostname != {name}-0");
        fixture.json(&["--mesh", name, "run", "compose.yaml", "--constraint", &there]);
        wait("it logs", || {
            fixture.ask(&["--mesh", name, "logs", "site"]).out.contains("hello from afar")
        });
    }
    let output = fixture
        .ask(&["--mesh", "shed", "--via", "shed-0", "exec", "site", "busybox", "echo", "inside"]);
    assert_eq!(output.out, "inside\n", "{output:?}");
    canary_goes_first(&fixture, &barn, &shed);
    dashboard_shows_all(&fixture);

    let is_ready =
        |board: &Board| board.json(&["status"]).unwrap()["workloads"][0]["ready"] == true;
    wait("both are protected", || is_ready(&barn[0]) && is_ready(&shed[0]));
    fixture.lab.partition(&[barn[0].host.site(), shed[0].host.site()]);
    // The two clusters must not reach each other either.
    barn[0].host.site().set_link(Link { loss: 1.0, ..Link::WAN });
    let cut = Instant::now();
    for boards in [&mut barn, &mut shed] {
        survives_alone(&fixture, boards);
    }
    wait("the laptop knows", || {
        ["barn", "shed"].iter().all(|it| fixture.row(it)["last_heard"].is_u64())
    });
    let refused = fixture.ask(&["--mesh", "barn", "ps"]);
    assert!(refused.code == Some(3) && refused.err.contains("no gateway of barn"), "{refused:?}");
    fixture.release("fourth", &[]);
    fixture.json(&["update", "push", "--all-clusters"]);
    fixture.move_hub();
    let seconds = std::env::var(CUT_SECONDS).map_or(0, |it| it.parse().unwrap());
    std::thread::sleep(Duration::from_secs(seconds).saturating_sub(cut.elapsed()));

    fixture.lab.heal();
    barn[0].host.site().set_link(Link::WAN);
    wait("all that live have caught up", || {
        barn.iter().chain(&shed).all(|it| motd(it) == "fourth")
    });
    for name in ["barn", "shed"] {
        wait("the laptop sees what happened", || fixture.row(name)["services_running"] == 2);
        assert_eq!(fixture.row(name)["boards_up"], 2);
        assert!(fixture.ask(&["--mesh", name, "ps"]).out.contains("local"));
    }
}

fn canary_goes_first(fixture: &Fixture, barn: &[Board], shed: &[Board]) {
    let all_have = |text: &str| barn.iter().chain(shed).all(|it| motd(it) == text);
    let push = || fixture.ask(&["update", "push", "--all-clusters", "--wait"]);
    fixture.json(&["update", "init"]);
    fixture.release("first", &["--canary", "barn"]);
    let pushed = push();
    assert!(pushed.code == Some(0) && all_have("first"), "{pushed:?}");
    assert_eq!(motd(&fixture.hub), "", "the hub's operator has not trusted the repository");

    fixture.release("second", &["--canary", "barn", "--health", "false", "--deadline", "1s"]);
    let pushed = push();
    assert!(pushed.code == Some(1) && pushed.out.contains("halted"), "{pushed:?}");
    wait("the other cluster waits", || {
        fixture.row("shed")["why_behind"].to_string().contains("where it is halted")
    });
    assert_eq!(
        shed[0].json(&["update", "status"]).unwrap()["releases"][0]["release"]["version"],
        1
    );

    fixture.json(&["update", "add", "motd", "--to", "other", "--canary", "shed"]);
    let pushed = push();
    assert!(pushed.code == Some(6) && pushed.err.contains("different canaries"), "{pushed:?}");
    fixture.json(&["update", "revoke", "other", "1", "--to", "0"]);
}

fn dashboard_shows_all(fixture: &Fixture) {
    if cached("web-tools/npm/installed").is_none() {
        return skip("Playwright and axe are not installed (.ci/web-tools)");
    } else if !has_programs(&["node", "chromium"]) {
        return;
    }
    let mut dashboard = fixture.command(&["--mesh", "shed", "dashboard", "-o", "json"]);
    let mut dashboard =
        Running(dashboard.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap());
    let line = BufReader::new(dashboard.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let link = serde_json::from_str::<Value>(&line).unwrap()["url"].as_str().unwrap().to_owned();
    let mut node = fixture.laptop.command("node");
    node.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/browser/clusters.mjs"));
    node.env("TMPDIR", fixture.lab.folder());
    let outcome = finish_within(node, &link, Duration::from_secs(300));
    assert_eq!(outcome.code, Some(0), "{}", outcome.err);
}

/// Kills the gateway that runs the container, and gives a local order. Only the living boards stay in the list.
fn survives_alone(fixture: &Fixture, boards: &mut Vec<Board>) {
    let active = |board: &Board| board.json(&["status"]).unwrap()["workloads"][0]["active"].clone();
    let dead = active(&boards[0]);
    boards.remove(boards.iter().position(|it| dead == it.name()).unwrap()).power_off().unwrap();
    wait("the standby runs it", || active(&boards[0]) != dead && runs(&boards[0], "site"));
    let file = service(fixture, "local", "");
    wait("a local order", || boards[0].json(&["run", &file]).is_ok());
}

#[test]
fn a_cluster_keeps_backups_of_another_and_gives_the_federation_no_power() {
    let Some(fixture) = Fixture::new() else { return };
    let barn = fixture.cluster("barn", Nat::Symmetric, (1, 1)).remove(0);
    let shed = fixture.cluster("shed", Nat::Symmetric, (1, 1)).remove(0);
    let path = |name: &str| fixture.lab.folder().join(name).to_str().unwrap().to_owned();
    let (here, there, fetched, phrase) =
        (path("here"), path("there"), path("fetched"), path("phrase"));
    fs::write(&phrase, "correct horse battery staple\n").unwrap();
    barn.json(&["run", &service(&fixture, "notes", "")]).unwrap();
    let backup = |more: &[&str]| {
        let args = ["backup", &here, "--passphrase-file", &phrase, "--copy-to", "shed"];
        run(barn.command(&[&args, more].concat()))
    };
    let refused = backup(&[]);
    assert!(refused.code == Some(11) && refused.err.contains("keeps no backups"), "{refused:?}");
    shed.json(&["federation", "keep", "barn", &there, "--limit", "10 MiB"]).unwrap();
    let copied = backup(&["--schedule", "0 3 * * *", "--keep-last", "1"]);
    assert_eq!(copied.code, Some(0), "{copied:?}");
    for set in fs::read_dir(path("here/data")).unwrap() {
        for pack in fs::read_dir(set.unwrap().path()).unwrap() {
            fs::write(pack.unwrap().path(), "damaged").unwrap();
        }
    }
    // The next backup has another description, so only the copy can repair the first one.
    barn.json(&["stop", "notes"]).unwrap();
    let repaired = backup(&[]);
    assert!(repaired.code == Some(0) && repaired.err.contains("repaired"), "{repaired:?}");
    barn.json(&["backup", "check", &here, "--passphrase-file", &phrase]).unwrap();
    barn.json(&["start", "notes"]).unwrap();
    barn.json(&["backup", "fetch", "shed", &fetched]).unwrap();
    barn.json(&["backup", "check", &fetched, "--passphrase-file", &phrase]).unwrap();
    let args =
        ["restore", "--from", &fetched, "--to", &path("plain"), "--passphrase-file", &phrase];
    barn.json(&args).unwrap();
    assert_eq!(fs::read_to_string(path("plain/services/notes/state/note")).unwrap(), "kept\n");
    // The hub has the root key of the federation, but no permission to fetch backups.
    assert!(fixture.hub.json(&["backup", "fetch", "shed", &path("stolen")]).is_err());

    assert_no_access(&fixture, &barn, &shed);
    shed.json(&["federation", "leave"]).unwrap();
    wait("it is gone", || fixture.row("shed").is_null());
    assert!(shed.sees_up(1) && shed.json(&["clusters"]).is_err());
    shed.json(&["federation", "join", &ticket(&fixture.hub, &["federation", "ticket"])]).unwrap();
    wait("it is back", || fixture.row("shed")["is_up"] == true);
}

/// The hub and the laptop have every key of the federation, and none of a cluster.
fn assert_no_access(fixture: &Fixture, barn: &Board, shed: &Board) {
    // The program refuses such commands with `--mesh federation`. A thief could use another program, so use the
    // federation's data folder directly.
    let hub = |args: &[&str]| {
        let mut command = fixture.hub.host.command(PROGRAM);
        command.arg("--home").arg(fixture.hub.home().join(".hedgerow-federation")).args(args);
        command
    };
    assert!(run(hub(&["exec", "barn.barn-0", "true"])).err.contains("gives no orders"));
    assert!(fixture.ask(&["--mesh", "federation", "ps"]).err.contains("runs nothing"));
    let mut order = hub(&["run"]);
    let file = service(fixture, "planted", "port = [{ name = 'http', publish = 7000 }]");
    let mut order = order.arg(file).spawn().unwrap();
    let is_ordered =
        || barn.json(&["--mesh", "federation", "status"]).unwrap().to_string().contains("planted");
    wait("the federation has the order", is_ordered);
    std::thread::sleep(Duration::from_secs(2));
    for board in [barn, shed, &fixture.hub] {
        assert!(board.host.within(|| Ok(TcpStream::connect("127.0.0.1:7000")?)).is_err());
        assert!(!board.home().join(".hedgerow-federation/services/planted").exists());
    }
    order.kill().and(order.wait()).unwrap();

    // The operator of one cluster has no rights in the other cluster, even through the federation.
    fixture.join_as_operator(barn);
    fixture.join_as_operator(shed);
    // The keys of the first mesh are directly in the data folder.
    let of_barn = fixture.laptop.folder();
    for file in ["operator.key", "operator.credential"] {
        fs::copy(of_barn.join(file), of_barn.join(".hedgerow-meshes/shed").join(file)).unwrap();
    }
    let refused = fixture.ask(&["--mesh", "shed", "ps"]);
    assert!(refused.err.contains("refuses this client"), "{refused:?}");
}
