//! How containers start, are checked, are copied and stop.

use std::fs;

use hedgerow_testkit::until;

use crate::harness::containers::Home;
use crate::harness::program::write_script;

/// `web` changes files of its image at its first start. `web` also needs longer to stop than the 5 s that a process
/// service gets. `db` must stop after `web`.
const SHOP: &str = r#"
name: shop
services:
  db:
    image: 127.0.0.1:5000/mosquitto:2
    command: sh -c "trap 'echo db >> /data/ends; exit' TERM; sleep 1000 & wait"
    volumes: ["data:/data"]
  web:
    image: 127.0.0.1:5000/mosquitto:2
    command: >
      sh -c "trap 'sleep 7; echo web >> /data/ends; exit' TERM;
      [ -e /data/begun ] || mv /www/index.html /www/moved; touch /data/begun;
      grep ^0:: /proc/self/cgroup > /www/cgroup; httpd -p 80 -h /www; sleep 1000 & wait"
    stop_grace_period: 30s
    depends_on: [db]
    ports: ["8080:80"]
    volumes: ["data:/data"]
volumes: { data: }
"#;

#[test]
fn a_writable_layer_moves_with_its_service_and_containers_stop_in_order() {
    let Some(home) = Home::new("sd", "") else { return };
    home.run("compose.yaml", SHOP, &["--keep", "disk"]);
    until("it answers", || !home.page(0, "moved").is_empty());
    let cgroup = home.page(0, "cgroup");
    assert!(cgroup.contains("/hedgerow-shop-0-"), "the shim freezes this group: {cgroup}");

    home.boards[0].json(&["failover", "shop"]);
    until("the new file is there", || home.page(0, "moved") == "from the image\n");
    assert_eq!(home.page(0, "index.html"), "", "the removed file is not");

    home.boards[0].json(&["stop", "shop"]);
    home.until(0, "it has stopped", |it| it["state"] == "stopped");
    let ends = home.boards[home.active()].home.join("services/shop/volumes/data/ends");
    assert_eq!(
        fs::read_to_string(ends).unwrap(),
        "web\ndb\n".repeat(2),
        "at the move, and at the stop"
    );
}

#[test]
fn a_container_that_does_not_work_says_why_and_is_tried_on_another_board() {
    let Some(home) = Home::new("sd", "") else { return };
    let run = |keys: &str| {
        let head = "name = 'deaf'\nimage = '127.0.0.1:5000/mosquitto:2'\nrestart = { max = 1 }\n";
        home.try_run("deaf.toml", &format!("{head}{keys}"), &[]);
    };
    let idle = r#"command = ["sh", "-c", "trap exit TERM; sleep 1000 & wait"]"#;
    let times = "every = '100ms', fail_after = 2, grace = '0s'";
    run(&format!("{idle}\nhealth = {{ command = ['ls', '/none'], {times} }}"));
    home.until_why(0, "health check: container deaf: the command failed");
    home.until(0, "another board has it", |it| it["epoch"].as_u64() > Some(1));

    run(&format!(
        "{idle}\nport = [{{ name = 'a', port = 80 }}]\nhealth = {{ tcp = '${{PORT_A}}', {times} }}"
    ));
    home.until_why(0, "port 80 does not accept connections");

    run("command = ['nginx']");
    home.until_why(0, "executable file not found");
}

#[test]
fn a_container_that_keeps_others_waiting_is_named() {
    let Some(home) = Home::new("sd", "") else { return };
    let check = "    healthcheck: { test: [CMD, /data/check], interval: 1s }\n  web:";
    let file =
        SHOP.replace("  web:", check).replace("[db]", "{ db: { condition: service_healthy } }");
    home.run("compose.yaml", &file, &[]);
    let active = home.active();
    home.until_why(active, "the container cannot run `/data/check`. Container web waits for it");

    let volume = home.boards[active].home.join("services/shop/volumes/data");
    write_script(&volume.join("new"), "#!/bin/sh\n");
    fs::rename(volume.join("new"), volume.join("check")).unwrap();
    until("web has started", || !home.page(0, "moved").is_empty());
    home.until(active, "no container is late", |it| {
        !it["why"].to_string().contains("health check")
    });
}
