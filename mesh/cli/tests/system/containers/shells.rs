//! Boards without a registry, and containers that run shell commands for a test.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use hedgerow_testkit::{
    Board, Lan, Outcome, TempDir, board_number, finish, form_mesh, skip, temp_dir, until,
    until_formed,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::harness::program::HEDGEROW;

/// Runs the commands in `NAME.in`, and writes their output to `NAME.out`. The command `again` makes the container exit
/// afterwards, so that it restarts.
const SHELL: &str = r#"
trap exit TERM
again() { ends=yes; }
at=/talk/$(busybox hostname)
while [ -z "$ends" ]; do
  if [ -e $at.in ]; then mv $at.in $at.runs; . $at.runs > $at.new 2>&1; mv $at.new $at.out; fi
  sleep 0.1
done
exit 1
"#;

pub(super) struct Shells {
    pub(super) boards: Vec<Board>,
    lan: Lan,
    dir: TempDir,
}

impl Shells {
    /// Starts `count` boards. Each board has its own mount namespace, and first runs the shell command `boot` there.
    /// Skips the test if the boards cannot run here.
    pub(super) fn new(count: usize, boot: &str) -> Option<Self> {
        Self::with_programs(count, boot, "")
    }

    /// Like `new`, with these programs of this computer in the image.
    pub(super) fn with_programs(count: usize, boot: &str, programs: &str) -> Option<Self> {
        let lan = Lan::new(count)?;
        let missing = "for it in runc nft umoci busybox; do command -v $it || exit 1; done";
        if !lan.output(0, &format!("PATH=$PATH:/usr/sbin; {missing}")).status.success() {
            skip("runc, nft, umoci or busybox is not installed");
            return None;
        }
        let mut all = Self { boards: Vec::new(), lan, dir: temp_dir() };
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/containers/image.sh");
        all.lan.shell(0, &format!("{script} {} '' {programs}", all.path("image").display()));
        fs::set_permissions(all.folder("talk"), fs::Permissions::from_mode(0o777)).unwrap();
        fs::write(all.path("talk/shell"), SHELL).unwrap();
        let boot = format!("set -e; {boot}\nexec \"$@\"");
        let wrapper = ["unshare", "--mount", "sh", "-c", &boot, "sh"];
        all.boards = form_mesh(HEDGEROW, count, |board, host| {
            let options = ["--preset", "sd", "--listen", "/ip4/0.0.0.0/tcp/0"];
            all.lan.up_through(board, host, &format!("pi-{host}"), &wrapper, &options);
        });
        if count > 1 {
            until_formed(&all.boards);
        }
        Some(all)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn folder(&self, name: &str) -> PathBuf {
        fs::create_dir_all(self.path(name)).unwrap();
        self.path(name)
    }

    /// Writes a compose file into the folder `service`, and runs it. Each container is given as its name, its volumes
    /// and further keys. `HERE` stands for the test's folder. The subfolders `talk` and `board` are local to the board,
    /// and are not replicated.
    pub(super) fn try_run(
        &self,
        service: &str,
        containers: &[(&str, &str, &str)],
        options: &[&str],
    ) -> Outcome {
        self.write(service, containers);
        finish(self.command_run(service, options), "")
    }

    /// Writes the compose file as `try_run` does, but does not run it.
    pub(super) fn write(&self, service: &str, containers: &[(&str, &str, &str)]) {
        let mut text = "volumes: {named: , plain: , short: , long: }\nservices:\n".to_owned();
        for (name, volumes, keys) in containers {
            text += &format!(
                "  {name}: {{image: HERE/image/image, command: sh /talk/shell, restart: always, stop_grace_period: 1s, \
                 volumes: ['HERE/talk:/talk', {volumes}], {keys}}}\n"
            );
        }
        let file = self.folder(service).join("compose.yaml");
        fs::write(&file, text.replace("HERE", self.dir.path().to_str().unwrap())).unwrap();
    }

    /// Runs the service's last compose file again, and waits until `ps` shows `why` as the reason for a failure.
    pub(super) fn fails_to_run(&self, service: &str, options: &[&str], why: &str) {
        let mut run = self.command_run(service, options);
        let mut run = run.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        until("it is ordered", || self.boards[0].ps().to_string().contains(service));
        self.until(service, why, |it| {
            it["state"] != "stopped" && it["why"].as_str().unwrap().contains(why)
        });
        run.kill().unwrap();
        run.wait().unwrap();
    }

    pub(super) fn command_run(&self, service: &str, options: &[&str]) -> Command {
        let mut run = self.boards[0].command(&["-o", "json", "run"]);
        let file = self.path(service).join("compose.yaml");
        run.arg(&file).args(options);
        // If a `--local` matches no mount, `run` asks about each path instead of guessing. So pass only those that
        // match.
        let text = fs::read_to_string(file).unwrap_or_default();
        for local in ["talk", "board"].into_iter().filter(|it| text.contains(&format!("/{it}"))) {
            run.arg("--local").arg(self.path(local));
        }
        run
    }

    /// Kills the shim of a service. Its agent starts the service again.
    pub(super) fn kill_shim(&self, service: &str) {
        let supervisor = format!("shim-containers\0{}\0", self.folder_of(service).display());
        let ids =
            fs::read_dir("/proc").unwrap().flatten().flat_map(|it| it.file_name().into_string());
        let mut ids = ids.filter(|id| {
            fs::read_to_string(format!("/proc/{id}/cmdline"))
                .is_ok_and(|it| it.ends_with(&supervisor))
        });
        let shim = parent(&parent(&ids.next().unwrap()));
        kill_process(Pid::from_raw(shim.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    }

    /// Runs a shell command in a container, and returns its output.
    pub(super) fn inside(&self, container: &str, line: &str) -> String {
        let file = |end: &str| self.path(&format!("talk/{container}.{end}"));
        fs::write(file("next"), line).unwrap();
        fs::rename(file("next"), file("in")).unwrap();
        until(&format!("{container} has run `{line}`"), || file("out").exists());
        let output = fs::read_to_string(file("out")).unwrap();
        fs::remove_file(file("out")).unwrap();
        output
    }

    /// Runs a shell command in the mount namespace of the first board, in the test's folder.
    pub(super) fn on_board(&self, line: &str) -> String {
        self.on(0, line)
    }

    /// As `on_board`, for any board.
    pub(super) fn on(&self, board: usize, line: &str) -> String {
        let mut enter = Command::new("nsenter");
        let agent = self.boards[board].daemon.as_ref().unwrap().id().to_string();
        let line = format!("set -e; cd {}; {line}", self.dir.path().display());
        enter.args(["-t", &agent, "-m", "sh", "-c", &line]);
        let outcome = finish(enter, "");
        assert_eq!(outcome.code, Some(0), "{line}: {}", outcome.err);
        outcome.out
    }

    pub(super) fn service(&self, name: &str) -> Value {
        let all = self.boards[0].ps();
        all.as_array().unwrap().iter().find(|it| it["instance"] == name).unwrap().clone()
    }

    pub(super) fn until(&self, name: &str, what: &str, condition: impl Fn(&Value) -> bool) {
        let mut last = Value::Null;
        until(what, || {
            let service = self.service(name);
            if std::mem::replace(&mut last, service["why"].clone()) != last {
                println!("{name}: {what}? {last}");
            }
            condition(&service)
        });
    }

    pub(super) fn until_why(&self, name: &str, text: &str) {
        self.until(name, text, |it| it["why"].as_str().unwrap().contains(text));
    }

    pub(super) fn stop(&self, name: &str) {
        self.boards[0].json(&["stop", name]);
        self.until(name, "it has stopped", |it| it["state"] == "stopped");
    }

    /// Moves a service to its standby.
    pub(super) fn fail_over(&self, name: &str) {
        self.until(name, "it is protected", |it| it["ready"] == true);
        let from = self.service(name)["active"].clone();
        self.boards[0].json(&["failover", name]);
        self.until(name, "it has moved", |it| it["active"] != from && it["state"] == "running");
    }

    /// Kills all processes of the board that runs a service, and pulls its cable.
    pub(super) fn kill_active(&self, name: &str) {
        let active = board_number(&self.service(name)["active"]);
        self.lan.kill_all(active);
        assert!(self.lan.plug(active, false));
    }

    /// The folder of a service on its active board.
    pub(super) fn folder_of(&self, name: &str) -> PathBuf {
        let active = board_number(&self.service(name)["active"]);
        self.boards[active].home.join("services").join(name)
    }
}

fn parent(process: &str) -> String {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    status.lines().find_map(|line| line.strip_prefix("PPid:\t")).unwrap().to_owned()
}
