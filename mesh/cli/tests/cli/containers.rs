//! Services made of containers: they run as their compose file says, and survive the death of their board.

mod checkpoints;
mod memory;
mod settings;
mod supervisor;

use std::fs;
use std::path::Path;
use std::process::{Child, Command};

use serde_json::Value;

use crate::board::{Board, Ended, Place, finish, until};
use crate::machine::skip;
use crate::network::Lan;

/// A broker and a web page, as people publish such files.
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

const PHONE: usize = 3;

/// A registry at 127.0.0.1:5000 of each board. They share their images.
struct Registries(Vec<Child>);

impl Drop for Registries {
    fn drop(&mut self) {
        for child in &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn registries(lan: &Lan, folder: &Path) -> Registries {
    let settings = folder.join("registry.yml");
    let store = folder.join("registry");
    let text = format!(
        "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: 127.0.0.1:5000}}\n",
        store.display()
    );
    fs::write(&settings, text).unwrap();
    let words = ["docker-registry", "serve", settings.to_str().unwrap()];
    let all = Registries((0..3).map(|place| lan.spawn(place, &words)).collect());
    let answers = |place| lan.output(place, "curl -s http://127.0.0.1:5000/v2/").status.success();
    until("the registries answer", || (0..3).all(answers));
    all
}

/// Three boards on a LAN with a registry each, and a phone.
struct Home {
    lan: Lan,
    boards: Vec<Board>,
    _registries: Registries,
    place: Place,
}

impl Home {
    /// None if that is not possible, with a message. `further` are programs that the test needs beside the usual ones.
    fn new(further: &str) -> Option<Self> {
        Self::through(further, &[])
    }

    /// The same with boards that see only cgroup v2, as most boards do, whatever this computer has.
    fn with_cgroup_2(further: &str) -> Option<Self> {
        let mount =
            r#"umount -l /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup && exec "$@""#;
        Self::through(further, &["unshare", "--mount", "sh", "-c", mount, "sh"])
    }

    fn through(further: &str, through: &[&str]) -> Option<Self> {
        let lan = Lan::new(4)?;
        let tools = format!(
            "runc nft docker-registry umoci skopeo busybox mosquitto mosquitto_pub curl {further}"
        );
        let missing =
            format!("PATH=$PATH:/usr/sbin; for it in {tools}; do command -v $it || exit 1; done");
        if !lan.output(PHONE, &missing).status.success() {
            skip(&format!("one of these is not installed: {tools}"));
            return None;
        }
        let place = Place::new();
        fs::create_dir_all(&place.0).unwrap();
        let registries = registries(&lan, &place.0);
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/containers/image.sh");
        let folder = place.0.join("image");
        let make = format!("{script} {} 127.0.0.1:5000/mosquitto:2 mosquitto", folder.display());
        lan.shell(0, &format!("PATH=$PATH:/usr/sbin {make}"));
        let boards = lan.mesh_through(through, &["--listen", "/ip4/0.0.0.0/tcp/0"]);
        Some(Self { lan, boards, _registries: registries, place })
    }

    /// Saves a file under this name and runs it. `options` follow on the command line.
    fn try_run(&self, name: &str, text: &str, options: &[&str]) -> Ended {
        let file = self.place.0.join(name);
        fs::write(&file, text).unwrap();
        let mut run = self.command_run();
        run.arg(file).args(options);
        finish(run, "")
    }

    /// `hedgerow run` on the first board. The command must reach the registry, too.
    fn command_run(&self) -> Command {
        let mut run = self.lan.enter(0);
        run.arg(&self.boards[0].program).arg("--home").arg(&self.boards[0].home);
        run.args(["-o", "json", "run"]);
        run
    }

    /// The same, and waits until the service is protected.
    fn run(&self, name: &str, text: &str, options: &[&str]) {
        self.try_run(name, text, options).json();
        self.until(0, "it is protected", |it| it["ready"] == true);
    }

    /// Waits until a board sees the service like this.
    fn until(&self, board: usize, what: &str, is_so: impl Fn(&Value) -> bool) {
        let mut last = Value::Null;
        until(what, || {
            let service = self.service(board);
            if std::mem::replace(&mut last, service["why"].clone()) != last {
                println!("{what}? {last}");
            }
            is_so(&service)
        });
    }

    fn until_why(&self, board: usize, words: &str) {
        self.until(board, words, |it| it["why"].as_str().unwrap().contains(words));
    }

    /// A page of the service, through this board. Empty if there is none.
    fn page(&self, board: usize, path: &str) -> String {
        let url = format!("http://192.0.2.{}:8080/{path}", board + 1);
        String::from_utf8(self.lan.output(PHONE, &format!("curl -sf -m 12 {url}")).stdout).unwrap()
    }

    /// Pulls the plug of the service's board. Returns the standby.
    fn kill_active(&self) -> usize {
        let (active, standby) = (self.active(), self.board_of(0, "standby"));
        self.lan.kill_all(active);
        assert!(self.lan.plug(active, false));
        standby
    }

    /// The only service, as a board sees it.
    fn service(&self, board: usize) -> Value {
        self.boards[board].json(&["ps"])[0].clone()
    }

    fn active(&self) -> usize {
        self.board_of(0, "active")
    }

    /// The board with this role, as a board sees it.
    fn board_of(&self, board: usize, role: &str) -> usize {
        self.service(board)[role].as_str().unwrap().strip_prefix("pi-").unwrap().parse().unwrap()
    }
}

#[test]
fn a_compose_file_runs_and_survives_the_death_of_its_board() {
    let Some(home) = Home::new("") else { return };
    let Home { lan, boards, .. } = &home;
    fs::write(home.place.0.join("mosquitto.conf"), BROKER).unwrap();
    home.run("compose.yaml", COMPOSE, &["--drill", "1s"]);

    let publish = |board: usize, value: &str| {
        let to = format!("-h 192.0.2.{board} -t yard/heat -r -m {value}");
        lan.output(PHONE, &format!("mosquitto_pub {to}")).status.success()
    };
    let newest = |board: usize| {
        let from = format!("-h 192.0.2.{board} -t yard/heat -C 1 -W 12");
        String::from_utf8(lan.output(PHONE, &format!("mosquitto_sub {from}")).stdout).unwrap()
    };
    until("the broker answers", || publish(1, "21"));
    assert_eq!(home.page(1, ""), "from the image\n", "a new volume begins with the image's files");
    let died = home.active();
    let volumes = boards[died].home.join("services/yard/volumes");
    fs::write(volumes.join("pages/new.html"), "written later\n").unwrap();
    until("the broker has saved the reading", || {
        fs::read(volumes.join("data/mosquitto.db"))
            .is_ok_and(|saved| saved.windows(9).any(|part| part == b"yard/heat"))
    });
    boards[0].keeps_all("yard");
    home.until(0, "the copy has passed a drill", |it| it["drill"]["fault"] == "");
    for board in boards {
        let journal = fs::read(board.home.join("journal")).unwrap();
        assert!(!journal.windows(6).any(|part| part == b"Vienna"), "the environment is encrypted");
    }

    let standby = home.kill_active();
    assert_eq!(newest(standby + 1), "21\n");
    assert_eq!(home.page(standby, "new.html"), "written later\n");
}
