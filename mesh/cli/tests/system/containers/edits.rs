//! Edits of a mounted folder whose volume has data.

use std::ffi::OsStr;
use std::fs;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::PathBuf;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use hedgerow_testkit::{until, write_file};

use super::shells::Shells;

const APP: [(&str, &str, &str); 1] = [("app", "'./config:/config'", "")];

/// A service whose folder has a database.
struct Home {
    shells: Shells,
    config: PathBuf,
}

impl Home {
    /// Each of `names` begins with the text `first `.
    fn new(boards: usize, names: &[&str]) -> Option<Self> {
        let shells = Shells::new(boards, "")?;
        let home = Self { config: shells.folder("home/config"), shells };
        home.edit("db", "\0first ");
        names.iter().for_each(|name| home.edit(name, "first "));
        home.run(&[]);
        Some(home)
    }

    /// The folder is empty at first, and the service has generated the file `app.yaml` with this content.
    fn generated(content: &str) -> Option<Self> {
        let shells = Shells::new(1, "")?;
        let home = Self { config: shells.folder("home/config"), shells };
        home.run(&[]);
        home.inside(&format!("printf '{content}' > app.yaml"));
        Some(home)
    }

    /// Copies a path of the container into the folder.
    fn fetch(&self, path: &str, name: &str) {
        let (source, copy) = (format!("home:{path}"), self.config.join(name));
        self.shells.boards[0].text(&["cp", &source, copy.to_str().unwrap()]).success();
    }

    /// Replaces the project by a copy at the same path, as a new clone does.
    fn clone_again(&self) {
        self.shells.on_board("cp -r home new; rm -r home; cp -r new home; rm -r new");
    }

    /// What `diff` says about the volumes.
    fn diff_of_volumes(&self) -> String {
        let file = self.shells.path("home/compose.yaml");
        let diff = self.shells.boards[0].json(&["diff", file.to_str().unwrap()]);
        diff["volumes"].as_str().unwrap().to_owned()
    }

    fn edit(&self, name: &str, text: &str) {
        write_file(&self.config.join(name), text);
    }

    /// Returns the notes and warnings.
    fn run(&self, options: &[&str]) -> String {
        self.shells.try_run("home", &APP, options).success().err
    }

    /// Returns the notes and warnings, in one line.
    fn roll_back(&self, arguments: &[&str]) -> String {
        let done =
            self.shells.boards[0].text(&[&["rollback", "home"], arguments].concat()).success();
        Vec::from_iter(done.err.split_whitespace()).join(" ")
    }

    fn inside(&self, line: &str) -> String {
        self.shells.inside("app", &format!("cd /config; {line}; cd /"))
    }

    fn diff(&self) -> (String, String) {
        let file = self.shells.path("home/compose.yaml");
        let diff = self.shells.boards[0].json(&["diff", file.to_str().unwrap()]);
        (diff["diff"].as_str().unwrap().to_owned(), diff["warnings"].to_string())
    }

    /// The content of a file in all that is set aside.
    fn set_aside(&self, name: &str) -> Vec<String> {
        let found = self.shells.boards[0].json(&["prune", "home", "--dry-run"]);
        let paths = found["items"].as_array().unwrap().iter().filter_map(|it| it["path"].as_str());
        paths.filter_map(|it| fs::read_to_string(format!("{it}/{name}")).ok()).collect()
    }
}

#[test]
fn edits_of_any_kind_arrive_and_what_the_service_has_changed_stays() {
    let names = ["main.yaml", "own.json", "gone.json", "old.py", "run.sh", "was-file", "was-dir/a"];
    let Some(home) = Home::new(3, &names) else { return };
    home.inside("printf 'live ' | busybox tee db > own.json; busybox rm gone.json");
    home.inside("busybox chown 70:70 main.yaml; busybox chmod 600 main.yaml");

    home.edit("main.yaml", "edited ");
    home.edit("part/deep/large.bin", &"\0x".repeat(3 << 20));
    fs::write(home.config.join(OsStr::from_bytes(b"caf\xe9")), "latin ").unwrap();
    symlink("main.yaml", home.config.join("link")).unwrap();
    fs::set_permissions(home.config.join("run.sh"), fs::Permissions::from_mode(0o755)).unwrap();
    ["old.py", "was-file"].iter().for_each(|it| fs::remove_file(home.config.join(it)).unwrap());
    fs::remove_dir_all(home.config.join("was-dir")).unwrap();
    ["was-file/b", "was-dir"].iter().for_each(|name| home.edit(name, "new "));
    let (diff, warnings) = home.diff();
    assert!(diff.contains("./config/main.yaml (here)\n-first \n+edited \n"), "{diff}");
    assert!(diff.contains("large.bin differs") && diff.contains("old.py (here)"), "{diff}");
    assert!(!diff.contains("seeds.") && !diff.contains("own.json") && warnings == "[]", "{diff}");

    let edits = home.shells.try_run("home", &APP, &["--dry-run"]).json()["edits"].to_string();
    assert!(edits.contains("config/main.yaml") && edits.contains("loses"), "{edits}");
    home.run(&[]);
    let has_edits = || {
        let read = home.inside("cat link caf* was-file/b was-dir db own.json; ls old.py gone.json");
        assert!(read.starts_with("edited latin new new live live "), "{read}");
        assert_eq!(read.matches("No such file").count(), 2, "{read}");
        let rights = home.inside("busybox stat -c '%u %a %s' main.yaml run.sh part/deep/large.bin");
        assert_eq!(rights, "70 600 7\n0 755 6\n0 644 6291456\n");
    };
    has_edits();
    assert_eq!(home.set_aside("old.py"), ["first "]);
    let (diff, warnings) = home.diff();
    assert!(!diff.contains("config") && warnings == "[]", "{diff}{warnings}");

    home.inside("word=kept");
    home.run(&[]);
    assert_eq!(home.inside("echo $word"), "kept\n", "the same folder restarts nothing");
    home.shells.kill_active("home");
    has_edits();
}

#[test]
fn a_file_that_both_have_changed_is_named_and_nothing_changes() {
    let Some(home) = Home::new(1, &["main.yaml", "own.json", "kept.conf"]) else { return };
    home.inside("printf 'live ' | busybox tee db > own.json");
    ["main.yaml", "own.json"].iter().for_each(|name| home.edit(name, "edited "));
    let refusal = home.shells.try_run("home", &APP, &[]);
    assert!(refusal.code != Some(0) && refusal.err.contains("config/own.json"), "{refusal:?}");
    assert_eq!(home.inside("cat main.yaml own.json"), "first live ");
    let (diff, warnings) = home.diff();
    assert!(diff.contains("main.yaml") && warnings.contains("config/own.json"), "{diff}{warnings}");

    assert!(refusal.err.contains("move yours out of the folder"), "{refusal:?}");
    fs::remove_file(home.config.join("own.json")).unwrap();
    let preview = home.shells.try_run("home", &APP, &["--dry-run"]).json();
    assert!(!preview["edits"].to_string().contains("own.json"), "{preview}");
    home.edit("own.json", "edited ");
    home.run(&["--set-aside"]);
    assert_eq!(home.inside("cat main.yaml own.json db"), "edited edited live ");
    assert_eq!(home.set_aside("own.json"), ["live "]);

    // The user moves the old database away. The files that the service has not changed may belong to it.
    ["db", "kept.conf"].iter().for_each(|it| fs::remove_file(home.config.join(it)).unwrap());
    home.edit("main.yaml", "again ");
    assert!(home.run(&[]).contains("stay in the volume"));
    assert_eq!(home.inside("cat main.yaml kept.conf db"), "again first live ");
    assert!(!home.run(&[]).contains("stay in the volume"));
}

#[test]
fn edits_below_a_folder_that_the_service_has_replaced_need_set_aside_and_then_arrive() {
    let Some(home) = Home::new(1, &["linked/a", "plain/a"]) else { return };
    home.inside(
        "mv linked moved; busybox ln -s moved linked; busybox rm -r plain; printf live > plain",
    );
    ["linked/a", "plain/new/b"].iter().for_each(|name| home.edit(name, "edited "));
    let refusal = home.shells.try_run("home", &APP, &[]);
    let is_named =
        ["config/linked/a", "config/plain/new"].iter().all(|it| refusal.err.contains(it));
    assert!(refusal.code != Some(0) && is_named, "{refusal:?}");

    home.run(&["--set-aside"]);
    assert_eq!(home.inside("cat linked/a plain/new/b moved/a"), "edited edited first ");
    assert_eq!(home.set_aside("plain"), ["live"]);
    assert!(home.roll_back(&[]).contains("keeps the later edits of linked/a"));
    assert_eq!(home.inside("cat linked/a"), "edited ");
}

#[test]
fn a_folder_with_only_small_texts_follows_the_same_rule() {
    let Some(shells) = Shells::new(1, "") else { return };
    let home = Home { config: shells.folder("home/config"), shells };
    ["main.yaml", "old.yaml", "own.json"].iter().for_each(|name| home.edit(name, "first "));
    home.run(&[]);
    home.inside("printf 'live ' > own.json");
    home.edit("main.yaml", "edited ");
    fs::remove_file(home.config.join("old.yaml")).unwrap();
    let edits = home.shells.try_run("home", &APP, &["--dry-run"]).json()["edits"].to_string();
    assert!(edits.contains("main.yaml, and loses") && edits.contains("old.yaml"), "{edits}");
    home.run(&[]);
    assert_eq!(home.inside("cat *"), "edited live ");

    home.edit("own.json", "edited ");
    assert!(home.diff().1.contains("config/own.json"));

    let with_volume = [("app", "'./config:/config', 'named:/data'", "")];
    home.shells.try_run("home", &with_volume, &["--set-aside"]).json();
    let copy = home.shells.path("copy");
    let shown = home.shells.boards[0].text(&["show", "home", "--to", copy.to_str().unwrap()]);
    assert!(shown.out.contains("not included: named."), "{shown:?}");
}

#[test]
fn a_rollback_undoes_edits_and_a_second_one_brings_them_back() {
    let Some(home) = Home::new(1, &["main.yaml", "own.json"]) else { return };
    ["main.yaml", "own.json", "conf.d/added"].iter().for_each(|name| home.edit(name, "edited "));
    fs::set_permissions(home.config.join("db"), fs::Permissions::from_mode(0o755)).unwrap();
    home.run(&[]);
    home.inside("printf 'live ' > own.json");
    let board = &home.shells.boards[0];
    board.json(&["rollback", "home"]);
    assert_eq!(home.inside("cat main.yaml own.json; ls"), "first live db\nmain.yaml\nown.json\n");
    assert_eq!(home.inside("busybox stat -c %a db"), "644\n");
    assert!(home.diff().0.contains("main.yaml"));
    board.json(&["rollback", "home"]);
    assert_eq!(home.inside("cat main.yaml conf.d/added own.json"), "edited edited edited ");
    assert_eq!(home.set_aside("own.json"), ["live "]);
}

#[test]
fn what_a_rollback_cannot_bring_arrives_with_the_next_run() {
    let Some(home) = Home::new(1, &["a", "b"]) else { return };
    let large = "x".repeat(5 << 20);
    for (name, text) in [("large", &*large), ("a", "edited "), ("b", "edited ")] {
        home.edit(name, text);
        home.run(&[]);
    }
    // The last revision has only the edit of `b`.
    let warnings = ["2", "4"].map(|number| home.roll_back(&[number]));
    assert_eq!(warnings.map(|it| it.contains("may lack those before it")), [false, true]);
    assert!(home.diff().0.contains("config/a differs"));
    home.edit("large", "bad ");
    home.run(&[]);
    assert_eq!(home.inside("cat a b large"), "edited edited bad ");

    // No undo keeps a file of this size.
    assert!(home.roll_back(&[]).contains("keeps the later edits of large,"));
    assert_eq!(home.set_aside("large"), [&*large]);
    home.edit("large", &large);
    home.run(&[]);
    assert_eq!(home.inside("busybox stat -c %s large"), format!("{}\n", large.len()));
}

#[test]
fn a_large_import_keeps_its_edits_and_its_data_when_it_comes_back() {
    let names = Vec::from_iter((0..15_000).map(|it| format!("many/{it}")));
    let names = Vec::from_iter(names.iter().map(String::as_str).chain(["main.yaml"]));
    let Some(home) = Home::new(1, &names) else { return };
    let board = &home.shells.boards[0];
    home.inside("printf 'live ' > db");
    ["main.yaml", "many/14999"].iter().for_each(|name| home.edit(name, "edited "));
    home.run(&[]);
    home.shells.try_run("home", &[("app", "'plain:/config'", "")], &["--set-aside"]).json();
    board.json(&["rollback", "home"]);
    home.run(&[]);
    assert_eq!(home.inside("cat main.yaml many/14999 db"), "edited edited live ");

    board.json(&["rm", "home"]);
    home.run(&["--resume"]);
    assert_eq!(home.inside("cat main.yaml many/14999 db"), "edited edited live ");
    assert!(home.set_aside("main.yaml").is_empty(), "the edits were undone meanwhile");
}

#[test]
fn shown_files_are_the_present_ones_and_are_no_edits() {
    let Some(home) = Home::new(1, &["main.yaml", "own.json"]) else { return };
    home.inside("printf 'second ' | busybox tee db made > own.json; busybox dd if=/dev/zero of=large bs=1M count=70");
    let (board, copy) = (&home.shells.boards[0], home.shells.path("copy/home"));
    board.json(&["show", "home", "--to", copy.parent().unwrap().to_str().unwrap()]);
    assert_eq!(fs::read_to_string(copy.join("config/db")).unwrap(), "second ");
    assert_eq!(fs::metadata(copy.join("config/large")).unwrap().len(), 70 << 20);

    let archive = home.shells.path("home.tar");
    board.json(&["export", "home", archive.to_str().unwrap()]);
    assert_eq!(home.shells.on_board("busybox tar -xOf home.tar config/db"), "second ");

    home.inside("printf 'third ' > db");
    fs::write(copy.join("config/main.yaml"), "edited ").unwrap();
    board.json(&["run", copy.join("compose.yaml").to_str().unwrap()]);
    assert_eq!(home.inside("cat main.yaml db"), "edited third ");

    // The import has had this text, and has not had this file.
    fs::write(copy.join("config/own.json"), "first ").unwrap();
    fs::remove_file(copy.join("config/made")).unwrap();
    board.json(&["run", copy.join("compose.yaml").to_str().unwrap()]);
    assert_eq!(home.inside("cat own.json; ls"), "first db\nlarge\nmain.yaml\nown.json\n");
}

#[test]
fn edits_reach_the_data_of_a_removed_service() {
    let Some(home) = Home::new(1, &["main.yaml"]) else { return };
    home.inside("printf 'live ' > db");
    home.shells.boards[0].json(&["rm", "home"]);
    home.edit("main.yaml", "edited ");
    home.run(&["--resume"]);
    assert_eq!(home.inside("cat main.yaml db"), "edited live ");
}

#[test]
fn a_start_waits_for_a_copy_into_the_stopped_service() {
    let Some(home) = Home::new(3, &["a", "b"]) else { return };
    let board = &home.shells.boards[0];
    home.shells.until("home", "it is protected", |it| it["ready"] == true);
    home.shells.stop("home");
    ["a", "b"].iter().for_each(|name| home.edit(name, "copied "));
    home.edit("filler", &"x".repeat(1 << 20));
    home.shells.on_board("tar -cf all.tar -C home/config a filler b");
    let archive = fs::read(home.shells.path("all.tar")).unwrap();
    let (first, rest) = archive.split_at(1 << 19);
    let mut copy =
        board.command(&["cp", "-", "home:/config"]).stdin(Stdio::piped()).spawn().unwrap();
    let mut input = copy.stdin.take().unwrap();
    input.write_all(first).unwrap();
    let copied = home.shells.folder_of("home").join("volumes/config/a");
    until("the first file is copied", || fs::read(&copied).is_ok_and(|it| it == b"copied "));

    let mut start = board.command(&["start", "home"]).spawn().unwrap();
    thread::scope(|scope| {
        let first_read = scope.spawn(|| home.inside("cat a b"));
        home.shells.until("home", "the start is ordered", |it| it["state"] != "stopped");
        // Time for a wrong start. A correct program passes with any pause.
        thread::sleep(Duration::from_secs(4));
        input.write_all(rest).unwrap();
        drop(input);
        assert_eq!(first_read.join().unwrap(), "copied copied ");
    });
    assert!(copy.wait().unwrap().success() && start.wait().unwrap().success());
    home.shells.kill_active("home");
    assert_eq!(home.inside("cat a b"), "copied copied ");
}

#[test]
fn files_that_another_checkout_lacks_stay_until_their_removal_is_confirmed() {
    let Some(home) = Home::new(1, &["main.yaml", "uploads/photo"]) else { return };
    home.clone_again();
    fs::remove_dir_all(home.config.join("uploads")).unwrap();

    for text in ["second ", "third "] {
        home.edit("main.yaml", text);
        assert!(home.run(&[]).contains("uploads/photo"));
        assert_eq!(home.inside("cat main.yaml uploads/photo"), format!("{text}first "));
    }

    home.run(&["--set-aside"]);
    assert_eq!(home.inside("ls"), "db\nmain.yaml\n");

    // This checkout has had all files now.
    fs::remove_file(home.config.join("main.yaml")).unwrap();
    home.run(&[]);
    assert_eq!(home.inside("ls"), "db\n");
}

#[test]
fn a_generated_file_is_fetched_and_edited_whatever_its_size() {
    let Some(home) = Home::generated("port: 1\\n") else { return };
    home.inside("busybox seq 6000 > long.txt; printf one > read.txt");
    for name in ["app.yaml", "long.txt"] {
        home.fetch(&format!("/config/{name}"), "");
        let text = fs::read_to_string(home.config.join(name)).unwrap();
        home.edit(name, &format!("{text}edited\n"));
        home.run(&[]);
        assert_eq!(home.inside(&format!("busybox tail -n 1 {name}")), "edited\n");
    }

    // A copy that is only read, and then removed, changes nothing.
    home.fetch("/config/read.txt", "read.txt");
    home.inside("printf two > read.txt; word=kept");
    home.run(&[]);
    fs::remove_file(home.config.join("read.txt")).unwrap();
    home.inside("printf one > read.txt");
    home.run(&[]);
    assert_eq!(home.inside("cat read.txt; echo $word"), "onekept\n");

    // The volume has never had a file from another place.
    home.inside("printf other > /elsewhere");
    home.fetch("/elsewhere", "elsewhere");
    home.run(&[]);
    assert_eq!(home.inside("cat elsewhere"), "other");
}

#[test]
fn diff_shows_the_lines_that_were_changed_in_a_volume() {
    let Some(home) = Home::generated("port: 1\\n") else { return };
    home.edit("site.conf", "colour red\n");
    home.edit("same.conf", "first\n");
    assert_eq!(home.diff_of_volumes(), "./config/app.yaml is only in the volume\n");

    home.run(&[]);
    home.inside("echo 'colour blue' > site.conf; busybox rm app.yaml");
    home.edit("same.conf", "edited here\n");
    let lines = "--- ./config/site.conf (here)\n+++ ./config/site.conf (volume)\n-colour red\n+colour blue\n";
    assert_eq!(home.diff_of_volumes(), lines);
    assert!(home.diff().0.contains("-first\n+edited here\n"));
    home.shells.stop("home");
    assert_eq!(home.diff_of_volumes(), lines);
}

#[test]
fn a_chown_and_a_chmod_arrive_but_not_the_owners_of_another_checkout() {
    let Some(home) = Home::new(1, &["logs/a", "own.json"]) else { return };
    let rights = || home.inside("busybox stat -c %u:%a . logs db own.json").replace('\n', " ");
    home.inside("busybox chown 70 own.json");
    chown(&home.config, Some(472), None).unwrap();
    chown(home.config.join("db"), Some(472), None).unwrap();
    fs::set_permissions(home.config.join("logs"), fs::Permissions::from_mode(0o777)).unwrap();
    let (diff, _) = home.diff();
    assert!(diff.contains("db gets the owner 472:0") && diff.contains("mode 777"), "{diff}");

    home.run(&[]);
    assert_eq!(rights(), "472:755 0:777 472:644 70:644 ");
    home.roll_back(&[]);
    assert_eq!(rights(), "0:755 0:755 0:644 70:644 ");
    home.run(&[]);
    assert_eq!(rights(), "472:755 0:777 472:644 70:644 ");

    // Another user with another umask has a clone, and changes one owner on purpose.
    home.clone_again();
    home.shells.on_board("chown -R 1001 home; chmod -R g+w home; chown 33 home/config/logs");
    for text in ["second ", "third "] {
        home.edit("own.json", text);
        home.run(&[]);
        assert_eq!(rights(), "472:755 33:777 472:644 70:644 ");
    }
}

#[test]
fn a_removed_or_emptied_folder_is_named_because_its_volume_stays() {
    let Some(home) = Home::new(1, &[]) else { return };
    let is_named = |how: &str| {
        let said = Vec::from_iter(home.run(&[]).split_whitespace()).join(" ");
        said.contains(&format!("config is {how}, but the volume config keeps its data"))
    };
    fs::remove_file(home.config.join("db")).unwrap();
    assert!(is_named("empty") && !is_named("empty"));
    fs::remove_dir(&home.config).unwrap();
    assert!(is_named("missing") && !is_named("missing"));

    // After a stop, the user may have tried to remove the folder.
    home.shells.stop("home");
    let file = home.shells.path("home/compose.yaml");
    let talk = home.shells.path("talk");
    let ran = home.shells.boards[0].text(&[
        "run",
        file.to_str().unwrap(),
        "--local",
        talk.to_str().unwrap(),
    ]);
    assert!(ran.err.contains("missing"), "{ran:?}");
    assert_eq!(home.inside("ls"), "db\n");
}

#[test]
fn each_edit_of_read_only_settings_arrives_and_sets_the_old_ones_aside() {
    let Some(shells) = Shells::new(1, "") else { return };
    let home = Home { config: shells.folder("home/config"), shells };
    for text in ["first\n", "second\n"] {
        home.edit("site.conf", text);
        home.shells.try_run("home", &[("app", "'./config:/config:ro'", "")], &[]).json();
        assert_eq!(home.inside("cat site.conf"), text);
    }
    assert_eq!(home.set_aside("site.conf").len(), 1);
    home.roll_back(&[]);
    assert_eq!(home.inside("cat site.conf"), "first\n");
    assert!(home.diff().0.contains("-first\n+second\n"));
}

#[test]
fn each_shard_gets_the_edits_of_a_few_texts() {
    let Some(shells) = Shells::new(1, "") else { return };
    let home = Home { config: shells.folder("home/config"), shells };
    for text in ["first", "second"] {
        home.edit("site.conf", text);
        home.run(&["--shards", "2"]);
        until("the second shard has the text", || {
            home.shells.boards[0].text(&["exec", "home.1", "cat", "/config/site.conf"]).out == text
        });
    }
}

#[test]
fn a_new_clone_with_the_same_files_restarts_nothing_and_adds_no_revision() {
    let Some(shells) = Shells::new(1, "") else { return };
    let home = Home { config: shells.folder("home/config"), shells };
    let mounts = [("app", "./config:/config:ro, ./data:/data, ./app.conf:/app.conf:ro", "")];
    let deploy_clone = |day: u32| {
        home.clone_again();
        home.shells.on_board(&format!("find home -exec touch -d 2020-01-{day} {{}} +"));
        home.shells.try_run("home", &mounts, &[]).json();
        home.shells.boards[0].json(&["history", "home"]).as_array().unwrap().len()
    };
    // A listing knows a file of this size only by its time.
    let large = |letter: &str| letter.repeat(300_000);
    for name in ["large", "../data/large"] {
        home.edit(name, &large("a"));
    }
    home.edit("../app.conf", "first");

    deploy_clone(11);
    home.inside("word=kept");
    assert_eq!(deploy_clone(12), 1);
    assert_eq!(home.inside("echo $word"), "kept\n");
    let diff = home.diff().0 + &home.diff_of_volumes();
    assert!(!diff.contains("./"), "{diff}");
    assert!(home.set_aside("large").is_empty());

    home.edit("large", &large("b"));
    assert_eq!(deploy_clone(13), 2);
    assert_eq!(home.inside("busybox head -c 3 large"), "bbb");
    fs::set_permissions(home.config.join("large"), fs::Permissions::from_mode(0o600)).unwrap();
    assert_eq!(deploy_clone(14), 3);
    assert_eq!(home.inside("busybox stat -c %a large"), "600\n");
}

#[test]
fn diff_shows_the_edited_lines_of_a_read_only_caddyfile_but_not_its_token() {
    let Some(shells) = Shells::new(1, "") else { return };
    let home = Home { config: shells.folder("home/config"), shells };
    home.edit("../Caddyfile", "reverse_proxy shop:80\n");
    home.shells.try_run("home", &[("app", "./Caddyfile:/etc/Caddyfile:ro", "")], &[]).json();

    home.shells.stop("home");
    let in_volume = home.shells.folder_of("home").join("volumes/Caddyfile/Caddyfile");
    fs::write(in_volume, "reverse_proxy blog:80\nacme_dns duckdns aster\n").unwrap();
    let diff = home.diff_of_volumes();
    assert!(
        diff.ends_with("-reverse_proxy shop:80\n+reverse_proxy blog:80\n+<hidden>\n"),
        "{diff}"
    );
}
