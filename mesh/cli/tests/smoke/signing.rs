//! The keys and signatures of a repository. No board runs.

use std::fs;
use std::path::PathBuf;

use hedgerow_testkit::{Outcome, TempDir, finish, temp_dir};
use hedgerow_tuf::{Files, Trusted};
use serde_json::{Value, json};

use crate::harness::program::{assert_fits_screen, hedgerow, mode};

/// A folder with the repository `updates`, and the key folder of each person.
struct Workspace(TempDir);

impl Workspace {
    fn new() -> Self {
        let workspace = Self(temp_dir());
        fs::write(workspace.path("app"), "content").unwrap();
        workspace
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn text(&self, args: &str) -> Outcome {
        let mut command = hedgerow();
        command.current_dir(self.0.path()).args(["--home", "home", "update"]).args(args.split(' '));
        finish(command, "")
    }

    fn try_json(&self, args: &str) -> Outcome {
        self.text(&format!("{args} -o json"))
    }

    /// The roles that wait for signatures after this command.
    fn waiting(&self, args: &str) -> Vec<Value> {
        self.try_json(args).json()["waiting"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| it["role"].clone())
            .collect()
    }

    fn files(&self, folder: &str) -> Files {
        let entries = fs::read_dir(self.path(folder)).unwrap().flatten();
        entries
            .map(|it| (it.file_name().into_string().unwrap(), fs::read(it.path()).unwrap()))
            .collect()
    }

    /// The version of the root, and the number of targets, that a new board would trust.
    fn trusted(&self) -> (u64, usize) {
        let files = self.files("updates/metadata");
        let mut board = Trusted::new(&files["1.root.json"]).unwrap();
        board.absorb(&files).unwrap();
        (board.versions().root, board.targets().len())
    }
}

#[test]
fn one_person_is_ready_after_one_command_and_releases_without_the_offline_keys() {
    let workspace = Workspace::new();
    workspace.try_json("sign").failure(4, "no-repository");
    assert!(workspace.waiting("init").is_empty());
    workspace.try_json("init").failure(1, "repository-exists");
    for role in ["root", "targets", "snapshot", "timestamp", "all"] {
        assert!(workspace.waiting(&format!("rotate {role}")).is_empty());
    }
    assert!(workspace.waiting("channel site=barn --signers 2/3").is_empty());
    assert_fits_screen(&workspace.text("keys").out);
    for name in workspace.files("updates-keys").keys().filter(|name| name.ends_with(".key")) {
        let path = workspace.path("updates-keys").join(name);
        assert_eq!(mode(&path), 0o600);
        if name.starts_with("root-") || name.starts_with("targets-") {
            fs::remove_file(path).unwrap();
        }
    }
    assert!(workspace.waiting("add app --to app --channel site=barn").is_empty());
    assert_eq!(workspace.waiting("rotate timestamp"), ["root"]);
    workspace.try_json("discard").json();
    assert!(workspace.waiting("sign --valid 7d").is_empty());
    assert_eq!(workspace.trusted(), (5, 1));
    workspace.try_json("sign --keys nowhere").failure(1, "signing-key");
}

#[test]
fn two_of_three_root_keys_replace_the_third_and_never_share_a_folder() {
    let workspace = Workspace::new();
    let keys = ["a", "b", "c", "d"]
        .map(|name| workspace.try_json(&format!("keygen {name} --keys {name}")).json());
    let [a, b, c, d] = keys.each_ref().map(|key| key["public"].as_str().unwrap());
    let init = format!("init --signers root:2/3 --key root:{a} --key root:{b} --key root:{c}");
    assert_eq!(workspace.waiting(&init), ["root"]);
    assert_eq!(workspace.waiting("sign --keys a"), ["root"]);
    assert_eq!(workspace.waiting("sign --keys a"), ["root"]);
    assert_eq!(workspace.waiting("sign --keys c"), ["snapshot"]);
    assert!(workspace.waiting("sign").is_empty());

    let [lost, new] = [2, 3].map(|at| keys[at]["id"].as_str().unwrap());
    workspace.waiting(&format!("rotate root --only {} --key {d}", &lost[..12]));
    let changes = workspace.text("sign --dry-run --keys a").out;
    assert!(changes.contains(new) && !changes.contains(lost), "{changes}");
    workspace.waiting("sign --keys a");
    assert_eq!(workspace.waiting("sign --keys d"), ["root"]);
    assert_eq!(workspace.waiting("sign --keys b"), ["timestamp"]);
    assert_eq!(workspace.trusted(), (1, 0));
    assert!(workspace.waiting("sign").is_empty());
    assert_eq!(workspace.trusted(), (2, 0));
}

#[test]
fn an_encrypted_key_needs_its_passphrase_and_its_successor_is_encrypted_too() {
    let workspace = Workspace::new();
    // Only the first of two byte order marks is stripped. So this key has a mark in its passphrase, as keys from
    // release 0.3.0 can have.
    fs::write(workspace.path("right"), "\u{feff}\u{feff}grüne Hecke\n").unwrap();
    workspace.waiting("init");
    workspace.waiting("rotate all --passphrase-file right");
    fs::write(workspace.path("right"), "\u{feff}grüne Hecke\n").unwrap();
    for args in ["add app --to app", "rotate all"] {
        assert!(workspace.try_json(args).failure(1, "signing-key").contains("--passphrase-file"));
    }
    let wrong = workspace.try_json("add app --to app --passphrase-file app");
    assert!(wrong.failure(1, "signing-key").contains("is wrong"));
    for (text, message) in
        [("\ngrüne Hecke", "first line of bad is empty"), ("grüne Hecke ", "a space")]
    {
        fs::write(workspace.path("bad"), text).unwrap();
        let wrong = workspace.try_json("add app --to app --passphrase-file bad");
        assert!(wrong.failure(1, "signing-key").contains(message), "{wrong:?}");
    }
    assert!(workspace.waiting("sign").is_empty(), "the timestamp needs only its own key");
    assert!(workspace.waiting("add app --to app --passphrase-file right").is_empty());
    assert_eq!(workspace.trusted(), (1, 1));
}

#[test]
fn a_stranger_who_can_write_to_the_repository_gets_no_signature_unseen() {
    let workspace = Workspace::new();
    workspace.waiting("init");
    workspace.waiting("add app --to evil --keys stranger");
    assert_eq!(workspace.waiting("add app --to app"), ["all"]);
    assert!(workspace.text("sign --dry-run").out.contains("all/evil/1"));
    fs::write(workspace.path("updates/drafts/all.json"), "{").unwrap();
    workspace.try_json("sign").failure(1, "bad-draft");
    workspace.try_json("discard").json();

    fs::write(workspace.path("updates/metadata/1.all.json"), "{}").unwrap();
    workspace.try_json("sign").failure(1, "bad-repository");
    fs::remove_dir_all(workspace.path("updates")).unwrap();
    workspace.waiting("init --keys stranger");
    workspace.try_json("sign").failure(1, "other-repository");
}

#[test]
fn the_next_command_completes_a_change_that_was_written_by_half() {
    let workspace = Workspace::new();
    workspace.waiting("init");
    let obstacle = workspace.path("updates/metadata/.part");
    fs::create_dir(&obstacle).unwrap();
    workspace.try_json("rotate timestamp").failure(1, "update-file");
    fs::remove_dir(obstacle).unwrap();
    assert_eq!(workspace.try_json("keys").json()[0]["version"], json!(2));
    assert_eq!(workspace.trusted(), (2, 0));
}

#[test]
fn wrong_options_create_no_repository() {
    let workspace = Workspace::new();
    for options in [
        "--signers root:0/1",
        "--signers root:3/2",
        "--signers boot:1/1",
        "--channel ../x",
        "--channel root",
    ] {
        assert_eq!(workspace.try_json(&format!("init {options}")).code, Some(2), "{options}");
    }
    workspace.try_json("init --key root:app").failure(1, "signing-key");
    assert!(workspace.waiting("init").is_empty());
    workspace.try_json("rotate beta").failure(4, "no-role");
    workspace.try_json("rotate root --only x").failure(4, "no-key");
}

#[test]
fn discard_removes_the_content_of_drafts_only() {
    let workspace = Workspace::new();
    workspace.waiting("init");
    workspace.waiting("add app --to app");
    let published = workspace.files("updates/targets/all/app");
    assert_eq!(workspace.waiting("add app --to app --keys stranger"), ["all"]);
    assert_ne!(workspace.files("updates/targets/all/app"), published);
    workspace.try_json("discard").json();
    assert_eq!(workspace.files("updates/targets/all/app"), published);
}
