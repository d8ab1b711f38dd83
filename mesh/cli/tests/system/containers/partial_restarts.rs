//! A new version restarts only the containers that have changed.

use std::fs;
use std::thread;

use hedgerow_testkit::{Running, until};

use crate::harness::containers::{Home, PHONE};
use crate::harness::program::FailsWith as _;

/// Each container adds its name to `starts`. `db` serves the volume on port 8080.
const SHOP: &str = r#"
name: shop
x-all: &all
  image: 127.0.0.1:5000/mosquitto:2
  command: sh -c 'echo $$NAME >> /data/starts; exec sleep 900'
  volumes: ["data:/data"]
  stop_signal: SIGKILL
services:
  db:
    <<: *all
    command: sh -c 'echo db >> /data/starts; exec httpd -f -h /data'
    ports: ["8080:80"]
    labels: { hedgerow.saves_on_stop: "false" }
  web:
    <<: *all
    image: 127.0.0.1:5000/mosquitto:TAG
    command: sh -c 'echo web >> /data/starts; echo $$V $$(cat /site.conf /conf/a) > /data/web; SCRIPT; exec httpd -f'
    environment: { V: VALUE }
    expose: [80]
    volumes: ["data:/data", "./site.conf:/site.conf:ro", "./conf:/conf"]
    depends_on: [db]
  OTHERS
volumes: { data: }
"#;

const DEPENDENTS: &str = r#"
  proxy: { <<: *all, environment: { NAME: proxy }, depends_on: [web] }
  side: { <<: *all, environment: { NAME: side }, network_mode: "service:web" }
  worker: { <<: *all, environment: { NAME: worker }, depends_on: { web: { condition: service_started, restart: true } } }
"#;

/// It saves only when it stops, and nothing tells that.
const CACHE: &str = r#"
  cache:
    <<: *all
    command: sh -c 'trap "echo saved > /data/cache; exit" TERM; echo cache >> /data/starts; sleep 900 & wait'
    stop_signal: SIGTERM
    healthcheck: { test: "true", interval: 1s }
"#;

/// `bare` has no place to save. `client` ends without `web`.
const FRAGILE: &str = r#"
  bare: { <<: *all, command: sleep 900, volumes: ["data:/data:ro"], healthcheck: { test: "true", interval: 1s } }
  client:
    <<: *all
    command: sh -c 'echo client >> /data/starts; httpd; while wget -qO- web/etc/passwd > /dev/null; do sleep 0.1; done; exit 1'
    labels: { hedgerow.saves_on_stop: "false" }
    depends_on: { web: { condition: service_started } }
"#;

/// It restarts only if `db` does.
const READER: &str = r#"
  reader:
    <<: *all
    environment: { NAME: reader }
    labels: { hedgerow.saves_on_stop: "false" }
    healthcheck: { test: "true", interval: 1s }
    depends_on: [db]
"#;

const IN_PLACE: &[&str] = &["--update", "move"];

fn shop(value: &str, tag: &str, script: &str) -> String {
    SHOP.replace("VALUE", value).replace("TAG", tag).replace("SCRIPT", script).replace("OTHERS", "")
}

/// This `web` makes the file `ends` when it gets its stop signal, and ends only when the file `end` exists.
fn slow(value: &str) -> String {
    let script = r#"httpd; trap "touch /data/ends; until [ -e /data/end ]; do sleep 0.1; done; exit" TERM; sleep 900 & wait"#;
    let stop = "depends_on: [db]\n    stop_signal: SIGTERM\n    stop_grace_period: 5m";
    shop(value, "2", script).replace("depends_on: [db]", stop)
}

fn write(home: &Home, name: &str, text: &str) {
    hedgerow_testkit::write_file(&home.dir.path().join(name), text);
}

fn with_files(home: Home) -> Home {
    write(&home, "site.conf", "site");
    write(&home, "conf/a", "-a");
    home
}

/// Runs a command in the container `db`.
fn in_db(home: &Home, line: &str) {
    home.boards[0].text(&["exec", "shop/db", "--", "sh", "-c", line]).success();
}

/// Waits until `web` shows this, and the containers have started so often.
fn expect(home: &Home, web: &str, counts: &[(&str, usize)]) {
    until(web, || home.page(0, "web").trim() == web);
    let count = |name: &str| home.page(0, "starts").lines().filter(|it| *it == name).count();
    for (name, wanted) in counts {
        until(name, || count(name) >= *wanted);
        assert_eq!(
            count(name),
            *wanted,
            "{name} in version {web}: {}",
            home.boards[home.active()].log()
        );
    }
}

#[test]
fn a_variable_or_an_edited_file_restarts_only_its_container_and_those_that_follow_it() {
    let Some(home) = Home::new("wan", "").map(with_files) else { return };
    let file = |value| {
        shop(value, "2", "true")
            .replace("volumes: { data", &format!("{DEPENDENTS}volumes: {{ data"))
    };
    home.run("compose.yaml", &file("one"), &[]);
    expect(&home, "one site-a", &[("db", 1), ("web", 1), ("proxy", 1), ("side", 1), ("worker", 1)]);
    in_db(&home, "echo first > /data/rows");

    home.run("compose.yaml", &file("two"), &[]);
    expect(&home, "two site-a", &[("db", 1), ("web", 2), ("proxy", 1), ("side", 2), ("worker", 2)]);
    in_db(&home, "echo second | busybox dd of=/data/rows conv=notrunc,fsync");

    // The snapshot from before the update was taken under a running database.
    home.boards[0].json(&["rollback", "shop", "--with-data"]);
    expect(&home, "one site-a", &[("db", 2), ("web", 2)]);
    assert_eq!(home.page(0, "rows"), "first\n");

    write(&home, "site.conf", "edited");
    home.run("compose.yaml", &file("one"), &[]);
    expect(&home, "one edited-a", &[("db", 2), ("web", 3)]);
    write(&home, "conf/a", "-b");
    home.run("compose.yaml", &file("one"), &[]);
    expect(&home, "one edited-b", &[("db", 2), ("web", 4)]);

    // The standby has the edits, and each fsync of the database since then.
    in_db(&home, "echo third | busybox dd of=/data/rows conv=fsync");
    let standby = home.kill_active();
    home.until(standby, "it runs on the standby", |it| {
        it["state"] == "running" && it["active"] == format!("pi-{standby}")
    });
    until("it answers", || !home.page(standby, "rows").is_empty());
    assert_eq!(home.page(standby, "rows"), "third\n", "{}", home.boards[standby].log());
    until("all have started there", || home.page(standby, "starts").matches("web").count() == 5);
    until("it has the edits", || home.page(standby, "web") == "one edited-b\n");
}

#[test]
fn a_new_image_is_tried_beside_the_running_database_and_a_failure_returns_all_data() {
    let Some(home) = Home::new("wan", "").map(with_files) else { return };
    let folder = home.dir.path().join("image");
    let push = "umoci config --image image:new --config.env NEW=1 && \
                skopeo copy -q --dest-tls-verify=false oci:image:new docker://127.0.0.1:5000/mosquitto:3";
    home.lan.shell(0, &format!("cd {} && {push}", folder.display()));
    home.run("compose.yaml", &shop("one", "2", "true"), &[]);
    expect(&home, "one site-a", &[("db", 1), ("web", 1)]);
    in_db(&home, "echo intact > /data/rows");

    let ruin = "echo broken | busybox dd of=/data/rows conv=notrunc,fsync; exit 3";
    home.try_run("compose.yaml", &shop("two", "3", ruin), &[]).fails_with(
        1,
        "reverted",
        "web has crashed",
    );
    expect(&home, "one site-a", &[("db", 2), ("web", 2)]);
    assert_eq!(home.page(0, "rows"), "intact\n");

    home.run("compose.yaml", &shop("three", "3", "true"), &[]);
    expect(&home, "three site-a", &[("db", 2), ("web", 3)]);
    in_db(&home, "echo later | busybox dd of=/data/rows conv=fsync");
    let standby = home.kill_active();
    until("the standby has the rows", || home.page(standby, "rows") == "later\n");
}

#[test]
fn a_trial_restarts_what_saves_only_at_its_end_and_what_needs_the_changed_container() {
    let Some(home) = Home::with_one_board("wan").map(with_files) else { return };
    let file = |value, script| {
        shop(value, "2", script)
            .replace("volumes: { data", &format!("{CACHE}{FRAGILE}volumes: {{ data"))
    };
    home.try_run("compose.yaml", &file("one", "true"), &[]).json();
    expect(&home, "one site-a", &[("db", 1), ("cache", 1)]);

    home.try_run("compose.yaml", &file("two", "exit 3"), IN_PLACE).fails_with(
        1,
        "reverted",
        "web has crashed",
    );
    expect(&home, "one site-a", &[("db", 2), ("cache", 2)]);
    assert_eq!(home.page(0, "cache"), "saved\n");

    let start_of_bare = || {
        let stat = ["exec", "shop/bare", "--", "busybox", "cut", "-d", " ", "-f22", "/proc/1/stat"];
        home.boards[0].text(&stat).out
    };
    until("bare runs", || !start_of_bare().is_empty());
    let before = start_of_bare();
    home.try_run("compose.yaml", &file("three", "sleep 3"), IN_PLACE).json();
    assert_eq!(start_of_bare(), before, "it keeps running");
    expect(&home, "three site-a", &[("db", 2), ("cache", 3)]);
}

/// Connects, and sends its request only when the file `ask` exists. It writes what it gets to the file `answer`.
const LATE_CLIENT: &str = r#"
import os, socket, sys, time
os.chdir(sys.argv[1])
it = socket.create_connection(("192.0.2.1", 8080))
while not os.path.exists("ask"): time.sleep(0.05)
try:
    it.sendall(b"GET /web HTTP/1.0\r\n\r\n")
    answer = it.recv(999)
except OSError:
    answer = b""
open("answer.new", "wb").write(answer)
os.rename("answer.new", "answer")
"#;

#[test]
fn no_client_reaches_a_kept_container_during_a_trial() {
    let Some(home) = Home::with_one_board("wan").map(with_files) else { return };
    let (dir, data) = (home.dir.path(), home.boards[0].home.join("services/shop/volumes/data"));
    let with_reader =
        |file: String| file.replace("volumes: { data", &format!("{READER}volumes: {{ data"));
    home.try_run("compose.yaml", &with_reader(shop("one", "2", "true")), &[]).json();
    expect(&home, "one site-a", &[("db", 1), ("web", 1)]);

    // Calls `ask` while the version `value` is on trial, and lets that pass.
    let during_trial = |value: &str, ask: &dyn Fn()| {
        let file = with_reader(shop(value, "2", "until [ -e /data/$$V ]; do sleep 0.1; done"));
        thread::scope(|scope| {
            let run = scope.spawn(|| home.try_run("compose.yaml", &file, IN_PLACE));
            until("it is on trial", || {
                fs::read_to_string(data.join("web")).is_ok_and(|it| it.starts_with(value))
            });
            ask();
            fs::write(data.join(value), "").unwrap();
            run.join().unwrap().json();
        });
    };

    let resolved = home.boards[0].json(&["resolve", "shop"]);
    let own_port =
        resolved["endpoints"].as_object().unwrap().values().next().unwrap().as_str().unwrap();
    let get =
        |address: &str| home.lan.output(0, &format!("curl -sf -m 2 http://{address}/web")).stdout;
    assert_eq!(get(own_port), b"one site-a\n");
    during_trial("two", &|| assert_eq!([get(own_port), get("192.0.2.1:8080")], [b""; 2]));
    expect(&home, "two site-a", &[("db", 1), ("web", 2), ("reader", 1)]);
    until("the same port answers again", || get(own_port) == b"two site-a\n");

    // Only the end of the database ends a connection that was open before.
    let _client =
        Running(home.lan.spawn(PHONE, &["python3", "-c", LATE_CLIENT, dir.to_str().unwrap()]));
    let has_client = "[ $(busybox pidof httpd | busybox wc -w) -gt 1 ]";
    until("it is connected", || {
        home.boards[0].text(&["exec", "shop/db", "--", "sh", "-c", has_client]).code == Some(0)
    });
    during_trial("three", &|| {
        write(&home, "ask", "");
        until("the client has ended", || dir.join("answer").exists());
    });
    assert_eq!(fs::read_to_string(dir.join("answer")).unwrap(), "");
    expect(&home, "three site-a", &[("db", 2), ("web", 3), ("reader", 2)]);
}

#[test]
fn a_new_agent_adopts_the_result_and_ends_a_half_done_restart() {
    let Some(mut home) = Home::with_one_board("wan").map(with_files) else { return };
    let restart_agent = |home: &mut Home| {
        home.boards[0].crash();
        home.lan.up(&mut home.boards[0], 0, "pi-0", "wan");
    };
    home.try_run("compose.yaml", &shop("one", "2", "true"), &[]).json();
    expect(&home, "one site-a", &[("db", 1), ("web", 1)]);
    home.try_run("compose.yaml", &slow("two"), &[]).json();
    restart_agent(&mut home);
    home.until(0, "it is adopted", |it| it["state"] == "running");
    expect(&home, "two site-a", &[("db", 1), ("web", 2)]);

    let data = home.boards[0].home.join("services/shop/volumes/data");
    write(&home, "compose.yaml", &shop("three", "2", "true"));
    let _run =
        Running(home.command_run().arg(home.dir.path().join("compose.yaml")).spawn().unwrap());
    until("web is being stopped", || data.join("ends").exists());
    restart_agent(&mut home);
    fs::write(data.join("end"), "").unwrap();
    expect(&home, "three site-a", &[("db", 2), ("web", 3)]);
}

#[test]
fn an_unchanged_container_saves_its_data_if_a_trial_overtakes_the_deploy() {
    let Some(home) = Home::with_one_board("wan").map(with_files) else { return };
    let with_cache =
        |file: String| file.replace("volumes: { data", &format!("{CACHE}volumes: {{ data"));
    let data = home.boards[0].home.join("services/shop/volumes/data");
    let version = || home.boards[0].json(&["ps"])[0]["spec"].clone();
    let deploy = |value, options: &[&str]| {
        write(&home, "compose.yaml", &with_cache(shop(value, "2", "true")));
        let file = home.dir.path().join("compose.yaml");
        Running(home.command_run().arg(file).args(options).spawn().unwrap())
    };
    home.try_run("compose.yaml", &with_cache(slow("one")), &[]).json();
    expect(&home, "one site-a", &[("web", 1), ("cache", 1)]);

    let _without_trial = deploy("two", &[]);
    until("web is being stopped", || data.join("ends").exists());
    let second = version();
    let _with_trial = deploy("three", IN_PLACE);
    until("the third version is the next one", || version() != second);
    fs::write(data.join("end"), "").unwrap();

    expect(&home, "three site-a", &[("web", 2), ("cache", 2)]);
    assert_eq!(home.page(0, "cache"), "saved\n");
}

#[test]
fn a_rollback_or_a_restore_sets_aside_what_a_container_saves_at_its_stop() {
    let Some(home) = Home::new("wan", "").map(with_files) else { return };
    // This `cache` saves what it has in `/dev/shm`. As Redis does, it syncs the file: the history may lack other last writes.
    let cache = CACHE.replace("echo saved > ", "busybox dd if=/dev/shm/keys conv=fsync of=");
    let file = |value| {
        shop(value, "2", "true").replace("volumes: { data", &format!("{cache}volumes: {{ data"))
    };
    let remember = |key: &str| {
        let line = format!("echo {key} > /dev/shm/keys");
        until("the cache has the key", || {
            home.boards[0].text(&["exec", "shop/cache", "--", "sh", "-c", &line]).code == Some(0)
        });
    };
    // Runs a command. Returns the command that it proposes, from the words `begin` on.
    let advice_of = |line: &str, begin: &str| {
        let told = home.boards[0].text(&Vec::from_iter(line.split(' '))).success();
        let told = Vec::from_iter(told.out.split_whitespace().chain(told.err.split_whitespace()))
            .join(" ");
        let advice = told.split('`').find_map(|it| it.find(begin).map(|at| it[at..].to_owned()));
        advice.unwrap_or_else(|| panic!("{told}"))
    };
    let run = |line: &str| home.boards[0].json(&Vec::from_iter(line.split(' ')));
    home.run("compose.yaml", &file("one"), &[]);
    home.run("compose.yaml", &file("two"), &[]);

    remember("first");
    run(&advice_of("rollback shop --with-data", "rollback shop"));
    until("the first key is back", || home.page(0, "cache") == "first\n");

    let restore = advice_of("checkpoint shop", "restore shop --at");
    remember("second");
    run(&advice_of(&restore, "restore shop --at"));
    until("the second key is back", || home.page(0, "cache") == "second\n");
}
