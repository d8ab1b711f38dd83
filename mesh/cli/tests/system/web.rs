//! The server of the API on TCP: tokens, guards, TLS, logins, streams and metrics.

mod http;
mod metrics;

use std::fs;
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use hedgerow_testkit::{Board, Lan, Outcome, Running, finish, has_programs, skip, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use self::http::{Api, founder, logged, up};
use self::metrics::sample;
use crate::harness::boards::token;
use crate::harness::loopback::add_board;
use crate::harness::program::{HEDGEROW, assert_fits_screen, file, mode};

/// A running `hedgerow dashboard`.
struct Dashboard {
    process: Running,
}

impl Dashboard {
    fn start(board: &Board, flags: &[&str]) -> Self {
        let mut command = board.command(&["dashboard", "-o", "json"]);
        command.args(flags).stdin(Stdio::piped()).stdout(Stdio::piped());
        Self { process: Running(command.spawn().unwrap()) }
    }

    /// Reads the next login link that the command prints. Returns the server, and the body of the login request.
    fn link(&mut self) -> (Api, String) {
        let mut line = String::new();
        BufReader::new(self.process.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        let link: Value = serde_json::from_str(&line).unwrap();
        let (url, code) = link["url"].as_str().unwrap().split_once("/#login=").unwrap();
        (Api::at(url), json!({"code": code}).to_string())
    }

    fn log_in(&mut self) -> (Api, String) {
        let (api, login) = self.link();
        (api.with(api.post("/v1/login", &login).json()["token"].as_str().unwrap()), login)
    }
}

#[test]
fn each_route_needs_a_token_and_each_order_needs_the_role() {
    let (board, api) = founder("");
    let (nobody, reader) = (api.with(""), api.with(&token(&board, &["--role", "read"])));
    let (described, mut open) = (nobody.get("/openapi.json").json(), Vec::new());
    for (path, item) in described["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            if operation["security"] == json!([]) {
                open.push(path.as_str());
                continue;
            }
            let request = format!("{} {}", method.to_uppercase(), path.replace(['{', '}'], ""));
            let ask = |api: &Api| api.send(&request, &[], "").refusal();
            assert_eq!(ask(&nobody), "401 no-token", "{request}");
            assert_eq!(ask(&api.with("hedgerow_guess")), "401 bad-token", "{request}");
            assert!(method == "get" || ask(&reader) == "403 read-only", "{request}");
        }
    }
    open.sort_unstable();
    assert_eq!(open, ["/healthz", "/v1/login"]);
    assert_eq!(nobody.get("/healthz").json()["status"], "ok");
    assert_eq!(reader.post("/v1/status", "").refusal(), "403 read-only");
    let wrong = api.post("/v1/status", "");
    assert!(wrong.status == 405 && wrong.head.contains("allow: get"), "{}", wrong.head);
    assert_eq!(api.post("/v1/leave", "").refusal(), "404 no-such-path");

    assert_eq!(reader.get("/v1/status").json()["node"], board.id());
    assert_eq!(reader.get("/v1/why/nobody").refusal(), "404 not-found");
    assert_eq!(reader.get("/v1/events?tail=1").json().as_array().unwrap().len(), 1);
    assert_eq!(reader.get("/v1/events?tail=x").refusal(), "400 bad-query");
    assert_eq!(reader.get("/v1/session").json()["can_order"], false);
    assert_eq!(api.get("/v1/session").json()["can_order"], true);
    fs::remove_file(board.home.join("operator.key")).unwrap();
    fs::remove_file(board.home.join("root.key")).unwrap();
    assert_eq!(api.get("/v1/session").json()["can_order"], false);
}

#[test]
fn a_token_ends_with_its_streams_and_is_hidden_from_services() {
    let (board, api) = founder("");
    let brief = api.with(&token(&board, &["--valid-for", "1s"]));
    let page = api.with(&token(&board, &["--name", "page"]));
    board.try_json(&["token", "new", "--name", "page"]).failure(1, "name-taken");
    let folder = board.home.join(".hedgerow-api/tokens");
    assert_eq!(mode(&folder), 0o700);
    for path in fs::read_dir(&folder).unwrap().map(|it| it.unwrap().path()) {
        assert!(!format!("{path:?} {:?}", fs::read_to_string(&path)).contains(&page.token));
    }
    let listed = board.text(&["token", "ls"]).out;
    assert_fits_screen(&listed);
    assert!(listed.contains("page") && listed.lines().count() == 4, "{listed}");

    let mut stream = page.get("/v1/stream");
    stream.until("status", |_| true);
    board.json(&["token", "rm", "page"]);
    assert_eq!(page.get("/v1/status").refusal(), "401 bad-token");
    stream.until("error", |it| it["code"] == "bad-token");
    assert_eq!(stream.event(), None);
    board.try_json(&["token", "rm", "page"]).failure(4, "not-found");
    until("the token expires", || brief.get("/v1/status").status == 401);

    board.until_master();
    let tokens = folder.display();
    let script = format!(
        "(ls {tokens}; mkdir -p {tokens}; touch {tokens}/x) >out; mv out saw; exec sleep 1000"
    );
    let service = format!("name = \"curious\"\ncommand = [\"sh\", \"-c\", \"{script}\"]");
    board.json(&["run", &file(&board, &service)]);
    let saw = board.home.join("services/curious/saw");
    until("the service has looked", || saw.exists());
    if !board.status().unwrap()["exposed"].is_null() {
        return skip("this computer gives services no namespaces");
    }
    assert_eq!(fs::read_to_string(saw).unwrap(), "");
    assert!(!folder.join("x").exists());
}

#[test]
fn foreign_sites_and_huge_requests_are_refused() {
    let (board, api) = founder("api_hosts = [\"Mesh.example.org\"]");
    let ask = |headers: &[&str]| api.send("GET /v1/version", headers, "").refusal();
    for host in ["localhost:1", "[::1]:1", "founder.local", "mesh.example.org"] {
        assert_eq!(ask(&[&format!("Host: {host}"), &format!("Origin: http://{host}")]), "200 -");
    }
    assert_eq!(ask(&["Origin: https://mesh.example.org"]), "200 -");
    for host in ["other.example", "localhost.other.example", "other.example@localhost", ""] {
        assert_eq!(ask(&[&format!("Host: {host}")]), "403 foreign-host", "{host}");
    }
    for origin in ["http://other.example", "null", "http://127.0.0.1:1"] {
        assert_eq!(ask(&[&format!("Origin: {origin}")]), "403 foreign-origin", "{origin}");
    }
    assert_eq!(api.send("GET /", &["Host: other.example"], "").refusal(), "403 foreign-host");

    assert_eq!(api.post("/v1/status", &" ".repeat(8 << 20)).refusal(), "413 too-large");
    assert_eq!(api.post("/v1/login", &" ".repeat(2000)).refusal(), "413 too-large");
    let chunked =
        "POST /v1/login HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n";
    assert_eq!(api.raw(&format!("{chunked}fffff\r\n{}", " ".repeat(2000))).status, 413);
    assert_eq!(api.send("GET /healthz", &[&format!("X: {}", "x".repeat(200_000))], "").status, 431);
    for head in [api.get("/v1/status").head, api.with("").get("/v1/status").head] {
        for line in ["policy: default-src 'self';", "options: nosniff", "control: no-store"] {
            assert!(head.contains(line) && !head.contains("unsafe"), "{head}");
        }
    }

    let mut other = Board::new(HEDGEROW);
    other.json(&["init", "other"]);
    let start = |board: &Board| {
        let mut command = board.up_command("other");
        command.args(["--api", &api.address]);
        finish(command, "")
    };
    assert!(start(&other).failure(8, "cannot-listen").contains("another program has this port"));
    assert_eq!(start(&board).code, Some(7), "the folder is in use");
    other.up("other");
    assert!(!other.log().contains("the API"), "it is off by default");
}

#[test]
fn a_thousand_streams_and_silent_clients_leave_capacity_for_others() {
    let (_board, api) = founder("");
    let replies = (0..1000).map(|_| api.get("/v1/stream?topics=status"));
    let is_open = |it: &http::Reply| {
        assert!(it.status == 200 || it.head.contains("retry-after"), "{}", it.head);
        it.status == 200
    };
    let mut streams: Vec<_> = replies.filter(is_open).take(65).collect();
    assert_eq!(streams.len(), 64);
    assert_eq!(api.get("/v1/stream").refusal(), "503 too-many-streams");

    let mut silent: Vec<TcpStream> = (0..250).map(|_| api.connect()).collect();
    silent[249].write_all(b"GET /healthz HTTP/1.1\r\nHost: loc").unwrap();
    api.get("/v1/status").json();
    // That request has evicted the oldest silent connection, instead of waiting until all silent connections time out.
    silent[150].set_nonblocking(true).unwrap();
    assert_eq!(silent[150].read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    silent[249].read_to_end(&mut Vec::new()).expect("the server hangs up");
    for _ in 0..2 {
        streams[0].until("status", |_| true);
    }
    streams.clear();
    until("their places are free", || api.get("/v1/stream").status == 200);
}

fn curl(certificate: &str, url: &str) -> Outcome {
    let mut command = Command::new("curl");
    command.args(["-sS", "--noproxy", "*", "--cacert", certificate, &format!("{url}/healthz")]);
    finish(command, "")
}

#[test]
fn beyond_loopback_it_has_a_certificate_that_stays() {
    let Some(lan) = Lan::new(1).filter(|_| has_programs(&["curl"])) else { return };
    lan.go_to(0);
    let mut board = Board::initialized(HEDGEROW);
    let url = up(&mut board, "0.0.0.0:4712");
    let (certificate, fingerprint) = (logged(&board, "certificate"), logged(&board, "fingerprint"));
    assert!(url.starts_with("https://") && !url.contains("127.0.0.1"), "{url}");
    for url in [&url, "https://localhost:4712", "https://127.0.0.1:4712"] {
        assert_eq!(curl(&certificate, url).json()["status"], "ok");
    }
    assert_eq!(Api::at("http://127.0.0.1:4712").get("/healthz").refusal(), "400 use-https");
    assert_eq!(mode(&board.home.join(".hedgerow-api/key.pem")), 0o600);
    let restart = |board: &mut Board, address| {
        board.crash();
        up(board, address)
    };
    restart(&mut board, "0.0.0.0:4712");
    assert_eq!(logged(&board, "fingerprint"), fingerprint);

    let (home, settings) = (board.home.clone(), "api_cert = \"own.crt\"\napi_key = \"own.key\"");
    let renew = || {
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        fs::write(home.join("own.crt"), own.cert.pem()).unwrap();
        fs::write(home.join("own.key"), own.key_pair.serialize_pem()).unwrap();
    };
    fs::write(home.join("hedgerow.toml"), settings).unwrap();
    renew();
    let url = restart(&mut board, "127.0.0.1:4712");
    assert_ne!(curl(&certificate, &url).code, Some(0));
    renew();
    assert_eq!(curl(&logged(&board, "certificate"), &url).json()["status"], "ok");
}

#[test]
fn the_link_of_a_client_logs_in_once() {
    let board = Board::founder(HEDGEROW);
    let client = board.client();
    let mut dashboard = Dashboard::start(&client, &[]);
    let (api, login) = dashboard.log_in();
    assert!(api.address.starts_with("127.0.0.1:"));
    assert_eq!(api.post("/v1/login", &login).refusal(), "401 bad-code");
    assert_eq!(api.get("/v1/session").json()["can_order"], true);
    assert_eq!(api.get("/v1/stream").until("status", |_| true)["node"], board.id());
    dashboard.process.0.stdin.take().unwrap().write_all(b"\n").unwrap();
    assert_ne!(dashboard.log_in().0.token, api.token);
    api.with(&token(&client, &[])).get("/v1/nodes").json();

    let mut for_guests = Dashboard::start(&board, &["--read-only"]);
    let guest = for_guests.log_in().0;
    assert_eq!(guest.with(&api.token).get("/v1/status").refusal(), "401 bad-token");
    for guest in [guest.with(&token(&board, &["--role", "operate"])), guest] {
        assert_eq!(guest.post("/v1/status", "").refusal(), "403 read-only");
    }

    let index = Path::new(env!("CARGO_MANIFEST_DIR")).join("dashboard/index.html");
    let page = fs::read_to_string(index).unwrap();
    let nobody = api.with("");
    assert_eq!(nobody.get("/").text(), page);
    let packed = nobody.send("GET /", &["Accept-Encoding: br, gzip"], "");
    let etag = packed.head.lines().find_map(|it| it.strip_prefix("etag: w/")).unwrap();
    assert_eq!(nobody.send("GET /", &[&format!("If-None-Match: W/{etag}")], "").status, 304);
    let unpacked = std::io::read_to_string(flate2::read::GzDecoder::new(&packed.bytes()[..]));
    assert_eq!(unpacked.unwrap(), page);
}

#[test]
fn the_stream_and_the_metrics_show_the_death_of_a_board() {
    let (board, api) = founder("");
    let mut boards = vec![board];
    (0..2).for_each(|_| add_board(&mut boards, &[]));
    let mut status = api.get("/v1/stream?topics=status");
    let mut events = api.get("/v1/stream?topics=events");
    status.until("status", |it| it["up"] == 3 && it["master"]["voters_up"] == 3);
    boards[0].json(&["run", &file(&boards[0], "name = \"idle\"\ncommand = [\"sleep\", \"1000\"]")]);
    assert_eq!(api.get("/v1/stream?topics=weather").refusal(), "400 bad-query");

    boards[2].signal(Signal::KILL);
    status.until("status", |it| it["down"] == 1);
    events.until("event", |it| {
        assert!(it["event"] != "started" && it["routine"] != true, "{it}");
        it["event"] == "member-down"
    });
    let metrics = api.get("/metrics").text();
    assert_eq!(sample(&metrics, "board_up", "pi-1"), Some(1.0), "{metrics}");
    assert_eq!(sample(&metrics, "board_up", "pi-2"), Some(0.0), "{metrics}");
    assert!(sample(&metrics, "instance_up", "idle").is_some(), "{metrics}");
    assert!(sample(&metrics, "problems", "") >= Some(1.0), "{metrics}");

    let mut dashboard = Dashboard::start(&boards[1], &[]);
    let other = dashboard.log_in().0;
    let mut stream = other.get("/v1/stream");
    stream.until("status", |_| true);
    boards[1].signal(Signal::KILL);
    stream.until("error", |it| it["code"] == "no-daemon");
    assert_eq!(other.get("/healthz").refusal(), "503 no-answer");
    boards[1].wait_exit();
    boards[1].up("pi-1");
    stream.until("status", |it| it["name"] == "pi-1");
}
