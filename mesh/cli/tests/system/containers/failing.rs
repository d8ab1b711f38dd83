//! Containers that fail while the other containers of their service keep running.

use std::fs;

use hedgerow_testkit::until;

use crate::harness::containers::Home;

/// The exporter ends at once. `db` passes one health check in each run, and `web` depends on it.
const SHOP: &str = r#"
name: shop
x-all: &all
  image: 127.0.0.1:5000/mosquitto:2
  volumes: ["data:/data"]
  stop_signal: SIGKILL
services:
  web:
    <<: *all
    command: sh -c "echo >> /data/web; exec sleep 600"
    depends_on: [db]
  db:
    <<: *all
    command: sh -c "echo >> /data/db; touch /tmp/well; exec sleep 600"
    healthcheck: { test: [CMD, mv, /tmp/well, /tmp/ill], interval: 200ms, retries: 1 }
  exporter-with-a-wrong-password:
    <<: *all
    command: sh -c "exit 3"
  setup:
    <<: *all
    command: sh -c "exit 4"
    restart: "no"
volumes: { data: }
"#;

/// `web` fails three times before its database is up.
const SLOW: &str = r#"
name: shop
services:
  db: { image: "127.0.0.1:5000/mosquitto:2", command: sleep 600, stop_signal: SIGKILL }
  web:
    image: 127.0.0.1:5000/mosquitto:2
    command: sh -c "echo >> /data/tries; [ $$(grep -c '' /data/tries) -gt 3 ] && exec sleep 600"
    volumes: ["data:/data"]
    stop_signal: SIGKILL
volumes: { data: }
"#;

#[test]
fn containers_fail_alone_and_every_board_names_them() {
    let Some(home) = Home::new("sd", "") else { return };
    let exporter = "container exporter-with-a-wrong-password keeps failing (exit code 3)";
    let message = home.try_run("compose.yaml", SHOP, &[]).failure(1, "not-running");
    assert!(message.contains(exporter), "{message}");
    assert!(message.contains("container setup has failed (exit code 4)"), "{message}");
    for (number, board) in home.boards.iter().enumerate() {
        home.until_why(number, "container db keeps failing (it did not pass its health check");
        let row = home.service(number);
        assert!(row["state"] == "running" && row["failing"] == true, "{row}");
        for command in ["ps", "status"] {
            let text = board.text(&[command]).prose();
            assert!(text.contains(exporter), "{text}");
        }
    }

    // From its seventh exit in a row, a container can stop its whole service.
    let active = &home.boards[home.active()];
    until("both have ended seven times", || {
        let log = active.text(&["logs", "shop"]).out;
        ["db has ended", "password has ended"].iter().all(|it| log.matches(it).count() >= 7)
    });
    let starts = |name| fs::read(active.home.join("services/shop/volumes/data").join(name));
    assert_eq!(starts("web").unwrap().len(), 1);
    assert!(starts("db").unwrap().len() >= 7);

    let row = home.try_run("compose.yaml", SLOW, &[]).json();
    assert_eq!(row["failing"], false, "{row}");
    assert_eq!(starts("tries").unwrap().len(), 4, "`run` has waited for the recovery");
}
