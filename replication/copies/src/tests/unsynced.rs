//! Starts after a reboot, when `commit = "standby"` was set or removed since the last run.

use std::time::{Duration, UNIX_EPOCH};

use super::undo::version;
use super::*;
use crate::folder::run_note::RUN_NOTE;
use crate::folder::{EpochMarker, links};
use crate::layout::INDEX;
use crate::queue::{Queue, StoreWorkers};
use crate::worker::undo::{self, NextVersion};

/// A board whose state 3.1 says `stored`, and whose folder says `folder`.
struct Board {
    queue: Queue,
    _workers: StoreWorkers,
    home: Home,
}

impl Board {
    async fn after_run(commits: bool) -> Self {
        let home = Home::new();
        let (workers, queue) = stores(&home);
        let board = Self { queue, _workers: workers, home };
        fs::create_dir_all(board.home.service()).unwrap();
        board.start(3, FRESH, NextVersion { commits, ..version(1) }).await;
        links::starts(&board.home.service(), Some("state")).unwrap();
        board.write("stored");
        captured(&board.queue, &board.home.service(), id(3, 1)).await.unwrap();
        board.write("folder");
        board
    }

    async fn start(&self, epoch: u64, how: Begin, next: NextVersion) -> Begun {
        on(&self.queue, move |worker| {
            let service = worker.site.service.clone();
            let next = NextVersion {
                after_commits: next.commits.then_some(how).or(next.after_commits),
                ..next
            };
            (worker.replays_log, worker.continues_folder) = (epoch > 3, epoch > 3);
            undo::begin(worker, (&service, "state"), (Epoch(epoch), how), next).unwrap()
        })
        .await
    }

    fn reboot(&self) {
        let mark = EpochMarker::read(&self.home.service()).unwrap().unwrap();
        EpochMarker { boot: "earlier".to_owned(), ..mark }.write(&self.home.service()).unwrap();
    }

    /// Each text has a time of its own, however coarse the clock is.
    fn write(&self, text: &str) {
        let path = self.home.state().join("orders");
        fs::write(&path, text).unwrap();
        let time = UNIX_EPOCH + Duration::from_secs(text.bytes().map(u64::from).sum());
        fs::File::open(path).unwrap().set_modified(time).unwrap();
    }

    fn read(&self) -> String {
        fs::read_to_string(self.home.state().join("orders")).unwrap()
    }
}

fn from_commits() -> Begin {
    Begin::GoOn { after_power_cut: Some(id(3, 1)) }
}

#[tokio::test]
async fn a_restart_after_a_reboot_follows_the_setting_of_the_last_run() {
    for (had_commits, how, expected) in
        [(true, RESUME, "stored"), (false, from_commits(), "folder")]
    {
        let board = Board::after_run(had_commits).await;
        board.reboot();
        let after_commits = Some(from_commits());
        let next = NextVersion { commits: !had_commits, after_commits, ..version(2) };
        assert_eq!(board.start(3, how, next).await, Begun::Ready);
        assert_eq!(board.read(), expected);
    }
}

#[tokio::test]
async fn an_unsynced_folder_does_not_replace_lost_commits() {
    let board = Board::after_run(true).await;
    board.reboot();
    on(&board.queue, |worker| {
        worker.storage.record_writer(None);
        undo::adopt(worker, (version(2).digest, Epoch(3)), false).unwrap();
    })
    .await;
    assert_eq!(board.start(3, RESUME, version(2)).await, Begun::Lost);
}

#[tokio::test]
async fn a_recovery_sets_an_unsynced_folder_aside_and_keeps_an_undo_state() {
    for (had_commits, reboots, expected) in
        [(true, true, "stored"), (true, false, "folder"), (false, true, "folder")]
    {
        let board = Board::after_run(had_commits).await;
        if reboots {
            board.reboot();
        }
        board.start(5, Begin::From(id(3, 1)), NextVersion { continues: false, ..version(2) }).await;
        assert_eq!(board.read(), expected);
        assert_eq!(set_aside(&board.home, "newer").len(), usize::from(expected == "stored"));
        assert_eq!(on(&board.queue, |it| it.storage.catalog.undo_list().states.len()).await, 1);
    }
}

#[tokio::test]
async fn a_run_of_an_earlier_release_is_continued_only_by_the_same_version() {
    for (number, expected) in [(1, "folder"), (2, "stored")] {
        let board = Board::after_run(false).await;
        fs::remove_file(board.home.service().join(RUN_NOTE)).unwrap();
        board.reboot();
        board.start(5, Begin::From(id(3, 1)), version(number)).await;
        assert_eq!(board.read(), expected);
    }
}

#[tokio::test]
async fn a_stopped_service_returns_to_its_commits_once_and_then_keeps_its_edits() {
    let board = Board::after_run(true).await;
    links::ended(&board.home.service());
    let next = NextVersion { after_commits: Some(from_commits()), ..version(2) };
    for expected in ["stored", "edited"] {
        board.reboot();
        on(&board.queue, move |it| it.adopt_after_reboot(Epoch(3), next, false)).await;
        assert_eq!(board.read(), expected);
        board.write("edited");
    }
}

#[tokio::test]
async fn the_sync_after_a_stop_counts_only_until_any_release_starts_the_service_again() {
    for (has_run_again, expected) in [(false, "folder"), (true, "stored")] {
        let board = Board::after_run(true).await;
        links::ended(&board.home.service());
        on(&board.queue, |it| it.sync_ended_run()).await.unwrap();
        if has_run_again {
            links::starts(&board.home.service(), Some("state")).unwrap();
        }
        board.reboot();
        board.start(3, from_commits(), NextVersion { commits: true, ..version(1) }).await;
        assert_eq!(board.read(), expected);
    }
}

#[tokio::test]
async fn a_power_cut_before_the_first_state_with_commits_loses_no_earlier_write() {
    for has_own_state in [false, true] {
        let board = Board::after_run(false).await;
        let next = NextVersion { commits: true, days: 0, ..version(2) };
        board.start(3, from_commits(), next).await;
        let newest = id(3, 1 + u64::from(has_own_state));
        if has_own_state {
            captured(&board.queue, &board.home.service(), newest).await.unwrap();
            board.write("not committed");
        }

        board.reboot();
        board.start(3, Begin::GoOn { after_power_cut: Some(newest) }, next).await;
        let (expected, aside) = if has_own_state { ("folder", 0) } else { ("stored", 1) };
        assert_eq!(board.read(), expected);
        assert_eq!(set_aside(&board.home, "unsent"), vec!["folder"; aside]);
    }
}

#[tokio::test]
async fn after_an_unknown_run_both_the_folder_and_the_last_commit_are_kept() {
    for (commits, how, expected, (reason, aside)) in [
        (true, from_commits(), "stored", ("unsent", "folder")),
        (false, RESUME, "folder", ("unproven", "stored")),
    ] {
        let board = Board::after_run(!commits).await;
        fs::remove_file(board.home.service().join(RUN_NOTE)).unwrap();
        board.reboot();
        let next = NextVersion { commits, after_commits: Some(from_commits()), ..version(2) };
        assert_eq!(board.start(3, how, next).await, Begun::Ready);
        assert_eq!(board.read(), expected);
        assert_eq!(set_aside(&board.home, reason), [aside]);
    }
}

#[tokio::test]
async fn the_journal_tells_how_an_earlier_release_ran() {
    let board = Board::after_run(true).await;
    fs::remove_file(board.home.service().join(RUN_NOTE)).unwrap();
    board.reboot();
    on(&board.queue, |worker| {
        worker.storage.record_writer(None);
        undo::adopt(worker, (version(1).digest, Epoch(3)), true).unwrap();
    })
    .await;

    board.start(3, RESUME, NextVersion { after_commits: Some(from_commits()), ..version(2) }).await;
    assert_eq!(board.read(), "stored");
    assert_eq!(set_aside(&board.home, "unsent"), ["folder"], "that may be an edit");
}

#[tokio::test]
async fn a_note_that_cannot_be_written_still_counts() {
    let board = Board::after_run(true).await;
    let (service, away) = (board.home.service(), board.home.service().with_extension("away"));
    fs::remove_file(service.join(RUN_NOTE)).unwrap();
    board.reboot();
    fs::rename(&service, &away).unwrap();
    on(&board.queue, |it| it.record_run((version(1).digest, true), None)).await.unwrap_err();
    fs::rename(&away, &service).unwrap();

    board.start(3, RESUME, NextVersion { after_commits: Some(from_commits()), ..version(2) }).await;
    assert_eq!(board.read(), "stored");
}

#[tokio::test]
async fn a_stopped_service_that_still_commits_is_captured_with_its_last_commit_after_a_reboot() {
    let board = Board::after_run(true).await;
    links::ended(&board.home.service());
    board.reboot();
    let next = NextVersion { commits: true, after_commits: Some(from_commits()), ..version(1) };
    on(&board.queue, move |it| it.adopt_after_reboot(Epoch(3), next, false)).await;
    captured(&board.queue, &board.home.service(), id(3, 2)).await.unwrap();
    assert_eq!(board.read(), "stored");
}

#[tokio::test]
async fn edits_after_a_restore_by_an_earlier_release_are_set_aside_once_for_all_attempts() {
    let board = Board::after_run(true).await;
    fs::remove_file(board.home.service().join(RUN_NOTE)).unwrap();
    // The service continues with state 3.1, so this one is not its newest.
    captured(&board.queue, &board.home.service(), id(3, 2)).await.unwrap();
    board.reboot();
    on(&board.queue, |it| undo::adopt(it, (version(1).digest, Epoch(3)), true)).await.unwrap();

    for (text, entries) in [("edited", 1), ("edited", 1), ("edited again", 2)] {
        board.write(text);
        let mark = EpochMarker::read(&board.home.service()).unwrap().unwrap();
        on(&board.queue, move |it| it.before_return_to_commit(&mark, id(3, 1))).await.unwrap();
        assert_eq!(set_aside(&board.home, "unsent").len(), entries);
    }
}

#[tokio::test]
async fn a_damaged_file_in_the_last_commit_of_an_unknown_run_costs_no_other_file() {
    let board = Board::after_run(true).await;
    let (photo, bytes) = (board.home.state().join("photo"), random_bytes(1, 4096));
    fs::write(&photo, &bytes).unwrap();
    board.write("stored");
    on(&board.queue, |it| it.storage.in_place().adopt_state_folder("state")).await.unwrap();
    captured(&board.queue, &board.home.service(), id(3, 2)).await.unwrap();
    on(&board.queue, |it| it.storage.before_change(Path::new(""))).await.unwrap();
    fs::write(&photo, "newer").unwrap();
    board.write("folder");
    flip_a_bit_of(&bytes, &crate::layout::home(&board.home.0.join("copies/shop.0")).join(INDEX));

    fs::remove_file(board.home.service().join(RUN_NOTE)).unwrap();
    board.reboot();
    let after_commits = Some(Begin::GoOn { after_power_cut: Some(id(3, 2)) });
    let next = NextVersion { after_commits, ..version(2) };
    assert_eq!(board.start(3, RESUME, next).await, Begun::Ready);
    assert_eq!(board.read(), "folder");
    assert_eq!(set_aside(&board.home, "unproven"), ["stored"]);
    let entries = crate::aside::entries(&board.home.0);
    assert!(entries.iter().all(|entry| !entry.path().join("photo").exists()));
}

/// Damages `content` in each file of `folder` that has it.
fn flip_a_bit_of(content: &[u8], folder: &Path) {
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        let mut bytes = fs::read(&path).unwrap_or_default();
        if let Some(at) = bytes.windows(content.len()).position(|window| window == content) {
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
}
