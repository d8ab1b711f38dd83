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
    # With a new volume, no failure would stop it in any case.
    volumes: []
    command: sh -c "echo web begins; exec sleep 600"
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
    assert_eq!(active.text(&["logs", "shop"]).out.matches("web begins").count(), 1);
    assert!(starts("db").unwrap().len() >= 7);

    let row = home.try_run("compose.yaml", SLOW, &[]).json();
    assert_eq!(row["failing"], false, "{row}");
    assert_eq!(starts("tries").unwrap().len(), 4, "`run` has waited for the recovery");
}

/// As PostgreSQL, `db` passes its check while it sets up its data, and never repeats that. `migrate` fails meanwhile.
const FIRST_START: &str = r#"
name: shop
x-all: &all { image: "127.0.0.1:5000/mosquitto:2", stop_signal: SIGKILL, volumes: ["data:/data"] }
services:
  db:
    <<: *all
    command: sh -c "[ -e /data/begun ] || { touch /data/begun; sleep 3; touch /data/half; sleep 4; touch /data/whole; }; exec sleep 600"
    healthcheck: { test: [CMD, ls], interval: 5s }
  migrate:
    <<: *all
    command: sh -c "[ -e /data/half ] || touch /data/early; ls /data/whole"
    restart: "no"
    depends_on: { db: { condition: service_healthy } }
  web:
    <<: *all
    command: sh -c "touch /data/web; exec sleep 600"
    depends_on: { migrate: { condition: service_completed_successfully } }
volumes: { data: }
"#;

#[test]
fn a_database_is_not_stopped_while_it_sets_up_its_data() {
    let Some(home) = Home::new("sd", "") else { return };
    home.run("compose.yaml", FIRST_START, &[]);
    let data = home.boards[home.active()].home.join("services/shop/volumes/data");
    until("web has started", || data.join("web").exists());
    assert!(!data.join("early").exists(), "the first check came before its interval");
}
