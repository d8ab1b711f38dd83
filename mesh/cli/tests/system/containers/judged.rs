//! When containers pass a trial, and who reaches them before that.

use std::fs;
use std::thread;

use hedgerow_testkit::{until, until_some};

use crate::harness::containers::{Home, PHONE};
use crate::harness::program::FailsWith as _;

const TRIAL: &[&str] = &["--update", "move"];

/// Makes three images. `two` has a `HEALTHCHECK`, and `moved` has another `VOLUME`.
const IMAGES: &str = r#"
mkdir saved && cd saved
skopeo copy -q oci:../image/image:new docker-archive:../plain.tar && tar xf ../plain.tar
python3 - <<END
import json, os
name = json.load(open("manifest.json"))[0]["Config"]
image = json.load(open(name))
for tag, volume, test in [("one", "/data", ["NONE"]), ("two", "/data", ["CMD", "ls", "/tmp/up"]), ("moved", "/new", ["NONE"])]:
    image["config"].update(Volumes={volume: {}}, Healthcheck={"Test": test})
    json.dump(image, open(name, "w"))
    os.system(f"tar cf ../{tag}.tar *")
END
"#;

#[test]
fn a_trial_needs_a_sign_from_each_container_and_all_its_volumes() {
    let Some(home) = Home::new("sd", "python3") else { return };
    home.lan.shell(PHONE, &format!("set -e; cd {}{IMAGES}", home.dir.path().display()));
    let file = |image: &str, script: &str, other: &str| {
        format!(
            "name: shop\nservices:\n  {other}\n  web: {{ image: ./{image}.tar, command: [sh, -c, '{script}'], \
             ports: ['8443:443', '8080:80'], stop_signal: SIGKILL }}"
        )
    };
    let serve = "[ -e /data/db ] || echo intact > /data/db; exec httpd -f -h /data";
    home.run("compose.yaml", &file("one", serve, ""), &[]);
    let migrate = "echo broken > /data/db; sleep 5; exit 3";
    let side = "side: { image: ./one.tar, command: [sh, -c, 'sleep 5; exit 4'] }";
    let server = "side: { image: ./one.tar, command: [sh, -c, 'exit 0'], restart: 'no', ports: ['8090:90'] }";
    let crash = "container web has crashed (exit code 3)";
    for (text, cause) in [
        (file("one", &format!("httpd -p 127.0.0.1:80; {migrate}"), ""), crash),
        (file("two", &format!("httpd; {migrate}"), ""), crash),
        (file("one", serve, side), "container side has crashed (exit code 4)"),
        (file("one", serve, server), "container side has crashed (exit code 0,"),
        (file("moved", "exec httpd -f", ""), "no longer uses the VOLUME /data"),
    ] {
        home.try_run("compose.yaml", &text, TRIAL).fails_with(1, "reverted", cause);
        until("the old version has its data", || home.page(0, "db") == "intact\n");
    }
    // This container ends if it starts before `web` is up, and never passes the check of its image.
    let side = "side: { image: ./two.tar, command: [sh, -c, 'wget -qO- web/db && exec httpd -f'], \
                depends_on: [web], healthcheck: { disable: true } }";
    let slow = format!("sleep 2; touch /tmp/up; {serve}");
    home.try_run("compose.yaml", &file("two", &slow, side), TRIAL).json();
}

/// Both containers serve their version. The test ends the trial with a file in the volume.
const STORE: &str = r#"
name: store
x-hedgerow: { address: 192.0.2.50/24 }
x-all: &all
  image: 127.0.0.1:5000/mosquitto:2
  command: sh -c "echo VERSION > /www/index.html; httpd -p 9000 -h /www; until [ -e /data/fail ]; do sleep 0.1; done; exit 1"
  healthcheck: { test: "grep old /www/index.html || ls /data/pass", interval: 1s }
  volumes: ["data:/data"]
  stop_signal: SIGKILL
services:
  store:
    <<: *all
    networks: [shared]
    ports: ["8080:9000", "127.0.0.1:8082:9000"]
  balanced: { <<: *all, ports: [{ target: 9000, published: 8081, app_protocol: http }] }
  direct: { <<: *all, network_mode: host }
networks: { shared: { name: shared } }
volumes: { data: }
"#;

const NEIGHBOUR: &str = r#"
name: user
services:
  user: { image: "127.0.0.1:5000/mosquitto:2", command: sleep 600, networks: [shared] }
networks: { shared: { name: shared } }
"#;

/// The answer through each entrance. It is empty if there is none.
fn answers(home: &Home) -> Vec<String> {
    let active = home.active();
    let get = |host, address: String| {
        let output = home.lan.output(host, &format!("curl -sf -m 2 http://{address}"));
        String::from_utf8(output.stdout).unwrap()
    };
    let exec = |service, line| {
        let mut command = home.lan.enter(0);
        command.arg(&home.boards[0].program).arg("--home").arg(&home.boards[0].home);
        command.args(["exec", service, "--", "sh", "-c", line]);
        hedgerow_testkit::finish(command, "").out
    };
    let (own, other, floating) = (active + 1, (active + 1) % 3 + 1, 50);
    let places = [
        (own, 8080),
        (other, 8080),
        (other, 8081),
        (own, 9000),
        (floating, 8080),
        (floating, 9000),
    ];
    thread::scope(|scope| {
        let asked = places
            .map(|(host, port)| scope.spawn(move || get(PHONE, format!("192.0.2.{host}:{port}"))));
        let others = [
            get(active, "127.0.0.1:8082".to_owned()),
            exec("user", "busybox timeout 2 wget -qO- store:9000"),
            exec("store/store", "cat /www/index.html"),
        ];
        asked.into_iter().map(|it| it.join().unwrap()).chain(others).collect()
    })
}

#[test]
fn no_entrance_leads_to_a_version_on_trial() {
    let Some(home) = Home::new("sd", "python3") else { return };
    home.run("store.yaml", &STORE.replace("VERSION", "old"), &[]);
    home.run("user.yaml", NEIGHBOUR, &[]);
    for (end, version) in [("fail", "old\n"), ("pass", "new\n")] {
        thread::scope(|scope| {
            let run =
                scope.spawn(|| home.try_run("store.yaml", &STORE.replace("VERSION", "new"), TRIAL));
            until("the new version listens, and its board knows the port", || {
                let line = "nft list ruleset | grep -q 'tcp . 9000'";
                home.lan.output(home.active(), line).status.success()
            });
            let (board, during) = (&home.boards[home.active()], answers(&home));
            let file = home.dir.path().join("user.yaml");
            let copied =
                home.boards[0].try_json(&["cp", file.to_str().unwrap(), "store/store:/data/"]);
            fs::write(board.home.join("services/store/volumes/data").join(end), "").unwrap();
            let run = run.join().unwrap();
            assert!(during.iter().all(String::is_empty), "{during:?}");
            assert!(format!("{copied:?}").contains("is on trial"), "{copied:?}");
            assert_eq!(run.code == Some(0), end == "pass", "{run:?}");
        });
        until(version, || answers(&home).iter().all(|it| it == version));
    }
    let kept = home.boards[0].text(&["prune", "--dry-run"]).prose();
    assert!(kept.contains("failed its trial"), "{kept}");
    no_entrance_leads_to_a_program(&home);
}

/// A program that serves its version over TCP and UDP. The test ends its trial with a file.
const TILL: &str = r#"
name = "till"
command = ["sh", "-c", """
printf VERSION > state/index.html
busybox httpd -f -p 9100 -h state &
exec python3 -c "import socket
it = socket.socket(type=socket.SOCK_DGRAM)
it.bind(('', 9100))
while True: it.sendto(b'VERSION', it.recvfrom(9)[1])"
"""]
state = "state"
address = "192.0.2.51/24"
port = [{ name = "all", port = 9100, publish = 8100 }]
health = { command = ["sh", "-c", "test VERSION = old || test -e state/pass"], every = "1s", grace = "5m" }
"#;

const AUDIT: &str = r#"
name = "till-audit"
command = ["sh", "-c", "echo port=$(curl -sf -m 2 192.0.2.1:8100) copy=$(cat reads/till/index.html)"]
schedule = "once"
reads = { till = "till" }
"#;

const TCP_CLIENT: &str = "curl -sf -m 2";
const UDP_CLIENT: &str = "python3 -c 'import socket, sys
it = socket.socket(type=socket.SOCK_DGRAM)
it.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
it.settimeout(2)
host, port = sys.argv[1].split(\":\")
it.sendto(bytes(1), (host, int(port)))
sys.stdout.buffer.write(it.recv(9))'";

fn ask(home: &Home, from: usize, client: &str, address: &str) -> String {
    String::from_utf8(home.lan.output(from, &format!("{client} {address}")).stdout).unwrap()
}

/// The answer through each entrance of [`TILL`]. It is empty if there is none.
fn answers_of_program(home: &Home, active: usize) -> Vec<String> {
    let (own, other, floating, broadcast) = (active + 1, (active + 1) % 3 + 1, 51, 255);
    let places = [(own, 9100), (floating, 9100), (own, 8100), (other, 8100)];
    let both = places.into_iter().flat_map(|place| [(TCP_CLIENT, place), (UDP_CLIENT, place)]);
    thread::scope(|scope| {
        let asked = both.chain([(UDP_CLIENT, (broadcast, 9100))]).map(|(client, (host, port))| {
            scope.spawn(move || ask(home, PHONE, client, &format!("192.0.2.{host}:{port}")))
        });
        Vec::from_iter(asked).into_iter().map(|it| it.join().unwrap()).collect()
    })
}

fn no_entrance_leads_to_a_program(home: &Home) {
    home.try_run("till.toml", &TILL.replace("VERSION", "old"), &[]).json();
    // Loopback stays open during a trial.
    let board_with = |version: &str| {
        let serves = |board: &usize| {
            [TCP_CLIENT, UDP_CLIENT]
                .iter()
                .all(|it| ask(home, *board, it, "127.0.0.1:9100") == version)
        };
        until_some(&format!("the {version} program listens"), || (0..3).find(serves))
    };
    board_with("old");
    until("the program is protected", || {
        let all = home.boards[0].ps();
        all.as_array().unwrap().iter().any(|it| it["instance"] == "till" && it["ready"] == true)
    });
    thread::scope(|scope| {
        let run = scope.spawn(|| home.try_run("till.toml", &TILL.replace("VERSION", "new"), TRIAL));
        let active = board_with("new");
        home.try_run("audit.toml", AUDIT, &[]).json();
        let during = answers_of_program(home, active);
        fs::write(home.boards[active].home.join("services/till/state/pass"), "").unwrap();
        run.join().unwrap().json();
        assert!(during.iter().all(String::is_empty), "{during:?}");
        let audit = home.boards[0].text(&["logs", "till-audit"]).out;
        assert!(audit.contains("port= copy=old"), "{audit}");
        until("each entrance is open", || {
            answers_of_program(home, active).iter().all(|it| it == "new")
        });
    });
}
