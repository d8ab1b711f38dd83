//! Images that only one board can reach: in a file, or in the docker of that board.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;
use std::thread;

use rustix::process::geteuid;
use serde_json::{Value, json};

use crate::harness::board::{Board, finish_within, until};
use crate::harness::machine::skip;
use crate::harness::network::Lan;

/// Each board has an address of its own, 127.0.0.N.
const FIRST: u8 = 31;
const BUSYBOX: &str = "/bin/busybox";

/// Takes this thread into a network namespace for its containers. None if containers cannot run here, with a message.
///
/// In one namespace, the containers of two tests would compete for addresses and for the table of `nft`.
pub(crate) fn own_network() -> Option<Lan> {
    if !geteuid().is_root() {
        skip("containers need root");
        return None;
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has = |program: &str| std::env::split_paths(&path).any(|it| it.join(program).exists());
    if !has("runc") || !has("nft") || !Path::new(BUSYBOX).exists() {
        skip("`runc`, `nft` or busybox is not installed (Debian: runc, nftables, busybox-static)");
        return None;
    }
    let lan = Lan::new(1)?;
    lan.go_to(0);
    Some(lan)
}

/// Starts the board with its own address.
fn up(board: &mut Board, number: u8) {
    up_with(board, number, &[]);
}

fn up_with(board: &mut Board, number: u8, further: &[&str]) {
    let name = format!("pi-{number}");
    let flags = ["up", "--name", &name, "--no-mdns", "--preset", "sd", "-o", "json"];
    let mut command = board.command(&flags);
    command.args(["--listen", &format!("/ip4/127.0.0.{}/tcp/0", FIRST + number)]);
    command.args(further);
    board.up_as(command);
}

/// Starts the next board of a mesh, with these further flags.
pub(crate) fn add_board(boards: &mut Vec<Board>, flags: &[&str]) {
    let mut board = Board::new();
    match boards.first() {
        None => board.json(&["init", "home"]),
        Some(founder) => board.joins(&founder.ticket()).json(),
    };
    up_with(&mut board, boards.len().try_into().unwrap(), flags);
    boards.push(board);
}

/// Starts a mesh of so many boards, and waits until it has a master.
pub(crate) fn mesh_of(count: u8) -> Vec<Board> {
    let mut boards: Vec<Board> = Vec::new();
    (0..count).for_each(|_| add_board(&mut boards, &[]));
    let is_whole =
        |it: Value| it["up"] == count && it["master"]["voters_up"] == if count < 3 { 1 } else { 3 };
    until("all are up", || boards.iter().all(|board| board.status().is_some_and(is_whole)));
    boards
}

pub(crate) fn sha256(path: &Path) -> String {
    let output = Command::new("sha256sum").arg(path).output().unwrap();
    String::from_utf8(output.stdout).unwrap()[..64].to_owned()
}

/// Writes an image that says hello, as `docker save` does.
fn save_image(folder: &Path, archive: &Path) {
    let says = "echo hello from $HOSTNAME; while :; do /bin/busybox sleep 1; done";
    save_image_with(folder, archive, says);
}

/// Writes an image that runs this script.
pub(crate) fn save_image_with(folder: &Path, archive: &Path, script: &str) {
    let layer = folder.join("layer.tar");
    let mut files = tar::Builder::new(File::create(&layer).unwrap());
    files.append_path_with_name(BUSYBOX, "bin/busybox").unwrap();
    let mut link = tar::Header::new_gnu();
    link.set_entry_type(tar::EntryType::Symlink);
    link.set_size(0);
    link.set_mode(0o777);
    link.set_uid(0);
    link.set_gid(0);
    link.set_mtime(0);
    files.append_link(&mut link, "bin/sh", "busybox").unwrap();
    files.into_inner().unwrap();
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "config": { "Cmd": ["/bin/sh", "-c", script] },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{}", sha256(&layer))] },
    });
    let list = json!([{
        "Config": "config.json",
        "RepoTags": ["hello:1"],
        "Layers": ["layer.tar"],
    }]);
    fs::write(folder.join("config.json"), config.to_string()).unwrap();
    fs::write(folder.join("manifest.json"), list.to_string()).unwrap();
    let mut image = tar::Builder::new(File::create(archive).unwrap());
    for name in ["layer.tar", "config.json", "manifest.json"] {
        image.append_path_with_name(folder.join(name), name).unwrap();
    }
    image.into_inner().unwrap();
}

fn hello(board: &Board) -> Value {
    board.ps()[0].clone()
}

/// Runs a command that may have to fetch images.
fn run(mut command: Command) -> Value {
    command.args(["-o", "json"]);
    finish_within(command, "", crate::harness::board::PATIENCE * 2).json()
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
    // Each of the three boards runs the service once, or stands by with the image.
    let mut actives = vec![ran["active"].clone()];
    for _ in 0..2 {
        until("the standby has the image", || {
            let seen = hello(&boards[0]);
            seen["ready"] == true && seen["unable"] != true
        });
        boards[0].json(&["failover", "hello"]);
        until("it runs there", || {
            let seen = hello(&boards[0]);
            seen["state"] == "running" && seen["active"] != *actives.last().unwrap()
        });
        actives.push(hello(&boards[0])["active"].clone());
    }
    let with_image = boards.iter().filter(|board| {
        let roots = fs::read_dir(board.home.join("images/roots"));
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
    let mut board = Board::new();
    board.json(&["init", "home"]);
    up(&mut board, 0);
    until("a master reigns", || {
        board.status().is_some_and(|status| status["master"]["reigns"] == true)
    });
    let folder = board.home.parent().unwrap().to_owned();
    save_image(&folder, &folder.join("hello.tar"));
    let image = format!("{}/hello:1", empty_registry());
    // The only program that the command finds.
    let programs = folder.join("programs");
    fs::create_dir(&programs).unwrap();
    symlink(BUSYBOX, programs.join("cp")).unwrap();
    let docker = format!(
        "#!/bin/sh\n[ \"$1 $2 $4\" = 'save --output {image}' ] && exec cp {}/hello.tar \"$3\"\n",
        folder.display()
    );
    fs::write(programs.join("docker"), docker).unwrap();
    fs::set_permissions(programs.join("docker"), fs::Permissions::from_mode(0o755)).unwrap();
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
    let told = finish_within(missing, "", crate::harness::board::PATIENCE).failure(1, "image");
    assert!(told.contains("has no image"), "{told}");
}
