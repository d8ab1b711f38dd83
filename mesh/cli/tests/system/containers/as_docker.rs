//! A container sees the same under `docker compose up` and under `hedgerow run`, or the manual names the difference.
//!
//! Each file in `as_docker/files` runs under both commands. Each container reports facts about its environment, see
//! `as_docker/probe`. The table "Differences from Docker" in the guide must cover each difference, and each of its rows
//! must match a difference.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_testkit::{
    Board, Lan, TIMEOUT, TempDir, finish, finish_within, has_programs, temp_dir,
};

use crate::harness::docker::Docker;
use crate::harness::program::HEDGEROW;

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/containers/as_docker");
const GUIDE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/containers.md");
/// The hosts on the LAN. `NAS` is a client, a web server and the name server.
const DOCKER: usize = 0;
const BOARD: usize = 1;
const NAS: usize = 2;
/// The number of compose files that are started at once.
const PARALLELISM: usize = 7;

#[test]
fn a_container_sees_what_it_sees_with_docker() {
    let Some(pair) = Pair::new("true") else { return };
    let files = fs::read_dir(format!("{HERE}/files")).unwrap().map(|it| it.unwrap().path());
    let names: Vec<_> = files.map(|it| it.file_stem().unwrap().display().to_string()).collect();
    let found = pair.compare(&names);
    drop(pair);
    let listed = listed();
    let gone = listed.iter().filter(|row| !found.iter().any(|it| it.is(row)));
    let gone: String = gone.map(|row| format!("listed, but not seen: {row:?}\n")).collect();
    let all = unlisted(&found) + &gone;
    assert!(all.is_empty(), "correct the code, or the table in {GUIDE}:\n{all}");
}

#[test]
fn it_does_so_with_only_cgroup_2() {
    let Some(pair) = Pair::new("umount -l /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup")
    else {
        return;
    };
    let unlisted = unlisted(&pair.compare(&["plain".to_owned()]));
    drop(pair);
    assert!(unlisted.is_empty(), "correct the code, or the table in {GUIDE}:\n{unlisted}");
}

/// The values of each fact, by container and fact.
type Report = BTreeMap<(String, String), BTreeSet<String>>;

/// The fact, its values only with Docker, and its values only with Hedgerow.
type Row = [String; 3];

struct Difference {
    container: String,
    row: Row,
}

impl Difference {
    fn is(&self, listed: &Row) -> bool {
        listed
            .iter()
            .zip(&self.row)
            .all(|(patterns, text)| patterns.split('\n').any(|pattern| matches(pattern, text)))
    }
}

/// A Docker engine and a board with the same environment.
struct Pair {
    board: Board,
    docker: Docker,
    servers: [Child; 2],
    lan: Lan,
    dir: TempDir,
}

impl Pair {
    /// `mounts` is a command that changes the mounts of the engine and of the board. Skips the test if they cannot run
    /// here.
    fn new(mounts: &str) -> Option<Self> {
        let lan = Lan::new(3)?;
        has_programs(&["runc", "nft", "busybox", "dnsmasq", "curl"]).then_some(())?;
        let dir = temp_dir();
        let folder = dir.path().display().to_string();
        fs::write(dir.path().join("resolv.conf"), "search lan\nnameserver 192.0.2.3\n").unwrap();
        fs::write(dir.path().join("hosts"), "127.0.0.1 localhost\n").unwrap();
        let names =
            format!("for it in resolv.conf hosts; do mount --bind {folder}/$it /etc/$it; done");
        // Set both limits of open files, because Go would raise a lower soft limit in the Docker engine.
        let script = format!(r#"{names}; {mounts}; ulimit -n 4096; exec "$@""#);
        let wrapper = ["unshare", "--mount", "sh", "-ec", &script, "sh"];
        for at in [DOCKER, BOARD] {
            lan.ip(at, "route add default via 192.0.2.3");
            lan.shell(at, "echo 0 > /proc/sys/net/ipv4/ip_forward");
        }
        let docker = Docker::start_through(&lan, DOCKER, &wrapper)?;
        let mut image = Command::new(format!("{HERE}/image.sh"));
        docker.set_env(image.arg(&folder));
        assert_eq!(finish(image, "").err, "");
        docker.run(&["network", "create", "shared"]);

        let mut board = Board::initialized(HEDGEROW);
        let options = ["--preset", "sd", "--listen", "/ip4/0.0.0.0/tcp/0"];
        lan.up_through(&mut board, BOARD, "pi", &wrapper, &options);
        let servers = [
            "dnsmasq --no-daemon --conf-file=/dev/null -h -R --local=/#/ --host-record=nas.lan,192.0.2.3",
            &format!("busybox httpd -f -p 0.0.0.0:80 -h {folder}/root/www"),
        ];
        let servers = servers.map(|line| lan.spawn(NAS, &line.split(' ').collect::<Vec<_>>()));
        Some(Self { board, docker, servers, lan, dir })
    }

    fn compare(&self, names: &[String]) -> Vec<Difference> {
        let [docker, board] = thread::scope(|scope| {
            let both = [DOCKER, BOARD].map(|at| scope.spawn(move || self.reports(at, names)));
            both.map(|it| it.join().unwrap())
        });
        let none = BTreeSet::new();
        let only = |one: &Report, other: &Report, key| {
            let [one, other] = [one, other].map(|it| it.get(key).unwrap_or(&none));
            let only: Vec<_> = one.difference(other).map(String::as_str).collect();
            if only.is_empty() { "none".to_owned() } else { only.join("; ") }
        };
        let keys: BTreeSet<_> = docker.keys().chain(board.keys()).collect();
        let different = keys.into_iter().filter(|key| docker.get(*key) != board.get(*key));
        let difference = |key| {
            let (container, fact): &(String, String) = key;
            let row = [fact.clone(), only(&docker, &board, key), only(&board, &docker, key)];
            Difference { container: container.clone(), row }
        };
        different.map(difference).collect()
    }

    /// Runs all files at the same time on the host `at`, and stops them. Returns the facts that the containers report.
    fn reports(&self, at: usize, names: &[String]) -> Report {
        in_parallel(names, |name| self.start(at, name));
        in_parallel(names, |name| self.wait_for(at, name, "report: complete"));
        let mut report = Report::new();
        if names.iter().any(|name| name == "ports") {
            self.ask_ports(at, &mut report);
        }
        in_parallel(names, |name| {
            match at {
                DOCKER => drop(self.docker.compose(&self.file(at, name), &["stop"])),
                _ => drop(self.board.json(&["stop", name])),
            }
            self.wait_for(at, name, "stop signal: ");
        });
        for name in names {
            read(name, &self.logs(at, name), at, &mut report);
        }
        report
    }

    fn start(&self, at: usize, name: &str) {
        let file = self.file(at, name);
        fs::create_dir_all(file.with_file_name("folder")).unwrap();
        fs::copy(format!("{HERE}/files/{name}.yaml"), &file).unwrap();
        fs::write(file.with_file_name("secret"), "open sesame\n").unwrap();
        let image = if at == DOCKER { "probe" } else { "../../probe.tar" };
        fs::write(file.with_file_name(".env"), format!("PROBE={image}\n")).unwrap();
        if at == DOCKER {
            self.docker.compose(&file, &["up", "--detach", "--pull", "never"]);
        } else {
            let run = self.board.command(&["-o", "json", "run", file.to_str().unwrap()]);
            finish_within(run, "", 4 * TIMEOUT).json();
        }
    }

    /// Waits until each container of the file has logged this text.
    fn wait_for(&self, at: usize, name: &str, text: &str) {
        let containers = fs::read_to_string(self.file(at, name)).unwrap().matches("$PROBE").count();
        let began = Instant::now();
        loop {
            let logs = self.logs(at, name);
            if logs.matches(text).count() >= containers {
                return;
            }
            assert!(began.elapsed() < 4 * TIMEOUT, "{name} at place {at} lacks `{text}`:\n{logs}");
            // Each poll starts a program, and all files are polled at the same time.
            thread::sleep(Duration::from_secs(2));
        }
    }

    fn logs(&self, at: usize, name: &str) -> String {
        match at {
            DOCKER => self.docker.compose(&self.file(at, name), &["logs", "--no-color"]).out,
            _ => self.board.text(&["logs", name]).out,
        }
    }

    /// Adds the address that the server of the file `ports` sees for each client.
    fn ask_ports(&self, at: usize, report: &mut Report) {
        let address = address_of(at);
        let clients = [
            ("the LAN", NAS, &*address),
            ("the board", at, &address),
            ("loopback", at, "127.0.0.1"),
        ];
        for (client, from, host) in clients {
            for port in 8080..=8082 {
                let ask = format!(
                    "curl -sf -m 10 --noproxy '*' {host}:{port}/cgi-bin/client || echo no answer"
                );
                let seen = String::from_utf8(self.lan.output(from, &ask).stdout).unwrap();
                let key = ("ports".to_owned(), format!("client from {client} at {port}"));
                report.insert(key, [normalized(seen.trim(), at)].into());
            }
        }
    }

    fn file(&self, at: usize, name: &str) -> PathBuf {
        self.dir.path().join(at.to_string()).join(name).join("compose.yaml")
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        if thread::panicking() {
            println!("{}", self.board.log());
        }
        for server in &mut self.servers {
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}

fn in_parallel(names: &[String], work: impl Fn(&str) + Sync) {
    let queue = Mutex::new(names.iter());
    let next = || queue.lock().unwrap().next();
    thread::scope(|scope| {
        for _ in 0..PARALLELISM {
            scope.spawn(|| std::iter::from_fn(&next).for_each(|name| work(name)));
        }
    });
}

/// Adds the facts in the logs of a file.
fn read(file: &str, logs: &str, at: usize, report: &mut Report) {
    let lines = logs.lines().filter_map(|line| line.split_once("probe ")?.1.split_once(' '));
    let facts: Vec<_> = lines.filter_map(|(who, it)| Some((who, it.split_once(": ")?))).collect();
    for (who, (fact, value)) in &facts {
        let hostname = facts.iter().find(|it| it.0 == *who && it.1.0 == "hostname").unwrap().1.1;
        // A difference of the host name counts once.
        let once = |piece: &str| match piece.trim_end() == hostname {
            true => piece.replace(hostname, "HOSTNAME"),
            false => piece.to_owned(),
        };
        let value = match *fact {
            "/etc/hostname" | "/etc/hosts" | "env HOSTNAME" => {
                value.split_inclusive(' ').map(once).collect()
            }
            _ => (*value).to_owned(),
        };
        let key = (format!("{file}/{who}"), (*fact).to_owned());
        report.entry(key).or_default().insert(normalized(value.trim(), at));
    }
}

/// Replaces the ids and the addresses that an engine chooses.
fn normalized(text: &str, at: usize) -> String {
    let word = |piece: &str| {
        let word = piece.trim_end_matches([' ', '/']);
        let is_id = word.len() == 12 && word.chars().all(|it| it.is_ascii_hexdigit());
        let instead = match word.parse().map(|ip: Ipv4Addr| ip.octets()) {
            Ok([172, _, _, 0] | [192, 168, _, 0]) => "NETWORK",
            Ok([172, _, _, 1] | [192, 168, _, 1]) => "GATEWAY",
            Ok([172, ..] | [192, 168, ..]) => "ADDRESS",
            _ if word == address_of(at) => "BOARD",
            _ if is_id => "ID",
            _ => word,
        };
        format!("{instead}{}", &piece[word.len()..])
    };
    let text: String = text.split_inclusive([' ', '/']).map(word).collect();
    // Docker allocates both /16 and /20 networks.
    text.replace("ADDRESS/16", "ADDRESS/20").replace("NETWORK/16", "NETWORK/20")
}

fn address_of(at: usize) -> String {
    format!("192.0.2.{}", at + 1)
}

/// Parses the guide's table of differences. Each returned cell has one pattern per line: the cell's code spans, or else
/// its plain text.
fn listed() -> Vec<Row> {
    let guide = fs::read_to_string(GUIDE).unwrap();
    let lines = guide.split_once("## Differences from Docker").unwrap().1.lines();
    let table = lines.skip_while(|it| !it.starts_with('|')).take_while(|it| it.starts_with('|'));
    let cell = |cell: &str| match cell.contains('`') {
        true => cell.split('`').skip(1).step_by(2).collect::<Vec<_>>().join("\n"),
        false => cell.trim().to_owned(),
    };
    let row = |line: &str| [1, 2, 3].map(|column| cell(line.split('|').nth(column).unwrap()));
    table.skip(2).map(row).collect()
}

/// One line for each difference that the guide lacks.
fn unlisted(found: &[Difference]) -> String {
    let listed = listed();
    let mut all = BTreeMap::<&Row, Vec<&str>>::new();
    for difference in found.iter().filter(|it| !listed.iter().any(|row| it.is(row))) {
        all.entry(&difference.row).or_default().push(&difference.container);
    }
    let line = |(row, who): (&Row, Vec<&str>)| {
        format!("| {} | in {} and {} more\n", row.join(" | "), who[0], who.len() - 1)
    };
    all.into_iter().map(line).collect()
}

/// Whether the text fits the pattern, in which `…` stands for anything.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('…') else { return pattern == text };
    let Some(text) = text.strip_prefix(first) else { return false };
    (0..=text.len()).filter_map(|skipped| text.get(skipped..)).any(|text| matches(rest, text))
}
