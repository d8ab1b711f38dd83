//! Starts from states in place, and what is set aside of them. A file that keeps its inode was not copied.

use std::os::unix::fs::{MetadataExt as _, symlink};

use hedgerow_core::base::id::Digest16;
use hedgerow_replication::log::{Change, Writer};
use hedgerow_volume::scan::Scan;
use hedgerow_volume::state::View as _;
use hedgerow_volume::volume::Slot;

use super::*;
use crate::aside::{Aside, Entry, Why, entries};
use crate::damage::Replay;
use crate::folder::run_note::RunNote;
use crate::folder::{EpochMarker, links};
use crate::kept::undo_list::DAY_S;
use crate::offline::open_volume;
use crate::queue::{Queue, StoreWorkers};
use crate::state::ckpt;
use crate::superseded::Superseded;
use crate::worker::start::Begun;

const SMALL: usize = 40_000;
/// Too much for a quick copy in tests.
const LARGE: usize = 2 << 20;

/// A standby with the state 3.1, whose file `orders` says `old`.
struct Board {
    queue: Queue,
    _workers: StoreWorkers,
    home: Home,
    /// While it is open, no other file gets its inode.
    photo: fs::File,
}

impl Board {
    async fn new(bytes: usize) -> Self {
        let home = Home::new();
        let (workers, queue) = stores(&home);
        on(&queue, |worker| worker.storage.volume().map(drop)).await.unwrap();
        let folder = private(&home);
        fs::create_dir(folder.join("all")).unwrap();
        fs::write(folder.join("all/photo"), vec![7; bytes]).unwrap();
        fs::hard_link(folder.join("all/photo"), folder.join("best")).unwrap();
        symlink("best", folder.join("link")).unwrap();
        fs::write(folder.join("orders"), "old").unwrap();
        on(&queue, |worker| {
            worker.storage.in_place().before_keep().unwrap();
            let volume = worker.storage.volume().unwrap();
            volume.rescan(&Scan::default()).unwrap();
            volume.keep(ckpt(id(3, 1))).unwrap();
        })
        .await;
        Self { queue, _workers: workers, home, photo: fs::File::open(folder.join("best")).unwrap() }
    }

    /// It has run the epoch 4, and written `new`.
    async fn after_run(bytes: usize) -> Self {
        let board = Self::new(bytes).await;
        board.start(4).await;
        on(&board.queue, |worker| worker.storage.before_change(Path::new("orders"))).await.unwrap();
        fs::write(board.home.state().join("orders"), "new").unwrap();
        board
    }

    async fn start(&self, epoch: u64) {
        let begun = begin(&self.queue, &self.home.service(), epoch, Begin::From(id(3, 1))).await;
        assert_eq!((begun, orders(&self.home.state())), (Begun::Ready, "old".to_owned()));
    }

    fn has_photo(&self, folder: &Path) -> bool {
        fs::metadata(folder.join("all/photo")).unwrap().ino()
            == self.photo.metadata().unwrap().ino()
    }

    fn entry(&self, reason: &str) -> Option<Entry> {
        entries(&self.home.0).into_iter().find(|it| it.note.why.reason == reason)
    }

    /// Receives the content of 3.1 as a state of this epoch. Returns whether that has used the folder.
    async fn receive(&self, epoch: u64) -> bool {
        on(&self.queue, move |worker| {
            let root = worker.storage.in_place().kept_root(id(3, 1)).unwrap().unwrap();
            let may_fold = worker.prepare_to_receive(id(epoch, 1), &root).unwrap();
            assert_eq!(worker.make_private(id(epoch, 1), &root).is_ok(), may_fold);
            may_fold && worker.storage.volume().unwrap().fold(&root, &[]).is_ok()
        })
        .await
    }
}

fn private(home: &Home) -> PathBuf {
    home.0.join("copies/shop.0/.in-place/folder")
}

fn orders(folder: &Path) -> String {
    fs::read_to_string(folder.join("orders")).unwrap()
}

#[tokio::test]
async fn a_start_renames_the_folder_and_is_repeated_after_a_crash() {
    let board = Board::new(LARGE).await;
    for _ in 0..2 {
        board.start(4).await;
        assert!(board.has_photo(&board.home.state()));
        assert!(private(&board.home).with_file_name("guard").is_dir());
        fs::remove_file(board.home.service().join(".hedgerow-epoch")).unwrap();
    }
    assert!(entries(&board.home.0).is_empty());
}

#[tokio::test]
async fn a_takeover_refuses_a_folder_that_lacks_a_file() {
    let board = Board::new(SMALL).await;
    fs::remove_file(private(&board.home).join("orders")).unwrap();
    let begun = on(&board.queue, |worker| {
        let root = worker.storage.in_place().kept_root(id(3, 1)).unwrap().unwrap();
        worker.storage.begin_from_volume((id(3, 1), &root), "state", Replay::No)
    });
    assert!(begun.await.unwrap_err().is_loss());
    assert!(board.has_photo(&private(&board.home)));
}

#[tokio::test]
async fn a_takeover_has_the_tail_and_the_base_stays() {
    let board = Board::new(SMALL).await;
    on(&board.queue, |worker| {
        let mut log = Writer::new(&worker.site.log_folder().inbox()).unwrap();
        log.cut(ckpt(id(3, 1)));
        log.append(&Change::Write {
            path: b"orders",
            inode: 9,
            offset: 0,
            bytes: b"tail",
            mtime_ns: 1,
        });
        log.flush().unwrap();
        worker.replays_log = true;
    })
    .await;
    for epoch in [4, 5] {
        begin(&board.queue, &board.home.service(), epoch, Begin::From(id(3, 1))).await;
        assert_eq!(orders(&board.home.state()), "tail");
    }
    on(&board.queue, |worker| worker.replays_log = false).await;
    board.start(6).await;
    assert!(board.has_photo(&board.home.state()));
}

#[tokio::test]
async fn a_former_active_continues_in_its_folder_unless_its_writes_are_superseded() {
    let on_trial = Some(Superseded::Unpassed);
    for (continues, note, expected) in
        [(true, None, "new"), (true, on_trial, "old"), (false, None, "old")]
    {
        let board = Board::new(SMALL).await;
        board.start(3).await;
        on(&board.queue, |worker| worker.storage.before_change(Path::new("orders"))).await.unwrap();
        fs::write(board.home.state().join("orders"), "new").unwrap();
        let service = board.home.service();
        note.iter().for_each(|note| note.note(&service, Epoch(3)).unwrap());

        // The file of the service may change between these two steps.
        on(&board.queue, move |worker| {
            (worker.replays_log, worker.continues_folder) = (true, continues);
            worker.before_restore(Epoch(5), id(3, 1), true).unwrap();
        })
        .await;
        // The second start comes after a power cut.
        for _ in 0..2 {
            assert_eq!(begin(&board.queue, &service, 5, Begin::From(id(3, 1))).await, Begun::Ready);
            assert_eq!(orders(&board.home.state()), expected);
            let mark = EpochMarker::read(&service).unwrap().unwrap();
            assert!(mark.epoch == Epoch(5) && !mark.lost_power());
            EpochMarker { boot: "earlier".to_owned(), ..mark }.write(&service).unwrap();
        }
        assert_eq!(set_aside(&board.home, "newer"), vec!["new"; usize::from(expected == "old")]);
    }
}

#[tokio::test]
async fn a_return_to_the_state_before_a_run_with_commits_sets_the_changed_files_aside() {
    let board = Board::new(LARGE).await;
    board.start(3).await;
    on(&board.queue, |worker| worker.storage.before_change(Path::new("orders"))).await.unwrap();
    fs::write(board.home.state().join("orders"), "new").unwrap();
    let service = board.home.service();
    RunNote::record(&service, (Digest16([1; 16]), true), Some(id(3, 1))).unwrap();
    let mark = EpochMarker::read(&service).unwrap().unwrap();
    EpochMarker { boot: "earlier".to_owned(), ..mark }.write(&service).unwrap();

    begin(&board.queue, &service, 3, Begin::GoOn { after_power_cut: Some(id(3, 1)) }).await;
    assert_eq!(orders(&board.home.state()), "old");
    assert_eq!(set_aside(&board.home, "unsent"), ["new"]);
    assert!(board.has_photo(&board.home.state()));
}

#[tokio::test]
async fn a_restore_or_failed_trial_of_large_data_sets_aside_only_what_differs() {
    for (kind, reason) in [(Superseded::Restored, "restored"), (Superseded::Trial, "trial")] {
        for bytes in [SMALL, LARGE] {
            let board = Board::after_run(bytes).await;
            kind.note(&board.home.service(), Epoch(4)).unwrap();
            on(&board.queue, |worker| worker.set_superseded_aside(Epoch(5))).await.unwrap();
            board.start(5).await;
            assert!(board.has_photo(&board.home.state()));
            assert_eq!(set_aside(&board.home, reason), ["new"]);
            let entry = board.entry(reason).unwrap();
            assert_eq!(entry.path().join("link").exists(), bytes == SMALL);
            assert_eq!(entry.note.why.about.contains("differ from snapshot 3.1"), bytes == LARGE);
        }
    }
}

#[tokio::test]
async fn only_an_unused_older_folder_follows_another_board_and_isolated_writes_are_kept() {
    let board = Board::after_run(LARGE).await;
    let service = board.home.service();
    assert!(!board.receive(4).await);
    links::starts(&service, Some("state")).unwrap();
    assert!(!board.receive(5).await);
    links::ended(&service);
    Superseded::Split.note(&service, Epoch(4)).unwrap();
    assert!(board.receive(5).await);
    assert!(board.has_photo(&private(&board.home)) && !board.home.state().exists());
    assert_eq!(orders(&private(&board.home)), "old");
    assert_eq!(set_aside(&board.home, "split"), ["new"]);
    assert!(!board.has_photo(&board.entry("split").unwrap().path()));
}

#[tokio::test]
async fn no_state_depends_on_the_folder_of_a_run_without_a_guard() {
    let board = Board::after_run(SMALL).await;
    on(&board.queue, |worker| worker.storage.before_run("state", false)).await;
    fs::write(board.home.state().join("best"), "").unwrap();
    board.start(5).await;
    assert_eq!(fs::read(board.home.state().join("best")).unwrap(), vec![7; SMALL]);
}

#[tokio::test]
async fn a_linked_state_folder_gets_a_plain_copy() {
    let (board, disk) = (Board::new(SMALL).await, hedgerow_testkit::temp_dir());
    fs::create_dir_all(board.home.service()).unwrap();
    symlink(disk.path().join("data"), board.home.state()).unwrap();
    board.start(4).await;
    let (copy, original) = (disk.path().join("data"), private(&board.home));
    assert_eq!(fs::read(copy.join("link")).unwrap(), vec![7; SMALL]);
    for name in ["all", "best", "link"] {
        let [one, two] = [&copy, &original].map(|top| {
            let it = fs::symlink_metadata(top.join(name)).unwrap();
            (it.mode(), it.nlink(), it.modified().unwrap())
        });
        assert_eq!(one, two, "{name}");
    }
}

#[tokio::test]
async fn a_removal_copies_nothing() {
    for (has_run, store_first) in [(false, true), (true, true), (true, false)] {
        for has_checkpoints in [false, true] {
            let board =
                if has_run { Board::after_run(SMALL).await } else { Board::new(SMALL).await };
            on(&board.queue, move |worker| {
                if !store_first {
                    worker.has_checkpoints = has_checkpoints;
                    worker.retire(Epoch(9)).unwrap();
                }
                worker.retire_store(has_checkpoints).unwrap();
                worker.keep(&[]).unwrap();
                worker.retire(Epoch(9)).unwrap();
            })
            .await;
            assert_eq!(set_aside(&board.home, "removed"), [if has_run { "new" } else { "old" }]);
            assert!(board.has_photo(&board.entry("removed").unwrap().path()));
            assert!(!board.home.0.join("copies/shop.0").exists());
            assert_eq!(entries(&board.home.0).len(), 1 + usize::from(has_checkpoints));
            if let Some(store) = board.entry("states") {
                assert!(board.has_photo(&store.path().join("shop.0/.in-place/folder")));
            }
        }
    }
}

#[tokio::test]
async fn the_next_agent_finishes_an_interrupted_removal_and_its_states_stay_readable() {
    for (has_run, keeps_store) in [(true, true), (false, true), (true, false)] {
        let board = if has_run { Board::after_run(SMALL).await } else { Board::new(SMALL).await };
        let folder = if has_run { board.home.state() } else { private(&board.home) };
        let home = interrupt_removal(board, has_run, keeps_store, Some(folder)).await;

        let (_stores, held) = StoreWorkers::open(&home.0).unwrap();
        assert!(held.is_empty() && !home.0.join("copies/shop.0").exists());
        let entries = entries(&home.0);
        assert_eq!(entries.len(), usize::from(keeps_store));
        for store in entries.iter().map(|entry| entry.path().join("shop.0")) {
            assert_eq!(bytes_of_photo(&store, &home), [7; 16 << 10]);
            // A second power cut came before the last rename.
            fs::rename(store.join(".in-place/folder"), store.join(".in-place/linked")).unwrap();
            assert_eq!(bytes_of_photo(&store, &home), [7; 16 << 10]);
        }
    }
}

#[tokio::test]
async fn a_removal_that_was_interrupted_before_its_first_rename_leaves_the_store() {
    let home = interrupt_removal(Board::after_run(SMALL).await, true, false, None).await;
    let (_stores, held) = StoreWorkers::open(&home.0).unwrap();
    assert_eq!((held.len(), orders(&home.state())), (1, "new".to_owned()));
}

#[tokio::test]
async fn a_removal_without_its_note_moves_nothing_if_states_are_to_stay() {
    for keeps_store in [true, false] {
        let board = Board::after_run(SMALL).await;
        fs::create_dir_all(private(&board.home).with_file_name("removal/in-the-way")).unwrap();
        let was_moved = on(&board.queue, move |worker| {
            let (store, mut was_moved) = (keeps_store.then(|| Why::new("states", "wanted")), false);
            let retired = worker.retire_volume(Some("state"), store, |_| {
                was_moved = true;
                Ok(())
            });
            assert_eq!(retired.is_err(), keeps_store);
            was_moved
        });
        assert_eq!(was_moved.await, !keeps_store);
    }
}

/// Ends the agent in a removal, after it has moved the folder `moved` away.
async fn interrupt_removal(
    board: Board,
    is_live: bool,
    keeps_store: bool,
    moved: Option<PathBuf>,
) -> Home {
    let Board { queue, _workers, home, .. } = board;
    let (away, store) = (home.0.join("away"), keeps_store.then(|| Why::new("states", "wanted")));
    let interrupted = queue.run(move |worker| {
        worker.retire_volume(is_live.then_some("state"), store, |_| {
            moved.into_iter().for_each(|folder| fs::rename(folder, &away).unwrap());
            panic!("a planned power cut")
        })
    });
    assert!(interrupted.await.is_err());
    home
}

/// The first chunk of the photo in the state 3.1, as `export` reads it.
fn bytes_of_photo(store: &Path, home: &Home) -> Vec<u8> {
    let mut volume = open_volume(store, &home.0.join("no-service")).unwrap().unwrap();
    let state = volume.kept()[&ckpt(id(3, 1))].clone();
    let number = state.resolve(b"all/photo").unwrap().unwrap();
    volume.read(&state, Slot::new(number, 0)).unwrap()
}

#[tokio::test]
async fn writes_that_the_successor_may_lack_are_set_aside_once() {
    for (continued_by, kept) in [(Some(Epoch(5)), 0), (None, 1)] {
        let board = Board::after_run(SMALL).await;
        on(&board.queue, move |worker| {
            worker.continued_by = continued_by;
            let root = worker.storage.in_place().kept_root(id(3, 1)).unwrap().unwrap();
            worker.prepare_to_receive(id(5, 1), &root).unwrap();
        })
        .await;
        assert!(board.receive(5).await);
        assert_eq!(set_aside(&board.home, "unsent"), vec!["new"; kept]);
        assert!(board.entry("unsent").is_none_or(|it| !it.path().join("best").exists()));

        // In both cases, one state has the last data of the run, until it expires.
        on(&board.queue, |worker| {
            let [state] = worker.storage.catalog.undo_list().before_takeovers[..] else { panic!() };
            let copy = worker.site.service.join("copy");
            worker.storage.write_state(state.id, &copy).unwrap();
            assert_eq!(orders(&copy), "new");

            worker.storage.expire_undo_states(7 * DAY_S, 7, None).unwrap();
            assert!(worker.storage.state(state.id).is_err());
        })
        .await;
    }
}

#[tokio::test]
async fn a_run_gets_no_last_state_only_if_the_successor_has_begun_with_its_files() {
    for (base, kept) in [(id(3, 1), 0), (id(2, 1), 1)] {
        let board = Board::new(SMALL).await;
        board.start(4).await;
        on(&board.queue, move |worker| worker.base = Some(base)).await;
        assert!(board.receive(5).await);

        let list = on(&board.queue, |worker| worker.storage.catalog.undo_list()).await;
        assert_eq!(list.before_takeovers.len(), kept);
    }
}

#[tokio::test]
async fn a_state_that_stands_for_files_set_aside_expires_only_after_their_entry() {
    let board = Board::after_run(SMALL).await;
    on(&board.queue, |worker| {
        worker.keep_last_run(Epoch(5), false);
        let [state] = worker.storage.catalog.undo_list().before_takeovers[..] else { panic!() };
        let why = Why { kept_state: Some(state.id), ..Why::new("restored", "") };
        let aside = Aside::of(&worker.site.service);
        aside.write("files", why, |to| fs::create_dir(to)).unwrap();

        worker.storage.expire_undo_states(8 * DAY_S, 7, None).unwrap();
        assert!(worker.storage.state(state.id).is_ok());

        aside.entries().iter().for_each(|entry| entry.remove().unwrap());
        worker.storage.expire_undo_states(0, 7, None).unwrap();
        assert!(worker.storage.state(state.id).is_err());
    })
    .await;
}

#[tokio::test]
async fn a_forgotten_store_stays_until_its_last_run_has_expired() {
    let board = Board::after_run(SMALL).await;
    let store = board.home.0.join("copies/shop.0");
    on(&board.queue, |worker| worker.keep_last_run(Epoch(5), false)).await;

    for (days, stays) in [(6, true), (1, false)] {
        on(&board.queue, move |worker| worker.delete_forgotten(false, days * DAY_S)).await.unwrap();
        assert_eq!(store.exists(), stays);
    }
    assert_eq!(orders(&board.home.state()), "new");
}
