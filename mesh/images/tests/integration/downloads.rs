//! Downloads from a local registry that breaks connections, expires tokens and sends endless answers.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Mutex;

use hedgerow_images::{Store, resolve};
use hedgerow_testkit::temp_dir;
use serde_json::json;

use crate::common::{self, MemoryBlobs, architecture, archive, file, in_own_process};

/// Answers one request. The first time, the connection breaks in the middle.
fn answer(connection: &mut TcpStream, content: &[u8], ranges: &Mutex<Vec<String>>) {
    let mut request = String::new();
    let mut reader = BufReader::new(connection.try_clone().unwrap());
    // The client tries TLS first.
    if !reader.fill_buf().unwrap().starts_with(b"GET") {
        return;
    }
    while reader.read_line(&mut request).unwrap() > 2 {}
    let request = request.to_lowercase();
    if !request.contains("/blobs/") {
        connection
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
            .unwrap();
        return;
    }
    let (_, range) = request.split_once("range: bytes=").unwrap();
    let range = range.lines().next().unwrap().to_owned();
    let start: usize = range.trim_end_matches('-').parse().unwrap();
    ranges.lock().unwrap().push(range);
    let rest = &content[start..];
    write!(
        connection,
        "HTTP/1.1 206 Partial Content\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        rest.len()
    )
    .unwrap();
    let sent = if start == 0 { rest.len() / 2 } else { rest.len() };
    connection.write_all(&rest[..sent]).unwrap();
}

#[test]
fn an_interrupted_download_resumes() {
    let home = temp_dir();
    if !in_own_process(home.path()) {
        return;
    }
    let mut blobs = MemoryBlobs::default();
    let image = blobs.image(architecture(), &[archive(&[file("a", "text")])]);
    let layers: BTreeMap<_, _> = blobs
        .0
        .iter()
        .filter(|(_, blob)| blob.starts_with(&[0x1f, 0x8b]))
        .map(|(k, v)| (k.clone(), v.clone()))
        .collect();
    let (digest, layer) = layers.first_key_value().unwrap();
    blobs.0.remove(digest);

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let name = format!("{}/test:1", listener.local_addr().unwrap());
    let ranges = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        let server = scope.spawn(|| {
            while ranges.lock().unwrap().len() < 2 {
                answer(&mut listener.accept().unwrap().0, layer, &ranges);
            }
        });
        let store = Store::open(&home.path().join("images")).unwrap();
        let root = store.fetch(&name, &image, &blobs, &|_| {}).unwrap().root;
        assert_eq!(fs::read_to_string(root.join("a")).unwrap(), "text");
        server.join().unwrap();
    });
    assert_eq!(*ranges.lock().unwrap(), ["0-".to_owned(), format!("{}-", layer.len() / 2)]);
}

/// Answers one request as a registry with token authentication does. The repository name selects which response is
/// endless. A token is valid once.
fn answer_with_tokens(mut connection: TcpStream, token: &mut u32) -> std::io::Result<()> {
    let (mut request, own) = (String::new(), connection.local_addr()?);
    let mut reader = BufReader::new(connection.try_clone()?);
    // The client tries TLS first.
    if !reader.fill_buf()?.first().is_some_and(u8::is_ascii_uppercase) {
        return Ok(());
    }
    while reader.read_line(&mut request)? > 2 {}
    let (status, body) = match request.split(' ').nth(1).unwrap() {
        path if path.starts_with("/token") && path.contains("endless-token") => (200, None),
        path if path.starts_with("/token") && path.contains("no-tokens") => (
            503,
            Some(json!({ "errors": [{ "code": "UNAUTHORIZED", "message": "down" }] }).to_string()),
        ),
        path if path.starts_with("/token") && path.ends_with("&service=test") => {
            (200, Some(json!({ "access_token": token.to_string() }).to_string()))
        }
        _ if !request.contains(&format!("Bearer {token}\r")) => (401, Some(String::new())),
        path => {
            *token += 1;
            match path.split('/').nth(2).unwrap() {
                "endless-manifest" => (200, None),
                "endless-error" => (500, None),
                "busy" => {
                    let error = json!({ "code": "TOOMANYREQUESTS", "message": "slow down" });
                    (429, Some(json!({ "errors": [error] }).to_string()))
                }
                _ => (200, Some("{}".to_owned())),
            }
        }
    };
    let challenge = format!(r#"Bearer realm="http://{own}/token",service="test""#);
    let head = format!("HTTP/1.1 {status} X\r\nconnection: close\r\nwww-authenticate: {challenge}");
    let wait = if status == 429 { "retry-after: 3600\r\n" } else { "" };
    write!(connection, "{head}\r\n{wait}\r\n")?;
    match body {
        _ if request.starts_with("HEAD") => Ok(()),
        Some(body) => connection.write_all(body.as_bytes()),
        None => {
            (0..1024).try_for_each(|_| connection.write_all(&[b' '; 64 * 1024]))?;
            panic!("the client has read 64 MiB");
        }
    }
}

#[test]
fn tokens_are_renewed_and_no_answer_is_read_without_end() {
    let home = temp_dir();
    if !in_own_process(home.path()) {
        return;
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut token = 0;
        // An error means that the client has stopped reading.
        listener.incoming().for_each(|it| drop(answer_with_tokens(it.unwrap(), &mut token)));
    });
    for (name, expected) in [
        ("endless-token", "is too large"),
        ("endless-manifest", "is too large"),
        ("endless-error", "500 Internal Server Error"),
        ("no-tokens", "now: down (503 Service Unavailable)"),
        ("busy", "slow down; it asks for a pause of 3600 s (429 Too Many Requests)"),
    ] {
        let error = resolve(&format!("{address}/{name}:1")).unwrap_err().to_string();
        assert!(error.contains(expected), "{name}: {error}");
    }
    assert_eq!(resolve(&format!("{address}/good:1")).unwrap(), common::digest(b"{}"));
}

/// A registry that sends these heads before each good answer. Returns the name of an image there.
fn busy_registry(heads: &'static [&'static str]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let name = format!("{}/test:1", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let mut heads = heads.iter().chain(&["200 OK"]).cycle();
        for connection in listener.incoming().map(Result::unwrap) {
            let (mut reader, mut request) = (BufReader::new(&connection), String::new());
            // The client tries TLS first.
            if !reader.fill_buf().unwrap().first().is_some_and(u8::is_ascii_uppercase) {
                continue;
            }
            while reader.read_line(&mut request).unwrap() > 2 {}
            let (head, digest) = (heads.next().unwrap(), common::digest(b"{}"));
            let rest = format!("connection: close\r\ndocker-content-digest: {digest}");
            (&connection)
                .write_all(format!("HTTP/1.1 {head}\r\n{rest}\r\n\r\n").as_bytes())
                .unwrap();
        }
    });
    name
}

#[test]
fn a_request_to_wait_is_followed_up_to_a_limit() {
    let home = temp_dir();
    if !in_own_process(home.path()) {
        return;
    }
    let patient = busy_registry(&[
        "429 Busy\r\nretry-after: 1",
        "429 Busy",
        "503 Busy\r\ndate: Fri, 01 Jan 2100 00:00:00 GMT\r\nretry-after: Fri, 01 Jan 2100 00:00:00 GMT",
    ]);
    assert_eq!(resolve(&patient).unwrap(), common::digest(b"{}"));

    for (heads, expected) in [
        (&["429 Busy\r\nretry-after: 3600"][..], "it asks for a pause of 3600 s (429"),
        (&["429 Busy\r\nretry-after: 0"; 6], "429 Too Many Requests"),
        (&["503 Down"], "503 Service Unavailable"),
    ] {
        let error = resolve(&busy_registry(heads)).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
