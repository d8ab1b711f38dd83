//! Boards that run containers, with a registry and an image.

use std::fs;
use std::path::Path;
use std::process::{Child, Command};

use serde_json::Value;

use super::board::{Board, Ended, Place, finish, until};
use super::machine::skip;
use super::network::Lan;

pub(crate) const PHONE: usize = 3;

/// A registry at 127.0.0.1:5000 of each board. They share their images.
struct Registries(Vec<Child>);

impl Drop for Registries {
    fn drop(&mut self) {
        for child in &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn registries(lan: &Lan, folder: &Path) -> Registries {
    let settings = folder.join("registry.yml");
    let store = folder.join("registry");
    let text = format!(
        "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: 127.0.0.1:5000}}\n",
        store.display()
    );
    fs::write(&settings, text).unwrap();
    let words = ["docker-registry", "serve", settings.to_str().unwrap()];
    let all = Registries((0..3).map(|place| lan.spawn(place, &words)).collect());
    let answers = |place| lan.output(place, "curl -s http://127.0.0.1:5000/v2/").status.success();
    until("the registries answer", || (0..3).all(answers));
    all
}

/// Three boards on a LAN with a registry each, and a phone.
pub(crate) struct Home {
    pub(crate) lan: Lan,
    pub(crate) boards: Vec<Board>,
    _registries: Registries,
    pub(crate) place: Place,
}

impl Home {
    /// None if that is not possible, with a message. `further` are programs that the test needs beside the usual ones.
    pub(crate) fn new(preset: &str, further: &str) -> Option<Self> {
        Self::through(preset, further, &[])
    }

    /// The same with boards that see only cgroup v2, as most boards do, whatever this computer has.
    pub(crate) fn with_cgroup_2(preset: &str, further: &str) -> Option<Self> {
        let mount =
            r#"umount -l /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup && exec "$@""#;
        Self::through(preset, further, &["unshare", "--mount", "sh", "-c", mount, "sh"])
    }

    pub(crate) fn through(preset: &str, further: &str, through: &[&str]) -> Option<Self> {
        let lan = Lan::new(4)?;
        let tools = format!(
            "runc nft docker-registry umoci skopeo busybox mosquitto mosquitto_pub curl {further}"
        );
        let missing =
            format!("PATH=$PATH:/usr/sbin; for it in {tools}; do command -v $it || exit 1; done");
        if !lan.output(PHONE, &missing).status.success() {
            skip(&format!("one of these is not installed: {tools}"));
            return None;
        }
        let place = Place::new();
        fs::create_dir_all(&place.0).unwrap();
        let registries = registries(&lan, &place.0);
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/containers/image.sh");
        let folder = place.0.join("image");
        let make = format!("{script} {} 127.0.0.1:5000/mosquitto:2 mosquitto", folder.display());
        lan.shell(0, &format!("PATH=$PATH:/usr/sbin {make}"));
        let boards = lan.mesh_through(preset, through, &["--listen", "/ip4/0.0.0.0/tcp/0"]);
        Some(Self { lan, boards, _registries: registries, place })
    }

    /// Saves a file under this name and runs it. `options` follow on the command line.
    pub(crate) fn try_run(&self, name: &str, text: &str, options: &[&str]) -> Ended {
        let file = self.place.0.join(name);
        fs::write(&file, text).unwrap();
        let mut run = self.command_run();
        run.arg(file).args(options);
        finish(run, "")
    }

    /// `hedgerow run` on the first board. The command must reach the registry, too.
    pub(crate) fn command_run(&self) -> Command {
        let mut run = self.lan.enter(0);
        run.arg(&self.boards[0].program).arg("--home").arg(&self.boards[0].home);
        run.args(["-o", "json", "run"]);
        run
    }

    /// The same, and waits until the service is protected.
    pub(crate) fn run(&self, name: &str, text: &str, options: &[&str]) {
        self.try_run(name, text, options).json();
        self.until(0, "it is protected", |it| it["ready"] == true);
    }

    /// Waits until a board sees the service like this.
    pub(crate) fn until(&self, board: usize, what: &str, is_so: impl Fn(&Value) -> bool) {
        let mut last = Value::Null;
        until(what, || {
            let service = self.service(board);
            if std::mem::replace(&mut last, service["why"].clone()) != last {
                println!("{what}? {last}");
            }
            is_so(&service)
        });
    }

    pub(crate) fn until_why(&self, board: usize, words: &str) {
        self.until(board, words, |it| it["why"].as_str().unwrap().contains(words));
    }

    /// A page of the service, through this board. Empty if there is none.
    pub(crate) fn page(&self, board: usize, path: &str) -> String {
        let url = format!("http://192.0.2.{}:8080/{path}", board + 1);
        String::from_utf8(self.lan.output(PHONE, &format!("curl -sf -m 12 {url}")).stdout).unwrap()
    }

    /// Pulls the plug of the service's board. Returns the standby.
    pub(crate) fn kill_active(&self) -> usize {
        let (active, standby) = (self.active(), self.board_of(0, "standby"));
        self.lan.kill_all(active);
        assert!(self.lan.plug(active, false));
        standby
    }

    /// The only service, as a board sees it.
    pub(crate) fn service(&self, board: usize) -> Value {
        self.boards[board].ps()[0].clone()
    }

    pub(crate) fn active(&self) -> usize {
        self.board_of(0, "active")
    }

    /// The board with this role, as a board sees it.
    pub(crate) fn board_of(&self, board: usize, role: &str) -> usize {
        self.service(board)[role].as_str().unwrap().strip_prefix("pi-").unwrap().parse().unwrap()
    }
}
