//! An image registry at 127.0.0.1:5000 of each of three hosts. The registries share their images.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;

use hedgerow_testkit::{Lan, Running, until};
use serde_json::json;

/// The registries keep their images and `registry.log` in `folder`.
pub(crate) fn start_registries(lan: &Lan, folder: &Path) -> Vec<Running> {
    let settings = json!({
        "version": "0.1",
        "log": { "formatter": "json" },
        "storage": { "filesystem": { "rootdirectory": folder.join("registry") } },
        "http": { "addr": "127.0.0.1:5000" },
    });
    fs::write(folder.join("registry.yml"), settings.to_string()).unwrap();
    let log =
        || File::options().create(true).append(true).open(folder.join("registry.log")).unwrap();
    let start = |host| {
        let mut command = lan.enter(host);
        command.args(["docker-registry", "serve", "registry.yml"]).current_dir(folder);
        Running(command.stdin(Stdio::null()).stdout(log()).stderr(log()).spawn().unwrap())
    };
    let registries = (0..3).map(start).collect();
    let answers = |host| lan.output(host, "curl -sf http://127.0.0.1:5000/v2/").status.success();
    until("the registries answer", || (0..3).all(answers));
    registries
}
