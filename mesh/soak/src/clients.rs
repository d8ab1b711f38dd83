//! The clients of the applications. They run on the client host, and know only the floating addresses.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};
use std::{fs, thread};

use data_encoding::BASE64;
use hedgerow_testkit::status_and_body;
use serde_json::{Value, json};

use crate::record::Write;

const INTERVAL: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);
const TIMEOUT: Duration = Duration::from_secs(10);
// The last byte of the address, and the port. `stacks/prepare` has the same ones.
const LAPTOP: (u8, u16) = (4, 8384);
const ETCD: (u8, u16) = (52, 2379);
const PROMETHEUS: (u8, u16) = (53, 9090);
const SYNCTHING: (u8, u16) = (54, 8384);
const PROXY: (u8, u16) = (55, 80);
const PHOTOS: (u8, u16) = (56, 8080);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Client {
    Postgres,
    Etcd,
    Prometheus,
    Syncthing,
    Photos,
    /// Asks only the proxy itself.
    Proxy,
    ProxyToEtcd,
}

/// All clients. They stop when this value is dropped.
pub(crate) struct Clients {
    pub(crate) writes: Receiver<(Client, Write)>,
    _folder: Arc<PathBuf>,
}

impl Clients {
    /// Each write has its own thread, so a request that hangs does not make an outage look longer.
    pub(crate) fn start(folder: &Path, start: Instant) -> Self {
        let ((sender, writes), folder) = (mpsc::channel(), Arc::new(folder.to_owned()));
        let weak = Arc::downgrade(&folder);
        thread::spawn(move || {
            for (number, client) in (1..).zip(Client::ALL.into_iter().cycle()) {
                let Some(folder) = weak.upgrade().map(|it| (*it).clone()) else { return };
                let sender = sender.clone();
                thread::spawn(move || {
                    let key = client.write(number, &folder)?;
                    sender.send((client, Write { at: start.elapsed().as_secs_f64(), key })).ok()
                });
                thread::sleep(INTERVAL / Client::ALL.len() as u32);
            }
        });
        Self { writes, _folder: folder }
    }
}

impl Client {
    pub(crate) const ALL: [Self; 7] = [
        Self::Postgres,
        Self::Etcd,
        Self::Prometheus,
        Self::Syncthing,
        Self::Photos,
        Self::Proxy,
        Self::ProxyToEtcd,
    ];

    /// The service that stores the writes.
    pub(crate) fn service(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Etcd | Self::ProxyToEtcd => "etcd",
            Self::Prometheus => "prometheus",
            Self::Syncthing => "syncthing",
            Self::Photos => "photos",
            Self::Proxy => "proxy",
        }
    }

    /// Returns the key of the write if it is acknowledged.
    pub(crate) fn write(self, number: u64, folder: &Path) -> Option<String> {
        let key = number.to_string();
        match self {
            Self::Postgres => {
                let table = "CREATE TABLE IF NOT EXISTS t (id int, filler text)";
                psql(&format!("{table}; INSERT INTO t VALUES ({key}, '{number:01000}')"))
                    .map(|_| key)
            }
            Self::Etcd | Self::ProxyToEtcd => {
                let key = BASE64.encode(key.as_bytes());
                let body = json!({"key": key, "value": key}).to_string();
                let server = if self == Self::Etcd { ETCD } else { PROXY };
                http(server, "POST /v3/kv/put", &body).map(|_| key)
            }
            Self::Prometheus => samples("3s")?.pop_last(),
            // Syncthing works in batches, about once a second.
            Self::Syncthing => {
                number.is_multiple_of(2).then(|| send_file(&key, folder))?.map(|()| key)
            }
            Self::Photos => {
                http(PHOTOS, &format!("GET /cgi-bin/add?{key}"), "").filter(|it| it.len() == 32)
            }
            Self::Proxy => http(PROXY, "GET /ping", "").map(|_| key),
        }
    }

    /// The keys that the application has. `exec` runs a script in a service.
    pub(crate) fn read(
        self,
        exec: impl FnOnce(&str, &str) -> Option<String>,
    ) -> Option<BTreeSet<String>> {
        let lines = match self {
            Self::Postgres => psql("SELECT id FROM t WHERE filler::int = id"),
            Self::Etcd | Self::ProxyToEtcd => {
                let all =
                    http_json(ETCD, "POST /v3/kv/range", r#"{"key":"AA==","range_end":"AA=="}"#)?;
                let value = |it: &Value| it["value"].as_str().map(str::to_owned);
                return Some(
                    all["kvs"].as_array().into_iter().flatten().filter_map(value).collect(),
                );
            }
            Self::Prometheus => return samples("14d"),
            Self::Syncthing => exec("syncthing", "cd /data/files; ls | xargs cat"),
            Self::Photos => exec("photos", "cd /data/new; ls | xargs md5sum | cut -c-32"),
            Self::Proxy => None,
        };
        Some(lines?.lines().map(str::to_owned).collect())
    }
}

/// The laptop's Syncthing offers a file until the service has it. Then the file is removed, or Syncthing would repair a loss.
fn send_file(name: &str, folder: &Path) -> Option<()> {
    let ask = || http_json(SYNCTHING, &format!("GET /rest/db/file?folder=soak&file={name}"), "");
    let scan = || http(LAPTOP, &format!("POST /rest/db/scan?folder=soak&sub={name}"), "");
    let file = folder.join("laptop/files").join(name);
    http(SYNCTHING, "GET /rest/system/ping", "")?;
    fs::write(&file, format!("{name}\n")).ok()?;
    scan();
    let has_arrived = (1..=10).any(|attempt| {
        thread::sleep(INTERVAL * attempt);
        ask().is_some_and(|it| {
            it["local"]["size"] == name.len() + 1 && it["local"]["invalid"] == false
        })
    });
    // A file that vanishes during its transfer would make Syncthing pause for a minute.
    has_arrived.then(|| fs::remove_file(file).ok())??;
    scan();
    Some(())
}

/// The times of the samples that Prometheus has of this period.
fn samples(period: &str) -> Option<BTreeSet<String>> {
    let answer = http_json(PROMETHEUS, &format!("GET /api/v1/query?query=up%5B{period}%5D"), "")?;
    let values = answer["data"]["result"][0]["values"].as_array()?;
    Some(values.iter().map(|it| it[0].to_string()).collect())
}

fn psql(sql: &str) -> Option<String> {
    // The `psql` on Debian's PATH is a script that takes longer than the query.
    let script =
        r#"for psql in /usr/lib/postgresql/*/bin/psql; do exec timeout "$0" "$psql" "$@"; done"#;
    let server =
        "host=192.0.2.51 user=postgres sslmode=disable gssencmode=disable connect_timeout=3";
    let args = ["-c", script, &TIMEOUT.as_secs().to_string(), "-XqAt", server, "-c", sql];
    let output = Command::new("sh").args(args).output().ok()?;
    String::from_utf8(output.stdout).ok().filter(|_| output.status.success())
}

fn http_json(server: (u8, u16), request: &str, body: &str) -> Option<Value> {
    serde_json::from_str(&http(server, request, body)?).ok()
}

/// The body of an answer with the status 200. The proxy needs the header `Host`, and Syncthing needs its key.
fn http((host, port): (u8, u16), request: &str, body: &str) -> Option<String> {
    let address = SocketAddr::from(([192, 0, 2, host], port));
    let socket = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).ok()?;
    let headers = format!("Host: etcd\r\nX-API-Key: soak\r\nContent-Length: {}", body.len());
    let request = format!("{request} HTTP/1.0\r\n{headers}\r\n\r\n{body}");
    let (status, body) = status_and_body(socket, &request, TIMEOUT)?;
    (status == 200).then_some(body)
}
