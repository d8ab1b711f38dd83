//! Meshes whose boards have loopback addresses of their own, and images for their containers.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use hedgerow_testkit::{Board, Lan, form_mesh, has_programs, until_formed};
use serde_json::json;

use super::program::HEDGEROW;

/// Each board has an address of its own, 127.0.0.N. This is N for the first board.
pub(crate) const FIRST: u8 = 31;
pub(crate) const BUSYBOX: &str = "/bin/busybox";

/// Moves this thread into a network namespace for its containers. Skips the test if containers cannot run here.
///
/// In one namespace, the containers of two tests would compete for addresses and for the table of `nft`.
pub(crate) fn own_network() -> Option<Lan> {
    let lan = Lan::new(1)?;
    has_programs(&["runc", "nft", BUSYBOX]).then_some(())?;
    lan.go_to(0);
    Some(lan)
}

/// Starts the board with its own address.
pub(crate) fn up(board: &mut Board, number: u8) {
    up_with(board, number, &[]);
}

pub(crate) fn up_with(board: &mut Board, number: u8, options: &[&str]) {
    let name = format!("pi-{number}");
    let flags = ["up", "--name", &name, "--no-mdns", "--preset", "sd", "-o", "json"];
    let mut command = board.command(&flags);
    command.args(["--listen", &format!("/ip4/127.0.0.{}/tcp/0", FIRST + number)]);
    command.args(options);
    board.up_as(command);
}

/// Starts the next board of a mesh, with these further flags.
pub(crate) fn add_board(boards: &mut Vec<Board>, flags: &[&str]) {
    let mut board = Board::new(HEDGEROW);
    board.init_or_join(boards.first());
    up_with(&mut board, boards.len().try_into().unwrap(), flags);
    boards.push(board);
}

/// Starts a mesh of `count` boards, and waits until all boards and voters are up.
pub(crate) fn mesh_of(count: u8) -> Vec<Board> {
    let boards = form_mesh(HEDGEROW, count.into(), |board, index| up(board, index as u8));
    until_formed(&boards);
    boards
}

pub(crate) fn sha256(path: &Path) -> String {
    let output = Command::new("sha256sum").arg(path).output().unwrap();
    String::from_utf8(output.stdout).unwrap()[..64].to_owned()
}

/// Writes an image that runs this script.
pub(crate) fn save_image_with(folder: &Path, archive: &Path, script: &str) {
    save_image_with_layers(folder, archive, script, &[]);
}

/// As [`save_image_with`], with further layers on top. `layers` are the names of tar archives in `folder`.
pub(crate) fn save_image_with_layers(folder: &Path, archive: &Path, script: &str, layers: &[&str]) {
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
    let layers = [&["layer.tar"][..], layers].concat();
    let digest = |name: &&str| format!("sha256:{}", sha256(&folder.join(name)));
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "config": { "Cmd": ["/bin/sh", "-c", script] },
        "rootfs": { "type": "layers", "diff_ids": Vec::from_iter(layers.iter().map(digest)) },
    });
    let list = json!([{
        "Config": "config.json",
        "RepoTags": ["hello:1"],
        "Layers": layers,
    }]);
    fs::write(folder.join("config.json"), config.to_string()).unwrap();
    fs::write(folder.join("manifest.json"), list.to_string()).unwrap();
    let mut image = tar::Builder::new(File::create(archive).unwrap());
    for name in layers.into_iter().chain(["config.json", "manifest.json"]) {
        image.append_path_with_name(folder.join(name), name).unwrap();
    }
    image.into_inner().unwrap();
}
