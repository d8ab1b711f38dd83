//! `backup` and `restore --from` with real boards, `kill -9` and a full disk.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use hedgerow_testkit::{
    Board, Outcome, SmallDisk, TIMEOUT, TempDir, board_number, files_below, finish, finish_within,
    random_bytes, temp_dir, until, write_file,
};
use rustix::process::Signal;
use serde_json::Value;

use crate::harness::boards::shut_down;
use crate::harness::loopback::{mesh_of, own_network, save_image_with};
use crate::harness::program::HEDGEROW;
use crate::revisions::operator;

/// A service that writes the random file `state/mark` at its first start, and prints its secret at each start.
const SCRIPT: &str = "[ -e state/mark ] || head -c 5000 /dev/urandom > state/mark; echo $PASSWORD > /dev/null; exec sleep 1000";

/// The files of a user, with the passphrase.
pub(crate) struct UserFiles(TempDir);

impl UserFiles {
    pub(crate) fn new() -> Self {
        let user_files = Self(temp_dir());
        fs::write(user_files.path("passphrase"), "tulip and aster\n").unwrap();
        user_files
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn command(&self, board: &Board, args: &str) -> Command {
        let mut command = board.command(&args.split(' ').collect::<Vec<_>>());
        command.current_dir(self.0.path()).env("HEDGEROW_PASSPHRASE_FILE", "passphrase");
        command
    }

    pub(crate) fn try_json(&self, board: &Board, args: &str) -> Outcome {
        finish_within(self.command(board, &format!("-o json {args}")), "", 4 * TIMEOUT)
    }

    pub(crate) fn run(&self, board: &Board, name: &str, more: &str) {
        let script =
            SCRIPT.replace("/dev/null", &format!("{:?}", self.path(&format!("{name}.got"))));
        let secrets = format!("secrets = {{ PASSWORD = {{ file = \"{name}.txt\" }} }}");
        let text = format!(
            "name = \"{name}\"\ncommand = [\"sh\", \"-c\", {script:?}]\nstate = \"state\"\n{secrets}\n{more}"
        );
        fs::write(self.path(&format!("{name}.toml")), text).unwrap();
        fs::write(self.path(&format!("{name}.txt")), format!("secret-of-{name}")).unwrap();
        self.try_json(board, &format!("run {name}.toml")).json();
    }

    fn backups(&self, board: &Board, dir: &str) -> Vec<Value> {
        self.try_json(board, &format!("backup list {dir}")).json()["backups"]
            .as_array()
            .unwrap()
            .clone()
    }
}

/// For each instance: its name, whether it is stopped, and a hash of its file `mark` on the active board.
fn summary(boards: &[Board]) -> Vec<(String, bool, Vec<u8>)> {
    let mut all = Vec::new();
    for it in boards[0].ps().as_array().unwrap() {
        let (name, mut mark) = (it["instance"].as_str().unwrap(), Vec::new());
        let number = board_number(&it["active"]);
        let folder = boards[number].home.join("services").join(name);
        until(&format!("{name} has its mark"), || {
            let places = ["state/mark", "volumes/data/mark"].map(|it| fs::read(folder.join(it)));
            mark = places.into_iter().flatten().next().unwrap_or_default();
            mark.len() == 5000
        });
        all.push((
            name.to_owned(),
            it["state"] == "stopped",
            blake3::hash(&mark).as_bytes()[..4].to_vec(),
        ));
    }
    all.sort();
    all
}

/// Runs two container services with imported data, and ten process services. Returns the names of the process services.
/// One of them has shards, one has two revisions, and one is stopped.
fn run_twelve_services(user_files: &UserFiles, old: &[Board]) -> Vec<String> {
    let script = "[ -e /data/mark ] || busybox head -c 5000 /dev/urandom > /data/mark; \
                  trap exit TERM; busybox cat /seed/text > /data/$PASSWORD; busybox sleep 1000 & wait";
    save_image_with(user_files.0.path(), &user_files.path("image.tar"), script);
    write_file(&user_files.path("seed/text"), random_bytes(1, 1 << 20));
    write_file(&user_files.path("first/rows"), "imported");
    let photos = user_files.path("photos").display().to_string();
    fs::create_dir(&photos).unwrap();
    for name in ["shop", "wiki"] {
        let text = format!(
            "name: {name}\nservices:\n  app:\n    image: ./image.tar\n    environment: [PASSWORD=first]\n    \
             volumes: [data:/data, ./seed:/seed:ro, {photos}:/photos]\nvolumes:\n  data:\n"
        );
        fs::write(user_files.path(&format!("{name}.yaml")), text).unwrap();
        user_files
            .try_json(&old[0], &format!("run {name}.yaml --import data=./first --local {photos}"))
            .json();
    }
    let processes: Vec<_> = (0..10).map(|number| format!("app-{number}")).collect();
    for name in &processes {
        user_files.run(&old[0], name, if name == "app-0" { "shards = 2" } else { "" });
    }
    user_files.run(&old[0], "app-1", "about = \"the second revision\"");
    user_files.try_json(&old[0], "scale app-0 3").json();
    summary(old);
    user_files.try_json(&old[0], "scale app-0 2").json();
    user_files.try_json(&old[0], "stop app-2").json();
    processes
}

/// Restores to plain folders without a mesh. The backup `at` must contain the keys and files. A new backup of the board
/// `restored` must contain the revision history.
fn check_plain_files(user_files: &UserFiles, restored: &Board, at: &str, root_key: &[u8]) {
    let history = user_files.try_json(restored, "backup usb app-1").json();
    user_files.try_json(&Board::new(HEDGEROW), "restore --from usb app-1 --to history").json();
    let revisions = fs::read(user_files.path("history/services/app-1/revisions.json")).unwrap();
    let revisions: Value = serde_json::from_slice(&revisions).unwrap();
    assert!(!revisions["others"].as_array().unwrap().is_empty(), "{history}");

    user_files
        .try_json(&Board::new(HEDGEROW), &format!("restore --from usb --at {at} --to plain"))
        .json();
    assert_eq!(fs::read(user_files.path("plain/keys/root.key")).unwrap(), root_key);
    assert!(
        fs::read(user_files.path("plain/services/wiki/state/data/first")).unwrap()
            == random_bytes(1, 1 << 20)
    );
    assert!(user_files.path("plain/services/wiki/files/wiki.yaml").exists());
}

#[test]
fn three_new_boards_and_a_backup_give_twelve_services_again() {
    let Some(_network) = own_network() else { return };
    let (user_files, mut old) = (UserFiles::new(), mesh_of(3));
    let processes = run_twelve_services(&user_files, &old);
    let before = summary(&old);
    assert_eq!(before.len(), 14);

    // `prune` keeps the archive of the read-only volume, and removes the archive of the writable volume.
    user_files.try_json(&old[0], "prune --yes").json();
    // No registry has the image, so it is saved without `--images`.
    let made = user_files.try_json(&old[0], "backup usb --keys").json();
    assert_eq!((&made["complete"], &made["warnings"][2]), (&true.into(), &Value::Null), "{made}");
    assert!(made["warnings"][1].to_string().contains("photos on its board"), "{made}");
    let root_key = fs::read(old[0].home.join("root.key")).unwrap();
    old.iter().for_each(|board| board.signal(Signal::KILL));
    old.iter_mut().for_each(|board| _ = board.wait_exit());
    drop(old);
    for file in files_below(user_files.0.path())
        .iter()
        .filter(|it| !it.starts_with(user_files.path("usb")) && !it.ends_with("passphrase"))
    {
        fs::remove_file(file).unwrap();
    }

    let new = mesh_of(3);
    // The first attempt is killed when it has brought some services back.
    let mut first =
        user_files.command(&new[0], "restore --from usb").stderr(Stdio::null()).spawn().unwrap();
    until("some services are back", || new[0].ps().as_array().unwrap().len() >= 2);
    first.kill().unwrap();
    first.wait().unwrap();
    let epoch = |name| {
        new[0].ps().as_array().unwrap().iter().find(|it| it["instance"] == name).unwrap()["epoch"]
            .clone()
    };
    let of_shop = epoch("shop");
    // After a new backup of the half-restored mesh, the user must choose the backup.
    user_files.try_json(&new[0], "backup usb");
    user_files.try_json(&new[0], "restore --from usb --yes").failure(2, "unfinished-restore");
    let resume = format!("restore --from usb --yes --at {}", made["backup"].as_str().unwrap());
    let restored = user_files.try_json(&new[0], &resume).json();
    assert_eq!(restored["skipped"][0], "shop");
    assert_eq!(restored["services"].as_array().unwrap().len(), 12);
    assert_eq!(summary(&new), before);
    assert_eq!(epoch("shop"), of_shop, "what was done is not done again");
    for name in processes.iter().filter(|name| *name != "app-2") {
        let got =
            || fs::read_to_string(user_files.path(&format!("{name}.got"))).unwrap_or_default();
        until("the service has its secret", || got() == format!("secret-of-{name}\n"));
    }
    assert_eq!(user_files.try_json(&new[0], "start app-0").json()["done"], "started");
    assert_eq!(summary(&new), before, "the shard that `scale` took away stays stopped");
    check_plain_files(&user_files, &new[0], made["backup"].as_str().unwrap(), &root_key);
}

#[test]
fn a_backup_that_is_killed_or_fills_its_disk_leaves_the_earlier_ones_intact() {
    let Some(disk) = SmallDisk::tmpfs(60 << 10) else { return };
    let (user_files, board) = (UserFiles::new(), Board::founder(HEDGEROW));
    let (usb, data) = (disk.mount.join("usb"), board.home.join("services/db/state/data"));
    let ask = |args: &str| user_files.try_json(&board, &args.replace("USB", usb.to_str().unwrap()));
    user_files.run(&board, "db", "");
    ask("backup USB --existing").failure(4, "no-repository");
    ask("backup USB/not/mounted").failure(4, "no-repository");
    ask("backup USB").json();

    fs::write(&data, random_bytes(1, 48 << 20)).unwrap();
    let packs = files_below(&usb.join("data")).len();
    let mut child =
        user_files.command(&board, &format!("backup {}", usb.display())).spawn().unwrap();
    while files_below(&usb.join("data")).len() == packs {
        assert!(child.try_wait().unwrap().is_none(), "it has ended before the kill");
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
    child.kill().unwrap();
    child.wait().unwrap();
    let marker = files_below(&usb.join("running")).pop_first().unwrap();
    fs::write(marker.with_extension("half.tmp"), "a part of a pack").unwrap();
    assert_eq!(ask("backup check USB").json()["backups"], 1);
    let next = ask("backup USB").json();
    assert!(next["written_bytes"].as_u64().unwrap() < 33 << 20, "it reuses a pack: {next}");
    assert_eq!(
        (files_below(&usb.join("running")).len(), &next["pruned"]["postponed"]),
        (0, &Value::Null)
    );

    // The first service fits, and the second one does not.
    user_files.run(&board, "cache", "");
    fs::write(board.home.join("services/cache/state/data"), random_bytes(3, 4 << 20)).unwrap();
    fs::write(&data, random_bytes(2, 14 << 20)).unwrap();
    let before = files_below(&usb.join("data"));
    ask("backup USB --keep-last 1").failure(1, "disk-full");
    assert_eq!(files_below(&usb.join("data")), before, "its remains are removed");
    assert_eq!(ask("backup check USB").json()["backups"], 2);
    disk.fill();
    ask("backup USB").failure(1, "disk-full");
    ask("restore --from USB --to plain").json();
    assert!(
        fs::read(user_files.path("plain/services/db/state/data")).unwrap()
            == random_bytes(1, 48 << 20)
    );
    ask(&format!("backup prune USB --remove {}", next["backup"].as_str().unwrap())).json();
    assert_eq!(
        ask("backup USB --keep-last 1").json()["pruned"]["removed"].as_array().unwrap().len(),
        1
    );
    assert_eq!(ask("backup check USB").json()["backups"], 1);

    fs::remove_dir_all(&usb).unwrap();
    assert!(ask("backup USB").failure(4, "no-repository").contains("--new"));
    assert!(!usb.exists());
}

#[test]
fn each_fault_of_a_backup_is_named_and_nothing_is_half_restored() {
    let (user_files, board) = (UserFiles::new(), Board::founder(HEDGEROW));
    let data = |name: &str| board.home.join("services").join(name).join("state/data");
    for (name, mib) in [("app", 1), ("db", 2)] {
        user_files.run(&board, name, "");
        fs::write(data(name), random_bytes(1, mib << 20)).unwrap();
    }
    let id =
        user_files.try_json(&board, "backup usb").json()["backup"].as_str().unwrap().to_owned();
    ["app", "db"].iter().for_each(|name| fs::write(data(name), "a mistake").unwrap());
    user_files
        .try_json(&board, "restore --from usb --yes --passphrase-file db.txt")
        .failure(1, "wrong-passphrase");
    user_files.try_json(&board, "restore --from usb db").failure(2, "not-confirmed");
    let list = |passphrase: &str| {
        fs::write(user_files.path("other"), passphrase).unwrap();
        user_files.try_json(&board, "backup ls usb --passphrase-file other")
    };
    list("\u{feff}tulip and aster\r\n").json();
    assert!(list("").failure(1, "passphrase").contains("first line of other is empty"));
    assert!(list("tulip and aster ").failure(1, "wrong-passphrase").contains("a space"));

    let packs = files_below(&user_files.path("usb/data"));
    let pack = packs.iter().max_by_key(|it| it.metadata().unwrap().len()).unwrap();
    let (intact, name) = (fs::read(pack).unwrap(), pack.file_name().unwrap().to_str().unwrap());
    let mut flipped = intact.clone();
    flipped[1 << 20] ^= 1;
    fs::write(pack, flipped).unwrap();
    for kind in ["damaged", "missing"] {
        for args in
            ["restore --from usb --yes", "restore --from usb --to plain", "backup check usb"]
        {
            let output = user_files.try_json(&board, args).failure(1, "backup-damaged");
            assert!(
                output.contains(name)
                    && output.contains(&format!("{kind}. That affects db in the backup {id}.")),
                "{output}"
            );
        }
        assert_eq!(fs::read(data("app")).unwrap(), b"a mistake");
        assert!(!user_files.path("plain").exists());
        let _ = fs::remove_file(pack.with_extension("retired"));
    }
    fs::write(pack, intact).unwrap();
    let asked = finish(user_files.command(&board, "restore --from usb db"), "y\n");
    assert!(asked.prose().starts_with("Restored 1 service"), "{asked:?}");
    assert!(fs::read(data("db")).unwrap() == random_bytes(1, 2 << 20));
    assert_eq!(fs::read(data("app")).unwrap(), b"a mistake");
}

#[test]
fn a_service_that_cannot_be_read_does_not_stop_the_others_and_keeps_its_last_copy() {
    let (user_files, founder) = (UserFiles::new(), Board::founder(HEDGEROW));
    let mut guest = Board::joined(&founder, "guest");
    for (name, board) in [("app", "guest"), ("db", "founder")] {
        user_files.run(
            &founder,
            name,
            &format!("spare = 0\nplace.constraints = [\"node.hostname == {board}\"]"),
        );
    }
    let good = user_files.try_json(&founder, "backup usb").json()["backup"].clone();
    shut_down(&mut guest);
    for _ in 0..2 {
        let output =
            user_files.try_json(&founder, "backup usb --keep-last 1").failure(11, "incomplete");
        assert!(output.contains("app: ") && !output.contains("db: "), "{output}");
    }
    let backups = user_files.backups(&founder, "usb");
    assert_eq!(
        (backups.len(), &backups[0]["backup"], &backups[1]["complete"]),
        (2, &good, &false.into())
    );
    let services =
        user_files.try_json(&founder, "restore --from usb --to plain").json()["services"].clone();
    assert_eq!((&services[0]["backup"], &services[1]["backup"]), (&good, &backups[1]["backup"]));

    // The board comes back with a new card and its old name.
    until("its board is down", || founder.ps()[0]["state"] == "down");
    let failed = user_files.try_json(&founder, "restore --from usb app --yes");
    assert!(failed.failure(11, "incomplete").contains("look at `ps` first"));
    let new = Board::joined(&founder, "guest");
    user_files.try_json(&founder, "restore --from usb app --yes").json();
    let mark = |board: &Board| fs::read(board.home.join("services/app/state/mark")).unwrap();
    assert!(mark(&new) == mark(&guest));
}

#[test]
fn the_order_of_a_revoked_operator_is_restored_only_with_trust() {
    let (user_files, founder) = (UserFiles::new(), Board::founder(HEDGEROW));
    let other = operator(&founder, "other");
    until("a master is elected", || other.status().unwrap()["master"].is_object());
    founder.json(&["drain", "other"]);
    user_files.run(&other, "app", "");
    user_files.run(&founder, "db", "");
    user_files.try_json(&founder, "backup before").json();
    let key = founder.json(&["history", "app"])[0]["operator"].clone();
    founder.json(&["ticket", "revoke", "--operator", key.as_str().unwrap()]);
    let warnings = user_files.try_json(&founder, "backup after").json()["warnings"].to_string();
    assert!(warnings.contains("app will be restored only with --trust"), "{warnings}");

    // Only the mesh knows of the revocation in the first case, and only the backup in the second.
    let new = Board::founder(HEDGEROW);
    for (board, dir) in [(&founder, "before"), (&new, "after")] {
        let output = user_files
            .try_json(board, &format!("restore --from {dir} --yes"))
            .failure(11, "incomplete");
        assert!(output.contains("app: a revoked operator") && !output.contains("db: "), "{output}");
    }
    assert_eq!(founder.json(&["history", "app"]).as_array().unwrap().len(), 1);
    assert_eq!(new.ps().as_array().unwrap().len(), 1);
    user_files.try_json(&new, "restore --from after app --trust").json();
    assert_eq!(new.ps().as_array().unwrap().len(), 2);
}

#[test]
fn start_and_rollback_leave_the_shards_stopped_that_scale_took_away() {
    let (user_files, board) = (UserFiles::new(), Board::founder(HEDGEROW));
    user_files.run(&board, "db", "shards = 3");
    for args in ["scale db 2", "stop db", "start db", "stop db", "rollback db 1"] {
        user_files.try_json(&board, args).json();
        let all = board.ps();
        let stopped = all.as_array().unwrap().iter().filter(|it| it["state"] == "stopped");
        assert_eq!(stopped.count(), if args == "stop db" { 3 } else { 1 }, "{args}: {all}");
    }
}

#[test]
fn jobs_that_are_done_or_stopped_come_back_only_by_name() {
    let (user_files, board) = (UserFiles::new(), Board::founder(HEDGEROW));
    let runs = user_files.path("runs");
    for (name, schedule) in [("once", "once"), ("paused", "0 3 1 1 *"), ("yearly", "0 3 1 1 *")] {
        let script = format!("echo >> {runs:?}");
        let text = format!(
            "name = {name:?}\ncommand = [\"sh\", \"-c\", {script:?}]\nschedule = {schedule:?}"
        );
        fs::write(user_files.path("job.toml"), text).unwrap();
        user_files.try_json(&board, "run job.toml").json();
    }
    user_files.try_json(&board, "stop paused").json();
    user_files.try_json(&board, "backup usb").json();
    let new = Board::founder(HEDGEROW);
    let services = user_files.try_json(&new, "restore --from usb").json()["services"].clone();
    assert_eq!((&services[0]["service"], &services[1]), (&"yearly".into(), &Value::Null));
    assert_eq!(fs::read(&runs).unwrap().len(), 1);
    user_files.try_json(&new, "restore --from usb once").json();
    assert_eq!(fs::read(&runs).unwrap().len(), 2);
}

#[test]
fn a_restore_has_no_trial_and_a_state_from_the_standby_is_in_doubt() {
    let (user_files, founder) = (UserFiles::new(), Board::founder(HEDGEROW));
    let mut guest = Board::joined(&founder, "guest");
    let script =
        "[ -e state/data ] || echo good > state/data; grep -q good state/data && exec sleep 1000";
    let run = |script: &str| {
        let text = format!(
            "name = \"db\"\nstate = \"state\"\nupdate = \"move\"\nhealth.command = ['true']\ncommand = [\"sh\", \"-c\", {script:?}]"
        );
        fs::write(user_files.path("db.toml"), text).unwrap();
        user_files.try_json(&founder, "run db.toml").json();
        until("the standby is ready", || founder.ps()[0]["ready"] == true);
    };
    run(script);
    let good = user_files.try_json(&founder, "backup usb").json()["backup"].clone();
    run("echo migrated > state/data; exec sleep 1000");
    // The service version in the backup fails on the current data.
    user_files.try_json(&founder, "restore --from usb --yes").json();
    let is_on_guest = || founder.ps()[0]["active"] == "guest";
    let home = if is_on_guest() { &guest.home } else { &founder.home };
    assert_eq!(fs::read(home.join("services/db/state/data")).unwrap(), b"good\n");
    let settings = founder.text(&["show", "db", "--settings"]).out;
    assert!(settings.contains("update_by_move = true"), "{settings}");

    until("the standby is ready", || founder.ps()[0]["ready"] == true);
    if !is_on_guest() {
        user_files.try_json(&founder, "failover db").json();
        until("it has moved", || is_on_guest() && founder.ps()[0]["ready"] == true);
    }
    // No board takes over a stopped service.
    user_files.try_json(&founder, "stop db").json();
    guest.crash();
    let output =
        user_files.try_json(&founder, "backup usb --keep-last 1").failure(11, "incomplete");
    assert!(output.contains("the newest writes of db"), "{output}");
    user_files.try_json(&founder, "export db db.tar").failure(11, "incomplete");
    assert_eq!(user_files.backups(&founder, "usb")[0]["backup"], good);
    let message = finish(user_files.command(&founder, "restore --from usb --to plain"), "");
    assert!(message.code == Some(0) && message.err.contains(good.as_str().unwrap()), "{message:?}");
}

#[test]
fn retention_and_restore_leave_other_services_and_meshes_alone() {
    let (user_files, own, other) =
        (UserFiles::new(), Board::founder(HEDGEROW), Board::founder(HEDGEROW));
    for (board, name) in [(&own, "photos"), (&own, "cache"), (&other, "photos")] {
        user_files.run(board, name, "");
        for _ in 0..2 {
            user_files.try_json(board, &format!("backup usb {name}")).json();
        }
    }
    let before = user_files.backups(&own, "usb");
    let ids = |range: std::ops::Range<usize>| {
        Value::from_iter(before[range].iter().map(|it| it["backup"].clone()))
    };
    let ask = |args| user_files.try_json(&own, args).json();
    assert_eq!(
        ask("restore --from usb photos --yes")["services"][0]["backup"],
        before[1]["backup"]
    );
    assert_eq!(ask("backup usb cache --keep-last 1")["pruned"]["removed"], ids(2..4));
    assert_eq!(ask("backup prune usb --keep-last 1")["removed"], ids(0..1));
}

#[test]
fn nothing_starts_on_the_data_that_a_restore_replaces() {
    let (user_files, founder) = (UserFiles::new(), Board::founder(HEDGEROW));
    let (guest, starts) = (Board::joined(&founder, "guest"), user_files.path("starts"));
    let ask = |args: &str| user_files.try_json(&founder, args).json();
    let next_starts = || {
        until("it has started", || fs::read(&starts).is_ok_and(|it| !it.is_empty()));
        let text = fs::read_to_string(&starts).unwrap();
        fs::remove_file(&starts).unwrap();
        text
    };
    let run = |version: &str| {
        let script = format!(
            "was=$(cat state/data); echo {version} > state/data; echo {version} on $was >> {starts:?}; exec sleep 1000"
        );
        let text =
            format!("name = \"db\"\nstate = \"state\"\ncommand = [\"sh\", \"-c\", {script:?}]");
        fs::write(user_files.path("db.toml"), text).unwrap();
        ask("run db.toml");
        next_starts();
    };
    run("old");
    ask("backup usb");
    for version in ["running", "stopped"] {
        run(version);
        if version == "stopped" {
            ask("stop db");
        }
        ask("restore --from usb --yes");
        assert_eq!(next_starts(), "old on old\n");
        let mut aside =
            [&founder, &guest].into_iter().flat_map(|it| files_below(&it.home.join("set-aside")));
        assert!(aside.any(|it| fs::read_to_string(it).is_ok_and(|it| it.trim() == version)));
    }
    ask("checkpoint db");
    let states = founder.states("db")["states"].take();
    let kept = states.as_array().unwrap().iter().find(|it| it["pinned"] == true).unwrap();
    run("new");
    ask("stop db");
    ask(&format!("restore db --at {}", kept["state"].as_str().unwrap()));
    assert_eq!(next_starts(), "new on old\n");
}
