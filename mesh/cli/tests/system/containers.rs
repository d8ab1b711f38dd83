//! Services made of containers: they run as their compose file says, and survive the death of their board.

mod as_docker;
mod confined;
mod daily;
mod docker_api;
mod edit_faults;
mod edits;
mod failing;
mod hardware;
mod hostile;
mod inside;
mod judged;
mod older;
mod partial_restarts;
mod paths;
mod postgres;
mod protection;
mod settings;
mod sharing;
mod shells;
mod sqlite;
mod supervisor;
mod volumes;
mod warm;

use std::fs;

use hedgerow_testkit::until;

use crate::harness::containers::{Home, PHONE};

/// A typical compose file, with an MQTT broker and a web server.
const COMPOSE: &str = r#"
name: yard
services:
  broker:
    image: 127.0.0.1:5000/mosquitto:2
    container_name: mosquitto
    command: mosquitto -c /mosquitto/config/mosquitto.conf
    ports: ["1883:1883"]
    volumes:
      - ./mosquitto.conf:/mosquitto/config/mosquitto.conf:ro
      - data:/mosquitto/data
    restart: unless-stopped
  web:
    image: 127.0.0.1:5000/mosquitto:2
    command: httpd -f -p 80 -h /www
    depends_on: [broker]
    environment: { TZ: Europe/Vienna }
    healthcheck: { test: "wget -q -O /dev/null http://localhost/", interval: 1s }
    ports: ["8080:80"]
    volumes: ["pages:/www"]
volumes: { data: , pages: }
"#;

const BROKER: &str = "listener 1883 0.0.0.0
allow_anonymous true
user root
persistence true
persistence_location /mosquitto/data/
autosave_on_changes true
autosave_interval 1
";

#[test]
fn a_compose_file_runs_and_survives_the_death_of_its_board() {
    let Some(home) = Home::new("sd", "mosquitto mosquitto_pub") else { return };
    let Home { lan, boards, .. } = &home;
    fs::write(home.dir.path().join("mosquitto.conf"), BROKER).unwrap();
    home.run("compose.yaml", COMPOSE, &["--drill", "5s"]);

    let publish = |board: usize, value: &str| {
        let to = format!("-h 192.0.2.{board} -t yard/heat -r -m {value}");
        lan.output(PHONE, &format!("mosquitto_pub {to}")).status.success()
    };
    let newest = |board: usize| {
        let from = format!("-h 192.0.2.{board} -t yard/heat -C 1 -W 12");
        String::from_utf8(lan.output(PHONE, &format!("mosquitto_sub {from}")).stdout).unwrap()
    };
    until("the broker answers", || publish(1, "21"));
    until("the web server answers", || !home.page(1, "").is_empty());
    assert_eq!(home.page(1, ""), "from the image\n", "a new volume begins with the image's files");
    let died = home.active();
    let volumes = boards[died].home.join("services/yard/volumes");
    fs::write(volumes.join("pages/new.html"), "written later\n").unwrap();
    until("the broker has saved the reading", || {
        fs::read(volumes.join("data/mosquitto.db"))
            .is_ok_and(|saved| saved.windows(9).any(|part| part == b"yard/heat"))
    });
    boards[0].sync_standby("yard");
    home.until(0, "the copy has passed a drill", |it| it["drill"]["fault"] == "");
    for board in boards {
        let journal = fs::read(board.home.join("journal")).unwrap();
        assert!(!journal.windows(6).any(|part| part == b"Vienna"), "the environment is encrypted");
    }

    let standby = home.kill_active();
    until("the next broker has the reading", || newest(standby + 1) == "21\n");
    until("the new page is there", || home.page(standby, "new.html") == "written later\n");
}

#[test]
fn a_range_of_a_thousand_ports_answers_on_every_board_and_after_a_takeover() {
    const RANGES: &str = r#"
name: yard
services:
  web:
    image: 127.0.0.1:5000/mosquitto:2
    command: sh -c 'httpd -p 30777 -h /www; exec dnsmasq -d -u root -C /dev/null -p 30999 --address=/a/10.9.8.7'
    ports: ["20000-20999:30000-30999", "20000-20999:30000-30999/udp"]
"#;
    const QUERY: &str = "import socket, sys; s = socket.socket(type=socket.SOCK_DGRAM); s.settimeout(2); \
        s.sendto(bytes.fromhex('00010100000100000000000001610000010001'), (sys.argv[1], 20999)); print(*s.recv(99)[-4:])";
    let Some(home) = Home::new("sd", "dnsmasq") else { return };
    home.run("compose.yaml", RANGES, &[]);
    let answers = |board: usize| {
        let ask =
            format!("python3 -c \"{QUERY}\" 192.0.2.{board}; curl -sm 5 192.0.2.{board}:20777");
        home.lan.output(PHONE, &ask).stdout == b"10 9 8 7\nfrom the image\n"
    };
    (1..=3).for_each(|board| until("both protocols answer", || answers(board)));
    let other =
        "name = 'other'\ncommand = ['sleep', '99']\nport = [{ name = 'a', publish = 20500 }]";
    let refused = home.try_run("other.toml", other, &[]);
    assert!(refused.code != Some(0) && refused.err.contains("20500"), "{refused:?}");

    home.until(0, "it is protected", |it| it["ready"] == true);
    let standby = home.kill_active();
    until("the next board answers", || answers(standby + 1));
}
