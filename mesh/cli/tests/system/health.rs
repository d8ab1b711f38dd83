//! Health checks: a service that runs and does not answer is started again, and then tried on another board.

use std::fs;
use std::net::TcpStream;

use hedgerow_testkit::{Board, has_programs, until};
use serde_json::Value;

use crate::harness::boards::founder_and_guest;
use crate::harness::program::{HEDGEROW, at_terminal, file};

/// Answers over HTTP with the status that the file `status` in its folder names, or with 200.
const HTTP_SERVER: &str = r#"
name = "answers"
command = ["python3", "-uc", """
import http.server, os
class Answer(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        status = int(open("status").read()) if os.path.exists("status") else 200
        self.send_response(status)
        self.end_headers()
http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT_HTTP"])), Answer).serve_forever()
"""]
port = [{ name = "http" }]
health = { http = "http://127.0.0.1:${PORT_HTTP}/healthz", every = "100ms", fail_after = 2 }
"#;

/// A service that keeps running, but never listens on its port.
const NO_LISTENER: &str = r#"
name = "deaf"
command = ["sleep", "1000"]
port = [{ name = "http" }]
health = { tcp = "${PORT_HTTP}", every = "100ms", fail_after = 2, grace = "1s" }
restart = { max = 1 }
"#;

pub(crate) fn service(board: &Board) -> Value {
    board.ps()[0].clone()
}

fn endpoint(board: &Board) -> Option<String> {
    Some(service(board)["endpoints"][0].as_str()?.strip_prefix("http=")?.to_owned())
}

#[test]
fn a_service_that_stops_answering_is_started_again_also_after_its_agent() {
    let mut founder = Board::founder(HEDGEROW);
    founder.until_master();
    founder.json(&["run", &file(&founder, HTTP_SERVER)]);
    let first = endpoint(&founder).expect("`run` waits until it answers");
    assert!(TcpStream::connect(&first).is_ok());
    let status = founder.home.join("services/answers/status");
    let fail_check = |founder: &Board| {
        fs::write(&status, "503").unwrap();
        let mut why = String::new();
        until("it is killed", || {
            why = service(founder)["why"].as_str().unwrap().to_owned();
            why.contains("it did not pass its health check")
        });
        assert!(why.contains("/healthz: the answer has status 503"), "{why}");
        fs::remove_file(&status).unwrap();
        until("it answers again", || endpoint(founder).is_some());
    };
    fail_check(&founder);
    assert_ne!(endpoint(&founder), Some(first), "another process with another port");

    founder.crash();
    founder.up("founder");
    until("it is adopted", || endpoint(&founder).is_some());
    fail_check(&founder);
}

#[test]
fn a_service_that_never_passes_its_check_is_tried_on_another_board() {
    let (founder, guest) = founder_and_guest();
    founder.until_master();
    // `run` reports that the service does not work.
    founder.try_json(&["run", &file(&founder, NO_LISTENER)]).failure(1, "not-running");
    let (before, mut after) = (service(&founder), Value::Null);
    until("another board has it", || {
        after = service(&guest);
        after["epoch"].as_u64() > Some(1)
    });
    let boards = [&founder, &guest];
    until("it is killed there, too", || {
        boards.iter().all(|board| {
            let why = service(board)["why"].as_str().unwrap().to_owned();
            why.contains("it did not pass its health check: port")
        })
    });
    assert!(endpoint(&guest).is_none(), "no client is led to it: {before} {after}");
}

/// A service whose health command hangs while the file `hang` exists. The command lists the board's data folder into
/// the file `seen`.
const HEALTH_COMMAND: &str = r#"
name = "commanded"
command = ["sleep", "1000"]
port = [{ name = "http" }]
[health]
command = ["sh", "-c", "[ -e hang ] && sleep 1000; ls ../.. > ${HEDGEROW_SERVICE}.new; mv *.new seen"]
every = "100ms"
timeout = "2s"
fail_after = 1
"#;

#[test]
fn a_health_command_runs_as_a_part_of_its_service() {
    let founder = Board::founder(HEDGEROW);
    founder.until_master();
    founder.json(&["run", &file(&founder, HEALTH_COMMAND)]);
    let folder = founder.home.join("services/commanded");
    let sees_key = fs::read_to_string(folder.join("seen")).unwrap().contains("identity.key");
    assert_eq!(sees_key, founder.status().unwrap()["exposed"].is_object());

    fs::write(folder.join("hang"), "").unwrap();
    until("it is killed", || {
        service(&founder)["why"].as_str().unwrap().contains("the command did not end within 2s")
    });
    fs::remove_file(folder.join("hang")).unwrap();
    until("it works again", || endpoint(&founder).is_some());
}

#[test]
fn only_a_terminal_gets_the_last_output_of_a_service_that_does_not_start() {
    if !has_programs(&["script"]) {
        return;
    }
    let board = Board::founder(HEDGEROW);
    let text = r#"command = ["/bin/sh", "-c", "seq -f line-%g 9 >&2; exit 3"]"#;
    let shown = at_terminal(&board, &file(&board, &format!("name = 'first'\n{text}")), "");
    assert_eq!(shown.code, Some(1), "{shown:?}");
    assert!(
        shown.out.contains("The last output of first:") && shown.out.contains(" line-9"),
        "{shown:?}"
    );
    assert!(!shown.out.contains("line-2"), "{shown:?}");
    let piped = board.text(&["run", &file(&board, &format!("name = 'second'\n{text}"))]);
    assert!(piped.code == Some(1) && !piped.err.contains("last output"), "{piped:?}");
}
