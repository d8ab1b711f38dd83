//! `experiment` on four boards. The first one has a power sensor, the clients run on the second one, and the last one can sleep.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Stdio};

use hedgerow_testkit::{Board, children, until};
use rustix::process::{Pid, Signal, kill_process};

use crate::harness::loopback::{FIRST, add_board, up};
use crate::harness::program::{FailsWith as _, HEDGEROW};
use crate::harness::results::{Row, rows};

/// A web server that logs each request path to the file `NOTES`. `/held` is answered only when the file `NOTES.go`
/// exists.
const WEB: &str = r#"
name = "web"
spare = 0
scale = { max = 2, cores = 1 }
port = [{ name = "http", publish = 28497, protocol = "http" }]
health = { tcp = "${PORT_HTTP}" }
command = ["python3", "NOTES.py"]
"#;
const PROGRAM: &str = r#"
import http.server, os, time
class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        with open("NOTES", "a") as notes:
            notes.write(self.path + "\n")
        while self.path == "/held" and not os.path.exists("NOTES.go"):
            time.sleep(0.02)
        time.sleep(0.1 if self.path == "/slow" else 0)
        self.send_response(404 if self.path == "/missing" else 204)
        self.end_headers()
http.server.ThreadingHTTPServer(("", int(os.environ["PORT_HTTP"])), Page).serve_forever()
"#;

/// One connection completes ten slow requests per second, but the script schedules twenty.
const SCRIPT: &str = "\u{feff}title <b>Load</b>\r
target 50ms\r
watts idle=2 busy=2\r
clients slow web/slow on pi-1 connections=1 timeout=60s\r
clients both web:http/both on pi-0 pi-1 timeout=60s\r
clients lost web:28497/missing on pi-1\r
policy web manual\r
scale web 2\r
route web equal\r
mark =1+1\r
rps slow flash 0 20 rise=0s hold=2s\r
rps both flash 0 20 rise=1s hold=1s\r
rps lost flash 0 5 rise=0s hold=1s\r
sleep 12s\r
";

struct Lab(Vec<Board>);

#[test]
fn a_script_puts_a_load_on_real_boards_and_no_client_outlives_it() {
    let lab = Lab::start();
    a_wrong_script_runs_nothing(&lab);
    each_request_is_counted_from_the_time_when_it_was_due(&lab);
    a_board_sleeps_and_wakes(&lab);
    an_interrupted_shell_writes_its_results(&lab);
    clients_end_without_their_experiment(&lab);
}

fn a_wrong_script_runs_nothing(lab: &Lab) {
    for (line, exit, code) in [
        ("sleep 5", 6, "script"),
        ("rps a 5", 6, "script"),
        ("clients b web on pi-9", 4, "not-found"),
        ("clients b web:81 on pi-1", 4, "not-found"),
        ("scale shop 1", 4, "not-found"),
        ("power pi-9 wake", 4, "not-found"),
        ("power pi-0 sleep", 6, "script"),
    ] {
        let script = lab.write("wrong", &format!("scale web 2\nclients a web on pi-1\n{line}\n"));
        let outcome = lab.0[0].try_json(&["experiment", &script, "--to", &lab.path("none")]);
        outcome.fails_with(exit, code, "wrong:3: ");
    }
    assert_eq!(lab.0[0].ps().as_array().unwrap().len(), 1);
    assert!(!Path::new(&lab.path("none")).exists());
}

fn each_request_is_counted_from_the_time_when_it_was_due(lab: &Lab) {
    let script = lab.write("script", SCRIPT);
    let summary = lab.0[0].json(&["experiment", &script, "--to", &lab.path("whole")]);
    assert!(lab.clients().is_empty());
    assert_eq!(lab.0[0].ps()[0]["scaling"]["policy"], "manual");
    let [both, lost, slow] = [0, 1, 2].map(|it| &summary["clients"][it]);
    for (row, path, due, failed) in
        [(both, "/both", 40, 0), (lost, "/missing", 5, 5), (slow, "/slow", 40, 0)]
    {
        assert!(row["due"] == due && row["failed"] == failed, "{summary}");
        assert_eq!(lab.served(path), due, "{path}");
    }
    // The last slow request is due after 2 s, and is answered after 4 s at the earliest. A closed-loop load generator
    // would report 100 ms.
    assert!(slow["p99_ms"].as_f64().unwrap() >= 2000.0 && slow["late"] == 40, "{summary}");
    assert_eq!(lost["p50_ms"], 10_000.0);

    assert_eq!(lab.sum("whole/requests.csv", "due"), 85.0);
    assert!(lab.sum("whole/services.csv", "requests") > 0.0);
    assert_eq!(lab.rows("whole/services.csv").last().unwrap()["instances"], "2");
    let boards = lab.rows("whole/boards.csv");
    for power in [["pi-0", "7.000", "measured"], ["pi-1", "2.000", "modelled"]] {
        let has = |row: &Row| ["board", "watts", "watts_source"].map(|it| &*row[it]) == power;
        assert!(boards.iter().any(has), "{boards:?}");
    }
    let (events, page) = (lab.read("whole/events.csv"), lab.read("whole/report.html"));
    assert!(events.contains(",mark,'=1+1\n") && events.contains("status 404"), "{events}");
    assert!(page.contains("&lt;b&gt;Load") && page.contains("Wh modelled"), "{page}");
}

fn a_board_sleeps_and_wakes(lab: &Lab) {
    let lines = "watts idle=2 busy=2 asleep=0.4\npower pi-3 sleep\nsleep 2s\npower pi-3 wake";
    lab.0[0].json(&["experiment", &lab.write("nap", lines), "--to", &lab.path("napped")]);
    let mut boards = lab.rows("napped/boards.csv");
    boards.retain(|it| it["board"] == "pi-3");
    assert!(
        boards.iter().any(|it| it["state"] == "asleep" && it["watts"] == "0.400"),
        "{boards:?}"
    );
    assert_eq!(boards.last().unwrap()["watts"], "2.000");
    let events = lab.read("napped/events.csv");
    assert!(events.lines().any(|it| it.contains(",mesh,") && it.contains("pi-3")), "{events}");
}

fn an_interrupted_shell_writes_its_results(lab: &Lab) {
    let mut shell = lab.shell("cut", "/held");
    kill_process(Pid::from_child(&shell), Signal::INT).unwrap();
    until("the shell ends", || shell.try_wait().unwrap().is_some());
    assert_eq!(shell.wait().unwrap().code(), Some(1));
    assert!(lab.clients().is_empty());
    assert!(lab.sum("cut/requests.csv", "cut") >= 5.0, "open requests are counted");
    assert!(lab.read("cut/report.html").contains("Incomplete: the experiment was interrupted"));
    lab.write("notes.go", "");
}

/// A paused command simulates a network partition: its connection stays open.
fn clients_end_without_their_experiment(lab: &Lab) {
    for (signal, path) in [(Signal::KILL, "/killed"), (Signal::STOP, "/stopped")] {
        let mut shell = lab.shell(&path[1..], path);
        kill_process(Pid::from_child(&shell), signal).unwrap();
        until("the clients end", || lab.clients().is_empty());
        shell.kill().unwrap();
        shell.wait().unwrap();
    }
}

impl Lab {
    fn start() -> Self {
        let mut lab = Self(vec![Board::new(HEDGEROW)]);
        lab.0[0].json(&["init", "home"]);
        fs::create_dir_all(lab.path("sensors/sys/class/hwmon/hwmon0")).unwrap();
        lab.write("sensors/sys/class/hwmon/hwmon0/name", "ina219\n");
        lab.write("sensors/sys/class/hwmon/hwmon0/power1_input", "7000000\n");
        let switch = format!("[power.of.pi-3]\non = 'kill -CONT $(cat {})'", lab.path("sleeper"));
        fs::write(lab.0[0].home.join("hedgerow.toml"), switch).unwrap();
        let listen = format!("/ip4/127.0.0.{FIRST}/tcp/0");
        let flags = ["up", "--name", "pi-0", "--no-mdns", "--preset", "sd", "--listen", &listen];
        let mut command = lab.0[0].command(&flags);
        command.env("HEDGEROW_SENSORS_ROOT", lab.path("sensors"));
        lab.0[0].up_as(command);
        (1..3).for_each(|_| add_board(&mut lab.0, &[]));
        lab.0[0].until_three_voters();

        let mut sleeper = Board::invited_by(&lab.0[0]);
        let settings = "[power]\nsuspend = 'kill -STOP $PPID'\nsleep_after = 'off'";
        fs::write(sleeper.home.join("hedgerow.toml"), settings).unwrap();
        up(&mut sleeper, 3);
        lab.write("sleeper", &sleeper.daemon.as_ref().unwrap().id().to_string());
        lab.0.push(sleeper);
        until("all are up", || lab.0.iter().all(|it| it.status().unwrap()["up"] == 4));
        lab.write("notes.py", &PROGRAM.replace("NOTES", &lab.path("notes")));
        let file = lab.write("web.toml", &WEB.replace("NOTES", &lab.path("notes")));
        lab.0[0].json(&["run", &file]);
        lab
    }

    /// Starts an interactive `experiment` shell, and waits until its clients have sent some requests.
    fn shell(&self, results: &str, path: &str) -> Child {
        let mut command = self.0[0].command(&["experiment", "--to", &self.path(results)]);
        let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        let lines = format!("clients a web{path} on pi-1 timeout=60s\nrps a 10\nstatus\n");
        shell.stdin.as_mut().unwrap().write_all(lines.as_bytes()).unwrap();
        until("requests arrive", || self.served(path) >= 5);
        assert_eq!(self.clients().len(), 1);
        shell
    }

    /// The processes of clients on all boards.
    fn clients(&self) -> Vec<u32> {
        let is_client = |id: &u32| {
            let args = fs::read_to_string(format!("/proc/{id}/cmdline"));
            args.is_ok_and(|it| it.contains("experiment-clients"))
        };
        let all = self.0.iter().flat_map(|it| children(it.daemon.as_ref().unwrap().id()));
        all.filter(is_client).collect()
    }

    fn served(&self, path: &str) -> usize {
        self.read("notes").lines().filter(|it| *it == path).count()
    }

    fn path(&self, name: &str) -> String {
        self.0[0].home.with_file_name(name).display().to_string()
    }

    fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.path(name), text).unwrap();
        self.path(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn rows(&self, name: &str) -> Vec<Row> {
        rows(Path::new(&self.path(name)))
    }

    fn sum(&self, name: &str, column: &str) -> f64 {
        self.rows(name).iter().map(|it| it[column].parse::<f64>().unwrap()).sum()
    }
}
