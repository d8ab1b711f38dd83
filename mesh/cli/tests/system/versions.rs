//! A new version that cannot start never stops the old version. A slow stop does not make an order time out.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::thread;

use hedgerow_testkit::until;
use serde_json::json;

use crate::harness::program::{FailsWith as _, file};
use crate::health::service;
use crate::images::{mesh_of, own_network, save_image_with, sha256};

/// A script that logs each start. The script needs longer to stop than an order waits for an unresponsive board.
const SCRIPT: &str = "trap 'busybox sleep 7; echo saved >> /data/log; exit' TERM; \
                      echo started >> /data/log; busybox sleep 1000 & wait";

/// A registry that has a manifest for each name, and answers 429 to all downloads. Returns its port.
fn busy_registry(folder: &Path) -> u16 {
    let part = |kind: &str, digit: &str| {
        let (kind, digest) = (format!("application/vnd.oci.image.{kind}"), digit.repeat(64));
        json!({ "mediaType": kind, "digest": format!("sha256:{digest}"), "size": 100 })
    };
    let kind = "application/vnd.oci.image.manifest.v1+json";
    let (config, layer) = (part("config.v1+json", "1"), part("layer.v1.tar", "2"));
    let manifest =
        json!({ "schemaVersion": 2, "mediaType": kind, "config": config, "layers": [layer] });
    let manifest = manifest.to_string();
    fs::write(folder.join("manifest"), &manifest).unwrap();
    let digest = sha256(&folder.join("manifest"));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut reader = BufReader::new(&stream);
            // The client tries TLS first.
            if !reader.fill_buf().is_ok_and(|it| it.first().is_some_and(u8::is_ascii_uppercase)) {
                continue;
            }
            let head: Vec<_> =
                reader.lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
            let (status, body) = match head[0].contains("/blobs/") {
                true => ("429 Too Many Requests", ""),
                false => ("200 OK", &*manifest),
            };
            let _ = write!(
                stream,
                "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nDocker-Content-Digest: sha256:{digest}\r\n\
                 Content-Length: {}\r\nConnection: close\r\n\r\n{body}",
                body.len()
            );
        }
    });
    port
}

#[test]
fn a_running_container_is_stopped_only_for_a_version_that_can_start() {
    let Some(_network) = own_network() else { return };
    let boards = mesh_of(2);
    let (founder, active) = (&boards[0], &boards[1]);
    let folder = founder.home.parent().unwrap();
    save_image_with(folder, &folder.join("app.tar"), SCRIPT);
    let run = |keys: &str, options: &[&str]| {
        let text = format!(
            "name: app\nvolumes: {{ data: }}\n\
             services: {{ app: {{ volumes: ['data:/data'], stop_grace_period: 30s, {keys} }} }}"
        );
        let file = folder.join("compose.yaml");
        fs::write(&file, text).unwrap();
        founder.try_json(&[&["run", file.to_str().unwrap()], options].concat())
    };
    let log = |board: usize| {
        let file = boards[board].home.join("services/app/volumes/data/log");
        fs::read_to_string(file).unwrap_or_default()
    };
    assert_eq!(run("image: ./app.tar", &[]).json()["active"], "pi-1");
    until("it is protected", || service(founder)["ready"] == true);

    let busy = format!("image: '127.0.0.1:{}/app:2'", busy_registry(folder));
    for (keys, options, cause) in [
        ("image: ./app.tar, user: nobody", &[][..], "no user `nobody`"),
        ("image: ./app.tar, command: [serve]", &[], "no program `serve`"),
        ("image: ./app.tar, devices: [/dev/ttyNONE]", &[], "/dev/ttyNONE"),
        ("image: ./app.tar, command: [serve]", &["--update", "move"], "pi-0 cannot start"),
        (&busy, &[], "pi-1 cannot start"),
    ] {
        run(keys, options).fails_with(1, "not-prepared", cause);
    }
    assert_eq!((&service(active)["starts"], &*log(1)), (&json!(1), "started\n"));

    founder.json(&["failover", "app"]);
    until("the standby has what it saved", || log(0) == "started\nsaved\nstarted\n");
    assert_eq!(founder.json(&["stop", "app"])["done"], "stopped");
    assert!(log(0).ends_with("saved\n"), "`stop` waits for the end");
}

#[test]
fn a_new_fixed_port_is_refused_only_if_another_program_has_it() {
    let Some(_network) = own_network() else { return };
    let founder = &mesh_of(1)[0];
    let run = |keys: &str| {
        let command = r#"["busybox", "httpd", "-f", "-p", "8080"]"#;
        founder.try_json(&[
            "run",
            &file(founder, &format!("name = 'web'\ncommand = {command}\n{keys}")),
        ])
    };
    run("").json();
    until("it listens", || TcpStream::connect("127.0.0.1:8080").is_ok());
    let _other = TcpListener::bind("127.0.0.1:8081").unwrap();
    run("port = [{ name = 'web', port = 8081 }]").fails_with(1, "not-prepared", "8081");
    assert_eq!(run("port = [{ name = 'web', port = 8080 }]").json()["starts"], 2);
}
