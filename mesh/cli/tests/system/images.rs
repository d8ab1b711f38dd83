//! Images that only one board can reach: in a file, in the docker of that board, or in a registry that its settings allow.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::thread;

use hedgerow_images::VolumeFiles;
use hedgerow_testkit::{Board, CardReader, files_below, finish_within, until, write_file};
use serde_json::Value;

use crate::harness::boards::until_elected;
use crate::harness::docker::Docker;
use crate::harness::loopback::{BUSYBOX, FIRST, save_image_with_layers, up};
pub(crate) use crate::harness::loopback::{
    add_board, mesh_of, own_network, save_image_with, sha256,
};
use crate::harness::program::{FailsWith as _, HEDGEROW, assert_contains, write_script};
use crate::harness::site::Site;
use crate::health::service;

/// Writes an image archive in the format of `docker save`. The image prints a greeting.
fn save_image(folder: &Path, archive: &Path) {
    let script = "trap exit TERM; echo hello from $HOSTNAME; /bin/busybox sleep 1000 & wait";
    save_image_with(folder, archive, script);
}

/// Runs a command that may have to fetch images.
fn run(mut command: Command) -> Value {
    command.args(["-o", "json"]);
    finish_within(command, "", hedgerow_testkit::TIMEOUT * 2).json()
}

#[test]
fn boards_get_an_image_from_the_only_board_that_has_its_archive() {
    let Some(_network) = own_network() else { return };
    let boards = mesh_of(3);
    let folder = boards[0].home.parent().unwrap().to_owned();
    save_image(&folder, &folder.join("hello.tar"));
    let compose = "name: hello\nservices: { hello: { image: ./hello.tar } }";
    fs::write(folder.join("compose.yaml"), compose).unwrap();

    let compose = folder.join("compose.yaml").display().to_string();
    let ran = run(boards[0].command(&["run", &compose]));
    assert_eq!(ran["state"], "running", "{ran}");
    // Move the service twice. Each active and each standby must get the image.
    let mut actives = vec![ran["active"].clone()];
    for _ in 0..2 {
        until("the standby has the image", || {
            let row = service(&boards[0]);
            row["ready"] == true && row["unable"] != true
        });
        boards[0].json(&["failover", "hello"]);
        until("it runs there", || {
            let row = service(&boards[0]);
            row["state"] == "running" && row["active"] != *actives.last().unwrap()
        });
        actives.push(service(&boards[0])["active"].clone());
    }
    let with_image = boards.iter().filter(|board| {
        let roots = fs::read_dir(board.home.join("images/layered"));
        roots.is_ok_and(|roots| roots.count() == 1)
    });
    assert!(with_image.count() >= 2, "{actives:?}");
    let there = actives.iter().find(|active| **active != "pi-0").unwrap();
    let number: usize = there.as_str().unwrap().strip_prefix("pi-").unwrap().parse().unwrap();
    until("it has said hello there", || {
        boards[number].text(&["logs", "hello"]).out.contains("hello from hello")
    });
    boards[0].json(&["rm", "hello"]);
}

/// Packs these files as a layer.
fn layer(folder: &Path, name: &str, files: &[(&str, &str)]) -> String {
    for (path, text) in files {
        write_file(&folder.join(name).join(path), text);
    }
    let archive = format!("{name}.tar");
    let mut builder = tar::Builder::new(fs::File::create(folder.join(&archive)).unwrap());
    builder.mode(tar::HeaderMode::Deterministic);
    builder.append_dir_all(".", folder.join(name)).unwrap();
    builder.finish().unwrap();
    archive
}

#[test]
fn a_new_version_of_an_image_adds_only_its_changed_layer_on_the_active_and_the_standby() {
    const BASE_BYTES: usize = 4 << 20;
    let Some(_network) = own_network() else { return };
    let boards = mesh_of(2);
    let folder = boards[0].home.parent().unwrap().to_owned();
    let compose = folder.join("compose.yaml");
    let text = "name: hello\nservices: { hello: { image: ./hello.tar, user: app, volumes: ['data:/data'] } }\nvolumes: { data: }";
    fs::write(&compose, text).unwrap();
    let large = "x".repeat(BASE_BYTES);
    let files =
        [("large", &*large), ("etc/passwd", "app:x:7:7::/:"), ("data/a", ""), ("data/b", "")];
    let base = layer(&folder, "base", &files);
    let script = "trap exit TERM; echo $(/bin/busybox id -u) /data/* $(/bin/busybox cat /version); /bin/busybox sleep 1000 & wait";

    let mut sizes = Vec::new();
    for (count, version) in [(1, "one"), (2, "two")] {
        let top =
            layer(&folder, "top", &[("version", version), ("data/.wh.b", ""), ("data/c", "")]);
        save_image_with_layers(&folder, &folder.join("hello.tar"), script, &[&base, &top]);
        run(boards[0].command(&["run", &compose.display().to_string()]));
        // The user is in a lower layer, and the volume begins with the merged files.
        let said = format!("7 /data/a /data/c {version}");
        until(&said, || boards[0].text(&["logs", "hello"]).out.contains(&said));

        sizes.push(Vec::from_iter(boards.iter().map(|board| {
            let images = board.home.join("images");
            until("the board has unpacked the image", || {
                fs::read_dir(images.join("layered")).is_ok_and(|all| all.count() == count)
            });
            let bytes = |path| fs::symlink_metadata(images.join(path)).map_or(0, |file| file.len());
            files_below(&images).into_iter().map(bytes).sum::<u64>()
        })));
    }
    for (before, after) in sizes[0].iter().zip(&sizes[1]) {
        assert!(*before > BASE_BYTES as u64 && after - before < 64 << 10, "{sizes:?}");
    }
    boards[0].json(&["rm", "hello"]);
}

/// A registry without any image.
fn empty_registry() -> String {
    let listener = TcpListener::bind((Ipv4Addr::new(127, 0, 0, FIRST), 0)).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let _ = stream.read(&mut [0; 4096]);
            let _ = stream.write_all(
                b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
            );
        }
    });
    address
}

#[test]
fn an_image_that_no_registry_has_comes_from_docker_on_this_board() {
    let Some(_network) = own_network() else { return };
    let mut board = Board::initialized(HEDGEROW);
    up(&mut board, 0);
    until_elected(&board);
    let folder = board.home.parent().unwrap().to_owned();
    save_image(&folder, &folder.join("hello.tar"));
    // To `docker save`, a name without a tag would mean all tags.
    let image = format!("{}/hello", empty_registry());
    // The command's `PATH` has only a fake `docker`, and the `cp` that the fake needs.
    let programs = folder.join("programs");
    fs::create_dir(&programs).unwrap();
    symlink(BUSYBOX, programs.join("cp")).unwrap();
    let docker = format!(
        "#!/bin/sh\n[ \"$1 $2 $4\" = 'save --output {image}:latest' ] && exec cp {}/hello.tar \"$3\"\n",
        folder.display()
    );
    write_script(&programs.join("docker"), docker);
    let command = |image: &str| {
        let mut command = board.command(&["run", "--image", image]);
        command.env("PATH", &programs).env("DOCKER_CONFIG", &folder);
        for proxy in ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"] {
            command.env_remove(proxy);
        }
        command
    };
    let ran = run(command(&image));
    assert_eq!((&ran["instance"], &ran["state"]), (&"hello".into(), &"running".into()), "{ran}");
    assert!(
        fs::read_dir(&board.home)
            .unwrap()
            .all(|file| { !file.unwrap().file_name().to_string_lossy().ends_with(".tar") })
    );
    board.json(&["rm", "hello"]);

    let mut missing = command(&image.replace("hello", "other"));
    missing.args(["-o", "json"]);
    finish_within(missing, "", hedgerow_testkit::TIMEOUT).fails_with(1, "image", "has no image");
}

const BUILT: &str = r#"
name: hello
x-hedgerow: {about: old}
services:
  web:
    stop_signal: SIGKILL
    build:
      context: app
      args: [WORD=hello]
      dockerfile_inline: |
        FROM scratch
        COPY . /
        ARG WORD
        ENV WORD=$$WORD
        CMD ["/busybox", "sh", "-c", "echo $$WORD $$(/busybox cat /note); exec /busybox sleep 999"]
"#;

#[test]
fn docker_builds_the_project_of_the_current_folder() {
    let Some(lan) = own_network() else { return };
    let Some(docker) = Docker::start(&lan, 0) else { return };
    let boards = mesh_of(1);
    let folder = boards[0].home.parent().unwrap().to_owned();
    fs::create_dir(folder.join("app")).unwrap();
    fs::copy(BUSYBOX, folder.join("app/busybox")).unwrap();
    for (name, text) in [
        ("app/note", "one"),
        ("compose.yaml", BUILT),
        ("compose.override.yaml", "x-hedgerow: {about: greets, keep: memory}"),
        ("broken.yaml", "services: {web: {build: {target: missing}}}"),
        ("all.yaml", "name: all\nx-hedgerow: {everywhere: true}"),
    ] {
        fs::write(folder.join(name), text).unwrap();
    }
    let command = |args: &[&str]| {
        let mut command = boards[0].command(&["-o", "json", "run"]);
        docker.set_env(command.args(args).current_dir(&folder));
        command
    };
    let finish = |command| finish_within(command, "", hedgerow_testkit::TIMEOUT * 2);
    let mut without = command(&[]);
    without.env("PATH", &folder);
    let message = finish(without).failure(1, "image");
    assert_contains(&message, &["compose.yaml:8:7: docker or podman must build hello-web"]);

    let mut images = Vec::new();
    for (args, logged) in [(&[][..], "hello one"), (&["."], ""), (&["--build"], "hello two")] {
        let ran = finish(command(&[args, &["--keep", "volumes"]].concat())).json();
        assert_eq!((&ran["state"], &ran["about"]), (&"running".into(), &"greets".into()), "{ran}");
        until(logged, || boards[0].text(&["logs", "hello"]).out.contains(logged));
        images.push(docker.run(&["images", "--quiet", "hello-web"]));
        fs::write(folder.join("app/note"), "two").unwrap();
    }
    assert!(images[0] == images[1] && images[1] != images[2], "only `--build` builds again");

    // A build whose program does not start fails its trial.
    fs::write(folder.join("app/busybox"), "no program").unwrap();
    finish(command(&["--build", "--keep", "volumes"])).failure(1, "reverted");
    fs::copy(BUSYBOX, folder.join("app/busybox")).unwrap();

    let broken = command(&["-f", "compose.yaml", "-f", "broken.yaml", "--build"]);
    finish(broken).fails_with(1, "image", "failed to reach build target missing");
    boards[0].json(&["rm", "hello"]);

    let ran = finish(command(&["-f", "compose.yaml", "-f", "all.yaml", "--build"])).json();
    assert_eq!((&ran["instance"], &ran["state"]), (&"all".into(), &"running".into()), "{ran}");
    assert!(boards[0].text(&["rm", "all"]).out.contains("stops on every board"));
}

#[test]
fn the_command_and_the_agent_follow_the_settings_for_registries() {
    let Some(mut site) = Site::new("") else { return };
    let settings = fs::read_to_string(site.path("registry.yml")).unwrap();
    fs::write(site.path("nas.yml"), settings.replace("127.0.0.1", "192.0.2.2")).unwrap();
    site.spawn(1, "nas.log", &["docker-registry", "serve", "nas.yml"]);
    site.poll(0, "curl -s --noproxy '*' http://192.0.2.2:5000/v2/", "{}");
    site.push_tools("");
    let mut board = Board::initialized(HEDGEROW);
    site.lan.up(&mut board, 0, "pi-0", "sd");
    until_elected(&board);
    let file = board.home.join("hedgerow.toml");
    // The person who runs the test may have a proxy.
    let set =
        |line: &str| fs::write(&file, format!("[registries]\nno_proxy = '*'\n{line}")).unwrap();
    set("");
    site.boards.push(board);
    let compose = "name: idle\nservices: { idle: { image: '192.0.2.2:5000/tools', command: sleep 600, stop_grace_period: 1s } }";
    fs::write(site.path("compose.yaml"), compose).unwrap();

    let message = site.run("compose.yaml").failure(1, "image");
    let line = r#"insecure_registries = ["192.0.2.2:5000"]"#;
    assert!(message.contains(line), "{message}");
    set(&line.replace("registries", "registry"));
    let message = site.run("compose.yaml").failure(1, "image");
    assert!(message.contains("hedgerow.toml") && message.contains("line 3"), "{message}");
    // The agent reads the changed settings without a restart.
    set(line);
    assert_eq!(site.run("compose.yaml").json()["state"], "running");
    site.boards[0].json(&["rm", "idle"]);
}

/// A backlog would reach the card at once, and the services there would wait for all of it.
#[test]
fn unpacked_files_reach_the_card_while_they_arrive() {
    const BYTES: usize = 24 << 20;
    let Some(reader) = CardReader::new("ext4", 256 << 20) else { return };
    for files in [1, 600] {
        let folder = reader.card.path().join(files.to_string());
        fs::create_dir(&folder).unwrap();
        let (before, (from, to)) = (reader.card.metrics().written_bytes, std::io::pipe().unwrap());
        let unpacking = thread::spawn(move || VolumeFiles::unpack(from, &folder, (999, 1 << 30)));
        let (mut archive, content) = (tar::Builder::new(to), vec![1; BYTES / files]);
        for name in 0..files {
            let mut header = tar::Header::new_gnu();
            header.set_metadata(&fs::metadata(HEDGEROW).unwrap());
            header.set_size(content.len() as u64);
            archive.append_data(&mut header, name.to_string(), &content[..]).unwrap();
        }
        let written = reader.card.metrics().written_bytes - before;
        drop(archive);
        unpacking.join().unwrap().unwrap();
        assert!(written > BYTES as u64 / 2, "{written} bytes of {files} files");
    }
}
