//! The states from before updates.

use hedgerow_core::base::id::Digest16;
use hedgerow_replication::chunk::ChunkSource as _;

use super::*;
use crate::kept::undo_list::{DAY_S, UNDO_STATES_MAX, UndoState};
use crate::layout::STATES;
use crate::queue::Queue;
use crate::worker::start::Begun;
use crate::worker::undo::{self, NextVersion};
use crate::{preflight, uploads};

const CATALOG_FILES: [&str; 2] = ["undo-states", "undo-states-spare"];

pub(super) fn version(number: u8) -> NextVersion {
    NextVersion {
        digest: Digest16([number; 16]),
        days: 7,
        stored: None,
        continues: true,
        is_hosted: false,
        has_log: true,
        commits: false,
        after_commits: None,
        allows_in_place: false,
    }
}

/// Starts a version, which then writes `text`.
async fn run(queue: &Queue, next: NextVersion, (epoch, how): (u64, Begin), text: &'static str) {
    on(queue, move |worker| {
        let service = worker.site.service.clone();
        fs::create_dir_all(&service).unwrap();
        let begun = undo::begin(worker, (&service, "state"), (Epoch(epoch), how), next);
        assert_eq!(begun.unwrap(), Begun::Ready);
        fs::write(service.join("state/orders"), text).unwrap();
    })
    .await;
}

/// The version and the content of each undo state.
async fn kept(queue: &Queue) -> Vec<String> {
    on(queue, |worker| {
        let line = |state: &UndoState| {
            let opened = uploads::open_undo_state(worker.site.folder(), state.id).unwrap().unwrap();
            let (chunk, _) = opened.manifest.chunks().next().unwrap();
            let text = opened.store.chunks(STATES).read_chunk(&chunk).unwrap();
            format!("{} {}", state.version.0[0], String::from_utf8(text).unwrap())
        };
        worker.storage.catalog.undo_list().states.iter().map(line).collect()
    })
    .await
}

#[tokio::test]
async fn only_a_start_of_another_version_keeps_the_last_writes_of_the_old_one() {
    let home = Home::new();
    let (_stores, queue) = stores(&home);
    run(&queue, version(1), (3, FRESH), "first").await;
    captured(&queue, &home.service(), id(3, 1)).await.unwrap();
    run(&queue, version(1), (3, RESUME), "at the stop").await;
    run(&queue, version(2), (3, RESUME), "migrated").await;
    run(&queue, version(2), (3, RESUME), "again").await;
    for seq in 2..5 {
        captured(&queue, &home.service(), id(3, seq)).await.unwrap();
    }
    on(&queue, |worker| worker.keep(&[id(3, 4)])).await.unwrap();
    assert_eq!(kept(&queue).await, ["1 at the stop"]);
    assert_eq!(stored_states(&queue).await, [id(3, 3), id(3, 4)], "the node does not see it");

    // The data to which a failed trial returns is not that of the version on trial.
    run(&queue, NextVersion { stored: Some(id(3, 4)), ..version(3) }, (3, RESUME), "tried").await;
    run(&queue, NextVersion { continues: false, ..version(2) }, (4, Begin::From(id(3, 4))), "on")
        .await;
    assert_eq!(kept(&queue).await, ["1 at the stop", "2 again"]);

    // A takeover in the middle of an update.
    captured(&queue, &home.service(), id(4, 1)).await.unwrap();
    run(&queue, version(4), (5, Begin::From(id(4, 1))), "new").await;
    assert_eq!(kept(&queue).await[2..], ["2 on"]);
}

#[tokio::test]
async fn a_damaged_catalog_is_repaired_and_loses_no_undo_state() {
    let home = Home::new();
    let (_stores, queue) = stores(&home);
    run(&queue, version(1), (3, FRESH), "old").await;
    run(&queue, version(2), (3, RESUME), "new").await;
    for seq in 1..4 {
        captured(&queue, &home.service(), id(3, seq)).await.unwrap();
    }
    on(&queue, |worker| {
        let files = CATALOG_FILES.map(|name| worker.site.folder().join(name));
        let (json, state) =
            (fs::read(&files[0]).unwrap(), worker.storage.catalog.undo_list().states[0]);
        for file in &files {
            fs::write(file, "{damaged").unwrap();
            assert_eq!(worker.storage.catalog.undo_list().states, [state]);
            worker.storage.expire_undo_states(0, 7, None).unwrap();
            assert_eq!(fs::read(file).unwrap(), json);
        }
        for file in &files {
            fs::remove_file(file).unwrap();
            fs::create_dir(file).unwrap();
        }
        worker.keep(&[id(3, 3)]).unwrap();
        assert!(
            worker.storage.expire_undo_states(0, 7, None).is_err()
                && worker.storage.catalog.has_undo_states()
        );
        for file in &files {
            fs::remove_dir(file).unwrap();
            fs::write(file, "").unwrap();
        }
        worker.storage.expire_undo_states(0, 7, None).unwrap();
        assert!(uploads::open_undo_state(worker.site.folder(), state.id).unwrap().is_some());
        assert!(
            worker.storage.catalog.undo_list().wants(&state, 7),
            "another board knows its version"
        );
        worker.storage.change_undo_list(|it| it.add(state)).unwrap();
    })
    .await;
    assert_eq!(kept(&queue).await, ["1 old"]);
}

#[tokio::test]
async fn a_new_version_does_not_start_on_data_that_cannot_be_kept() {
    let home = Home::new();
    let (_stores, queue) = stores(&home);
    run(&queue, version(1), (3, FRESH), "old").await;
    on(&queue, |worker| {
        for name in CATALOG_FILES {
            fs::create_dir(worker.site.folder().join(name)).unwrap();
        }
        let service = worker.site.service.clone();
        for _ in 0..2 {
            let begun = undo::begin(worker, (&service, "state"), (Epoch(3), RESUME), version(2));
            assert!(begun.unwrap_err().to_string().contains("update_days = 0"));
        }
    })
    .await;
    run(&queue, version(1), (3, RESUME), "old").await;
    run(&queue, NextVersion { days: 0, ..version(2) }, (3, RESUME), "new").await;
}

#[tokio::test]
async fn an_update_needs_space_for_what_each_store_lacks() {
    let home = Home::new();
    let (_stores, queue) = stores(&home);
    let fits = async |shards: usize, unpacked: u64, free: u64| {
        let (queue, root) = (queue.clone(), home.service().join("state").canonicalize().unwrap());
        let check = move || {
            preflight::check_folders(&vec![(&queue, root); shards], unpacked, |bytes| bytes <= free)
                .is_ok()
        };
        tokio::task::spawn_blocking(check).await.unwrap()
    };
    run(&queue, version(1), (3, FRESH), "old").await;
    run(&queue, version(2), (3, RESUME), "old").await;
    assert!(fits(2, 0, 0).await);
    run(&queue, version(2), (3, RESUME), "new").await;
    assert_eq!(
        [fits(1, 0, 2).await, fits(1, 0, 3).await, fits(2, 0, 5).await],
        [false, true, false]
    );
    // The older state in the store saves no space for a trial.
    assert_eq!([fits(1, 3, 5).await, fits(1, 3, 6).await], [false, true]);
}

#[tokio::test]
async fn undo_states_are_limited_in_number_and_in_running_time() {
    let home = Home::new();
    let (_stores, queue) = stores(&home);
    let expire = async |elapsed_s| {
        on(&queue, move |worker| worker.storage.expire_undo_states(elapsed_s, 7, None))
            .await
            .unwrap();
        let stored =
            on(&queue, |worker| worker.storage.manifests.store().unwrap().states(STATES).len())
                .await;
        assert_eq!(stored, kept(&queue).await.len());
        stored
    };
    run(&queue, version(0), (3, FRESH), "data").await;
    run(&queue, NextVersion { days: 0, ..version(1) }, (3, RESUME), "data").await;
    assert_eq!(expire(0).await, 0);
    for number in 2..25 {
        run(&queue, version(number), (3, RESUME), "data").await;
    }
    assert_eq!(expire(7 * DAY_S - 1).await, UNDO_STATES_MAX);
    run(&queue, version(25), (3, RESUME), "data").await;
    expire(1).await;
    assert_eq!(kept(&queue).await, ["24 data"]);
}
