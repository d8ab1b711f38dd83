//! Real repositories in temporary folders. `mesh/cli/tests/system/backup.rs` kills processes and fills disks.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod bucket;
mod requests;
mod s3;

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, SystemTime};

use hedgerow_backup::{Backup, Draft, Error, FaultKind, Keep, Repository, Service};
use hedgerow_testkit::{TempDir, files_below, temp_dir};

const PASSPHRASE: &str = "tulip and aster";
const CHUNK_BYTES: usize = 2048;

/// Chunks with even numbers can be compressed.
fn chunk(number: u32) -> Vec<u8> {
    let mut bytes = format!("the harvest of row {number}").into_bytes();
    let text = bytes.len();
    bytes.resize(CHUNK_BYTES, 0);
    if number % 2 == 1 {
        blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut bytes[text..]);
    }
    bytes
}

fn hash(number: u32) -> [u8; 32] {
    blake3::hash(&chunk(number)).into()
}

/// Writes a service with the chunks `numbers`, and with that range as its content. Also returns the bytes written.
fn service(draft: &Draft, name: &str, numbers: Range<u32>) -> (Service, u64) {
    let mut pack_set = draft.pack_set(name).unwrap();
    for number in numbers.clone() {
        if !pack_set.has_chunk(&hash(number)) {
            pack_set.put_chunk(&chunk(number)).unwrap();
        }
    }
    let mut item = pack_set.item("state", &serde_json::to_vec(&numbers).unwrap()).unwrap();
    pack_set.attach(&mut item, numbers.map(|it| (hash(it), CHUNK_BYTES as u32))).unwrap();
    let mut service = Service::new(name);
    service.items.push(item);
    (service, pack_set.finish().unwrap())
}

fn commit(draft: Draft, services: Vec<Service>) -> Result<Backup, Error> {
    let mut backup = Backup::default();
    backup.services = services;
    draft.commit(&mut backup).map(|_| backup)
}

fn back_up(repository: &Repository, numbers: Range<u32>) -> Backup {
    let draft = repository.begin().unwrap();
    let services = vec![service(&draft, "orchard", numbers).0];
    commit(draft, services).unwrap()
}

fn is_restored(repository: &Repository, backup: &Backup) -> bool {
    backup.items().all(|(_, item)| {
        let mut pack_set = repository.pack_set(&item.shelf).unwrap();
        let Ok(content) = pack_set.content(item, 100) else { return false };
        let mut numbers: Range<u32> = serde_json::from_slice(&content).unwrap();
        numbers.all(|it| pack_set.chunk(&hash(it)).is_ok_and(|read| read == chunk(it)))
    })
}

#[track_caller]
fn assert_intact(repository: &Repository, backups: usize) {
    let listed = repository.list().unwrap().backups;
    assert_eq!(listed.len(), backups);
    assert!(listed.iter().all(|it| is_restored(repository, it)));
    assert_eq!(repository.check(&mut |_, _| {}).unwrap().faults, []);
}

fn new() -> (TempDir, Repository) {
    let folder = temp_dir();
    let repository = Repository::create(folder.path(), PASSPHRASE).unwrap();
    (folder, repository)
}

fn size(folder: &Path) -> u64 {
    files_below(folder).iter().map(|it| it.metadata().unwrap().len()).sum()
}

fn flip(file: &Path, at: impl Fn(usize) -> usize) {
    let mut bytes = fs::read(file).unwrap();
    let at = at(bytes.len());
    bytes[at] ^= 4;
    fs::write(file, bytes).unwrap();
}

fn last(count: u32) -> Keep {
    let mut keep = Keep::default();
    keep.last = count;
    keep
}

#[test]
fn the_committed_repository_of_format_1_is_read() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/format-1");
    if std::env::var_os("HEDGEROW_WRITE_FORMAT").is_some() && !path.exists() {
        let repository = Repository::create(&path, PASSPHRASE).unwrap();
        for numbers in [0..3, 2..5] {
            back_up(&repository, numbers);
        }
    }
    let copy = temp_dir();
    for file in files_below(&path) {
        let to = copy.path().join(file.strip_prefix(&path).unwrap());
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::copy(file, to).unwrap();
    }
    let repository = Repository::open(copy.path(), PASSPHRASE).unwrap();
    assert_intact(&repository, 2);
    assert_eq!(
        service(&repository.begin().unwrap(), "orchard", 2..5).1,
        0,
        "the names are the same"
    );
}

#[test]
fn a_second_backup_writes_only_the_changes_and_no_file_shows_anything() {
    let (folder, repository) = new();
    let manifest: Vec<u8> = (0..1000).flat_map(|it| chunk(2 * it + 1)).collect();
    let longer = [&manifest[..70_000], b"a new file", &manifest[70_000..]].concat();
    let written = [(0..2000, &manifest), (20..2020, &longer)].map(|(numbers, manifest)| {
        let draft = repository.begin().unwrap();
        let (service, bytes) = service(&draft, "orchard", numbers);
        let mut pack_set = draft.pack_set("orchard").unwrap();
        let item = pack_set.item("manifest", manifest).unwrap();
        let written = [bytes, pack_set.finish().unwrap()];
        commit(draft, vec![service]).unwrap();
        assert!(
            repository.pack_set("orchard").unwrap().content(&item, 1 << 30).unwrap() == *manifest
        );
        written
    });
    assert!(written[0][0] < 2000 * CHUNK_BYTES as u64 * 6 / 10, "half of it is compressed");
    assert!((0..2).all(|it| written[1][it] < written[0][it] / 20), "{written:?}");
    assert_intact(&repository, 2);
    let names = ["orchard", "harvest"].map(|it| it.as_bytes().to_vec());
    for file in files_below(folder.path()) {
        let bytes = [file.to_str().unwrap().as_bytes(), &fs::read(&file).unwrap()].concat();
        for secret in names.iter().chain([&hash(21)[..8].to_vec()]) {
            assert!(!bytes.windows(secret.len()).any(|it| it == secret), "{file:?}");
        }
    }
}

#[test]
fn a_wrong_passphrase_differs_from_a_damaged_key_and_can_be_changed() {
    let (folder, repository) = new();
    let (open, keys) = (|with| Repository::open(folder.path(), with), folder.path().join("keys"));
    back_up(&repository, 0..3);
    repository.change_passphrase("new").unwrap();
    assert!(matches!(open(PASSPHRASE), Err(Error::WrongPassphrase(_))));
    flip(files_below(&keys).first().unwrap(), |length| length - 9);
    back_up(&open("new").unwrap(), 0..3);
    assert_intact(&repository, 2);
    files_below(&keys).iter().for_each(|file| flip(file, |length| length - 9));
    assert!(matches!(open("new"), Err(Error::NoKey(_))));
    fs::remove_dir_all(&keys).unwrap();
    assert!(matches!(Repository::create(folder.path(), "new"), Err(Error::NoKey(_))));
}

#[test]
fn only_the_last_folder_is_created_and_two_that_create_it_share_one_key() {
    let folder = temp_dir();
    let create = |path: &str| Repository::create(&folder.path().join(path), PASSPHRASE);
    assert!(matches!(create("disk/backups"), Err(Error::NoParent(_))));
    let both = std::thread::scope(|scope| {
        [0, 1].map(|_| scope.spawn(|| create("backups").unwrap())).map(|it| it.join().unwrap())
    });
    both.iter().for_each(|repository| drop(back_up(repository, 0..3)));
    assert_intact(&both[0], 2);
    assert!(matches!(create(""), Err(Error::NotEmpty(_))));
}

#[test]
fn the_entries_that_a_nas_puts_into_each_folder_are_ignored() {
    let litter = |folder: &Path| {
        ["#recycle", "@eaDir"].iter().for_each(|it| fs::create_dir(folder.join(it)).unwrap());
        fs::write(folder.join("Thumbs.db"), "pictures").unwrap();
    };
    let folder = temp_dir();
    litter(folder.path());
    let repository = Repository::create(folder.path(), PASSPHRASE).unwrap();
    back_up(&repository, 0..3);
    for name in ["keys", "backups", "data", "inventory", "running"] {
        litter(&folder.path().join(name));
    }
    back_up(&repository, 3..6);
    repository.prune(last(1), &[]).unwrap();
    repository.change_passphrase("new").unwrap();
    assert_intact(&repository, 1);
}

#[test]
fn each_damaged_or_missing_file_is_named_with_what_it_affects() {
    let (folder, repository) = new();
    let first = back_up(&repository, 0..10);
    let of_first = files_below(folder.path());
    let second = back_up(&repository, 5..15);
    let original: Vec<_> =
        files_below(folder.path()).into_iter().map(|it| (fs::read(&it).unwrap(), it)).collect();
    assert_eq!(original.len(), 7, "two keys, two backups, two packs and the inventory");
    let offsets: [fn(usize) -> usize; 3] =
        [|length| length * 2 / 3, |length| length - 9, |length| length - 1];
    for (_, file) in &original {
        let name = file.strip_prefix(folder.path()).unwrap().to_str().unwrap();
        let wanted = match (&name[..4], of_first.contains(file)) {
            ("data", true) => vec![first.short_id(), second.short_id()],
            ("back", true) => vec![first.short_id()],
            ("data" | "back", false) => vec![second.short_id()],
            _ => Vec::new(),
        };
        for offset in offsets.map(Some).into_iter().chain([None]) {
            offset.map_or_else(|| fs::remove_file(file).unwrap(), |offset| flip(file, offset));
            let faults = repository.check(&mut |_, _| {}).unwrap().faults;
            let [fault] = &faults[..] else { panic!("{name}: {faults:?}") };
            assert!(name.starts_with(fault.file.trim_end_matches(".retired")), "{name}: {fault}");
            assert_eq!(fault.kind, offset.map_or(FaultKind::Missing, |_| FaultKind::Damaged));
            assert_eq!(
                Vec::from_iter(fault.affected.iter().map(|it| &*it.backup)),
                wanted,
                "{fault}"
            );
            assert!(fault.affected.iter().all(|it| it.services == ["orchard"]), "{fault}");
            files_below(folder.path()).iter().for_each(|it| fs::remove_file(it).unwrap());
            original.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
        }
    }
}

#[test]
fn a_later_backup_does_not_build_on_damaged_or_missing_data_and_heals_the_earlier_one() {
    let (folder, repository) = new();
    let first = back_up(&repository, 0..10);
    for fault in 0..3 {
        let packs = files_below(&folder.path().join("data"));
        let pack = packs.iter().max_by_key(|it| it.metadata().unwrap().len()).unwrap();
        match fault {
            0 => flip(pack, |length| length / 2),
            1 => flip(pack, |length| length - 9),
            _ => fs::remove_file(pack).unwrap(),
        }
        assert_eq!(repository.check(&mut |_, _| {}).unwrap().faults.len(), 1);
        assert!(!is_restored(&repository, &first));
        back_up(&repository, 0..10);
        repository.prune(Keep::default(), &[]).unwrap();
        assert_intact(&repository, fault + 2);
    }
}

#[test]
fn a_prune_frees_space_and_merges_small_packs() {
    let (folder, repository) = new();
    let data = folder.path().join("data");
    for numbers in [0..400, 400..800, 700..900] {
        back_up(&repository, numbers);
    }
    let before = size(&data);
    assert_eq!(repository.prune(Keep::default(), &[]).unwrap().removed_bytes, 0);
    assert_eq!(repository.prune(last(1), &[]).unwrap().removed.len(), 2);
    assert!(size(&data) < before / 4, "{} of {before}", size(&data));
    assert_intact(&repository, 1);
    (901..917).for_each(|end| drop(back_up(&repository, 700..end)));
    repository.prune(Keep::default(), &[]).unwrap();
    assert_eq!(files_below(&data).len(), 1);
    assert_intact(&repository, 17);
}

#[test]
fn a_prune_keeps_the_last_good_copy_and_the_data_of_a_backup_that_it_cannot_read() {
    let (folder, repository) = new();
    let data = folder.path().join("data");
    let good = back_up(&repository, 0..10);
    let of_good = files_below(&data);
    let file = folder.path().join("backups").join(&good.id);
    flip(&file, |_| 0);
    assert!(repository.prune(last(1), &[]).unwrap().postponed.is_some());
    flip(&file, |_| 0);
    back_up(&repository, 10..20);
    files_below(&data).difference(&of_good).for_each(|pack| fs::remove_file(pack).unwrap());
    repository.prune(last(1), &[]).unwrap();
    assert!(is_restored(&repository, &good));
    assert!(file.exists());
}

#[test]
fn old_backups_outlast_the_absence_of_a_pack_that_they_share() {
    let (folder, repository) = new();
    back_up(&repository, 0..10);
    let pack = files_below(&folder.path().join("data")).pop_first().unwrap();
    back_up(&repository, 0..10);
    let bytes = fs::read(&pack).unwrap();
    fs::remove_file(&pack).unwrap();
    back_up(&repository, 10..20);
    assert_eq!(repository.prune(last(3), &[]).unwrap().removed, [""; 0]);
    fs::write(&pack, bytes).unwrap();
    assert_intact(&repository, 3);
}

#[test]
fn the_data_of_a_missing_backup_stays_until_a_prune_names_it() {
    let (folder, repository) = new();
    let old = [0..10, 10..20].map(|numbers| back_up(&repository, numbers));
    let (backups, away) = (folder.path().join("backups"), folder.path().join("away"));
    fs::rename(&backups, &away).unwrap();
    let newest = back_up(&repository, 20..30);
    assert!(repository.prune(last(1), &[]).unwrap().postponed.unwrap().contains(old[0].short_id()));
    fs::rename(away.join(&old[1].id), backups.join(&old[1].id)).unwrap();
    assert_eq!(repository.list().unwrap().backups, [old[1].clone(), newest]);
    let pruned = repository.prune(Keep::default(), &[old[0].id.clone()]).unwrap();
    assert!(pruned.postponed.is_none() && pruned.removed_bytes > 0, "{pruned:?}");
    assert_intact(&repository, 2);
}

#[test]
fn a_prune_leaves_the_data_of_a_backup_whose_list_is_missing() {
    let (folder, repository) = new();
    let data = folder.path().join("data");
    let first = back_up(&repository, 0..10);
    let of_first = files_below(&data);
    let second = back_up(&repository, 0..11);
    let pack = files_below(&data).difference(&of_first).next().unwrap().clone();
    let bytes = fs::read(&pack).unwrap();
    fs::remove_file(&pack).unwrap();
    repository.prune(Keep::default(), &[first.id]).unwrap();
    fs::write(&pack, bytes).unwrap();
    assert!(is_restored(&repository, &second));
}

#[test]
fn a_backup_that_begins_at_the_worst_moment_of_a_prune_loses_nothing() {
    for ends_at_once in [false, true] {
        let (folder, repository) = new();
        back_up(&repository, 0..10);
        back_up(&repository, 10..20);
        let mut running = None;
        let mut begin = || {
            let draft = repository.begin().unwrap();
            let (service, written) = service(&draft, "orchard", 0..10);
            assert_eq!(written, 0, "it builds on the pack that is about to go");
            match ends_at_once {
                true => drop(commit(draft, vec![service]).unwrap()),
                false => running = Some((draft, service)),
            }
        };
        assert!(repository.prune_watched(last(1), &[], &mut begin).unwrap().postponed.is_some());
        running.map(|(draft, service)| commit(draft, vec![service]).unwrap());
        assert_intact(&repository, 2);
        assert_eq!(repository.prune(Keep::default(), &[]).unwrap().postponed, None);
        assert!(
            files_below(folder.path())
                .iter()
                .all(|it| it.extension().is_none_or(|it| it != "retired"))
        );
        assert_intact(&repository, 2);
    }
}

#[test]
fn two_backups_at_once_are_whole_and_a_prune_keeps_one_verified_copy() {
    let (folder, repository) = new();
    let drafts = [0, 1].map(|_| repository.begin().unwrap());
    let mut pack_sets = drafts.each_ref().map(|it| it.pack_set("orchard").unwrap());
    pack_sets
        .iter_mut()
        .for_each(|pack_set| (0..10).for_each(|it| pack_set.put_chunk(&chunk(it)).unwrap()));
    assert!(pack_sets.map(|it| it.finish().unwrap()).iter().all(|written| *written > 0));
    let copies = files_below(&folder.path().join("data"));
    assert!(repository.prune(last(1), &[]).unwrap().postponed.is_some());
    for draft in drafts {
        let services = vec![service(&draft, "orchard", 0..10).0];
        commit(draft, services).unwrap();
    }
    assert_intact(&repository, 2);
    // Damage the copy that the prune would keep.
    flip(copies.first().unwrap(), |length| length / 2);
    (0..2).for_each(|_| drop(repository.prune(Keep::default(), &[]).unwrap()));
    assert_intact(&repository, 2);
    assert!(size(&folder.path().join("data")) < 7 * CHUNK_BYTES as u64);
}

#[test]
fn a_prune_does_not_count_on_a_pack_that_another_prune_has_taken() {
    let (folder, repository) = new();
    let draft = repository.begin().unwrap();
    for mut pack_set in [0, 1].map(|_| draft.pack_set("orchard").unwrap()) {
        (0..10).for_each(|it| pack_set.put_chunk(&chunk(it)).unwrap());
        pack_set.finish().unwrap();
    }
    let copies = files_below(&folder.path().join("data"));
    let services = vec![service(&draft, "orchard", 0..10).0];
    commit(draft, services).unwrap();
    let kept = copies.first().unwrap();
    let mut other = || fs::rename(kept, kept.with_extension("retired")).unwrap();
    repository.prune_watched(Keep::default(), &[], &mut other).unwrap();
    fs::remove_file(kept.with_extension("retired")).unwrap();
    assert_intact(&repository, 1);
}

#[test]
fn a_backup_that_another_computer_took_for_dead_fails() {
    let (folder, repository) = new();
    back_up(&repository, 0..10);
    let draft = repository.begin().unwrap();
    let services = vec![service(&draft, "orchard", 10..20).0];
    let marker = files_below(&folder.path().join("running")).pop_first().unwrap();
    let foreign = marker.with_extension("0".repeat(32));
    fs::rename(&marker, &foreign).unwrap();
    assert!(repository.prune(last(1), &[]).unwrap().postponed.is_some());
    let long_ago = SystemTime::now() - Duration::from_secs(3600);
    fs::File::options().write(true).open(&foreign).unwrap().set_modified(long_ago).unwrap();
    assert!(repository.prune(last(1), &[]).unwrap().removed_bytes > 0);
    assert!(matches!(commit(draft, services), Err(Error::GivenUp)));
    assert_intact(&repository, 1);
}

#[test]
fn a_hint_spares_the_other_packs_and_is_harmless_after_a_prune() {
    let (folder, repository) = new();
    back_up(&repository, 0..10);
    let draft = repository.begin().unwrap();
    let mut writer = draft.pack_set("orchard").unwrap();
    (9..11).for_each(|it| writer.put_chunk(&chunk(it)).unwrap());
    let hint = writer.take_used_packs();
    assert_eq!((hint.len(), writer.take_used_packs().len()), (2, 0));
    writer.finish().unwrap();
    drop(draft);
    back_up(&repository, 9..20);
    let read = |number| {
        let mut pack_set = repository.lazy_pack_set("orchard").unwrap();
        pack_set.hint(&hint, 0);
        pack_set.chunk(&hash(number))
    };

    // Each read of this pack fails.
    let other =
        files_below(&folder.path().join("data")).first().unwrap().with_file_name("f".repeat(32));
    std::os::unix::fs::symlink(&other, &other).unwrap();
    assert!((9..11).all(|it| read(it).unwrap() == chunk(it)));
    assert!(matches!(read(20), Err(Error::Io { .. })));
    fs::remove_file(other).unwrap();

    assert!(repository.prune(last(1), &[]).unwrap().written_bytes > 0);
    assert!((9..20).all(|it| read(it).unwrap() == chunk(it)));
    assert!(matches!(read(20), Err(Error::Missing(_))));
}
