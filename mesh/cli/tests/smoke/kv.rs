//! The key-value store as a process: acknowledged writes survive `kill -9`.

use std::fs::{self, OpenOptions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;

use hedgerow_testkit::{Running, TIMEOUT, status_and_body, temp_dir};

use crate::harness::program::hedgerow;

/// A running store. The process is killed when this value is dropped.
struct Kv {
    process: Running,
    address: String,
}

impl Kv {
    fn start(data: &Path, lease: Option<&Path>) -> Self {
        let mut command = hedgerow();
        command.args(["kv", "--port", "0", "--data"]).arg(data);
        // The environment of a service whose agent was started by systemd. A normal user then has no default data
        // folder.
        command.env_remove("HOME").env_remove("XDG_DATA_HOME");
        if let Some(lease) = lease {
            command.env("HEDGEROW_LEASE_FILE", lease).env("HEDGEROW_EPOCH", "7");
        }
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let address = line.trim().rsplit(' ').next().unwrap().to_owned();
        Self { process: Running(process), address }
    }

    fn http(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let socket = TcpStream::connect(&self.address).unwrap();
        let length = body.len();
        let head = "host: x\r\nconnection: close";
        let request =
            format!("{method} {path} HTTP/1.1\r\n{head}\r\ncontent-length: {length}\r\n\r\n{body}");
        status_and_body(socket, &request, TIMEOUT).unwrap()
    }
}

#[test]
fn acknowledged_writes_survive_kill_9_and_an_incomplete_record() {
    let dir = temp_dir();
    let data = dir.path().join("state");
    let kv = Kv::start(&data, None);
    assert_eq!(kv.http("GET", "/healthz", ""), (200, "ok".to_owned()));
    assert_eq!(kv.http("GET", "/k/a", "").0, 404);
    assert_eq!(kv.http("PUT", "/k/a", "one").0, 204);
    assert_eq!(kv.http("PUT", "/k/b%2Fc", "two").0, 204);
    assert_eq!(kv.http("DELETE", "/k/a", "").0, 204);
    assert_eq!(kv.http("DELETE", "/k/a", "").0, 404);
    assert_eq!(kv.http("PUT", "/k/a", &"x".repeat(64 * 1024 + 1)).0, 413);
    let pid = kv.process.0.id();
    let epoch: serde_json::Value = serde_json::from_str(&kv.http("GET", "/epoch", "").1).unwrap();
    assert_eq!((&epoch["pid"], &epoch["keys"]), (&pid.into(), &1.into()), "{epoch}");
    drop(kv);

    let log = data.join("kv.log");
    let size = fs::metadata(&log).unwrap().len();
    let mut file = OpenOptions::new().append(true).open(&log).unwrap();
    file.write_all(&[40, 0, 0, 0, 1, 2, 3]).unwrap();
    let kv = Kv::start(&data, None);
    assert_eq!(fs::metadata(&log).unwrap().len(), size, "the incomplete record is cut off");
    assert_eq!(kv.http("GET", "/k/b%2Fc", ""), (200, "two".to_owned()));
    assert_eq!(kv.http("GET", "/k/a", "").0, 404);
}

#[test]
fn without_a_valid_lease_of_its_epoch_the_store_does_not_answer() {
    use hedgerow::workload::lease::Lease;

    let dir = temp_dir();
    let path = dir.path().join("lease");
    let write = |epoch, valid_until_ns| {
        fs::write(&path, Lease { epoch, valid_until_ns }.encode()).unwrap();
    };
    write(7, u64::MAX);
    let kv = Kv::start(&dir.path().join("state"), Some(&path));
    assert_eq!(kv.http("PUT", "/k/a", "one").0, 204);
    for (epoch, until) in [(7, 0), (8, u64::MAX)] {
        write(epoch, until);
        for (method, at) in [("GET", "/k/a"), ("PUT", "/k/a"), ("GET", "/healthz")] {
            assert_eq!(kv.http(method, at, "").0, 503, "{method} {at}");
        }
    }
    write(7, u64::MAX);
    assert_eq!(kv.http("GET", "/k/a", ""), (200, "one".to_owned()));
}
