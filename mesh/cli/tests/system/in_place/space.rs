//! Disks that cannot hold both the present data and its older states.

use super::*;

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

#[test]
fn a_standby_whose_log_leaves_no_space_for_the_next_snapshot_recovers() {
    let [Some(one), Some(two)] = [(); 2].map(|()| SmallDisk::ext4(300)) else { return };
    let boards = [Board::new(HEDGEROW), one.board(HEDGEROW), two.board(HEDGEROW)];
    let Some(cluster) = Cluster::of(boards, DEFAULT) else { return };
    let notes = file(&cluster.boards[0], &NOTES.replace(", fsync = \"strict\"", ""));
    cluster.boards[0].json(&["run", &notes, "--drill", "off"]);
    let (active, standby) = protected(&cluster);
    write(&cluster, active, "dd if=/dev/urandom of=data bs=1M count=70 iflag=fullblock conv=fsync");
    cluster.boards[0].sync_standby("notes");
    let home = &cluster.boards[standby].home;
    let filler = vec![1; usize::try_from(free_bytes(home) - (60 << 20)).unwrap()];
    fs::write(home.join("filler"), filler).unwrap();

    // A short log changes each chunk. So the standby confirms it, but has no space to apply it.
    let scatter = "import os; file = os.open('data', os.O_WRONLY); \
        [os.pwrite(file, b'x' * 1024, at) for at in range(0, 70 << 20, 16 << 10)]; os.fsync(file)";
    write(&cluster, active, &format!("python3 -c \"{scatter}\""));
    until("it is not protected", || cluster.boards[0].instance("notes")["ready"] == false);
    cluster.boards[0].try_json(&["checkpoint", "notes"]);

    let live = content(&live_folder(&cluster, active));
    until_within("the standby has the new content", 3 * TIMEOUT, || {
        content(&home.join(PRIVATE)) == live
    });
    assert_eq!(protected(&cluster), (active, standby));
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

    let has_checkpoint = || {
        let listed = cluster.boards[0].states("notes");
        listed["states"].as_array().unwrap().iter().any(|it| it["pinned"] == true)
    };
    assert!(has_checkpoint());
    write(&cluster, 1, "rm *; head -c 110M /dev/urandom > ../../other/state/data");
    assert!(!has_checkpoint());
    until_within("the loss is reported", 3 * TIMEOUT, || {
        cluster.boards[1].status().unwrap()["problems"].to_string().contains("has lost checkpoint")
    });
    until("the event comes", || cluster.boards[1].events().contains("history of notes"));
}

#[test]
fn a_removal_on_a_full_disk_does_not_pass_for_damage() {
    let Some(disk) = SmallDisk::ext4(160) else { return };
    let boards = [Board::new(HEDGEROW), disk.board(HEDGEROW), Board::new(HEDGEROW)];
    let Some(cluster) = Cluster::of(boards, DEFAULT) else { return };
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], &on_small_disk("notes"))]);
    write(&cluster, 1, "head -c 50M /dev/urandom > clip; sync clip");
    cluster.boards[0].json(&["checkpoint", "notes"]);
    until_in_place(&cluster.boards[1], "notes");

    let home = &cluster.boards[1].home;
    fs::write(home.join("filler"), vec![1; free_bytes(home) as usize - (3 << 20)]).unwrap();
    write(&cluster, 1, "rm clip; sync .");
    let problems = || cluster.boards[1].status().unwrap()["problems"].to_string();
    until_within("the loss is reported", 3 * TIMEOUT, || {
        problems().contains("has lost checkpoint")
    });
    assert!(!problems().contains("Another program"), "{}", problems());
}

#[test]
fn a_stopped_service_and_its_copy_give_their_older_states_to_an_active_and_a_standby() {
    let [Some(one), Some(two)] = [(); 2].map(|()| SmallDisk::ext4(140)) else { return };
    let boards = [Board::new(HEDGEROW), one.board(HEDGEROW), two.board(HEDGEROW)];
    let Some(cluster) = Cluster::of(boards, DEFAULT) else { return };
    let run = |name| {
        let text =
            NOTES.replace("notes", name).replace("1h", "1s").replace(", fsync = \"strict\"", "");
        cluster.boards[0].json(&["run", &file(&cluster.boards[0], &text), "--drill", "off"]);
        cluster.until_fsync(name, "protected")["active"].as_str().unwrap().parse().unwrap()
    };
    let active = run("notes");
    write(&cluster, active, "head -c 65M /dev/urandom > data; echo kept > word; sync data word");
    checkpoint(&cluster.boards[0]);
    write(&cluster, active, "rm data; sync .");
    cluster.boards[0].json(&["stop", "notes"]);

    let active: usize = run("other");
    let [live, copy] = [(active, LIVE), (3 - active, PRIVATE)]
        .map(|(board, folder)| cluster.boards[board].home.join(folder.replace("notes", "other")));
    write_in(&cluster, active, &live, "head -c 65M /dev/urandom > data; sync data");
    until_within("the standby has the data", 3 * TIMEOUT, || content(&copy) == content(&live));
    cluster.until_fsync("other", "protected");

    cluster.boards[0].json(&["start", "notes"]);
    until_both_have(&cluster, &[None, Some(b"kept\n".to_vec())]);
}

#[test]
fn a_restore_from_a_backup_needs_space_only_for_what_differs() {
    let Some(disk) = SmallDisk::ext4(160) else { return };
    let boards = [Board::new(HEDGEROW), disk.board(HEDGEROW), Board::new(HEDGEROW)];
    let (Some(cluster), outside) = (Cluster::of(boards, DEFAULT), temp_dir()) else { return };
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], &on_small_disk("notes"))]);
    write(&cluster, 1, "head -c 70M /dev/urandom > data; echo kept > word; sync data word");
    let saved = content(&live_folder(&cluster, 1));

    let [backups, phrase] =
        ["backups", "phrase"].map(|it| outside.path().join(it).display().to_string());
    fs::write(&phrase, "a passphrase for a test").unwrap();
    cluster.boards[0].json(&["backup", &backups, "--passphrase-file", &phrase]);
    write(&cluster, 1, &format!("head -c 10M /dev/urandom > clip; sync clip; {OVERWRITE}"));
    let replaced = content(&live_folder(&cluster, 1));
    let restore = ["restore", "notes", "--from", &backups, "--yes", "--passphrase-file", &phrase];
    let preview = cluster.boards[0].json(&[&restore[..], &["--dry-run"]].concat());
    let first_path = |kind: &str| preview["changes"][0][kind][0]["path"].as_str();
    let paths = ["added", "changed", "removed"].map(first_path);
    assert_eq!(paths, [None, Some("data"), Some("clip")], "{preview}");
    assert_eq!(preview["changes"][0]["lacks_space"], true, "{preview}");
    assert!(content(&live_folder(&cluster, 1)) == replaced);

    let said = cluster.boards[0].text(&restore).out;
    assert!(content(&live_folder(&cluster, 1)) == saved);

    // A copy of the replaced files does not fit either.
    let kept = cluster.boards[0].states("notes")["before_restores"][0]["state"].clone();
    let kept = kept.as_str().unwrap();
    assert!(said.contains(kept), "{said}");
    assert!(exported(&cluster.boards[0], &["--at", kept]) == replaced);

    write(&cluster, 1, "head -c 160M /dev/urandom > filler || true; rm filler; sync .");
    until("the loss is reported", || {
        let problems = cluster.boards[1].status().unwrap()["problems"].to_string();
        problems.contains(&format!("{kept} from before a restore"))
    });
}

#[test]
fn older_states_give_way_to_an_update() {
    let Some(disk) = SmallDisk::ext4(160) else { return };
    let Some(cluster) = nearly_full_of_history(&disk) else { return };

    let text = on_small_disk("notes").replace("1000", "2000");
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], &text)]);
    assert_eq!(fs::read(live_folder(&cluster, 1).join("word")).unwrap(), b"kept\n");
}

#[test]
fn older_states_give_way_to_a_service_without_a_file_server() {
    let Some(disk) = SmallDisk::ext4(160) else { return };
    let Some(cluster) = nearly_full_of_history(&disk) else { return };

    let text = on_small_disk("plain") + "replicate.engine = 'folder'";
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], &text)]);
    until_within("the disk has space", 2 * TIMEOUT, || {
        free_bytes(&cluster.boards[1].home) > 32 << 20
    });
}

/// Board 1 runs `notes`, whose checkpoint holds a large removed file. 12 MiB are free.
fn nearly_full_of_history(disk: &SmallDisk) -> Option<Cluster> {
    let boards = [Board::new(HEDGEROW), disk.board(HEDGEROW), Board::new(HEDGEROW)];
    let cluster = Cluster::of(boards, DEFAULT)?;
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], &on_small_disk("notes"))]);
    write(&cluster, 1, "head -c 50M /dev/urandom > data; echo kept > word; sync data word");
    cluster.boards[0].json(&["checkpoint", "notes"]);
    until_in_place(&cluster.boards[1], "notes");
    write(&cluster, 1, "rm data; sync .");

    let home = &cluster.boards[1].home;
    fs::write(home.join("filler"), vec![1; free_bytes(home) as usize - (12 << 20)]).unwrap();
    Some(cluster)
}

fn on_small_disk(name: &str) -> String {
    format!(
        "name = '{name}'\ncommand = ['sleep', '1000']\nstate = 'state'\nupdate = 'move'\n\
         place.constraints = ['node.hostname == 1']\n"
    )
}

fn free_bytes(folder: &Path) -> u64 {
    let disk = rustix::fs::statvfs(folder).unwrap();
    disk.f_bavail * disk.f_frsize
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

#[test]
fn status_names_the_service_that_fills_the_disk() {
    let Some(disk) = SmallDisk::ext4(160) else { return };
    let boards = [Board::new(HEDGEROW), disk.board(HEDGEROW), Board::new(HEDGEROW)];
    let Some(cluster) = Cluster::of(boards, DEFAULT) else { return };
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], &on_small_disk("notes"))]);

    let bytes = free_bytes(&cluster.boards[1].home) - (20 << 20);
    write(&cluster, 1, &format!("head -c {bytes} /dev/urandom > data; sync data"));
    until("the service is named", || {
        let problems = cluster.boards[1].status().unwrap()["problems"].to_string();
        problems.contains("is used by the service notes")
    });
}
