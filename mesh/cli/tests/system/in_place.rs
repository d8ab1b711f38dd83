//! States in place: the state folder is the only copy of the data on a board.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use hedgerow::net::Home;
use hedgerow_testkit::{
    Board, SmallDisk, TIMEOUT, Unflushed, finish_within, temp_dir, until, until_within,
};
use hedgerow_volume::parts::Parts;

use crate::harness::program::HEDGEROW;
use crate::health::{file, service};
use crate::power_cuts::{OBSERVER, Setup};
use crate::update::{RELEASE_0_3_1, released};
use crate::write_log::Cluster;

#[test]
fn one_copy_is_repaired_taken_over_exported_and_restored() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (first, second) = protected(&cluster);
    until_in_place(&cluster.boards[second], "notes");
    write(&cluster, first, "dd if=/dev/urandom of=data bs=1M count=8 iflag=fullblock conv=fsync");
    write(&cluster, first, "echo old > word; sync word");
    let at = checkpoint(&cluster.boards[0]);
    let home = |board: usize| cluster.boards[board].home.clone();
    let (live, private) = (home(first).join(LIVE), home(second).join(PRIVATE));
    let old = content(&live);
    assert!(content(&private) == old);
    assert!(disk_kib(&home(first).join(VOLUME)) < 8 << 10, "the active has a second copy");

    flip_bit(&live.join("data"), 3_500_000);
    flip_bit(&private.join("data"), 5_500_000);
    let report = cluster.boards[0].json(&["scrub"]);
    assert!((0..2_usize).all(|it| report["copies"][it]["result"]["repaired"] == 1), "{report}");
    assert!(content(&live) == old && content(&private) == old);

    // Only the log has these changes, and only the guard has what they replace.
    write(&cluster, first, OVERWRITE);
    let new = content(&live);
    assert!(exported(&cluster.boards[0], &["--at", &at]) == old);
    // While it is open, no other file gets its inode.
    let held = File::open(private.join("data")).unwrap();
    let refused = cluster.boards[0].try_json(&["recover", "notes", "--from", &second.to_string()]);
    assert!(refused.failure(2, "not-forced").contains(&format!("of notes on {second} is of 2")));
    cluster.cut_power(first);
    assert!(exported(&cluster.boards[first], &["--at", &at]) == old);
    assert!(exported(&cluster.boards[first], &[]) == new);
    until_runs_on(&cluster, second);
    let live = live_folder(&cluster, second);
    assert!(content(&live) == new);
    assert_eq!(fs::metadata(live.join("data")).unwrap().ino(), held.metadata().unwrap().ino());

    cluster.up(first);
    until_both_have(&cluster, &new);
    assert!(exported(&cluster.boards[0], &[]) == new);
    cluster.boards[0].json(&["restore", "notes", "--at", &at]);
    until_both_have(&cluster, &old);
}

#[test]
fn damage_that_the_service_meets_is_repaired_first() {
    let Some(cluster) = with_notes(DEFAULT) else { return };
    let (active, _) = protected(&cluster);
    let live = live_folder(&cluster, active);
    write(&cluster, active, TWINS);
    let first = (checkpoint(&cluster.boards[0]), content(&live));
    // From the second case on, the extent is hot, as that of a database.
    for (damaged, change) in [
        (9000, "printf new | dd of=$F conv=notrunc"),
        (20_000, "printf new | dd of=$F bs=1 seek=17000 conv=notrunc"),
        (300_000, "dd if=$F of=$F bs=64k skip=4 seek=5 count=1 iflag=direct conv=notrunc"),
        (999_999, "echo more >> $F"),
        (700_000, "truncate -s 700001 $F"),
        (600_000, "fallocate --punch-hole -o 500000 -l 100000 $F"),
    ] {
        flip_bit(&live.join("data"), damaged);
        write(&cluster, active, &format!("for F in data twin; do {change}; sync $F; done"));
        assert!(has_equal_twins(&live), "{change}");
        checkpoint(&cluster.boards[0]);
        if damaged == 20_000 {
            // Later checkpoints replace the first one.
            assert!(exported(&cluster.boards[0], &["--at", &first.0]) == first.1);
        }
    }
    until_both_have(&cluster, &content(&live));
    let problems = || cluster.boards[active].status().unwrap()["problems"].to_string();
    until("status reports the repairs", || {
        problems().contains("pieces: 6, repaired: 6, states lost: 0")
    });
    assert!(!problems().contains("checksum"), "{}", problems());
}

#[test]
fn damage_is_an_error_while_the_other_board_is_down_and_does_not_move_with_the_service() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    let live = live_folder(&cluster, active);
    // A truncation of this size is prepared in slices.
    write(&cluster, active, "head -c 3M /dev/urandom | tee data > twin; sync data twin");
    checkpoint(&cluster.boards[0]);
    flip_bit(&live.join("data"), 9000);
    cluster.cut_power(standby);
    let read = "dd if=data of=/dev/null bs=16k count=1 iflag=direct";
    write(&cluster, active, &format!("{read} 2>&1 | grep 'output error'; {read} skip=1"));
    write(&cluster, active, &format!("! truncate -s 9001 data && ! {read}"));
    let problems = |it: &Cluster| it.boards[active].status().unwrap()["problems"].to_string();
    until("status says why", || problems(&cluster).contains("the only intact copy"));
    cluster.up(standby);
    write(&cluster, active, &format!("until {read}; do sleep 1; done"));
    until("the damage counts once", || {
        problems(&cluster).contains("pieces: 1, repaired: 1, states lost: 0).")
    });
    assert!(has_equal_twins(&live));

    // The last capture has no file server and no log.
    assert_eq!(protected(&cluster), (active, standby));
    flip_bit(&live.join("data"), 900_000);
    let overwrite = "for F in data twin; do printf new | dd of=$F conv=notrunc,fsync; done";
    write(&cluster, active, overwrite);
    let attribute = r#"python3 -c 'import os; os.setxattr("data", "user.a", b"b")'"#;
    for change in ["mv data moved; mv moved data", "ln data link; rm link", attribute] {
        write(&cluster, active, &format!("{change}; {overwrite}; {change}"));
    }
    cluster.boards[0].json(&["failover", "notes"]);
    until("the service has moved", || protected(&cluster).0 == standby);
    assert!(has_equal_twins(&live_folder(&cluster, standby)));
}

#[test]
fn a_takeover_survives_damage_in_a_chunk_that_its_log_changes() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    write(&cluster, active, TWINS);
    checkpoint(&cluster.boards[0]);
    flip_bit(&cluster.boards[standby].home.join(PRIVATE).join("data"), 9000);
    write(
        &cluster,
        active,
        "for F in data twin; do printf new | dd of=$F conv=notrunc,fsync; done",
    );
    let intact = fs::read(live_folder(&cluster, active).join("data")).unwrap();

    cluster.cut_power(active);
    until_runs_on(&cluster, standby);
    let read = |name| fs::read(live_folder(&cluster, standby).join(name)).unwrap();
    assert!(read("twin") == intact);
    assert_eq!(read("data").iter().zip(&intact).filter(|(byte, right)| byte != right).count(), 1);
    until("status names the file", || {
        cluster.boards[standby].status().unwrap()["problems"]
            .to_string()
            .contains("damage in ./data")
    });

    cluster.up(active);
    until("the former active has set the intact file aside", || {
        let found = cluster.boards[0].json(&["prune", "notes", "--dry-run"]);
        let mut paths =
            found["items"].as_array().unwrap().iter().filter_map(|item| item["path"].as_str());
        paths.any(|path| fs::read(format!("{path}/data")).is_ok_and(|bytes| bytes == intact))
    });
    assert_eq!(protected(&cluster), (standby, active));
}

#[test]
fn damage_in_a_received_log_is_repaired_before_a_takeover_needs_it() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    checkpoint(&cluster.boards[0]);
    write(&cluster, active, "echo acknowledged > word; sync word .");
    let inbox = cluster.boards[standby].home.join("copies/notes.0/.log/inbox");
    let find_word = || {
        fs::read_dir(&inbox).unwrap().flatten().find_map(|segment| {
            let bytes = fs::read(segment.path()).ok()?;
            Some((segment.path(), bytes.windows(12).position(|it| it == b"acknowledged")?))
        })
    };

    let (segment, offset) = find_word().unwrap();
    flip_bit(&segment, offset as u64);
    until("the active has sent the record again", || find_word().is_some());

    assert_eq!(protected(&cluster), (active, standby));
    cluster.cut_power(active);
    until_runs_on(&cluster, standby);
    assert_eq!(fs::read(live_folder(&cluster, standby).join("word")).unwrap(), b"acknowledged\n");
}

fn until_runs_on(cluster: &Cluster, board: usize) {
    until("the standby has taken over", || {
        let row = service(&cluster.boards[board]);
        row["active"].as_str() == Some(board.to_string().as_str()) && row["state"] == "running"
    });
}

#[test]
fn a_silent_change_in_a_stopped_service_is_reported_also_where_it_wrote_last() {
    let Some(cluster) = with_notes(DEFAULT) else { return };
    let (active, _) = protected(&cluster);
    write(&cluster, active, TWINS);
    checkpoint(&cluster.boards[0]);
    write(&cluster, active, "printf new | dd of=data conv=notrunc,fsync");
    cluster.boards[0].json(&["stop", "notes"]);
    flip_bit(&live_folder(&cluster, active).join("data"), 20_000);
    cluster.boards[0].json(&["start", "notes"]);
    until("status names the file", || {
        let status = cluster.boards[active].status().unwrap();
        status["problems"].to_string().contains("./data differs from its checksums")
    });
    assert_eq!(
        cluster.boards[0].json(&["scrub"])["copies"][0]["result"]["has_differing_file"],
        true
    );
}

#[test]
fn damage_is_reported_if_a_file_server_dies_before_the_first_state_of_its_run() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    write(&cluster, active, TWINS);
    checkpoint(&cluster.boards[0]);
    cluster.boards[0].json(&["stop", "notes"]);
    // Without a standby, nothing asks for a state.
    cluster.cut_power(standby);
    cluster.boards[0].json(&["start", "notes"]);
    until("it runs", || service(&cluster.boards[active])["state"] == "running");
    flip_bit(&live_folder(&cluster, active).join("data"), 900_000);
    write(&cluster, active, "printf new | dd of=data conv=notrunc");
    cluster.kill(active, "hedgerow-files");
    cluster.up(standby);
    until("status names the file", || {
        let status = cluster.boards[active].status().unwrap();
        status["problems"].to_string().contains("./data differs from its checksums")
    });
}

#[test]
fn an_edit_behind_the_mount_is_never_undone() {
    let Some(cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    let live = live_folder(&cluster, active);
    write(&cluster, active, "mkdir a; head -c 4M /dev/urandom > a/data; sync a/data");
    // Each round gives the state the new times of the file. A scrub meets the two edits in different slices.
    let overwrite = "printf new | dd of=a/data conv=notrunc; sleep 0.1";
    let rounds = [("", overwrite), (overwrite, ":"), ("", ""), ("", "mv a b")];
    for (round, (before, change)) in (0..).zip(rounds) {
        checkpoint(&cluster.boards[0]);
        write(&cluster, active, before);
        let path = |folder: &str| live.join(folder).join("data");
        let file = File::options().write(true).open(path("a")).unwrap();
        let offsets = [100_000 + round * 10, 3_900_000 + round * 10];
        offsets.iter().for_each(|at| file.write_all_at(b"edit", *at).unwrap());
        if !change.is_empty() {
            write(&cluster, active, change);
            checkpoint(&cluster.boards[0]);
        }
        let report = cluster.boards[0].try_json(&["scrub"]);
        if (before, change) == ("", "") {
            assert_ne!(report.json()["copies"][0]["result"]["lost_states"], 0);
        }
        let bytes = fs::read(path(if round < 3 { "a" } else { "b" })).unwrap();
        assert!(offsets.iter().all(|at| bytes[*at as usize..].starts_with(b"edit")), "{round}");
    }
    checkpoint(&cluster.boards[0]);
    let private = cluster.boards[standby].home.join(PRIVATE);
    assert!(content(&private.join("b")) == content(&live.join("b")));
}

#[test]
fn an_edit_that_looks_like_damage_is_set_aside_before_the_repair() {
    let Some(cluster) = with_notes(DEFAULT) else { return };
    let (active, _) = protected(&cluster);
    let (live, outside) = (live_folder(&cluster, active), cluster.boards[active].home.join("link"));
    write(&cluster, active, TWINS);
    fs::hard_link(live.join("data"), &outside).unwrap();
    checkpoint(&cluster.boards[0]);
    let mut edited = fs::read(&outside).unwrap();
    for offset in [20_000, 999_999] {
        flip_bit(&outside, offset);
        edited[offset as usize] ^= 1;
        cluster.boards[0].json(&["scrub"]);
    }
    assert!(has_equal_twins(&live));

    let listed = cluster.boards[0].json(&["prune", "notes", "--dry-run"]);
    let [entry] = &listed["items"].as_array().unwrap()[..] else { panic!("{listed}") };
    assert_eq!(entry["reason"], "repaired");
    let pieces = entry["path"].as_str().unwrap();
    // The command of the manual.
    let put_back = r#"do n=${p##*/}; dd if="$p" of=data bs=16k seek="${n%.*}" oflag=seek_bytes conv=notrunc; done"#;
    write(&cluster, active, &format!("for p in {pieces}/data/*; {put_back}"));
    assert!(fs::read(&outside).unwrap() == edited);
}

fn has_equal_twins(folder: &Path) -> bool {
    fs::read(folder.join("data")).unwrap() == fs::read(folder.join("twin")).unwrap()
}

#[test]
fn sqlite_loses_no_commit_in_blackouts_with_torn_writes() {
    let writer = include_str!("power_cuts/sqlite_writer.py");
    let Some(mut test) = Setup::with(writer, DEFAULT) else { return };
    for seed in [1, 2] {
        test.until_protected();
        // The next commits overwrite pages of this state.
        test.mesh.boards[OBSERVER].json(&["checkpoint", "writer"]);
        let (active, standby) = test.until_protected();
        let [first, last] = if seed == 1 { [active, standby] } else { [standby, active] };
        until_in_place(&test.mesh.boards[first], "writer");
        let problems = test.mesh.boards[active].status().unwrap()["problems"].to_string();
        assert!(!problems.contains("checksum"), "{problems}");
        test.mesh.cut_power(&[OBSERVER, active, standby], Unflushed::Torn { seed });
        test.boot_and_verify(&[first, OBSERVER]);
        test.mesh.boot(last);
    }
    test.until_protected();
}

#[test]
fn manifests_stay_readable_after_a_migration_but_not_for_an_older_release() {
    let Some(release) = released(RELEASE_0_3_1) else { return };
    let Some(mut cluster) = with_notes(NEVER) else { return };
    let (active, standby) = protected(&cluster);
    write(&cluster, active, SMALL_FILES);
    let (at, old) = (checkpoint(&cluster.boards[0]), content(&live_folder(&cluster, active)));
    let older = Board::at(release, cluster.boards[standby].home.clone());
    assert!(!older.home.join(VOLUME).exists());

    cluster.environment = DEFAULT;
    cluster.cut_power(standby);
    assert!(exported(&older, &["--at", &at]) == old);
    cluster.up(standby);
    cluster.cut_power(active);
    cluster.up(active);
    until_both_have(&cluster, &old);
    let (active, _) = protected(&cluster);
    write(&cluster, active, OVERWRITE);
    assert!(exported(&cluster.boards[0], &[]) == content(&live_folder(&cluster, active)));
    assert!(exported(&cluster.boards[0], &["--at", &at]) == old);

    // That release would take the outdated manifest for the newest state.
    cluster.cut_power(standby);
    let archive = older.home.join("notes.tar");
    older.try_json(&["export", "notes", archive.to_str().unwrap()]).failure(4, "no-such-state");
}

#[test]
fn a_backup_in_several_parts_is_restored_in_a_new_mesh() {
    let Some(cluster) = with_notes(DEFAULT) else { return };
    let (active, _) = protected(&cluster);
    write(&cluster, active, SMALL_FILES);
    // Long symlinks fill a part with few entries. The hard link refers to an earlier part.
    let links = "import os\nfor n in range(2000): os.symlink('x' * 4000, f'link-{n}')";
    write(&cluster, active, &format!("python3 -c \"{links}\"; ln data same"));
    let (saved, user) = (content(&live_folder(&cluster, active)), temp_dir());
    fs::write(user.path().join("passphrase"), "tulip and aster\n").unwrap();
    let order = |cluster: &Cluster, args: &[&str]| {
        let mut command = cluster.boards[0].command(args);
        command.args(["-o", "json"]).current_dir(user.path());
        command.env("HEDGEROW_PASSPHRASE_FILE", "passphrase");
        finish_within(command, "", 4 * TIMEOUT).json()
    };
    assert_eq!(order(&cluster, &["backup", "usb"])["complete"], true);
    until("the state has several parts", || {
        is_in_parts(&cluster.boards[active], "notes") == Some(true)
    });
    drop(cluster);

    let cluster = Cluster::with(DEFAULT).unwrap();
    order(&cluster, &["restore", "--from", "usb"]);
    order(&cluster, &["restore", "--from", "usb", "--to", "plain"]);
    until_both_have(&cluster, &saved);
    let plain = user.path().join("plain/services/notes/state");
    for folder in [live_folder(&cluster, protected(&cluster).0), plain] {
        assert!(content(&folder) == saved);
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 2003);
        assert_eq!(fs::metadata(folder.join("same")).unwrap().nlink(), 2);
    }
}

#[test]
fn a_standby_follows_although_old_and_new_content_do_not_fit_together() {
    let [Some(one), Some(two)] = [(); 2].map(|()| SmallDisk::ext4(300)) else { return };
    let boards = [Board::new(HEDGEROW), one.board(HEDGEROW), two.board(HEDGEROW)];
    let Some(mut cluster) = Cluster::of(boards, DEFAULT) else { return };
    let notes =
        file(&cluster.boards[0], &NOTES.replace(", fsync = \"strict\"", "").replace("1h", "1s"));
    cluster.boards[0].json(&["run", &notes, "--drill", "off"]);
    let (active, standby) = protected(&cluster);
    let record =
        |name| format!("dd if=/dev/urandom of={name} bs=1M count=150 iflag=fullblock conv=fsync");
    write(&cluster, active, &record("monday"));
    cluster.boards[0].sync_standby("notes");

    // A recorder replaces all its data while the standby is off.
    cluster.cut_power(standby);
    write(&cluster, active, &format!("rm monday; {}", record("data")));
    cluster.up(standby);
    let live = live_folder(&cluster, active);
    until_within("the outdated copy is gone", 3 * TIMEOUT, || {
        !cluster.boards[standby].home.join(PRIVATE).join("monday").exists()
    });
    until_both_have(&cluster, &content(&live));

    // What a truncation removes would have to be copied for the state before it.
    write(&cluster, active, "truncate -s 1000 data; sync data");
    until("the standby has followed", || {
        cluster.boards[0].try_json(&["checkpoint", "notes"]);
        content(&cluster.boards[standby].home.join(PRIVATE)) == content(&live)
    });
    assert_eq!(protected(&cluster), (active, standby));
}

/// In a drill, it reads all its data and changes it in many ways. If `greedy` exists, it also fills the disk.
const DRILLED: &str = r#"
name = "notes"
command = ["sh", "-ec", """
cd state
if printenv HEDGEROW_EPOCH | grep -qx 0 && [ -e sums ]; then
  md5sum -c sums
  [ ! -e greedy ] || cat data > copy
  printf new | dd of=data bs=1 seek=100000001 conv=notrunc,fsync
  mv data many/moved; ln many/moved twin; mkfifo pipe; ln -s twin link
  [ $(ls many | wc -l) = 701 ]; exec 3< link; rm -r many twin
  tail -c +100000002 <&3 | head -c 3 | grep new
  echo drilled >> OUTSIDE/drills
fi
exec sleep 1000
"""]
state = "state"
replicate = { every = "1s" }
place.constraints = ["node.hostname != 0"]
drill = "1s"
"#;

#[test]
fn a_drill_needs_no_second_copy_and_leaves_the_standby_as_it_is() {
    let [Some(one), Some(two)] = [(); 2].map(|()| SmallDisk::ext4(300)) else { return };
    let boards = [Board::new(HEDGEROW), one.board(HEDGEROW), two.board(HEDGEROW)];
    let (Some(cluster), outside) = (Cluster::of(boards, DEFAULT), temp_dir()) else { return };
    let text = DRILLED.replace("OUTSIDE", outside.path().to_str().unwrap());
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], &text)]);
    let (active, standby) = protected(&cluster);
    let fill = "dd if=/dev/urandom of=data bs=1M count=170 iflag=fullblock conv=fsync; mkdir many";
    write(
        &cluster,
        active,
        &format!("{fill}; (cd many; seq 700 | xargs touch); md5sum data > new"),
    );
    write(&cluster, active, "mv new sums; sync .");
    let until_fault = |is_wanted: &dyn Fn(&str) -> bool| {
        until_within("a drill has that result", 4 * TIMEOUT, || {
            service(&cluster.boards[active])["drill"]["fault"].as_str().is_some_and(is_wanted)
        });
    };
    until_within("two drills have changed the data", 4 * TIMEOUT, || {
        fs::read_to_string(outside.path().join("drills")).is_ok_and(|it| it.lines().count() > 1)
    });
    until_fault(&str::is_empty);
    let private = cluster.boards[standby].home.join(PRIVATE);
    assert!(content(&private) == content(&live_folder(&cluster, active)));

    write(&cluster, active, "touch greedy; sync .");
    until_fault(&|it| it.starts_with("a drill needs more free disk for what"));
    assert_eq!(protected(&cluster), (active, standby));
    write(&cluster, active, "rm greedy; sync .");
    until_fault(&str::is_empty);

    flip_bit(&private.join("data"), 150_000_000);
    until_within("a drill finds the damage", 4 * TIMEOUT, || {
        cluster.boards[standby].log().contains("in a drill: ./data is damaged")
    });
}

#[test]
fn a_migration_that_outgrows_its_undo_fails_its_trial_and_the_old_data_returns() {
    let Some(disk) = SmallDisk::ext4(160) else { return };
    let boards = [Board::new(HEDGEROW), disk.board(HEDGEROW), Board::new(HEDGEROW)];
    let Some(cluster) = Cluster::of(boards, DEFAULT) else { return };
    let run = |script: &str| {
        let text = format!(
            "name = 'notes'\ncommand = ['sh', '-c', '{script}; exec sleep 1000']\nstate = 'state'\n\
             update = 'move'\nplace.constraints = ['node.hostname == 1']"
        );
        cluster.boards[0].try_json(&["run", &file(&cluster.boards[0], &text)])
    };
    let rewrite = "dd if=/dev/urandom of=data bs=1M count=60 iflag=fullblock conv=notrunc,fsync";
    run("true").json();
    write(&cluster, 1, rewrite);
    let old = content(&live_folder(&cluster, 1));

    // This version ignores the failed write.
    let message = run(&format!("cd state; {rewrite}")).failure(1, "reverted");
    assert!(message.contains("cannot hold both"), "{message}");
    until("the old version runs", || service(&cluster.boards[0])["state"] == "running");
    assert!(content(&live_folder(&cluster, 1)) == old);

    // Outside of a trial, the present data comes first.
    write(&cluster, 1, rewrite);
}

#[test]
fn the_space_of_older_states_is_free_for_their_service_and_for_its_neighbour() {
    let Some(disk) = SmallDisk::ext4(200) else { return };
    let boards = [Board::new(HEDGEROW), disk.board(HEDGEROW), Board::new(HEDGEROW)];
    let Some(cluster) = Cluster::of(boards, DEFAULT) else { return };
    for name in ["notes", "other"] {
        let text = NOTES
            .replace("notes", name)
            .replace("!= 0", "== 1")
            .replace(", fsync = \"strict\"", "");
        cluster.boards[0].json(&["run", &file(&cluster.boards[0], &text)]);
    }
    write(&cluster, 1, "for clip in $(seq 25); do head -c 4M /dev/urandom > $clip; done; sync");
    cluster.boards[0].json(&["checkpoint", "notes"]);
    until_in_place(&cluster.boards[1], "notes");

    let recorder = "free() { echo $(($(stat -f -c '%a * %S' .) >> 20)); }; wanted=$(($(free) + 18)); \
                    for clip in *; do [ $(free) -ge $wanted ] || rm $clip; done; [ $(ls | wc -l) -ge 18 ]";
    write(&cluster, 1, recorder);

    write(&cluster, 1, "rm *; head -c 110M /dev/urandom > ../../other/state/data");
    until_within("the loss is reported", 3 * TIMEOUT, || {
        cluster.boards[1].status().unwrap()["problems"].to_string().contains("has lost checkpoint")
    });
}

#[test]
fn a_large_removal_frees_its_space_with_the_next_state() {
    let Some(cluster) = Cluster::with(DEFAULT) else { return };
    let notes =
        file(&cluster.boards[0], &format!("{}keep_states.hourly = 0", NOTES.replace("1h", "1s")));
    cluster.boards[0].json(&["run", &notes, "--drill", "off"]);
    let (active, standby) = protected(&cluster);
    write(
        &cluster,
        active,
        "for it in data film; do head -c 34000000 /dev/urandom > $it; done; sync data film",
    );
    // A reader causes a state, as the next minute would. Until then, the end of the film may be only in the log.
    exported(&cluster.boards[0], &[]);
    write(&cluster, active, "rm film; sync .");
    exported(&cluster.boards[0], &[]);
    until("both boards have freed the film", || {
        let copies = [active, standby].map(|it| disk_kib(&cluster.boards[it].home.join(VOLUME)));
        // Each file has 33,204 KiB. Each state during the writes leaves a hot extent, and a busy computer makes many states.
        copies[0] < 33_000 && copies[1] < 66_000
    });
}

#[test]
fn a_job_needs_space_for_one_copy_of_what_it_reads() {
    let Some(disk) = SmallDisk::ext4(300) else { return };
    let boards = [disk.board(HEDGEROW), Board::new(HEDGEROW), Board::new(HEDGEROW)];
    let Some(cluster) = Cluster::of(boards, DEFAULT) else { return };
    let board = &cluster.boards[0];
    board.json(&["run", &file(board, NOTES), "--drill", "off"]);
    let fill = "dd if=/dev/urandom of=data bs=1M count=170 iflag=fullblock conv=fsync";
    write(&cluster, protected(&cluster).0, &format!("{fill}; md5sum data > sums; sync sums"));
    let job = r#"
name = "audit"
command = ["env", "-C", "reads/notes", "md5sum", "-c", "sums"]
schedule = "once"
reads = { notes = "notes" }
place.constraints = ["node.hostname == 0"]
"#;
    finish_within(board.command(&["run", &file(board, job), "-o", "json"]), "", 4 * TIMEOUT).json();
}

/// The files `data` and `word`. They are too long to print.
type Content = [Option<Vec<u8>>; 2];

fn content(folder: &Path) -> Content {
    ["data", "word"].map(|name| fs::read(folder.join(name)).ok())
}

fn with_notes(environment: &'static [(&'static str, &'static str)]) -> Option<Cluster> {
    let cluster = Cluster::with(environment)?;
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], NOTES), "--drill", "off"]);
    Some(cluster)
}

/// Waits for the protection, and returns the active and the standby.
fn protected(cluster: &Cluster) -> (usize, usize) {
    let row = cluster.until_fsync("notes", "protected");
    let board = |role: &str| row[role].as_str().unwrap().parse().unwrap();
    (board("active"), board("standby"))
}

/// Only the board itself has the mount of the file server. So for the test, this path leads to the files below it.
fn live_folder(cluster: &Cluster, board: usize) -> PathBuf {
    cluster.boards[board].home.join(LIVE)
}

/// Runs a script in the state folder, as the service would.
fn write(cluster: &Cluster, board: usize, script: &str) {
    let mut command = Command::new("nsenter");
    command.args(["--mount", "--pid", "--target", &cluster.processes(board)[0].to_string()]);
    command.args(["env", "-C"]).arg(live_folder(cluster, board)).args(["sh", "-ec", script]);
    let outcome = finish_within(command, "", 2 * TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
}

/// Makes the first pinned state, and returns its name.
fn checkpoint(board: &Board) -> String {
    board.sync_standby("notes");
    let listed = board.states("notes");
    let pinned = listed["states"].as_array().unwrap().iter().find(|it| it["pinned"] == true);
    pinned.unwrap()["state"].as_str().unwrap().to_owned()
}

fn exported(board: &Board, options: &[&str]) -> Content {
    let folder = temp_dir();
    let archive = folder.path().join("notes.tar");
    board.json(&[&["export", "notes", archive.to_str().unwrap()], options].concat());
    let unpacked = Command::new("tar").arg("-xf").arg(archive).current_dir(folder.path()).status();
    assert!(unpacked.unwrap().success());
    content(folder.path())
}

fn until_both_have(cluster: &Cluster, wanted: &Content) {
    until("the active and the standby have the files in place", || {
        let (active, standby) = protected(cluster);
        [(active, LIVE), (standby, PRIVATE)].into_iter().all(|(number, folder)| {
            let board = &cluster.boards[number];
            is_in_parts(board, "notes").is_some() && content(&board.home.join(folder)) == *wanted
        })
    });
}

fn until_in_place(board: &Board, name: &str) {
    until("the board has a state in place", || is_in_parts(board, name).is_some());
}

/// Whether the newest state in place has several parts. None: there is no such state, or it changes just now.
fn is_in_parts(board: &Board, name: &str) -> Option<bool> {
    let volume = Home::at(&board.home).volume_of(name).ok()??;
    let (id, root) = volume.kept().last_key_value()?;
    Some(!Parts::new(root, *id, b"").ok()?.next_part().ok()?.0.is_last)
}

fn disk_kib(folder: &Path) -> u64 {
    let output = Command::new("du").arg("-sk").arg(folder).output().unwrap().stdout;
    String::from_utf8(output).unwrap().split('\t').next().unwrap().parse().unwrap()
}

/// As a faulty card would, it leaves the time of the file as it is.
fn flip_bit(path: &Path, offset: u64) {
    let (file, mut byte) = (File::options().read(true).write(true).open(path).unwrap(), [0]);
    let modified = file.metadata().unwrap().modified().unwrap();
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
    file.set_modified(modified).unwrap();
}

/// Without `strict`, the active may continue alone when this computer is busy.
const NOTES: &str = r#"
name = "notes"
command = ["sleep", "1000"]
state = "state"
replicate = { every = "1h", fsync = "strict" }
place.constraints = ["node.hostname != 0"]
"#;
const TWINS: &str = "head -c 1000000 /dev/urandom | tee data > twin; sync data twin";
const SMALL_FILES: &str = "head -c 100000 /dev/urandom > data; echo old > word; sync data word";
const OVERWRITE: &str = "dd if=/dev/urandom of=data bs=5000 seek=3 count=2 conv=notrunc,fsync; \
                         echo new > next; mv next word; sync word .";
const DEFAULT: &[(&str, &str)] = &[];
const NEVER: &[(&str, &str)] = &[("HEDGEROW_IN_PLACE", "never")];
const LIVE: &str = "services/notes/state";
const VOLUME: &str = "copies/notes.0/.in-place";
const PRIVATE: &str = "copies/notes.0/.in-place/folder";
