//! Tests the settings for registries. Requests for names under `.test`, and for Docker Hub, reach only the test's own
//! proxy.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;

use hedgerow_images::{ImageError, Registries, Store};
use hedgerow_testkit::{TempDir, has_programs, temp_dir};
use serde_json::{Value, json};

use super::{Server, certificate, push, registry};
use crate::common::{self, MemoryBlobs, architecture, archive, file, in_own_process};

const NAME: &str = "nas.test:5000/busybox:1";

/// A proxy that forwards all names under `.test` to one registry, and refuses all other names.
struct Proxy {
    url: String,
    /// The heads of the requests.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Proxy {
    fn to(server: &Server) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://me:secret@{}", listener.local_addr().unwrap());
        let (requests, address) = (Arc::new(Mutex::new(Vec::new())), server.address.clone());
        let heads = requests.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (heads, address) = (heads.clone(), address.clone());
                thread::spawn(move || forward(client, &address, &heads));
            }
        });
        Proxy { url, requests }
    }

    /// Adds this proxy to the settings.
    fn with(&self, mut settings: Value) -> Registries {
        settings["http_proxy"] = json!(self.url);
        settings["https_proxy"] = json!(self.url);
        serde_json::from_value(settings).unwrap()
    }

    fn has_seen(&self, text: &str) -> bool {
        self.requests.lock().unwrap().iter().any(|head| head.contains(text))
    }
}

fn forward(mut client: TcpStream, to: &str, heads: &Mutex<Vec<String>>) -> io::Result<()> {
    let (mut head, mut byte) = (String::new(), [0]);
    while !head.ends_with("\r\n\r\n") {
        client.read_exact(&mut byte)?;
        head.push(byte[0].into());
    }
    heads.lock().unwrap().push(head.clone());
    // The password is in Base64.
    if !head.lines().next().unwrap().contains(".test") || !head.contains("bWU6c2VjcmV0") {
        return client.write_all(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n");
    }
    let mut server = TcpStream::connect(to)?;
    match head.starts_with("CONNECT") {
        true => client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?,
        false => server.write_all(head.as_bytes())?,
    }
    let (mut from_client, mut to_server) = (client.try_clone()?, server.try_clone()?);
    thread::spawn(move || io::copy(&mut from_client, &mut to_server));
    io::copy(&mut server, &mut client)?;
    client.shutdown(Shutdown::Write)
}

/// A folder for a test that runs in a child process. None: this is the parent process, or a program is missing.
fn begin() -> Option<TempDir> {
    let home = temp_dir();
    let programs = ["docker-registry", "skopeo", "openssl"];
    (has_programs(&programs) && in_own_process(home.path())).then_some(home)
}

/// A registry without TLS that has `busybox:1`. Other registries with the same `home` also have the image.
fn registry_with_image(home: &Path) -> Server {
    let mut blobs = MemoryBlobs::default();
    let image = blobs.image(architecture(), &[archive(&[file("a", "text")])]);
    common::write(&home.join("layout"), &blobs.layout(&image, "1"));
    let server = registry(home, &Value::Null, &Value::Null);
    push(&home.join("layout"), &server, &[]);
    server
}

fn fetch(home: &Path, name: &str, settings: Registries) {
    let digest = settings.resolve(name).unwrap();
    let store = Store::open(&home.join("images")).unwrap();
    let store = store.with_registries(move || Ok(settings.clone()));
    let root = store.fetch(name, &digest, &(), &|_| {}).unwrap().root;
    assert_eq!(fs::read_to_string(root.join("a")).unwrap(), "text");
}

#[track_caller]
fn fails(settings: &Registries, name: &str, text: &str) {
    let error = settings.resolve(name).unwrap_err().to_string();
    assert!(error.contains(text) && !error.contains("secret"), "{error}");
}

#[test]
fn a_registry_without_tls_must_be_listed() {
    let Some(home) = begin() else { return };
    let server = registry_with_image(home.path());
    let proxy = Proxy::to(&server);
    // Loopback needs no setting, no proxy and no certificates on the board.
    proxy.with(json!({})).resolve(&format!("{}/busybox:1", server.address)).unwrap();
    assert!(!proxy.has_seen(""));

    let advice = r#"insecure_registries = ["nas.test:5000"]"#;
    fails(&proxy.with(json!({})), NAME, advice);
    fails(&proxy.with(json!({ "insecure_registries": ["nas.test"] })), NAME, advice);
    assert!(!proxy.has_seen("GET"));
    fetch(home.path(), NAME, proxy.with(json!({ "insecure_registries": ["nas.test:5000"] })));
}

#[test]
fn certificates_are_read_as_docker_reads_them() {
    let Some(home) = begin() else { return };
    let (home, folder) = (home.path(), home.path().join("certs.d/nas.test:5000"));
    drop(registry_with_image(home));
    let mut tls = certificate(home, "registry");
    let server = registry(home, &Value::Null, &tls);
    let proxy = Proxy::to(&server);
    let certs_dir = json!({ "certs_dir": home.join("certs.d") });
    let settings = proxy.with(certs_dir.clone());
    let system = PathBuf::from(std::env::var_os("SSL_CERT_FILE").unwrap());

    fails(&settings, NAME, "install the package `ca-certificates`");
    certificate(home, "client");
    fs::copy(home.join("client.pem"), &system).unwrap();
    fails(&settings, NAME, "/etc/docker/certs.d/nas.test:5000/ca.crt");
    proxy.with(json!({ "insecure_registries": ["nas.test:5000"] })).resolve(NAME).unwrap();
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("ca.crt"), "nonsense").unwrap();
    fails(&settings, NAME, "ca.crt for registries: it has no certificate");
    fs::copy(home.join("registry.pem"), folder.join("ca.crt")).unwrap();
    fetch(home, NAME, settings.clone());
    // The folder is for one registry. The system's certificates are for all, but each only for its own names.
    fails(&settings, "nas.test:5001/busybox:1", "UnknownIssuer");
    fs::copy(home.join("registry.pem"), &system).unwrap();
    settings.resolve("nas.test:5001/busybox:1").unwrap();
    fails(&settings, "other.test/busybox:1", "not valid for name");

    // A registry with a CA-signed certificate, which requires a client certificate.
    let args = "req -x509 -key client.key -CA registry.pem -CAkey registry.key -subj /CN=nas -out signed.pem \
                 -addext subjectAltName=DNS:nas.test -addext basicConstraints=CA:FALSE";
    let openssl = Command::new("openssl").args(args.split(' ')).current_dir(home).status();
    assert!(openssl.unwrap().success());
    fs::remove_file(&system).unwrap();
    tls["certificate"] = json!(home.join("signed.pem"));
    tls["key"] = json!(home.join("client.key"));
    tls["clientcas"] = json!([home.join("client.pem")]);
    let server = registry(home, &Value::Null, &tls);
    let settings = Proxy::to(&server).with(certs_dir);
    assert!(matches!(settings.resolve(NAME), Err(ImageError::Unreachable { .. })));
    fs::copy(home.join("client.pem"), folder.join("client.cert")).unwrap();
    fails(&settings, NAME, "it has no .key beside it");
    fs::copy(home.join("client.key"), folder.join("client.key")).unwrap();
    settings.resolve(NAME).unwrap();
}

#[test]
fn mirrors_are_asked_in_their_order_before_docker_hub() {
    let Some(home) = begin() else { return };
    let server = registry_with_image(home.path());
    let repositories = home.path().join("registry/docker/registry/v2/repositories");
    fs::create_dir(repositories.join("library")).unwrap();
    fs::rename(repositories.join("busybox"), repositories.join("library/busybox")).unwrap();
    let proxy = Proxy::to(&server);
    let mirrors = ["https://broken.test", "http://nas.test:5000/"];
    let settings = proxy.with(json!({ "registry_mirrors": mirrors }));

    fetch(home.path(), "busybox:1", settings.clone());
    assert!(proxy.has_seen("broken.test") && !proxy.has_seen("docker.io"));
    fails(&settings, "busybox:2", "did not help: the registry broken.test has no TLS");
    assert!(proxy.has_seen("CONNECT index.docker.io:443"));
    // Other registries have no mirrors.
    fails(&settings, "registry.example/library/busybox:1", "the proxy does not connect to it");
}
