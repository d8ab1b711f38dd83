//! New images get a trial, with or without a standby. No container here has a `healthcheck`.

use std::fs;
use std::path::Path;

use hedgerow_testkit::until;

use crate::harness::containers::Home;
use crate::harness::database::find_postgres;
use crate::revisions::{command, push};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/proxy");

/// PostgreSQL and an application. Version `two` of the application damages the database, and fails 15 s later.
fn shop(postgres: &str, loader: &str) -> String {
    let programs = format!("/usr:/usr:ro, /lib:/lib:ro, {loader}:{loader}:ro");
    format!(
        r#"
services:
  db:
    image: 127.0.0.1:5000/mosquitto:2
    command: /start/postgres
    environment: {{ PATH: "{postgres}:/bin:/usr/bin" }}
    volumes: [{programs}, data:/data, "{SCRIPTS}/start-postgres:/start/postgres:ro"]
  web:
    image: 127.0.0.1:5000/site:1
    restart: always
    command:
      - sh
      - -ec
      - |
        until psql -c 'SELECT 1' >/dev/null 2>&1; do sleep 0.5; done
        if grep -q two /version; then psql -c 'DROP TABLE words'; sleep 15; exit 1; fi
        cp /version /www
        exec httpd -f -p 80 -h /www
    environment: {{ PATH: "{postgres}:/bin:/usr/bin", PGHOST: db, PGUSER: postgres }}
    ports: ["8080:80"]
    stop_grace_period: 1s
    volumes: [{programs}, "{SCRIPTS}/read:/www/cgi-bin/read:ro"]
volumes:
  data:
"#
    )
}

/// `pull` tries the new image on the standby, and `run` beside the running database. The table is `LOGGED` or `UNLOGGED`.
fn a_failed_migration_is_undone(home: &Home, deploy: &str, table: &str) {
    let Some(postgres) = find_postgres() else { return };
    let loader = ["/lib64", "/sbin"].into_iter().find(|it| Path::new(it).exists()).unwrap();
    let folder = home.dir.path().join("shop");
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("compose.yaml"), shop(postgres.to_str().unwrap(), loader)).unwrap();
    let scripts = ["read", "start-postgres"].map(|it| format!("{SCRIPTS}/{it}"));
    let local = ["/usr", "/lib", loader, &scripts[0], &scripts[1]].map(|it| ["--local", it]);
    push(home, "one");
    let run = [&["run"], local.as_flattened()].concat();
    command(home, &folder, &run).json();
    let words = || home.page(0, "cgi-bin/read?db");
    until("the database answers", || words().starts_with("hawthorn\n"));
    home.until(0, "it is protected", |it| home.boards.len() == 1 || it["ready"] == true);
    let insert = format!("ALTER TABLE words SET {table}; INSERT INTO words VALUES ('sloe')");
    let inserted = home.boards[0].text(&["exec", "shop/web", "--", "psql", "-c", &insert]);
    assert!(inserted.out.contains("INSERT 0 1"), "{}", inserted.err);

    push(home, "two");
    command(home, &folder, if deploy == "run" { &run } else { &["pull"] }).failure(1, "reverted");
    until("the old version serves", || home.page(0, "version") == "one");
    until("it has the old data", || words().starts_with("hawthorn\nsloe\n"));
    let log = home.boards[0].text(&["logs", "shop"]).out;
    assert!(log.contains("DROP TABLE"), "the migration has not run: {log}");
}

#[test]
fn a_failed_migration_is_undone_on_one_board() {
    Home::with_one_board("sd")
        .iter()
        .for_each(|it| a_failed_migration_is_undone(it, "pull", "LOGGED"));
}

#[test]
fn a_failed_migration_is_undone_on_three_boards() {
    Home::new("sd", "").iter().for_each(|it| a_failed_migration_is_undone(it, "pull", "LOGGED"));
}

#[test]
fn a_failed_migration_keeps_an_unlogged_table() {
    Home::new("sd", "").iter().for_each(|it| a_failed_migration_is_undone(it, "run", "UNLOGGED"));
}

#[test]
fn a_moved_tag_is_tried_beside_the_local_path_of_its_service() {
    let Some(home) = Home::new("sd", "") else { return };
    let [folder, photos] = ["album", "photos"].map(|it| home.dir.path().join(it));
    fs::create_dir_all(&folder).and_then(|()| fs::create_dir_all(&photos)).unwrap();
    let photos = photos.to_str().unwrap();
    let file = format!(
        r#"
services:
  web:
    image: 127.0.0.1:5000/site:1
    command: [sh, -ec, "echo start >>/data/starts; cp /version /data; exec httpd -f -h /data"]
    ports: ["8080:80"]
    stop_grace_period: 1s
    volumes: [data:/data, "{photos}:/photos"]
volumes:
  data:
"#
    );
    fs::write(folder.join("compose.yaml"), file).unwrap();
    let run = || command(&home, &folder, &["run", "--local", photos]);
    let until_protected = || home.until(0, "it is protected", |it| it["ready"] == true);
    push(&home, "one");
    run().json();
    until_protected();

    push(&home, "");
    let failed = run();
    assert!(failed.err.contains("site:1 has moved"), "{}", failed.err);
    failed.failure(1, "reverted");
    until("only the old image has written", || home.page(0, "starts") == "start\nstart\n");
    until_protected();

    command(&home, &folder, &["down"]).json();
    let resumed = command(&home, &folder, &["run", "--local", photos, "--resume"]);
    assert!(resumed.err.contains("site:1 has moved"), "{}", resumed.err);
    let board = resumed.json()["active"].clone();
    until("the old image continues", || home.page(0, "starts") == "start\n".repeat(3));
    until_protected();

    push(&home, "two");
    command(&home, &folder, &["pull"]).json();
    assert_eq!(home.service(0)["active"], board);
    until_protected();
    let standby = home.kill_active();
    until("the standby continues", || home.page(standby, "version") == "two");
}
