//! What scrubs and drills do with damage.

use std::cell::Cell;
use std::sync::atomic::AtomicBool;

use hedgerow_replication::ChunkId;
use hedgerow_replication::log::{Change, Writer};
use hedgerow_replication::store::SliceStart;
use hedgerow_volume::state::{Editor, View as _};
use hedgerow_volume::volume::{ScrubCursor, Slot};

use super::*;
use crate::damage::{DamageLog, Note, Position, Replay, Step};
use crate::drill::Origin;
use crate::queue::{Queue, StoreWorkers};
use crate::state::ckpt;
use crate::worker::StoreWorker;

#[tokio::test]
async fn a_lost_state_stays_lost_after_a_restart() {
    let home = Home::new();
    let (workers, queue) = stores(&home);
    begin(&queue, &home.service(), 3, FRESH).await;
    fs::write(home.state().join("orders"), random_bytes(1, 4096)).unwrap();
    captured(&queue, &home.service(), id(3, 1)).await.unwrap();
    let mut packs = fs::read_dir(home.0.join("copies/shop.0/states")).unwrap();
    let pack = packs.next().unwrap().unwrap().path();
    let mut bytes = fs::read(&pack).unwrap();
    bytes[100] ^= 1;
    fs::write(pack, bytes).unwrap();
    let found = on(&queue, |worker| {
        let step = worker.storage.scrub_slice(Position::States(SliceStart::default())).unwrap();
        let found = worker.storage.repair_slice(&step.damage.unwrap(), &[]).unwrap();
        DamageLog(&worker.site).change_scrub_note(|note| note.end_pass(0)).unwrap();
        found
    });
    assert_eq!(found.await.lost_states, 1);
    let lacks = on(&queue, |it| [3, 4].map(|epoch| it.storage.has_lost_newest(id(epoch, 0).epoch)));
    assert_eq!(lacks.await, [true, false]);
    drop((workers, queue));
    let (_workers, queue) = stores(&home);
    assert!(stored_states(&queue).await.is_empty());
}

const STORE: &str = "copies/shop.0";

/// A board with the state 1.1 in place, and the path of its only file.
async fn with_volume(home: &Home, is_live: bool) -> (StoreWorkers, Queue, PathBuf) {
    let (all, queue) = stores(home);
    begin(&queue, &home.service(), 1, FRESH).await;
    fs::write(home.state().join("orders"), "one").unwrap();
    on(&queue, |worker| worker.storage.in_place().adopt_state_folder("state").unwrap()).await;
    captured(&queue, &home.service(), id(1, 1)).await.unwrap();
    if is_live {
        return (all, queue, home.state().join("orders"));
    }
    on(&queue, |worker| worker.storage.in_place().take_folder_back().unwrap()).await;
    (all, queue, home.0.join(STORE).join(".in-place/folder/orders"))
}

fn first_slice(worker: &mut StoreWorker) -> Step {
    worker.storage.scrub_slice(Position::Volume(ScrubCursor::Head(Slot::default()))).unwrap()
}

#[tokio::test]
async fn a_standby_repairs_its_folder_from_the_active_or_loses_the_state() {
    let homes = [Home::new(), Home::new()];
    let (_all, active, _) = with_volume(&homes[0], true).await;
    let (_all, standby, file) = with_volume(&homes[1], false).await;
    for has_copy in [true, false] {
        fs::write(&file, "rot").unwrap();
        let chunk = on(&standby, first_slice).await.chunks[0];
        let while_active_is_down = move |it: &mut StoreWorker| {
            assert_eq!(it.storage.repair_chunks(&[chunk], &[], false).unwrap().lost_states, 0);
            let root = it.storage.volume().unwrap().head().clone();
            assert!(
                !it.storage.in_place().read_to_send(&root, &[chunk.slot]).unwrap_err().is_loss()
            );
            it.storage.forget_repaired().unwrap();
            assert_eq!(it.storage.damaged_file().unwrap(), "./orders");
        };
        on(&standby, while_active_is_down).await;
        let wanted = if has_copy { chunk.id } else { ChunkId::of(b"other") };
        let copy = on(&active, move |it| it.storage.find_chunk(chunk.slot, wanted).unwrap()).await;
        let copies = Vec::from_iter(copy.map(|it| (wanted, it)));
        let found =
            on(&standby, move |it| it.storage.repair_chunks(&[chunk], &copies, true).unwrap())
                .await;
        assert_eq!(
            [found.damaged, found.repaired, found.lost_states],
            [1, u64::from(has_copy), u64::from(!has_copy)]
        );
        assert_eq!(fs::read(&file).unwrap() == b"one", has_copy);
        assert_eq!(on(&standby, |worker| worker.storage.damaged_file()).await, None);
        assert_eq!(on(&standby, |it| it.storage.has_lost_newest(Epoch(1))).await, !has_copy);
        assert!(Note::read(&homes[1].0.join(STORE)).warning("", "").is_some());
    }
}

#[tokio::test]
async fn a_newer_write_in_a_live_folder_is_no_damage() {
    let home = Home::new();
    let (_all, queue, file) = with_volume(&home, true).await;
    on(&queue, |worker| worker.storage.before_change(Path::new("")).unwrap()).await;
    fs::write(&file, "two").unwrap();
    let step = on(&queue, first_slice).await;
    assert!(step.found.damaged == 0 && step.chunks.is_empty());
    assert_eq!(fs::read(&file).unwrap(), b"two");
}

#[tokio::test]
async fn a_drill_gets_the_tail_and_hands_damage_over_to_a_scrub() {
    let home = Home::new();
    let (_all, queue, file) = with_volume(&home, false).await;
    let mut log = Writer::new(&on(&queue, |it| it.site.log_folder().inbox()).await).unwrap();
    let drill = async |name: &str, is_cancelled| {
        let (queue, store, service, scratch) =
            (queue.clone(), home.0.join(STORE), home.service(), home.0.join(name));
        let copy = move || {
            fs::create_dir(&scratch).unwrap();
            let (cancelled, written) = (&AtomicBool::new(is_cancelled), &Cell::new(0));
            let origin =
                Origin { queue: Some(queue), store: &store, service: &service, cancelled, written };
            match origin.copy_newest(&scratch, &scratch.join("to")) {
                Ok(_) => fs::read_to_string(scratch.join("to/orders")).unwrap(),
                Err(error) => error.to_string(),
            }
        };
        tokio::task::spawn_blocking(copy).await.unwrap()
    };
    assert_eq!(drill("a", true).await, "it was cancelled");
    fs::write(&file, "rot").unwrap();
    assert_eq!(drill("b", false).await, "./orders is damaged: check the disk");
    let at = Note::read(&home.0.join(STORE)).suspect().unwrap();
    assert_eq!(on(&queue, |it| it.storage.scrub_slice(at).unwrap()).await.chunks.len(), 1);
    fs::write(&file, "one").unwrap();
    log.cut(ckpt(id(1, 1)));
    log.append(&Change::Write { path: b"orders", inode: 0, offset: 3, bytes: b"!", mtime_ns: 0 });
    log.flush();
    assert_eq!(drill("c", false).await, "one!");
    assert_eq!(fs::read(&file).unwrap(), b"one");
}

/// Makes the private folder live as the state 1.2. The fold records the times of the file, so no scan sees its damage.
fn start_with_hidden_damage(worker: &mut StoreWorker) {
    let volume = worker.storage.volume().unwrap();
    let mut next = Editor::new(volume.trees(), volume.head()).unwrap();
    let number = next.resolve(b"orders").unwrap().unwrap();
    let mut meta = next.meta(number).unwrap();
    meta.mtime_ns = 0;
    next.set_meta(number, &meta).unwrap();
    let root = next.finish().unwrap();
    volume.fold(&root, &[]).unwrap();
    volume.keep(ckpt(id(1, 2))).unwrap();
    worker.storage.begin_from_volume((id(1, 2), &root), "state", Replay::No).unwrap();
    assert!(
        !worker
            .storage
            .in_place()
            .read_to_send(&root, &[Slot::new(number, 0)])
            .unwrap_err()
            .is_loss()
    );
}

#[tokio::test]
async fn damage_in_a_live_file_enters_no_state_while_another_board_may_repair_it() {
    for has_copy in [true, false] {
        let home = Home::new();
        let (_all, queue, file) = with_volume(&home, false).await;
        fs::write(file, "rot").unwrap();
        on(&queue, start_with_hidden_damage).await;
        let at = Note::read(&home.0.join(STORE)).suspect().unwrap();
        let chunk = on(&queue, |it| it.storage.scrub_slice(at).unwrap()).await.chunks[0];
        let found =
            on(&queue, move |it| it.storage.repair_chunks(&[chunk], &[], false).unwrap()).await;
        assert_eq!([found.damaged, found.repaired, found.lost_states], [1, 0, 0]);
        captured(&queue, &home.service(), id(1, 3)).await.unwrap();
        let copies = Vec::from_iter(has_copy.then(|| (chunk.id, b"one".to_vec())));
        let found =
            on(&queue, move |it| it.storage.repair_chunks(&[chunk], &copies, true).unwrap()).await;
        assert_eq!([found.repaired, found.lost_states], if has_copy { [1, 0] } else { [0, 3] });
        assert_eq!(fs::read(home.state().join("orders")).unwrap() == b"one", has_copy);
    }
}

#[tokio::test]
async fn a_start_and_a_read_of_all_files_name_the_damaged_file() {
    let home = Home::new();
    let (_all, queue, file) = with_volume(&home, false).await;
    let warning = || Note::read(&home.0.join(STORE)).warning("", "").unwrap();
    fs::write(file, "rot").unwrap();
    let chunk = on(&queue, first_slice).await.chunks[0];
    on(&queue, move |it| DamageLog(&it.site).suspect(chunk.slot)).await;
    on(&queue, start_with_hidden_damage).await;
    assert!(warning().starts_with("it has started here with damage in ./orders"));
    on(&queue, |it| {
        it.storage.in_place().doubt_head().and_then(|()| it.storage.in_place().catch_up()).unwrap()
    })
    .await;
    assert!(warning().starts_with("./orders has other content"));
}

#[tokio::test]
async fn a_state_that_a_gap_has_cost_is_dropped_without_a_capture() {
    let home = Home::new();
    let (_all, queue, file) = with_volume(&home, true).await;
    fs::write(file, "unsaved").unwrap();
    let generation = fs::File::create(home.0.join(STORE).join(".in-place/guard/1")).unwrap();
    for (mode, left) in [(0o600, 1), (0o400, 0)] {
        generation.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
        on(&queue, |worker| worker.storage.check_guard()).await.unwrap();
        assert_eq!(stored_states(&queue).await.len(), left);
    }
}
