//! The setting `disk`: each board has the data of a service on a further disk.

use hedgerow_testkit::TempDir;

use super::*;

/// One disk for each of the boards 1 and 2. Each board mounts its own at the same path, in its own mount namespace.
struct Disks {
    all: [SmallDisk; 2],
    point: TempDir,
}

impl Disks {
    fn new() -> Option<Self> {
        Some(Self { all: [SmallDisk::ext4(300)?, SmallDisk::ext4(300)?], point: temp_dir() })
    }

    /// A power cut unplugs the disk.
    fn plug(&self, cluster: &Cluster, board: usize) {
        let script = format!("mount --bind {} .", self.all[board - 1].mount.display());
        write_in(cluster, board, self.point.path(), &script);
    }

    fn unplug(&self, cluster: &Cluster, board: usize) {
        let script = format!("umount --lazy {}", self.point.path().display());
        write_in(cluster, board, Path::new("/"), &script);
    }

    fn key(&self) -> String {
        format!("disk = '{}'\n", self.point.path().display())
    }

    /// A path in the data folder on the disk of a board, as the test sees it.
    fn path(&self, board: usize, path: &str) -> PathBuf {
        let mut entries = fs::read_dir(&self.all[board - 1].mount).unwrap().flatten();
        let folder = entries.find(|it| it.file_name().to_string_lossy().starts_with("hedgerow-"));
        folder.unwrap().path().join(path)
    }

    fn write(&self, cluster: &Cluster, board: usize, script: &str) {
        let link = cluster.boards[board].home.join(".hedgerow-places/notes");
        write_in(cluster, board, &link.join(LIVE), script);
    }

    fn until_both_have(&self, cluster: &Cluster, wanted: &Content) {
        until("both further disks have the files in place", || {
            let (active, standby) = protected(cluster);
            [(active, LIVE), (standby, PRIVATE)].into_iter().all(|(board, folder)| {
                let folder = self.path(board, folder);
                folder.exists() && content(&folder) == *wanted
            })
        });
    }

    fn assert_cards_are_free(&self, cluster: &Cluster) {
        assert_eq!(fs::read_dir(self.point.path()).unwrap().count(), 0);
        for board in &cluster.boards {
            assert!(!board.home.join(LIVE).exists() && !board.home.join(VOLUME).exists());
        }
    }
}

fn run(cluster: &Cluster, text: &str) {
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], text), "--drill", "off"]);
}

fn until_says(cluster: &Cluster, words: &str) {
    until(words, || service(&cluster.boards[0]).to_string().contains(words));
}

#[test]
fn a_service_outlasts_takeovers_and_missing_disks_and_never_uses_the_card() {
    let (Some(disks), Some(mut cluster)) = (Disks::new(), Cluster::with(DEFAULT)) else { return };
    (1..=2).for_each(|board| disks.plug(&cluster, board));
    run(&cluster, &format!("{}{NOTES}", disks.key()));
    let (first, second) = protected(&cluster);
    disks.write(&cluster, first, SMALL_FILES);
    let (old, at) = (content(&disks.path(first, LIVE)), checkpoint(&cluster.boards[0]));
    disks.write(&cluster, first, OVERWRITE);
    let new = content(&disks.path(first, LIVE));

    cluster.cut_power(first);
    until_runs_on(&cluster, second);
    assert!(content(&disks.path(second, LIVE)) == new);
    cluster.up(first);
    until("the board names its missing disk", || {
        cluster.boards[first].json(&["why", "notes"]).to_string().contains("its disk is missing")
    });
    assert_ne!(service(&cluster.boards[0])["fsync"], "protected");
    disks.plug(&cluster, first);
    disks.until_both_have(&cluster, &new);

    disks.unplug(&cluster, second);
    until_runs_on(&cluster, first);
    disks.plug(&cluster, second);
    disks.until_both_have(&cluster, &new);

    cluster.boards[0].json(&["restore", "notes", "--at", &at]);
    disks.until_both_have(&cluster, &old);
    disks.assert_cards_are_free(&cluster);

    let usage = &cluster.boards[0].json(&["df", "1"])["boards"][0];
    assert_eq!(usage["instances"][0]["disk"], usage["further_disks"][0]["path"], "{usage}");
    cluster.boards[0].json(&["rm", "notes"]);
    let text = format!("{}{NOTES}", disks.key());
    cluster.boards[0].json(&["run", &file(&cluster.boards[0], &text), "--resume"]);
    disks.until_both_have(&cluster, &old);
    disks.assert_cards_are_free(&cluster);
}

#[test]
fn existing_data_moves_to_the_disk_and_back_with_its_states() {
    let (Some(disks), Some(cluster)) = (Disks::new(), with_notes(DEFAULT)) else { return };
    let (active, _) = protected(&cluster);
    write(&cluster, active, SMALL_FILES);
    let (old, at) = (content(&live_folder(&cluster, active)), checkpoint(&cluster.boards[0]));
    write(&cluster, active, OVERWRITE);
    let new = content(&live_folder(&cluster, active));

    let text = format!("{}{NOTES}", disks.key());
    let refused = cluster.boards[0].try_json(&["run", &file(&cluster.boards[0], &text)]);
    assert!(refused.err.contains("no disk is mounted at"), "{refused:?}");
    assert_eq!(service(&cluster.boards[0])["state"], "running");

    (1..=2).for_each(|board| disks.plug(&cluster, board));
    run(&cluster, &text);
    disks.until_both_have(&cluster, &new);
    disks.assert_cards_are_free(&cluster);
    assert!(exported(&cluster.boards[0], &["--at", &at]) == old);

    disks.write(&cluster, active, "echo moved > word; sync word");
    let moved = content(&disks.path(active, LIVE));
    run(&cluster, NOTES);
    write(&cluster, active, "sync word");
    checkpoint(&cluster.boards[0]);
    until_both_have(&cluster, &moved);
    assert!(exported(&cluster.boards[0], &["--at", &at]) == old);
    assert!(!disks.path(active, LIVE).exists());
}

#[test]
fn one_board_waits_for_a_late_disk_and_keeps_its_checkpoints() {
    let (Some(disks), Some(mut cluster)) = (Disks::new(), Cluster::with(DEFAULT)) else { return };
    disks.plug(&cluster, 1);
    let alone = "name = 'notes'\ncommand = ['sleep', '1000']\nstate = 'state'\n\
                 place.constraints = ['node.hostname == 1']\n";
    run(&cluster, &format!("{alone}{}", disks.key()));
    disks.write(&cluster, 1, SMALL_FILES);
    let old = content(&disks.path(1, LIVE));
    cluster.boards[0].json(&["checkpoint", "notes"]);
    let pinned = |cluster: &Cluster| {
        let listed = cluster.boards[0].states("notes");
        let found = listed["states"].as_array().unwrap().iter().find(|it| it["pinned"] == true);
        found.map(|it| it["state"].as_str().unwrap().to_owned())
    };
    let at = pinned(&cluster).unwrap();
    disks.write(&cluster, 1, OVERWRITE);
    let new = content(&disks.path(1, LIVE));

    cluster.cut_power(1);
    cluster.up(1);
    until_says(&cluster, "its disk is missing");
    assert_eq!(cluster.boards[1].json(&["states", "notes"])["silent"][0], "1");
    disks.plug(&cluster, 1);
    until_runs_on(&cluster, 1);
    assert!(content(&disks.path(1, LIVE)) == new);

    for number in 0..4 {
        disks.write(&cluster, 1, &format!("echo {number} > word; sync word"));
        exported(&cluster.boards[0], &[]);
    }
    assert_eq!(pinned(&cluster).as_ref(), Some(&at));
    assert!(exported(&cluster.boards[0], &["--at", &at]) == old);
    disks.assert_cards_are_free(&cluster);

    disks.unplug(&cluster, 1);
    until_says(&cluster, "its disk is missing");
    let usage = &cluster.boards[0].json(&["df", "1"])["boards"][0];
    assert_eq!(usage["further_disks"][0]["is_missing"], true, "{usage}");
    let new_disk = format!("mount --bind {} .", disks.all[1].mount.display());
    write_in(
        &cluster,
        1,
        disks.point.path(),
        &format!("{new_disk}; rm {}/.hedgerow-disk-*", cluster.boards[1].home.display()),
    );
    until_says(&cluster, "restore a backup");
}

#[test]
fn a_full_disk_moves_only_its_own_service() {
    let (Some(disks), Some(cluster)) = (Disks::new(), Cluster::with(DEFAULT)) else { return };
    (1..=2).for_each(|board| disks.plug(&cluster, board));
    run(&cluster, &format!("{}{NOTES}", disks.key()));
    let (first, second) = protected(&cluster);
    run(&cluster, &NOTES.replace("notes", "other"));
    if cluster.until_fsync("other", "protected")["active"] != first.to_string().as_str() {
        cluster.boards[0].json(&["failover", "other"]);
    }
    let other = cluster.until_fsync("other", "protected");

    disks.all[first - 1].fill();
    until("the service has left the full disk", || {
        cluster.boards[0]
            .json(&["ps", "notes"])
            .to_string()
            .contains(&format!(r#""active":"{second}""#))
    });
    let status = cluster.boards[0].json(&["status"]).to_string();
    assert!(status.contains("disk-failing") && !status.contains("board-sick"), "{status}");
    crate::remedies::follow_advice(&cluster.boards[first - 1], "disk-failing");
    assert_eq!(cluster.until_fsync("other", "protected")["epoch"], other["epoch"]);
}
