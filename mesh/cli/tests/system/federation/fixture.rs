//! Clusters behind NATs, a hub with a DNS name, and a laptop in another network.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use hedgerow_lab::{Board, Host, Lab, Link, Nat, Site};
use hedgerow_testkit::{Outcome, finish_within, until_within};
use serde_json::Value;

pub(super) const PROGRAM: &str = env!("CARGO_BIN_EXE_hedgerow");
const TIMEOUT: Duration = Duration::from_secs(180);

pub(super) struct Fixture {
    pub(super) hub: Board,
    pub(super) laptop: Host,
    /// What all hosts have as `/etc/hosts`.
    hosts: PathBuf,
    pub(super) lab: Lab,
}

#[track_caller]
pub(super) fn wait(what: &str, condition: impl FnMut() -> bool) {
    let start = Instant::now();
    until_within(what, TIMEOUT, condition);
    println!("{what}: {:?}", start.elapsed());
}

#[track_caller]
pub(super) fn run(command: Command) -> Outcome {
    finish_within(command, "", TIMEOUT)
}

pub(super) fn ticket(board: &Board, args: &[&str]) -> String {
    board.json(args).unwrap()["ticket"].as_str().unwrap().to_owned()
}

fn host(site: &Site, name: &str, hosts: &Path) -> Host {
    let host = site.host(name).unwrap();
    // Each host has mounts of its own. Containers need control groups.
    let mounts = r#"mount -n --bind "$0" /etc/hosts && mount -n -t cgroup2 none /sys/fs/cgroup"#;
    assert!(host.command("sh").args(["-c", mounts]).arg(hosts).status().unwrap().success());
    host
}

impl Fixture {
    /// A federation with its hub, and the laptop as its client. Skips the test if the namespaces cannot be created.
    pub(super) fn new() -> Option<Self> {
        let lab = Lab::or_skip()?;
        let hosts = lab.folder().join("hosts");
        let site = |nat| lab.site(nat, Link::WAN).unwrap();
        fs::write(&hosts, "").unwrap();
        let first = host(&site(Nat::Public), "hub", &hosts);
        fs::write(&hosts, format!("{} hub.test\n", first.address())).unwrap();
        let hub = Board::found_mesh("hub", Path::new(PROGRAM), first, &["--announce", "hub.test"])
            .unwrap();
        hub.json(&["federation", "init", "farm"]).unwrap();
        let fixture =
            Self { hub, laptop: host(&site(Nat::Symmetric), "laptop", &hosts), hosts, lab };
        let ticket = ticket(&fixture.hub, &["federation", "ticket", "--role", "operator"]);
        fixture.json(&["federation", "join", "--client", &ticket]);
        Some(fixture)
    }

    /// A cluster behind a NAT. Its last `gateways` boards join the federation.
    pub(super) fn cluster(
        &self,
        name: &str,
        nat: Nat,
        (count, gateways): (usize, usize),
    ) -> Vec<Board> {
        let site = self.lab.site(nat, Link::WAN).unwrap();
        let host = |number| host(&site, &format!("{name}-{number}"), &self.hosts);
        let options = ["--no-mdns"];
        let mut boards =
            vec![Board::found_mesh(name, Path::new(PROGRAM), host(0), &options).unwrap()];
        for number in 1..count {
            boards.push(boards[0].invite(host(number), &options).unwrap());
        }
        let ticket = ticket(&self.hub, &["federation", "ticket"]);
        for board in &boards[count - gateways..] {
            board.json(&["federation", "join", &ticket]).unwrap();
        }
        wait("the laptop sees the cluster", || {
            let cluster = self.row(name);
            cluster["boards_up"] == count
                && cluster["gateways"].as_array().unwrap().len() == gateways
        });
        boards
    }

    /// Makes the laptop an operator of the cluster that `founder` has created.
    pub(super) fn join_as_operator(&self, founder: &Board) {
        let ticket = ticket(founder, &["ticket", "new", "--role", "operator"]);
        let joined = self.json(&["join", "--client", &ticket]);
        assert!(joined["gateway"].is_string(), "{joined}");
    }

    /// A command on the laptop, in the folder of the lab.
    pub(super) fn command(&self, args: &[&str]) -> Command {
        let mut command = self.laptop.command("env");
        command.arg("-C").arg(self.lab.folder()).args(["HEDGEROW_NO_MDNS=true", PROGRAM, "--home"]);
        command.arg(self.laptop.folder()).args(args);
        command
    }

    pub(super) fn ask(&self, args: &[&str]) -> Outcome {
        run(self.command(args))
    }

    #[track_caller]
    pub(super) fn json(&self, args: &[&str]) -> Value {
        self.ask(&[&["-o", "json"], args].concat()).json()
    }

    /// The row of `hedgerow clusters` on the laptop. Null if there is none.
    pub(super) fn row(&self, name: &str) -> Value {
        let all: Vec<Value> =
            serde_json::from_str(&self.ask(&["clusters", "-o", "json"]).out).unwrap_or_default();
        all.into_iter().find(|it| it["name"] == name).unwrap_or_default()
    }

    /// Moves the hub to another address, and updates its DNS name.
    pub(super) fn move_hub(&mut self) {
        self.hub.host.move_to(&self.lab.site(Nat::Public, Link::WAN).unwrap()).unwrap();
        fs::write(&self.hosts, format!("{} hub.test\n", self.hub.host.address())).unwrap();
    }

    /// Signs the next version of the file `motd`.
    pub(super) fn release(&self, text: &str, options: &[&str]) {
        fs::write(self.lab.folder().join("motd"), text).unwrap();
        self.json(&[&["update", "add", "motd", "--to", "motd", "--soak", "1s"], options].concat());
    }
}

/// What a board has installed as `motd`.
pub(super) fn motd(board: &Board) -> String {
    fs::read_to_string(board.home().join("files/motd")).unwrap_or_default()
}
