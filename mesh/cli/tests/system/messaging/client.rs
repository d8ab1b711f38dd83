//! A small HTTP client for a Unix socket or for TCP. It keeps the text of answers, so that a test sees each changed byte.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Instant;

use hedgerow::control::ShortPath;
use hedgerow_testkit::{Board, TIMEOUT, until};
use serde_json::Value;

use crate::harness::boards::token;

pub(super) enum Api {
    Socket(PathBuf),
    Tcp { address: String, token: String },
}

/// A response whose header has arrived. Dropping it closes the connection.
pub(super) struct Reply {
    pub(super) status: u16,
    body: BufReader<Box<dyn Read>>,
}

impl Api {
    pub(super) fn of(home: &Path) -> Self {
        Self::Socket(home.join("api.sock"))
    }

    /// The API on TCP of a board that has the option `--api`, with a new token of this role.
    pub(super) fn on_tcp(board: &Board, role: &str) -> Self {
        until("the API listens", || board.log().contains("the API listens"));
        let log = board.log();
        let address = log.split_once("url=\"http://").unwrap().1.split('"').next().unwrap();
        Self::Tcp { address: address.to_owned(), token: token(board, &["--role", role]) }
    }

    /// `request` is a method and a path.
    pub(super) fn send(&self, request: &str, body: &str) -> Reply {
        self.send_as(request, "application/x-www-form-urlencoded", body.as_bytes())
    }

    /// In HTTP/1.0, the body of the answer has no chunks and ends with the connection.
    pub(super) fn send_as(&self, request: &str, media_type: &str, body: &[u8]) -> Reply {
        let length = body.len();
        let head = format!(
            "{request} HTTP/1.0\r\nhost: localhost\r\ncontent-type: {media_type}\r\ncontent-length: {length}\r\n"
        );
        match self {
            Self::Socket(path) => {
                let stream = UnixStream::connect(ShortPath::of(path).unwrap().path()).unwrap();
                stream.set_read_timeout(Some(TIMEOUT)).unwrap();
                exchange(stream, &head, body)
            }
            Self::Tcp { address, token } => {
                let stream = TcpStream::connect(address).unwrap();
                stream.set_read_timeout(Some(TIMEOUT)).unwrap();
                exchange(stream, &format!("{head}authorization: Bearer {token}\r\n"), body)
            }
        }
    }

    /// Waits until the service of the maps takes writes.
    pub(super) fn until_maps_work(&self) {
        until("the maps work", || self.send("PUT /v1/maps/first/use", "1").status == 200);
    }
}

fn exchange(mut stream: impl Read + Write + 'static, head: &str, body: &[u8]) -> Reply {
    // The board may not read the body of a refused request to its end.
    let _ = stream.write_all(&[head.as_bytes(), b"\r\n", body].concat());

    let (mut body, mut head) = (BufReader::new(Box::new(stream) as Box<dyn Read>), String::new());
    while !head.ends_with("\r\n\r\n") {
        assert!(body.read_line(&mut head).unwrap() > 0, "no answer: {head}");
    }
    Reply { status: head[9..12].parse().unwrap(), body }
}

impl Reply {
    /// The body of a successful answer.
    #[track_caller]
    pub(super) fn text(mut self) -> String {
        let mut text = String::new();
        self.body.read_to_string(&mut text).unwrap();
        assert_eq!(self.status, 200, "{text}");
        text
    }

    #[track_caller]
    pub(super) fn json(self) -> Value {
        serde_json::from_str(&self.text()).unwrap()
    }

    /// The status and the code of an error, such as `409 conflict`. `200` for a success, which may be an endless stream.
    pub(super) fn outcome(self) -> String {
        if self.status == 200 {
            return "200".to_owned();
        }
        let mut values = serde_json::Deserializer::from_reader(self.body).into_iter::<Value>();
        format!("{} {}", self.status, values.next().unwrap().unwrap()["code"].as_str().unwrap())
    }

    /// The name and the text of the next event. None at the end of the stream.
    pub(super) fn next(&mut self) -> Option<(String, String)> {
        assert_eq!(self.status, 200);
        let (mut name, began) = (String::new(), Instant::now());
        for line in self.body.by_ref().lines().map(Result::unwrap) {
            assert!(began.elapsed() < TIMEOUT, "no event");
            match line.split_once(": ") {
                Some(("event", text)) => text.clone_into(&mut name),
                Some(("data", text)) => return Some((name, text.to_owned())),
                _ => assert!(["", ":"].contains(&&*line), "a stray line: {line:?}"),
            }
        }
        None
    }

    /// The text of the next event, which must have this name.
    #[track_caller]
    pub(super) fn event_text(&mut self, wanted: &str) -> String {
        let (name, data) = self.next().expect("the stream goes on");
        assert_eq!(name, wanted, "{data}");
        data
    }

    #[track_caller]
    pub(super) fn event(&mut self, wanted: &str) -> Value {
        serde_json::from_str(&self.event_text(wanted)).unwrap()
    }
}
