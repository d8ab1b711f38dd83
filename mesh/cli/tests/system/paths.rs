//! A service replaces its paths with links, pipes and devices. The board must read and write nothing outside the
//! service's folder, and must not block.

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use hedgerow_testkit::{Board, Outcome, TempDir, skip, temp_dir, until, write_file};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::process::geteuid;
use serde_json::Value;

use crate::harness::program::{HEDGEROW, hedgerow};

/// A service that runs the file `order` in its folder as a script, and writes the output to the file `said`.
const SERVICE: &str = r#"
name = "nosy"
command = ["/bin/sh", "-c", """
    echo start >> state/starts
    while :; do
        [ -f order ] && { sh order > said 2>&1; rm order; }
        sleep 0.02
    done
""", "./named"]
state = "state"
"#;
/// The names that the board uses in the folder of a service, and files of the service.
const NAMES: &str = ".hedgerow-disk .hedgerow-split .hedgerow-image .hedgerow-snapshots .hedgerow-link \
    .hedgerow-plain .hedgerow-containers .hedgerow-old-1 .hedgerow-epoch.hedgerow-tmp .restoring-state \
    .replaced-state state~former state/file state/folder out.tar out.tar.part";
const SECRET: &str = "only for the board";

/// A board with the service, and an outside folder that the board must not touch.
struct Fixture {
    board: Board,
    outside: TempDir,
    /// An inotify descriptor that reports every access to the outside folder.
    watch: OwnedFd,
}

impl Fixture {
    fn new() -> Self {
        let (board, outside) = (Board::founder(HEDGEROW), temp_dir());
        fs::write(outside.path().join("secret"), SECRET).unwrap();
        let watch = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
        // Older kernels also report the lookup of a name as an open.
        let all = WatchFlags::ALL_EVENTS - WatchFlags::OPEN - WatchFlags::CLOSE_NOWRITE;
        inotify::add_watch(&watch, outside.path(), all).unwrap();
        board.until_master();
        fs::write(board.home.join("nosy.toml"), SERVICE).unwrap();
        Self { board, outside, watch }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.board.home.join("services/nosy").join(name)
    }

    fn run(&self) -> Outcome {
        self.board.try_json(&["run", self.board.home.join("nosy.toml").to_str().unwrap()])
    }

    fn stop(&self) {
        self.board.json(&["stop", "nosy"]);
        until("it is stopped", || self.row()["state"] == "stopped");
    }

    fn row(&self) -> Value {
        self.board.ps()[0].take()
    }

    /// Lets the service run a script, and returns the output.
    fn shell(&self, script: &str) -> String {
        fs::write(self.path("next"), script).unwrap();
        fs::rename(self.path("next"), self.path("order")).unwrap();
        until("the service has done it", || !self.path("order").exists());
        fs::read_to_string(self.path("said")).unwrap()
    }

    /// Commands that make `$name` something else than a file or a folder.
    fn corruptions(&self) -> Vec<String> {
        let outside = self.outside.path().display();
        let mut all = vec![
            format!("ln -s {outside} $name"),
            format!("ln -s {outside}/secret $name"),
            "mkfifo $name".to_owned(),
        ];
        // No driver has this number, so an attempt to open the device is an error.
        all.extend(geteuid().is_root().then(|| "mknod $name c 60 0".to_owned()));
        all
    }

    fn corrupt(&self, names: &str, how: &str) {
        assert_eq!(self.shell(&format!("for name in {names}; do rm -rf $name; {how}; done")), "");
    }

    /// Makes a checkpoint, and returns its name.
    fn checkpoint(&self) -> String {
        let newest = || {
            let states = self.board.states("nosy")["states"].take();
            let pinned = states.as_array().unwrap().iter().filter(|state| state["pinned"] == true);
            let names = pinned.map(|state| state["state"].as_str().unwrap().to_owned());
            names.max_by_key(|name| {
                name.split('.').map(|it| it.parse().unwrap()).collect::<Vec<u64>>()
            })
        };
        let before = newest();
        self.board.json(&["checkpoint", "nosy"]);
        until("the state is there", || newest() != before);
        newest().unwrap()
    }

    fn restore(&self, state: &str) {
        let epoch = self.row()["epoch"].clone();
        self.board.json(&["restore", "nosy", "--at", state]);
        until("it runs again", || self.row()["epoch"] != epoch && self.row()["state"] == "running");
    }

    fn until_link_warning(&self) {
        let message = "is not followed, because the service may have made it";
        until("`ps` says it", || self.board.json(&["ps"])[0]["why"].to_string().contains(message));
        assert!(self.board.json(&["why", "nosy"])["findings"].to_string().contains(message));
    }

    #[track_caller]
    fn assert_untouched(&self, how: &str) {
        assert_eq!(
            rustix::io::ioctl_fionread(&self.watch).unwrap(),
            0,
            "{how}: {}",
            self.board.log()
        );
    }
}

#[test]
fn no_path_of_a_service_redirects_or_blocks_the_board() {
    corrupt_all_paths("folder");
    corrupt_all_paths("log");
}

fn corrupt_all_paths(engine: &str) {
    let fixture = Fixture::new();
    let file = format!("{SERVICE}replicate.engine = \"{engine}\"");
    fs::write(fixture.board.home.join("nosy.toml"), file).unwrap();
    fixture.run().json();
    for how in fixture.corruptions() {
        fixture.corrupt(NAMES, &how);
        let state = fixture.checkpoint();
        fixture.board.json(&["export", "nosy", fixture.path("out.tar").to_str().unwrap()]);
        let archive =
            String::from_utf8_lossy(&fs::read(fixture.path("out.tar")).unwrap()).into_owned();
        assert!(archive.contains("start\n") && !archive.contains(SECRET), "{how}");

        fixture.corrupt(&format!("{NAMES} .hedgerow-epoch"), &how);
        // These commands make the board read the folder. The checkpoint fails without the marker file
        // `.hedgerow-epoch`.
        fixture.board.json(&["why", "nosy"]);
        fixture.board.try_json(&["checkpoint", "nosy"]);
        // The state folder is a mount point while it has the write log.
        if !how.starts_with("ln") && engine == "folder" {
            fixture.corrupt("state", &how);
        }
        fixture.restore(&state);
        assert!(fixture.shell("cat state/starts").starts_with("start\nstart\n"), "{how}");
        fixture.assert_untouched(&how);
    }
    // The marker file names the state folder. Make the marker name the outside folder instead.
    let outside = fixture.outside.path().display();
    fixture.shell(&format!("sed -i 's| of state | of {outside} |' .hedgerow-epoch"));
    fixture.board.try_json(&["checkpoint", "nosy"]);
    fixture.stop();
    fixture.assert_untouched("a false mark");
}

#[test]
fn a_link_of_the_operator_is_followed_and_one_of_the_service_is_not() {
    let (mut fixture, usb) = (Fixture::new(), temp_dir());
    let (disk, state) = (usb.path().join("disk"), fixture.path("deep/state"));
    let file = SERVICE.replace("\"state\"", "\"deep/state\"").replace("state/", "deep/state/");
    fs::write(fixture.board.home.join("nosy.toml"), file).unwrap();
    fs::create_dir_all(fixture.path("")).unwrap();
    fs::create_dir(&disk).unwrap();
    symlink(&disk, fixture.path("deep")).unwrap();
    fixture.run().json();
    let first = fixture.checkpoint();

    // The data folder of an earlier release has no `services/.marks`.
    fixture.board.crash();
    fs::remove_dir_all(fixture.board.home.join("services/.marks")).unwrap();
    fixture.board.up("founder");
    until("it runs on", || fixture.row()["state"] == "running");
    fixture.restore(&first);
    assert!(disk.join("state/starts").exists() && fixture.path("deep").is_symlink());

    // The service makes a link inside the folder to which the operator's link points.
    let outside = fixture.outside.path().display().to_string();
    fixture.shell(&format!("mv deep/state deep/own; ln -s {outside} deep/state"));
    fixture.until_link_warning();
    fixture.board.try_json(&["checkpoint", "nosy"]);
    fixture.stop();
    assert_ne!(fixture.run().code, Some(0));
    fixture.until_link_warning();
    fixture.board.crash();
    fixture.board.up("founder");
    until("it is known again", || !fixture.row().is_null());
    fixture.until_link_warning();
    fixture.assert_untouched("a link of the service");

    // The operator moves the data to another disk.
    let other = usb.path().join("other");
    fs::remove_file(&state).unwrap();
    fs::rename(disk.join("own"), &state).unwrap();
    fs::rename(&disk, &other).unwrap();
    fs::remove_file(fixture.path("deep")).unwrap();
    symlink(&other, fixture.path("deep")).unwrap();
    until("it runs", || fixture.run().code == Some(0));
    assert!(fixture.shell("cat deep/state/starts").starts_with("start\nstart\n"));
    fixture.checkpoint();
    fixture.stop();
}

#[test]
fn a_service_changes_no_folder_of_the_board_and_gets_no_file_through_a_link() {
    let probe = hedgerow().args(["shim", "--probe"]).output().unwrap();
    if serde_json::from_slice::<Value>(&probe.stdout).unwrap()["data_hidden"] != true {
        skip("this system allows no namespaces");
        return;
    }
    let fixture = Fixture::new();
    let folders = ["program", "compose", "files", ".hedgerow-later", "mine", "services/vault"];
    for folder in folders.map(|name| fixture.board.home.join(name)) {
        write_file(&folder.join("file"), SECRET);
    }
    fixture.run().json();
    // The service's `command` has this link as an argument.
    fixture.shell("ln -s ../vault/file named");
    fixture.stop();
    fixture.run().json();
    let printed = fixture.shell(&format!(
        "cd ../..; for it in api {}; do
            [ -r $it/file ] && echo reads $it; touch $it/new 2>/dev/null && echo writes $it
        done",
        folders.join(" ")
    ));
    assert_eq!(printed, "reads files\nreads mine\nwrites mine\n");
    fixture.stop();
}
