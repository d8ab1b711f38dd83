//! Images from a real registry on this computer.

mod settings;

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;

use hedgerow_images::{ImageError, Progress, Store, needed_logins, resolve};
use hedgerow_testkit::{Running, has_programs, temp_dir};
use serde_json::json;
use tar::EntryType;

use crate::common::{
    self, MemoryBlobs, architecture, archive, entry, file, folder, hard_link, in_own_process, link,
};

/// Makes a self-signed certificate for `nas.test`, as the manual of the registry does. Returns the TLS settings of a
/// registry that uses the certificate.
fn certificate(folder: &Path, name: &str) -> serde_json::Value {
    let [certificate, key] = ["pem", "key"].map(|end| folder.join(name).with_extension(end));
    let args = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} \
         -addext subjectAltName=DNS:nas.test"
    );
    let mut openssl = Command::new("openssl");
    openssl.args(args.split(' ')).arg("-out").arg(&certificate).arg("-keyout").arg(&key);
    assert!(openssl.output().unwrap().status.success());
    json!({ "certificate": certificate, "key": key })
}

/// A child process that is killed on drop.
struct Server {
    _process: Running,
    address: String,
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
    let mut server = Server { _process: Running(child), address: String::new() };
    let mut line = String::new();
    while log.read_line(&mut line).unwrap() > 0 {
        if let Some((_, rest)) = line.split_once("listening on ") {
            let end = rest.find(|c: char| c != '.' && c != ':' && !c.is_ascii_digit()).unwrap();
            server.address = rest[..end].to_owned();
            // Drains the log, so that the registry does not block on a full pipe.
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
    let home = temp_dir();
    if !has_programs(&["docker-registry", "skopeo", "busybox", "openssl"])
        || !in_own_process(home.path())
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
    let mut blobs = MemoryBlobs::default();
    let image = blobs.image(architecture(), &[below, above]);
    common::write(&home.path().join("layout"), &blobs.layout(&image, "1"));

    // The user "user" has the password "secret".
    let users = home.path().join("users");
    fs::write(&users, "user:$2b$05$abcdefghijklmnopqrstuuOQiyCxlgf/oeuTqixKmWdcYUh4Hjl0a\n")
        .unwrap();
    let tls = certificate(home.path(), "registry");
    let server =
        registry(home.path(), &json!({ "htpasswd": { "realm": "test", "path": users } }), &tls);
    push(&home.path().join("layout"), &server, &["--dest-creds=user:secret"]);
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
    let store =
        Store::open(&home.path().join("images")).unwrap().with_logins(&needed_logins(&name));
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
