//! Calls the API with curl, as the manual does.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use hedgerow_testkit::{Board, Running, finish, until_some};
use serde_json::Value;

use crate::harness::boards::token;

pub(super) struct Caller<'a> {
    url: String,
    token: String,
    /// Makes a command that runs in the network of the server.
    enter: &'a dyn Fn() -> Command,
    _server: Option<Running>,
}

impl<'a> Caller<'a> {
    /// The API of a board that was started with `--api`.
    pub(super) fn of(board: &Board, role: &str) -> Self {
        let url = url_in(&board.log()).expect("the log has the address");
        let token = token(board, &["--role", role]);
        Self { url, token, enter: &|| Command::new("env"), _server: None }
    }

    /// Starts `hedgerow dashboard` with this folder.
    pub(super) fn dashboard(board: &Board, enter: &'a dyn Fn() -> Command) -> Self {
        let (mut command, out) = (enter(), board.home.join("dashboard.out"));
        command.arg(&board.program).arg("--home").arg(&board.home).arg("dashboard");
        command.stdin(Stdio::null()).stdout(File::create(&out).unwrap());
        let server = Running(command.spawn().unwrap());
        let url =
            until_some("the dashboard listens", || url_in(&fs::read_to_string(&out).unwrap()));
        Self { url, token: token(board, &["--role", "operate"]), enter, _server: Some(server) }
    }

    /// The status and the answer of a request such as `POST /v1/rebalance`. `null` is no body.
    pub(super) fn ask(&self, request: &str, body: Value) -> (u16, Value) {
        let mut curl = self.curl(request, &body);
        curl.args(["--write-out", "\n%{http_code}"]);
        let out = finish(curl, "").out;
        let (answer, status) = out.rsplit_once('\n').unwrap();
        (status.parse().unwrap(), serde_json::from_str(answer).expect(&out))
    }

    #[track_caller]
    pub(super) fn ok(&self, request: &str, body: Value) -> Value {
        let (status, answer) = self.ask(request, body);
        assert_eq!(status, 200, "{request}: {answer}");
        answer
    }

    pub(super) fn get(&self, path: &str) -> Value {
        self.ok(&format!("GET {path}"), Value::Null)
    }

    /// The message of a request that fails with this status.
    #[track_caller]
    pub(super) fn refused(&self, request: &str, body: Value, wanted: u16) -> String {
        let (status, answer) = self.ask(request, body.clone());
        assert_eq!(status, wanted, "{request} {body}: {answer}");
        answer["message"].as_str().unwrap().to_owned()
    }

    /// The names and values of the events of an answer. Dropping them closes the connection.
    pub(super) fn events(
        &self,
        request: &str,
        body: Value,
    ) -> impl Iterator<Item = (String, Value)> + use<> {
        let mut curl = self.curl(request, &body);
        curl.args(["--no-buffer", "--header", "Accept: text/event-stream"]);
        let mut curl = Running(curl.stdout(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(curl.0.stdout.take().unwrap()).lines().map(Result::unwrap);
        std::iter::from_fn(move || {
            let _open = &curl;
            let name = lines.find_map(|line| Some(line.strip_prefix("event: ")?.to_owned()))?;
            Some((name, serde_json::from_str(lines.next()?.strip_prefix("data: ")?).unwrap()))
        })
    }

    fn curl(&self, request: &str, body: &Value) -> Command {
        let ((method, path), mut curl) = (request.split_once(' ').unwrap(), (self.enter)());
        curl.args(["curl", "--silent", "--noproxy", "*", "--max-time", "60", "--request", method]);
        curl.arg("--header").arg(format!("Authorization: Bearer {}", self.token));
        if !body.is_null() {
            curl.args(["--header", "Content-Type: application/json", "--data", &body.to_string()]);
        }
        curl.arg(format!("{}{path}", self.url));
        curl
    }
}

fn url_in(text: &str) -> Option<String> {
    let (_, rest) = text.split_once("http://127.0.0.1:")?;
    Some(format!("http://127.0.0.1:{}", &rest[..rest.find(|c: char| !c.is_ascii_digit())?]))
}
