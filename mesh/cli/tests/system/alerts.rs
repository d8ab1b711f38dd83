//! Alerts and thresholds: real boards, and a receiver on loopback.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use hedgerow_testkit::{Board, temp_dir, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::loopback::{mesh_of, up_with};
use crate::harness::program::{HEDGEROW, assert_fits_screen, file, mode};

/// A webhook. Requests to `/hangs` get no answer.
struct Receiver {
    url: String,
    /// The HTTP status with which the receiver responds.
    status: Arc<AtomicU16>,
    requests: Arc<Mutex<Vec<Request>>>,
}

#[derive(Clone, Debug)]
struct Request {
    /// The request line and the headers, in lower case.
    head: String,
    body: String,
    status: u16,
}

impl Receiver {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let this = Self { url, status: Arc::new(200.into()), requests: Arc::default() };
        let (status, requests) = (this.status.clone(), this.requests.clone());
        thread::spawn(move || {
            let mut unanswered = Vec::new();
            for mut stream in listener.incoming().flatten() {
                let status = status.load(Ordering::SeqCst);
                let Some(request) = Request::read(&stream, status) else { continue };
                let hangs = request.head.starts_with("post /hangs");
                requests.lock().unwrap().push(request);
                match hangs {
                    true => unanswered.push(stream),
                    false => {
                        drop(write!(stream, "HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n"))
                    }
                }
            }
        });
        this
    }

    fn at(&self, path: &str) -> Vec<Request> {
        let mut all = self.requests.lock().unwrap().clone();
        all.retain(|it| it.head.starts_with(&format!("post {path} ")));
        all
    }

    /// The messages to `/json` that the receiver has accepted.
    fn messages(&self) -> Vec<Value> {
        let accepted = self.at("/json").into_iter().filter(|it| it.status == 200);
        accepted.map(|it| serde_json::from_str(&it.body).unwrap()).collect()
    }

    /// The notifications for each problem: `+` for its beginning, `-` for its end.
    fn notifications(&self) -> BTreeMap<String, String> {
        let mut all = BTreeMap::<String, String>::new();
        for message in self.messages() {
            for (list, sign) in [("wrong", '+'), ("well", '-')] {
                message[list]
                    .as_array()
                    .unwrap()
                    .iter()
                    .for_each(|it| all.entry(key(it)).or_default().push(sign));
            }
        }
        all
    }

    /// Waits until exactly these problems are open: reported to the receiver, and not yet resolved.
    #[track_caller]
    fn until_open(&self, problems: &[&str]) {
        until(&format!("the receiver knows {problems:?}"), || {
            self.unresolved().iter().eq(problems)
        });
    }

    fn unresolved(&self) -> BTreeSet<String> {
        self.notifications().into_iter().filter(|it| it.1.ends_with('+')).map(|it| it.0).collect()
    }

    /// Waits until nothing is left to send, and these boards have stored what was sent. If a sender dies after a
    /// delivery but before the delivery is stored, the message is sent again.
    #[track_caller]
    fn until_stored(&self, boards: &[Board], numbers: &[u8]) {
        until("the boards have stored what was sent", || {
            numbers.iter().map(|it| &boards[usize::from(*it)]).all(|board| {
                let (status, stored) = (board.status().unwrap(), stored_problems(board));
                let mut problems = status["problems"].as_array().unwrap().iter().map(key);
                problems.all(|it| stored.contains(&it)) && stored == self.unresolved()
            })
        });
    }
}

impl Request {
    fn read(stream: &TcpStream, status: u16) -> Option<Self> {
        let (mut reader, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") {
            (reader.read_line(&mut head).ok()? > 0).then_some(())?;
        }
        let head = head.to_lowercase();
        let length = head.lines().find_map(|it| it.strip_prefix("content-length: "))?;
        let mut body = vec![0; length.parse().ok()?];
        reader.read_exact(&mut body).ok()?;
        Some(Self { head, body: String::from_utf8(body).unwrap(), status })
    }
}

fn key(problem: &Value) -> String {
    format!("{} {}", problem["code"].as_str().unwrap(), problem["subject"].as_str().unwrap())
}

/// The problems that a board's alert file lists as reported and not yet resolved.
fn stored_problems(board: &Board) -> BTreeSet<String> {
    let bytes = fs::read(board.home.join(".hedgerow-alerts")).unwrap_or_default();
    let stored: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let ledgers = stored["ledgers"].as_object().into_iter().flat_map(|it| it.values());
    let wrong =
        ledgers.flat_map(|it| it.as_array().unwrap()).filter(|it| it[1]["is_wrong"] == true);
    wrong.map(|it| key(&json!({"code": it[0][0], "subject": it[0][1]}))).collect()
}

fn has_problem(board: &Board, wanted: &str) -> bool {
    board.status().unwrap()["problems"].as_array().unwrap().iter().any(|it| key(it) == wanted)
}

/// Replaces the settings of a running board. `alert ls` makes the board reload them at once.
fn set(board: &Board, text: &str) {
    fs::write(board.home.join("new.toml"), text).unwrap();
    fs::rename(board.home.join("new.toml"), board.home.join("hedgerow.toml")).unwrap();
    board.json(&["alert", "ls"]);
}

#[test]
fn each_death_is_reported_once_and_so_is_its_end_whoever_dies() {
    let (receiver, mut boards) = (Receiver::new(), mesh_of(3));
    for board in &boards {
        board.json(&["alert", "add", &format!("{}/json", receiver.url), "--after", "1s"]);
    }
    let senders = |board: &Board| board.json(&["alert", "ls"])[0]["boards"].clone();
    until("all know of each other", || boards.iter().all(|it| senders(it)[2]["up"] == true));
    let number = |name: &Value| name.as_str().unwrap()[3..].parse::<u8>().unwrap();
    // After a restart of all boards, they find each other only at their former addresses.
    let nodes = boards[0].nodes();
    let up = |board: &mut Board, own: u8| {
        let node = nodes.as_array().unwrap().iter().find(|it| number(&it["name"]) == own).unwrap();
        up_with(board, own, &["--listen", node["addresses"][0].as_str().unwrap()]);
    };
    let down = |number: u8| format!("board-down pi-{number}");

    let master = number(&boards[0].status().unwrap()["master"]["name"]);
    boards[usize::from(master)].crash();
    receiver.until_open(&[&down(master)]);
    up(&mut boards[usize::from(master)], master);
    receiver.until_open(&[]);
    assert_eq!(receiver.notifications()[&down(master)], "+-");

    receiver.until_stored(&boards, &[0, 1, 2]);
    let sender = number(&senders(&boards[0])[0]["name"]);
    let before = receiver.notifications().remove(&down(sender)).unwrap_or_default();
    boards[usize::from(sender)].crash();
    receiver.until_open(&[&down(sender)]);

    // The board that has sent this alert dies, too. The last board reports only the new problems.
    let messages = receiver.messages();
    let second = number(&messages.last().unwrap()["board"]);
    let last = 3 - sender - second;
    receiver.until_stored(&boards, &[second, last]);
    boards[usize::from(second)].crash();
    until("the last board tells", || {
        receiver.messages().last().unwrap()["board"] == format!("pi-{last}")
    });

    receiver.until_open(&[&down(sender), &format!("isolated pi-{last}")]);
    receiver.until_stored(&boards, &[last]);
    boards[usize::from(last)].crash();
    [second, last].into_iter().for_each(|it| up(&mut boards[usize::from(it)], it));
    receiver.until_open(&[&down(sender)]);
    up(&mut boards[usize::from(sender)], sender);
    receiver.until_open(&[]);
    let notifications = receiver.notifications();
    assert_eq!(notifications[&down(sender)], before + "+-");
    assert!(
        notifications.values().all(|signs| *signs == "+-".repeat(signs.len() / 2)),
        "{notifications:?}"
    );
}

#[test]
fn a_reboot_shows_on_every_board_and_raises_no_alert() {
    let (receiver, mut boards) = (Receiver::new(), mesh_of(3));
    boards[0].json(&["alert", "add", &format!("{}/json", receiver.url), "--after", "1s"]);
    let id = boards[2].id();
    boards[2].signal(Signal::POWER);
    assert_eq!(boards[2].wait_exit(), Some(0));
    for board in &boards[..2] {
        until("its state in JSON is down", || board.peer_state(&id) == Some("down".into()));
        until("all is well", || board.text(&["status", "--check"]).code == Some(0));
        for (command, expected) in [("status", "1 rebooting"), ("nodes", "rebooting")] {
            let shown = board.text(&[command]);
            assert!(shown.prose().contains(expected), "{shown:?}");
            assert_fits_screen(&shown.out);
        }
    }
    // An alert about the reboot would be due before this one.
    set(&boards[1], "[thresholds]\nmemory = 1");
    receiver.until_open(&["memory pi-1"]);
    assert!(!receiver.notifications().contains_key("board-down pi-2"));

    up_with(&mut boards[2], 2, &[]);
    until("it is back", || boards[0].peer_state(&id) == Some("up".into()));
    boards[2].crash();
    receiver.until_open(&["board-down pi-2", "memory pi-1"]);
}

#[test]
fn a_threshold_on_a_board_without_a_target_is_reported_although_the_receiver_fails_at_first() {
    let (receiver, boards) = (Receiver::new(), mesh_of(2));
    receiver.status.store(503, Ordering::SeqCst);
    let target = |path| {
        format!("[[alert]]\nname = '{path}'\nurl = '{}/{path}'\nafter = '1s'\n", receiver.url)
    };
    set(&boards[0], &(target("json") + &target("hangs")));
    set(&boards[1], "[thresholds]\nmemory = 1");
    until("each board shows the problem and the failure", || {
        boards
            .iter()
            .all(|it| has_problem(it, "memory pi-1") && has_problem(it, "alert-failed json"))
    });
    let checked = boards[1].text(&["status", "--check"]);
    assert!(checked.code == Some(12) && checked.prose().contains("answered 503"), "{checked:?}");
    receiver.status.store(200, Ordering::SeqCst);
    let notifications = || receiver.notifications().remove("memory pi-1").unwrap_or_default();
    until("it is told", || notifications() == "+");

    set(&boards[1], "[thresholds]\nmemory = 'plenty'");
    until("the mistake shows", || has_problem(&boards[0], "settings pi-1"));
    assert!(has_problem(&boards[1], "memory pi-1"), "the former settings stay");
    set(&boards[1], "");
    until("its end is told", || notifications() == "+-");
    assert!(!has_problem(&boards[0], "alert-failed json") && !receiver.at("/hangs").is_empty());
    let stored =
        boards[1].events() + &fs::read_to_string(boards[1].home.join(".hedgerow-alerts")).unwrap();
    assert!(!stored.contains(&receiver.url), "{stored}");
}

#[test]
fn a_board_starts_with_a_wrong_alert_and_reports_it_to_the_valid_one() {
    let (receiver, mut board) = (Receiver::new(), Board::new(HEDGEROW));
    board.json(&["init", "home"]);
    let valid = format!("[[alert]]\nurl = '{}/json'\nafter = '1s'", receiver.url);
    let text = format!("upnp = false\n[[alert]]\nurl = 'unclosed\n{valid}");
    fs::write(board.home.join("hedgerow.toml"), text).unwrap();
    board.up("pi-0");
    until("it is told", || receiver.notifications().contains_key("settings pi-0"));
    assert!(has_problem(&board, "settings pi-0"));
    let listed = board.text(&["alert", "ls"]);
    assert!(listed.err.contains("pi-0: line 3"), "{listed:?}");
    assert!(board.log().contains("hedgerow.toml:3:"), "{}", board.log());
}

#[test]
fn a_test_reaches_each_form_and_names_a_failure() {
    let (receiver, board, dir) = (Receiver::new(), Board::founder(HEDGEROW), temp_dir());
    board.try_json(&["alert", "test"]).failure(4, "no-target");
    let (url, got) = (&receiver.url, dir.path().join("got"));
    let script = r#"cat > "$0"; echo "$HEDGEROW_ALERT_TITLE" >> "$0""#;
    set(&board, &format!("[[alert]]\ncommand = {}", json!(["sh", "-c", script, got])));
    board.json(&[
        "alert",
        "add",
        &format!("{url}/json"),
        "--header",
        "Authorization: Bearer t0ken",
    ]);
    for format in ["ntfy", "slack", "slack"] {
        board.json(&["alert", "add", &format!("{url}/{format}"), "--format", format]);
    }
    assert_eq!(mode(&board.home.join("hedgerow.toml")), 0o600);
    board.try_json(&["alert", "add", "example.org"]).failure(2, "usage");

    let tested = board.client().text(&["alert", "test"]);
    assert_fits_screen(&tested.out);
    assert!(
        tested.code == Some(0) && tested.prose().contains("only founder can send"),
        "{tested:?}"
    );
    let [[plain], [ntfy], [slack]] = ["/json", "/ntfy", "/slack"]
        .map(|path| <[Request; 1]>::try_from(receiver.at(path)).unwrap());
    assert!(plain.head.contains("authorization: bearer t0ken"), "{plain:?}");
    assert_eq!(receiver.messages()[0]["state"], "test");
    assert!(
        ntfy.head.contains("title: home: test") && ntfy.body.starts_with("This is"),
        "{ntfy:?}"
    );
    let slack: Value = serde_json::from_str(&slack.body).unwrap();
    assert!(slack["text"].as_str().unwrap().starts_with("home: test\nThis is"), "{slack}");
    let got = fs::read_to_string(got).unwrap();
    assert!(got.contains(r#""state":"test""#) && got.ends_with("}\nhome: test\n"), "{got}");

    receiver.status.store(401, Ordering::SeqCst);
    let why = board.try_json(&["alert", "test", "--all"]).failure(1, "alert-failed");
    assert!(
        why.contains("from founder: the webhook has answered 401") && !why.contains(url),
        "{why}"
    );
}

#[test]
fn a_service_can_neither_forge_nor_send_alerts() {
    let (board, dir) = (Board::founder(HEDGEROW), temp_dir());
    let out = dir.path().join("out");
    let curl =
        format!("curl -s -d x --unix-socket {}/api.sock http://board/v1", board.home.display());
    let script =
        format!("({curl}/publish/.hedgerow:alerts; {curl}/alerts/test; echo end) > $0; sleep 600");
    let service = format!("name = 'web'\ncommand = {}", json!(["sh", "-c", script, out]));
    board.json(&["run", &file(&board, &service)]);
    let answers = || fs::read_to_string(&out).unwrap_or_default();
    until("it has asked", || answers().ends_with("end\n"));
    assert_eq!(answers().matches("not-for-services").count(), 2, "{}", answers());
}
