//! Meshes whose boards have loopback addresses of their own, and images for their containers.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use rustix::process::geteuid;
use serde_json::{Value, json};

use super::board::{Board, until};
use super::machine::skip;
use super::network::Lan;

/// Each board has an address of its own, 127.0.0.N.
pub(crate) const FIRST: u8 = 31;
pub(crate) const BUSYBOX: &str = "/bin/busybox";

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
pub(crate) fn up(board: &mut Board, number: u8) {
    up_with(board, number, &[]);
}

pub(crate) fn up_with(board: &mut Board, number: u8, further: &[&str]) {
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
