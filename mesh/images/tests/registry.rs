//! Images from registries on this machine: a real one, and one that breaks.
#![allow(missing_docs, clippy::unwrap_used)]

mod common;
#[path = "registry/settings.rs"]
mod settings;

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use common::{
    Folder, Parts, architecture, archive, entry, file, folder, hard_link, installed, link,
};
use hedgerow_images::{ImageError, Progress, Store, needed_logins, resolve};
use serde_json::json;
use tar::EntryType;

/// Runs the test in a process of its own, which has no credentials or proxies of the person who runs it. True: this is that
/// process, and `home` is where it looks for credentials and certificates. It has no certificates at first.
fn alone(test: &str, home: &Path) -> bool {
    const INNER: &str = "HEDGEROW_IMAGES_TEST";
    if std::env::var_os(INNER).is_some() {
        return true;
    }
    let mut inner = Command::new(std::env::current_exe().unwrap());
    inner.args(["--exact", test, "--nocapture"]).env(INNER, "1").env("DOCKER_CONFIG", home);
    inner.env("SSL_CERT_FILE", home.join("trusted.pem")).env("SSL_CERT_DIR", home);
    for proxy in ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"] {
        inner.env_remove(proxy).env_remove(proxy.to_lowercase());
    }
    assert!(inner.status().unwrap().success());
    false
}

/// Makes a certificate for `nas.test` as the manual of the registry does: it is its own authority. Returns the settings of a
/// registry that uses it.
fn certificate(folder: &Path, name: &str) -> serde_json::Value {
    let [certificate, key] = ["pem", "key"].map(|end| folder.join(name).with_extension(end));
    let words = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} \
         -addext subjectAltName=DNS:nas.test"
    );
    let mut openssl = Command::new("openssl");
    openssl.args(words.split(' ')).arg("-out").arg(&certificate).arg("-keyout").arg(&key);
    assert!(openssl.output().unwrap().status.success());
    json!({ "certificate": certificate, "key": key })
}

/// A child that ends with the test.
struct Server {
    child: Child,
    address: String,
}

impl Drop for Server {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

/// Starts `docker-registry` on a free port.
fn registry(home: &Path, auth: &serde_json::Value, tls: &serde_json::Value) -> Server {
    let mut settings = json!({
        "version": "0.1",
        "log": { "level": "info", "accesslog": { "disabled": true } },
        "storage": { "filesystem": { "rootdirectory": home.join("registry") } },
        "http": { "addr": "127.0.0.1:0", "tls": tls },
    });
    if !auth.is_null() {
        settings["auth"] = auth.clone();
    }
    let path = home.join("registry.yml");
    fs::write(&path, settings.to_string()).unwrap();
    let mut child = Command::new("docker-registry")
        .args([Path::new("serve"), &path])
        .stderr(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let mut log = BufReader::new(child.stderr.take().unwrap());
    let mut server = Server { child, address: String::new() };
    let mut line = String::new();
    while log.read_line(&mut line).unwrap() > 0 {
        if let Some((_, rest)) = line.split_once("listening on ") {
            let end = rest.find(|c: char| c != '.' && c != ':' && !c.is_ascii_digit()).unwrap();
            server.address = rest[..end].to_owned();
            // Reads on, so that the registry can write on.
            std::thread::spawn(move || std::io::copy(&mut log, &mut std::io::sink()));
            return server;
        }
        line.clear();
    }
    panic!("docker-registry does not start");
}

fn push(layout: &Path, server: &Server, credentials: &[&str]) {
    let status = Command::new("skopeo")
        .args(["--insecure-policy", "copy", "--quiet", "--dest-tls-verify=false"])
        .args(credentials)
        .arg(format!("oci:{}:1", layout.display()))
        .arg(format!("docker://{}/busybox:1", server.address))
        .status();
    assert!(status.unwrap().success());
}

#[test]
fn fetches_what_skopeo_pushed() {
    let home = Folder::new("registry");
    if !installed(&["docker-registry", "skopeo", "busybox", "openssl"])
        || !alone("fetches_what_skopeo_pushed", &home.0)
    {
        return;
    }
    let program = fs::read("/bin/busybox").or_else(|_| fs::read("/usr/bin/busybox")).unwrap();
    let below = archive(&[
        folder("bin"),
        entry(EntryType::Regular, "bin/busybox", "", &program),
        hard_link("bin/sh", "bin/busybox"),
        link("usr/bin", "../bin"),
        file("etc/old", "1"),
    ]);
    let above = archive(&[file("etc/.wh.old", ""), file("usr/bin/new", "2")]);
    let mut parts = Parts::default();
    let image = parts.image(architecture(), &[below, above]);
    common::write(&home.0.join("layout"), &parts.layout(&image, "1"));

    // The user "user" has the password "secret".
    let users = home.0.join("users");
    fs::write(&users, "user:$2b$05$abcdefghijklmnopqrstuuOQiyCxlgf/oeuTqixKmWdcYUh4Hjl0a\n")
        .unwrap();
    let tls = certificate(&home.0, "registry");
    let server =
        registry(&home.0, &json!({ "htpasswd": { "realm": "test", "path": users } }), &tls);
    push(&home.0.join("layout"), &server, &["--dest-creds=user:secret"]);
    let name = format!("{}/busybox:1", server.address);

    // As with docker, a registry on loopback may have any certificate.
    let error = resolve(&name).unwrap_err();
    assert!(matches!(error, ImageError::CredentialsNeeded { .. }), "{error}");
    let login = |user: &str, password: &str| {
        let login =
            json!({ "auths": { &server.address: { "username": user, "password": password } } });
        fs::write(
            Path::new(&std::env::var_os("DOCKER_CONFIG").unwrap()).join("config.json"),
            login.to_string(),
        )
        .unwrap();
    };
    login("user", "wrong");
    let error = resolve(&name).unwrap_err();
    assert!(matches!(error, ImageError::CredentialsRefused { .. }), "{error}");
    login("user", "secret");
    let error = resolve(&format!("{}/busybox:2", server.address)).unwrap_err();
    assert!(matches!(error, ImageError::NoSuchImage { .. }), "{error}");

    let digest = resolve(&name).unwrap();
    assert_eq!(resolve(&format!("{name}@{digest}")).unwrap(), digest);
    // Another board has the credentials only from the order.
    let store = Store::open(&home.0.join("images")).unwrap().with_logins(&needed_logins(&name));
    login("user", "wrong");
    let progress = Mutex::new(Vec::new());
    let image =
        store.fetch(&name, &digest, &(), &|step| progress.lock().unwrap().push(step)).unwrap();
    assert_eq!(progress.lock().unwrap().last(), Some(&Progress::Unpacking { layers: 2, of: 2 }));
    assert_eq!(image.config.config().as_ref().unwrap().env().as_ref().unwrap()[..], ["A=b"]);
    assert!(fs::read(image.root.join("bin/sh")).unwrap() == program);
    assert!(image.root.join("bin/new").exists() && !image.root.join("etc/old").exists());

    drop(server);
    let other = "sha256:0000000000000000000000000000000000000000000000000000000000000000";
    assert!(store.fetch(&name, &digest, &(), &|_| {}).is_ok());
    assert!(store.get(other).is_none());
}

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
fn a_broken_download_goes_on_where_it_stopped() {
    let home = Folder::new("broken");
    if !alone("a_broken_download_goes_on_where_it_stopped", &home.0) {
        return;
    }
    let mut parts = Parts::default();
    let image = parts.image(architecture(), &[archive(&[file("a", "text")])]);
    let layers: BTreeMap<_, _> = parts
        .0
        .iter()
        .filter(|(_, part)| part.starts_with(&[0x1f, 0x8b]))
        .map(|(k, v)| (k.clone(), v.clone()))
        .collect();
    let (digest, layer) = layers.first_key_value().unwrap();
    parts.0.remove(digest);

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let name = format!("{}/test:1", listener.local_addr().unwrap());
    let ranges = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        let server = scope.spawn(|| {
            while ranges.lock().unwrap().len() < 2 {
                answer(&mut listener.accept().unwrap().0, layer, &ranges);
            }
        });
        let store = Store::open(&home.0.join("images")).unwrap();
        let root = store.fetch(&name, &image, &parts, &|_| {}).unwrap().root;
        assert_eq!(fs::read_to_string(root.join("a")).unwrap(), "text");
        server.join().unwrap();
    });
    assert_eq!(*ranges.lock().unwrap(), ["0-".to_owned(), format!("{}-", layer.len() / 2)]);
}

/// Answers one request as a registry with tokens does. The name of the repository says which answer has no end. A token
/// is valid once.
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
    write!(connection, "{head}\r\n\r\n")?;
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
    let home = Folder::new("endless");
    let test = "tokens_are_renewed_and_no_answer_is_read_without_end";
    if !alone(test, &home.0) {
        return;
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut token = 0;
        // An error means that the client has stopped reading.
        listener.incoming().for_each(|it| drop(answer_with_tokens(it.unwrap(), &mut token)));
    });
    for (name, told) in [
        ("endless-token", "is too large"),
        ("endless-manifest", "is too large"),
        ("endless-error", "500 Internal Server Error"),
        ("no-tokens", "now: down (503 Service Unavailable)"),
        ("busy", "slow down (429 Too Many Requests)"),
    ] {
        let error = resolve(&format!("{address}/{name}:1")).unwrap_err().to_string();
        assert!(error.contains(told), "{name}: {error}");
    }
    assert_eq!(resolve(&format!("{address}/good:1")).unwrap(), common::digest(b"{}"));
}
