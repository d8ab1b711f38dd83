//! `logs`, `ps` and `restart` with containers.

use std::fs;

use hedgerow_testkit::{Board, finish, until};
use serde_json::Value;

use super::shells::Shells;
use crate::harness::follow::Follow;
use crate::harness::program::assert_fits_screen;

const COMPOSE: &str = r#"
services:
  db:
    image: IMAGE
    command: sh -c "trap 'sleep 0.2; echo saved; exit' TERM; echo ready >&2; sleep 1000 & wait"
    healthcheck: { test: "true", interval: 1s }
    ports: ["5353:53/udp"]
    container_name: shop-db
    restart: always
  web:
    image: IMAGE
    command: sh -c "trap exit TERM; read run < /proc/sys/kernel/random/uuid; while sleep 0.1; do i=$$((i+1)); echo count $$run $$i; done"
    restart: always
  noise:
    image: IMAGE
    command: sh -c "sleep 0.3; busybox yes $$(busybox seq -s- 200) | busybox head -n 2000; echo done"
    restart: "no"
"#;

fn container(board: &Board, name: &str) -> Value {
    let all = board.json(&["ps", "shop"])[0]["containers"].take();
    let mut all = all.as_array().into_iter().flatten();
    all.find(|it| it["name"] == name).cloned().unwrap_or_default()
}

#[test]
fn containers_are_shown_and_restarted_and_followed_across_the_death_of_their_board() {
    let Some(shells) = Shells::new(3, "") else { return };
    let (here, folder) = (&shells.boards[0], shells.folder("shop"));
    let image = shells.path("image/image");
    fs::write(folder.join("compose.yaml"), COMPOSE.replace("IMAGE", image.to_str().unwrap()))
        .unwrap();
    let in_folder = |args: &[&str]| {
        let mut command = here.command(args);
        command.current_dir(&folder);
        finish(command, "")
    };
    in_folder(&["run", "-o", "json"]).json();
    let follow = Follow::start(here, &["shop/web"]);

    until("the noise is over", || here.text(&["logs", "shop/noise", "-n", "1"]).out == "done\n");
    until("db has started", || in_folder(&["logs", "db"]).err.contains("ready"));
    let db = in_folder(&["logs", "db"]);
    assert_eq!((&*db.out, &*db.err), ("", "ready\n"), "the noise has not pushed it out");
    assert!(in_folder(&["logs", "--tail", "1"]).out.contains("db    | ready\n"));
    assert!(
        here.text(&["logs", "shop"]).out.contains("Z err db | ready\n"),
        "as for scripts of 0.3.0"
    );
    for [first, second] in [["shop", "shop/db"], ["shop/db", "shop"]] {
        assert_eq!(
            here.text(&["logs", "-n", "1", first, second]).out.matches("| ready").count(),
            1
        );
    }
    assert!(here.try_json(&["logs", "shop/dv"]).failure(4, "not-found").contains("db, web, noise"));
    until("db is healthy", || container(&shells.boards[2], "db")["healthy"] == true);
    assert!(here.try_json(&["restart", "db"]).failure(4, "not-found").contains("`shop/db`"));
    // A `container_name` is a name in every folder.
    assert_eq!(here.text(&["logs", "shop-db"]).err, "ready\n");
    assert_eq!(here.text(&["exec", "shop-db", "sh", "-c", "echo in > /note"]).code, Some(0));
    let note = shells.path("note");
    for from in ["shop-db:/note", "shop/db:/note"] {
        assert_eq!(here.text(&["cp", from, note.to_str().unwrap()]).code, Some(0));
        assert_eq!(fs::read_to_string(&note).unwrap(), "in\n");
        fs::remove_file(&note).unwrap();
    }
    in_folder(&["stop", "db", "-o", "json"]).failure(2, "one-container");

    assert_eq!(in_folder(&["restart", "db", "noise"]).code, Some(0));
    assert!(in_folder(&["logs", "db"]).out.contains("saved"), "it has got its grace period");
    until("db is healthy again", || here.text(&["ps"]).out.contains("(healthy), 1 restart\n"));
    let restarts = ["db", "noise", "web"].map(|name| container(here, name)["restarts"].take());
    assert_eq!(restarts, [1, 1, 0]);
    until("only the container that runs again has a line of its own", || {
        let ps = here.text(&["ps"]).out;
        ps.contains("5353/udp  standby ready\n") && ps.matches("  shop/").count() == 1
    });
    let ps = here.text(&["ps", "-v"]).out;
    assert!(ps.contains("shop/web"), "{ps}");
    assert_fits_screen(&ps);
    assert!(ps.contains("5353/udp"), "{ps}");
    assert_eq!(ps.lines().filter(|line| line.starts_with("shop")).count(), 1, "{ps}");

    let mut runs = 1;
    follow.until_runs(runs);
    if shells.service("shop")["active"] == "pi-0" {
        shells.fail_over("shop");
        runs += 1;
    }
    follow.until_runs(runs);
    shells.until("shop", "it is protected", |it| it["ready"] == true);
    shells.kill_active("shop");
    assert_eq!(here.json(&["ps"])[0]["instance"], "shop", "a dead board does not hold it up");
    follow.until_runs(runs + 1);
    assert_eq!(follow.err().matches("shop has moved to pi-").count(), runs, "{}", follow.err());
}
