//! A client that sends exactly the bytes that a test wants.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Instant;

use hedgerow_testkit::{Board, TIMEOUT, until};
use serde_json::Value;

use crate::harness::boards::token;
use crate::harness::program::HEDGEROW;

/// A server on loopback, and the token that is sent to it.
#[derive(Clone)]
pub(super) struct Api {
    pub(super) address: String,
    pub(super) token: String,
}

/// A response whose headers have arrived.
pub(super) struct Reply {
    pub(super) status: u16,
    /// The status line and the headers, in lower case.
    pub(super) head: String,
    body: BufReader<TcpStream>,
}

/// Starts the board with its API on this address, and returns the URL that it logs.
pub(super) fn up(board: &mut Board, address: &str) -> String {
    board.up_with("founder", &["--api", address, "--preset", "sd"]);
    logged(board, "url")
}

/// A field of the log line in which the board announces its API.
pub(super) fn logged(board: &Board, field: &str) -> String {
    until("the API listens", || board.log().contains("the API listens"));
    let log = board.log();
    log.split(&format!("{field}=\"")).nth(1).unwrap().split('"').next().unwrap().to_owned()
}

/// Starts the first board of a mesh with these settings. Returns the board, and its API with a token of the role
/// `operate`.
pub(super) fn founder(settings: &str) -> (Board, Api) {
    let mut board = Board::initialized(HEDGEROW);
    std::fs::write(board.home.join("hedgerow.toml"), settings).unwrap();
    let api = Api::at(&up(&mut board, "127.0.0.1:0")).with(&token(&board, &["--role", "operate"]));
    (board, api)
}

impl Api {
    pub(super) fn at(url: &str) -> Self {
        let address = url.strip_prefix("http://").unwrap().split('/').next().unwrap();
        Self { address: address.to_owned(), token: String::new() }
    }

    pub(super) fn with(&self, token: &str) -> Self {
        Self { token: token.to_owned(), ..self.clone() }
    }

    pub(super) fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    pub(super) fn get(&self, path: &str) -> Reply {
        self.send(&format!("GET {path}"), &[], "")
    }

    pub(super) fn post(&self, path: &str, body: &str) -> Reply {
        self.send(&format!("POST {path}"), &["Content-Type: application/json"], body)
    }

    /// In HTTP/1.0, the body of the answer has no chunks and ends with the connection.
    pub(super) fn send(&self, request: &str, headers: &[&str], body: &str) -> Reply {
        let mut lines =
            vec![format!("{request} HTTP/1.0"), format!("Content-Length: {}", body.len())];
        lines.extend(headers.iter().map(|it| (*it).to_owned()));
        if !headers.iter().any(|it| it.starts_with("Host:")) {
            lines.push(format!("Host: {}", self.address));
        }
        if !self.token.is_empty() {
            lines.push(format!("Authorization: Bearer {}", self.token));
        }
        self.raw(&format!("{}\r\n\r\n{body}", lines.join("\r\n")))
    }

    pub(super) fn raw(&self, bytes: &str) -> Reply {
        let (mut body, mut head) = (BufReader::new(self.connect()), String::new());
        body.get_mut().write_all(bytes.as_bytes()).unwrap();
        while !head.ends_with("\r\n\r\n") {
            assert!(body.read_line(&mut head).unwrap() > 0, "no answer: {head}");
        }
        Reply { status: head[9..12].parse().unwrap(), head: head.to_lowercase(), body }
    }
}

impl Reply {
    pub(super) fn bytes(mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.body.read_to_end(&mut bytes).unwrap();
        bytes
    }

    pub(super) fn text(self) -> String {
        let (status, text) = (self.status, String::from_utf8(self.bytes()).unwrap());
        assert_eq!(status, 200, "{text}");
        text
    }

    pub(super) fn json(self) -> Value {
        serde_json::from_str(&self.text()).unwrap()
    }

    /// The status and the code of an error, such as `401 no-token`.
    pub(super) fn refusal(self) -> String {
        let (status, body) = (self.status, serde_json::from_slice::<Value>(&self.bytes()).unwrap());
        format!("{status} {}", body["code"].as_str().unwrap_or("-"))
    }

    /// The next server-sent event. None at the end of the stream.
    pub(super) fn event(&mut self) -> Option<(String, Value)> {
        let (mut name, began) = (String::new(), Instant::now());
        for line in self.body.by_ref().lines().map(Result::unwrap) {
            assert!(began.elapsed() < TIMEOUT, "no event");
            match line.split_once(": ") {
                Some(("event", value)) => value.clone_into(&mut name),
                Some(("data", value)) => return Some((name, serde_json::from_str(value).unwrap())),
                _ => {}
            }
        }
        None
    }

    /// Skips events up to the wanted one, and returns its data.
    #[track_caller]
    pub(super) fn until(&mut self, name: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        let began = Instant::now();
        loop {
            let (event, data) = self.event().expect("the stream goes on");
            if event == name && is_wanted(&data) {
                return data;
            }
            assert!(began.elapsed() < TIMEOUT, "no such event {name}; the last is {event} {data}");
        }
    }
}
