//! The initial files of a volume, and what a container sees of the board's disks.

use std::fs;
use std::os::unix::fs::chown;

use hedgerow_testkit::until;

use super::shells::Shells;

#[test]
fn only_a_new_named_volume_is_filled_from_the_image() {
    let Some(shells) = Shells::new(3, "") else { return };
    chown(shells.folder("fill/empty"), Some(1000), Some(1001)).unwrap();
    // The image has a page in `/www`, and a file in `/etc`.
    let all = [
        ("one", "'./empty:/www', 'short:/etc:nocopy', 'named:/not-in-the-image'", ""),
        ("two", "'named:/www', './missing:/etc'", ""),
        ("three", "{type: volume, source: long, target: /www, volume: {nocopy: true}}", ""),
    ];
    shells.try_run("fill", &all, &[]).json();
    assert_eq!(shells.inside("two", "ls /www; busybox rm /www/*"), "index.html\n");
    let nothing_is_filled = || {
        let files = "busybox find /www /etc -name index.html -o -name passwd";
        assert_eq!(
            shells.inside("one", &format!("{files}; busybox stat -c %u:%g /www")),
            "1000:1001\n"
        );
        assert_eq!(shells.inside("two", files), "");
        assert_eq!(shells.inside("three", "ls /www"), "");
    };
    nothing_is_filled();
    shells.fail_over("fill");
    nothing_is_filled();

    // As if an earlier release had run the file without `nocopy`. Adding the option must not restart the container.
    shells.try_run("same", &[("same", "'plain:/www'", "")], &[]).json();
    shells.inside("same", "word=kept");
    shells.try_run("same", &[("same", "'plain:/www:nocopy'", "")], &[]).json();
    assert_eq!(shells.inside("same", "echo $word; ls /www"), "kept\nindex.html\n");
}

#[test]
fn a_disk_of_the_board_is_waited_for_and_later_mounts_pass_as_the_file_says() {
    let Some(shells) = Shells::new(1, "mount --make-rshared /") else { return };
    for name in ["usb", "media/in", "media/out"] {
        shells.folder(&format!("board/{name}"));
    }
    let plug = "mount -t tmpfs usb board/usb; mkdir board/usb/films; touch board/usb/films/one";
    shells.on_board(plug);
    shells.folder("disks/pool/remote");
    let long =
        "{type: bind, source: HERE/board/media, target: /media, bind: {propagation: rslave}}";
    let all = [
        ("private", "'HERE/board/usb/films:/films', 'HERE/board/media:/media'", ""),
        (
            "slave",
            &format!("{long}, './pool:/pool:rslave'"),
            "cap_add: [SYS_ADMIN], security_opt: ['apparmor:unconfined']",
        ),
        (
            "shared",
            "'HERE/board/media:/media:rshared', './pool:/pool:rshared'",
            "cap_add: [SYS_ADMIN], security_opt: ['apparmor:unconfined']",
        ),
    ];
    shells.try_run("disks", &all, &[]).json();
    shells.inside("shared", "true");

    shells.on_board("mount -t tmpfs stick board/media/in; touch board/media/in/from-board");
    let seen = |folder| {
        ["private", "slave", "shared"].map(|it| shells.inside(it, &format!("ls {folder}")))
    };
    assert_eq!(seen("/media/in"), ["", "from-board\n", "from-board\n"]);
    let mount =
        |at: &str, file: &str| format!("busybox mount -t tmpfs own {at} && touch {at}/{file}");
    assert_eq!(shells.inside("slave", &(mount("/media/out", "from-slave") + "; again")), "");
    assert_eq!(shells.on_board("ls board/media/out"), "");
    let both = [mount("/media/out", "from-shared"), mount("/pool/remote", "file")].join("; ");
    assert_eq!(shells.inside("shared", &(both + "; again")), "");
    assert_eq!(seen("/media/out"), ["", "from-shared\n", "from-shared\n"]);
    assert_eq!(shells.inside("slave", "ls /pool/remote"), "file\n");
    let kept = shells.on_board("ls board/media/in/* board/media/out/*");
    assert_eq!(kept, "board/media/in/from-board\nboard/media/out/from-shared\n");

    let starts_without_disk = || {
        shells.on_board("umount board/usb; mkdir -p board/usb/films");
        shells.kill_shim("disks");
        shells.until_why("disks", "board/usb/films: no disk is mounted at");
    };
    starts_without_disk();
    shells.on_board(plug);
    assert_eq!(shells.inside("private", "ls /films"), "one\n");
    starts_without_disk();
    let why = shells.service("disks")["why"].as_str().unwrap().to_owned();
    let note = shells.folder_of("disks").join(".hedgerow-mounts");
    assert!(why.contains(&format!("remove {}", note.display())), "{why}");
    fs::remove_file(note).unwrap();
    assert_eq!(shells.inside("private", "ls /films"), "");
}

/// The steps are those that `prune --dry-run` prints.
#[test]
fn the_files_that_a_restore_has_replaced_come_back_without_those_of_the_snapshot() {
    let Some(shells) = Shells::new(1, "") else { return };
    let board = &shells.boards[0];
    shells.try_run("notes", &[("one", "'named:/data'", "")], &[]).json();
    shells.inside("one", "echo old > /data/old; busybox chown 70 /data");
    board.json(&["checkpoint", "notes"]);
    until("it has a snapshot", || board.states("notes")["states"][0].is_object());
    let snapshot = board.states("notes")["states"][0]["state"].as_str().unwrap().to_owned();
    shells.inside("one", "mv /data/old /data/new; busybox chown 71 /data/new");
    board.json(&["restore", "notes", "--at", &snapshot, "--yes"]);
    assert_eq!(shells.inside("one", "ls /data"), "old\n");

    assert!(board.text(&["prune", "--dry-run"]).prose().contains("volume reset --empty"));
    let listed = board.json(&["prune", "--dry-run"]);
    let entry = listed["items"].as_array().unwrap().iter().find(|it| it["reason"] == "restored");
    let path = entry.unwrap()["path"].as_str().unwrap();
    shells.stop("notes");
    board.json(&["volume", "reset", "--empty", "notes", "named"]);
    let cp = format!("{} --home {} cp", board.program.display(), board.home.display());
    shells.on_board(&format!("tar -cC {path}/named . | {cp} -a - notes:/data"));
    board.json(&["start", "notes"]);
    let found = shells.inside("one", "busybox stat -c '%n %u' /data /data/*");
    assert_eq!(found, "/data 70\n/data/new 71\n");
}
