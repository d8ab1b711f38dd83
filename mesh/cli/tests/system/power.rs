//! Boards that sleep, wake and are power-cycled. The hook `suspend` pauses the agent, and a simulated network card
//! resumes the agent.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_testkit::{Board, Lan, TIMEOUT, until, until_some};
use rustix::process::{Pid, Signal, kill_process};

use crate::harness::program::{FailsWith as _, HEDGEROW};
use crate::remedies::{entry, proposed};

const MAC: [u8; 6] = [2, 0, 0, 0, 0, 3];
const SLEEPER: &str = r#"
suspend = "kill -STOP $PPID"
wake_on_lan = "02:00:00:00:00:03"
"#;
/// The fixed port gives each instance a board of its own.
const WEB: &str = r#"
name = "web"
command = ["sleep", "600"]
port = [{ name = "http", port = 8080 }]
spare = 0
replicas = 4
"#;
/// Each request takes 10 ms of CPU, so twelve requests per second saturate three instances.
const SCALED: &str = r#"
name = "web"
command = ["python3", "-c", """
import http.server, os, time
class Work(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        end = time.thread_time() + 0.01
        while time.thread_time() < end: pass
        self.send_response(204)
        self.end_headers()
    def log_message(self, *_): pass
http.server.ThreadingHTTPServer(("", int(os.environ["PORT_HTTP"])), Work).serve_forever()
"""]
port = [{ name = "http", publish = 8080, protocol = "http" }]
health = { tcp = "${PORT_HTTP}" }
replicas = 3
scale = { max = 4, cores = 0.04, shrink_after = "4s" }
"#;

fn set_power(board: &Board, settings: &str) {
    let settings = settings.replace("HOME", board.home.to_str().unwrap());
    fs::write(board.home.join("hedgerow.toml"), format!("[power]\n{settings}")).unwrap();
}

/// One board for each of the settings. The first three vote.
fn mesh(lan: &Lan, settings: &[&str]) -> Vec<Board> {
    let mut boards: Vec<Board> = Vec::new();
    for (host, settings) in settings.iter().enumerate() {
        let mut board = Board::new(HEDGEROW);
        board.init_or_join(boards.first());
        set_power(&board, settings);
        lan.up(&mut board, host, &format!("pi-{host}"), "wan");
        boards.push(board);
        until("the boards have met", || {
            let status = boards[0].status().unwrap();
            let nodes = status["nodes"].as_array().unwrap().iter();
            let met = nodes.filter(|it| it["state"] == "up" || it["state"] == "asleep").count();
            met == host + 1 && (host < 2 || status["master"]["voters_up"] == 3)
        });
    }
    boards
}

/// Simulates Wake-on-LAN: resumes the agent after the first magic packet for its board.
fn listen(lan: &Lan, host: usize, board: &Board) -> thread::JoinHandle<()> {
    let bind = || {
        lan.go_to(host);
        UdpSocket::bind("0.0.0.0:9").unwrap()
    };
    let card = thread::scope(|scope| scope.spawn(bind).join().unwrap());
    card.set_read_timeout(Some(4 * TIMEOUT)).unwrap();
    let agent = Pid::from_child(board.daemon.as_ref().unwrap());
    thread::spawn(move || {
        let mut packet = [0; 200];
        let length = card.recv(&mut packet).unwrap();
        assert_eq!(packet[..length], [&[0xff; 6][..], &MAC.repeat(16)].concat());
        // A real board needs some seconds, too.
        thread::sleep(Duration::from_secs(3));
        kill_process(agent, Signal::CONT).unwrap();
    })
}

fn state(by: &Board, name: &str) -> String {
    let nodes = by.nodes();
    let found = nodes.as_array().unwrap().iter().find(|it| it["name"] == name).unwrap();
    found["state"].as_str().unwrap().to_owned()
}

#[test]
fn an_idle_board_sleeps_without_an_alert_and_a_service_that_needs_it_wakes_it() {
    let Some(lan) = Lan::new(4) else { return };
    let cycler = "cycle_after = '5s'\n[power.of.pi-3]\ncycle = 'touch HOME/cycled'";
    let sleeper = format!("{SLEEPER}sleep_after = '3s'\nidle_cpu = '100%'");
    let boards = mesh(&lan, &[cycler, SLEEPER, "", &sleeper]);
    let pi = &boards[0];
    until("it sleeps", || pi.events().contains("pi-3 sleeps: it ran no instance for 3 s"));
    assert_eq!(state(pi, "pi-3"), "asleep");
    assert!(pi.text(&["why", "pi-3"]).prose().contains("% CPU"));
    let refusal = pi.try_json(&["power", "pi-1", "sleep"]).failure(1, "still-needed");
    assert!(refusal.contains("only 2 other boards could vote"), "{refusal}");
    pi.try_json(&["power", "pi-3", "cycle"]).fails_with(1, "refused", "it sleeps");
    pi.try_json(&["status", "pi-3"]).fails_with(1, "unreachable", "power pi-3 wake");
    // Wait longer than the failure detection and `cycle_after` together.
    thread::sleep(Duration::from_secs(8));
    let status = pi.status().unwrap();
    assert!(status["down"] == 0 && !status["problems"].to_string().contains("pi-3"), "{status}");
    assert!(!pi.events().contains("member-down") && !pi.home.join("cycled").exists());

    let card = listen(&lan, 3, &boards[3]);
    pi.run("web.toml", WEB);
    card.join().unwrap();
    assert!(pi.events().contains("pi-3 is awake: no other board had capacity for web"));
    let why = pi.text(&["why", "pi-3"]).prose();
    assert!(why.contains("it does not sleep now: it runs web"), "{why}");
    assert!(pi.ps().as_array().unwrap().iter().any(|it| it["active"] == "pi-3"));
    // The sleep took more than 8 s. A shorter stall comes from the load of this computer.
    let events = boards[3].events();
    for rest in events.split("stalled for ").skip(1) {
        let ms: u64 = rest.split(' ').next().unwrap().parse().unwrap();
        assert!(ms < 8_000, "the sleep counts as a stall: {events}");
    }

    pi.json(&["rm", "web"]);
    until("it sleeps again", || state(pi, "pi-3") == "asleep");
    let card = listen(&lan, 3, &boards[3]);
    assert_eq!(pi.json(&["power", "pi-3", "wake"])["done"], "awake");
    card.join().unwrap();
}

#[test]
fn the_advice_for_a_board_that_has_not_woken_up_wakes_it() {
    let Some(lan) = Lan::new(4) else { return };
    let waker = "[power.of.pi-3]\non = 'kill -CONT $(cat HOME/agent)'";
    let boards = mesh(&lan, &[waker, "", "", "suspend = 'kill -STOP $PPID'"]);
    let pi = &boards[0];
    until("it may sleep", || pi.try_json(&["power", "pi-3", "sleep"]).code == Some(0));
    assert_ne!(pi.try_json(&["power", "pi-3", "wake"]).code, Some(0), "the hook lacks its file");

    let command = until_some("status names the command", || {
        proposed(pi, "board-down").into_iter().find(|words| words[0] == "power")
    });
    fs::write(pi.home.join("agent"), boards[3].daemon.as_ref().unwrap().id().to_string()).unwrap();
    pi.json(&Vec::from_iter(command.iter().map(String::as_str)));
    until("the problem ends", || state(pi, "pi-3") == "up" && entry(pi, "board-down").is_none());
}

/// Whether the published port of the board on this host answers a request.
fn is_answered(host: u64) -> bool {
    let mut answer = String::new();
    let _ = TcpStream::connect(format!("192.0.2.{}:8080", host + 1)).and_then(|mut stream| {
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n")?;
        stream.read_to_string(&mut answer)
    });
    answer.starts_with("HTTP/1.1 204")
}

#[test]
fn a_step_of_load_wakes_a_board_which_sleeps_again_and_no_request_fails() {
    let Some(lan) = Lan::new(4) else { return };
    let sleeper = format!("{SLEEPER}sleep_after = '3s'\nidle_cpu = '100%'");
    let boards = mesh(&lan, &["", "", "", &sleeper]);
    let pi = &boards[0];
    until("it sleeps", || pi.events().contains("pi-3 sleeps"));
    pi.run("web.toml", SCALED);
    let card = listen(&lan, 3, &boards[3]);
    lan.go_to(0);
    until("each board answers", || (0..3).all(is_answered));
    let (sent, failed) = (AtomicU64::new(0), AtomicU64::new(0));
    let request = || {
        let is_answered = is_answered(sent.fetch_add(1, Ordering::Relaxed) % 3);
        failed.fetch_add(u64::from(!is_answered), Ordering::Relaxed);
    };
    thread::scope(|threads| {
        // The clients stop when the channel's sender is dropped, also if the test fails.
        let (pauses, changes) = mpsc::channel();
        threads.spawn(move || {
            let mut pause = Duration::from_millis(60);
            loop {
                match changes.recv_timeout(pause) {
                    Ok(next) => pause = next,
                    Err(RecvTimeoutError::Timeout) => _ = threads.spawn(request),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        });
        let step = Instant::now();
        let reach = |what: &str, is_reached: &dyn Fn() -> bool| {
            until(what, is_reached);
            eprintln!("{:.1?} after the step, {what}", step.elapsed());
        };
        reach("a replica is added", &|| pi.events().contains("web grows from 3 to 4"));
        reach("the board is awake", &|| pi.events().contains("pi-3 is awake: web.3 had to share"));
        reach("it serves", &|| {
            let last = &pi.ps()[3];
            last["active"] == "pi-3" && last["endpoints"][0].is_string()
        });
        pauses.send(Duration::from_millis(700)).unwrap();
        reach("the replica goes", &|| pi.events().contains("web shrinks from 4"));
        reach("the board sleeps", &|| state(pi, "pi-3") == "asleep");
    });
    card.join().unwrap();
    eprintln!("{sent:?} requests");
    assert_eq!(failed.into_inner(), 0);
    assert!(!pi.events().contains("member-down"));
}

#[test]
fn a_hook_that_hangs_or_fails_is_reported_and_another_board_cycles_a_stopped_one_once() {
    let Some(lan) = Lan::new(4) else { return };
    let dir = hedgerow_testkit::temp_dir();
    let folder = dir.path().display();
    // The hook hangs on the board that runs it first.
    let cycler = format!(
        "cycle_after = '5s'\nhook_timeout = '1s'\n[power.of.pi-3]\n\
         cycle = 'mkdir {folder}/first && exec sleep 600; echo $HEDGEROW_POWER_BOARD >> {folder}/cycled'"
    );
    let broken = "suspend = 'exit 3'\nsleep_after = 'off'\nwake_on_lan = '02:00:00:00:00:03'";
    let boards = mesh(&lan, &[&cycler, &cycler, "", broken]);
    let pi = &boards[0];
    pi.try_json(&["power", "pi-2", "sleep"]).fails_with(1, "still-needed", "`suspend`");
    pi.try_json(&["power", "pi-3", "cycle"]).fails_with(1, "refused", "it is up");
    let message = pi.try_json(&["power", "pi-3", "sleep"]).failure(1, "not-carried-out");
    assert!(message.contains("the hook `suspend` has ended with exit status: 3"), "{message}");
    until("it is up again", || state(pi, "pi-3") == "up");

    boards[3].signal(Signal::STOP);
    let cycled = || fs::read_to_string(dir.path().join("cycled")).unwrap_or_default();
    until("it is cycled", || !cycled().is_empty());
    boards[3].signal(Signal::CONT);
    until("it is back", || pi.events().contains("pi-3 is back"));
    assert_eq!(cycled(), "pi-3\n");
    assert!(pi.events().contains("the hook `cycle` has not ended within 1s"), "{}", pi.events());
}

#[test]
fn a_board_feeds_its_watchdog_and_gives_its_service_away_when_the_power_is_about_to_go() {
    let mut first = Board::initialized(HEDGEROW);
    fs::write(first.home.join("dog"), "").unwrap();
    set_power(
        &first,
        "watchdog = 'HOME/dog'\nheartbeat = 'echo >> HOME/beats'\nheartbeat_every = '100ms'\n\
         shutdown_notice = 'test -e HOME/battery'\nshutdown = 'touch HOME/off'",
    );
    first.up("first");
    first.run("web.toml", "name = 'web'\ncommand = ['sleep', '600']");
    let second = Board::joined(&first, "second");
    let mut third = Board::invited_by(&first);
    third.up("third");
    until("the service is protected", || {
        second.status().unwrap()["master"]["voters_up"] == 3 && second.ps()[0]["ready"] == true
    });
    let home = first.home.clone();
    let read = |name: &str| fs::read_to_string(home.join(name)).unwrap_or_default();
    until("there are signs of life", || read("dog").starts_with("...") && read("beats").len() > 2);
    assert!(!home.join("off").exists());

    fs::write(home.join("battery"), "").unwrap();
    assert_eq!(first.wait_exit(), Some(0));
    assert!(home.join("off").exists() && read("dog").ends_with(".V"));
    until("the service has moved", || second.events().contains(r#""event":"moved""#));
    assert!(!second.events().contains("taken-over"));
}
