//! Drills: a standby test-starts a service from its copy of the data, without any effect that clients could notice.

use std::fs;
use std::time::SystemTime;

use hedgerow_testkit::{Board, skip, temp_dir, until};

use crate::harness::program::HEDGEROW;
use crate::health::{file, service};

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
    until("a master is elected", || founder.status().unwrap()["master"]["reigns"] == true);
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
    let refused = founder.try_json(&["failover", "picky"]).failure(1, "not-carried-out");
    assert!(refused.contains("`--drill off`"), "{refused}");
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
    let founder = Board::founder(HEDGEROW);
    let guest = Board::joined(&founder, "guest");
    until("a master is elected", || founder.status().unwrap()["master"]["reigns"] == true);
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

#[test]
fn a_failed_drill_outlives_a_restart_of_all_agents() {
    if !rustix::process::geteuid().is_root() {
        return skip("only root may hold drills");
    }
    let mut active = Board::founder(HEDGEROW);
    until("a master is elected", || active.status().unwrap()["master"]["reigns"] == true);
    let address = active.nodes()[0]["addresses"][0].as_str().unwrap().to_owned();
    active.json(&["run", &file(&active, &DEPENDENT.replace("networks", "# networks"))]);
    let mut standby = Board::joined(&active, "guest");
    until("a drill fails", || service(&active)["drill"].is_object());
    until("the failure is stored", || standby.home.join(".hedgerow-drills/app.0").exists());

    standby.kill();
    active.kill();
    let killed = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    active.up_as(active.command(&["up", "--name", "founder", "--no-mdns", "--listen", &address]));
    standby.up("guest");
    until("it is unprotected because of the drill before the restart", || {
        let it = service(&active);
        it["drill"]["at"].as_u64().is_some_and(|at| at <= killed) && it["ready"] == false
    });
}
