//! Damage in files and logs, and edits that look like it.

use hedgerow_replication::log::{self, Change, LogError};

use super::*;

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
        problems().contains("pieces: 6, repaired: 6, snapshots lost: 0")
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
        problems(&cluster).contains("pieces: 1, repaired: 1, snapshots lost: 0).")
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
fn damage_in_a_growing_file_is_repaired_after_a_blackout() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    let live = live_folder(&cluster, active);
    // Larger files would cause a state while they grow, and so the damaged extent could be hot.
    write(&cluster, active, &TWINS.replace("1000000", "400000"));
    let (at, old) = (checkpoint(&cluster.boards[0]), content(&live));
    flip_bit(&live.join("data"), 9000);
    write(&cluster, active, "for F in data twin; do echo more >> $F; sync $F; done");

    cluster.cut_power(standby);
    cluster.cut_power(active);
    cluster.up(active);
    until_runs_on(&cluster, active);
    cluster.up(standby);
    assert_eq!(protected(&cluster), (active, standby));

    // The reports of before the blackout last for a moment. Only a whole path finds its new mount.
    write(&cluster, active, "until cmp $PWD/data $PWD/twin; do sleep 1; done");
    assert!(exported(&cluster.boards[0], &["--at", &at]) == old);
    let problems = cluster.boards[active].status().unwrap()["problems"].to_string();
    assert!(!problems.contains("checksums"), "{problems}");
}

#[test]
fn a_takeover_survives_damage_in_a_chunk_that_its_log_changes_and_the_former_active_repairs_it() {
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
            .contains("beside its last writes in ./data")
    });

    // The mount caches the damaged bytes.
    write(&cluster, standby, "cat data > /dev/null");
    cluster.up(active);
    until("the former active has set the intact file aside", || {
        let found = cluster.boards[0].json(&["prune", "notes", "--dry-run"]);
        let mut paths =
            found["items"].as_array().unwrap().iter().filter_map(|item| item["path"].as_str());
        paths.any(|path| fs::read(format!("{path}/data")).is_ok_and(|bytes| bytes == intact))
    });
    assert_eq!(protected(&cluster), (standby, active));

    write(&cluster, standby, "until cmp data twin; do sleep 1; done");
    until("the warning has ended", || {
        let problems = cluster.boards[standby].status().unwrap()["problems"].to_string();
        problems.contains("repaired: 1") && !problems.contains("./data")
    });
    checkpoint(&cluster.boards[0]);
    assert!(has_equal_twins(&cluster.boards[active].home.join(PRIVATE)));
}

#[test]
fn damage_in_a_received_log_is_repaired_before_a_takeover_needs_it() {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    checkpoint(&cluster.boards[0]);
    write(&cluster, active, "echo acknowledged > word; sync word .");

    let (segment, offset) = find_in_log(&cluster, standby, b"acknowledged").unwrap();
    flip_bit(&segment, offset);
    until("the active has sent the record again, although the service stays busy", || {
        write(&cluster, active, "date >> busy; sync busy");
        find_in_log(&cluster, standby, b"acknowledged").is_some()
    });

    assert_eq!(protected(&cluster), (active, standby));
    cluster.cut_power(active);
    until_runs_on(&cluster, standby);
    assert_eq!(fs::read(live_folder(&cluster, standby).join("word")).unwrap(), b"acknowledged\n");
}

#[test]
fn damage_in_a_received_log_that_only_the_takeover_finds_is_reported() {
    // Zeros look like the regular end of a log, and the next agent has not seen the records.
    take_over_with_damaged_log("so the service has lost its last synced", |segment, offset| {
        let segment = File::options().write(true).open(segment).unwrap();
        segment.write_all_at(&vec![0; offset as usize + 4096], 0).unwrap();
    });
}

#[test]
fn such_damage_is_reported_also_if_a_power_cut_has_cost_the_confirmed_position() {
    take_over_with_damaged_log("had a damaged record", |segment, offset| {
        flip_bit(segment, offset);
        fs::remove_file(segment.parent().unwrap().with_file_name("confirmed")).unwrap();
    });
}

#[test]
fn so_is_a_sector_of_zeros_before_the_last_sync() {
    take_over_with_damaged_log("had a damaged record", |segment, offset| {
        let file = File::options().write(true).open(segment).unwrap();
        file.write_all_at(&[0; 512], offset / 512 * 512).unwrap();
        fs::remove_file(segment.parent().unwrap().with_file_name("confirmed")).unwrap();
    });
}

/// `damage` gets the standby's segment with a synced write, and the offset of that write.
fn take_over_with_damaged_log(report: &str, damage: impl FnOnce(&Path, u64)) {
    let Some(mut cluster) = with_notes(DEFAULT) else { return };
    let (active, standby) = protected(&cluster);
    checkpoint(&cluster.boards[0]);
    write(&cluster, active, "echo acknowledged > word; sync word .");
    write(&cluster, active, "for _ in 1 2; do head -c 2k /dev/urandom >> data; sync data; done");
    let (segment, offset) = find_in_log(&cluster, standby, b"acknowledged").unwrap();

    cluster.cut_power(active);
    cluster.cut_power(standby);
    damage(&segment, offset);
    cluster.up(standby);

    until_runs_on(&cluster, standby);
    until("status reports the loss", || {
        cluster.boards[standby].status().unwrap()["problems"].to_string().contains(report)
    });
}

/// The segment of a board's received log that has an intact write of these bytes, and an offset in its frame.
pub(super) fn find_in_log(
    cluster: &Cluster,
    board: usize,
    wanted: &[u8],
) -> Option<(PathBuf, u64)> {
    let inbox = cluster.boards[board].home.join("copies/notes.0/.log/inbox");
    log::segments(&inbox).unwrap().into_iter().find_map(|(id, _)| {
        let mut found = None;
        let _ = log::for_each_change(&inbox, id, None, |at, change| {
            if matches!(change, Change::Write { bytes, .. } if bytes.starts_with(wanted)) {
                found.get_or_insert(at);
            }
            Ok::<_, LogError>(())
        });

        // After the first record come the frames, as `docs/design/log-format.md` describes them.
        let path = inbox.join(found?.state.to_string());
        let (bytes, mut frame) = (fs::read(&path).ok()?, 14);
        loop {
            let number = |at: usize, len| {
                bytes[frame + at..][..len]
                    .iter()
                    .rfold(0, |sum, byte| sum << 8 | usize::from(*byte))
            };
            if number(1, 4) + number(9, 2) > found?.offset as usize {
                return Some((path, (frame + 21 + number(11, 2) - 1) as u64));
            }
            frame += 21 + number(11, 2);
        }
    })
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
fn damage_is_repaired_or_reported_if_a_file_server_dies_before_the_first_state_of_its_run() {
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
    write(&cluster, active, "for F in data twin; do printf new | dd of=$F conv=notrunc; done");
    cluster.kill(active, "hedgerow-files");
    cluster.up(standby);
    // The flip also changes the time of the file. It counts as an edit unless a scan has run since the start.
    until("the file is intact, or status names it", || {
        cluster.boards[0].try_json(&["scrub"]);
        let problems = cluster.boards[active].status().unwrap()["problems"].to_string();
        let is_repaired = has_equal_twins(&live_folder(&cluster, active));
        is_repaired || problems.contains("./data differs from its checksums")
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
