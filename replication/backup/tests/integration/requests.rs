//! How many requests a server gets, and that the cache which saves them hides no damage.

use std::fs;
use std::path::Path;

use hedgerow_backup::{Backup, Keep, Repository, Service};
use hedgerow_testkit::{TempDir, files_below, temp_dir};

use crate::bucket::{Bucket, Habit};
use crate::{
    CHUNK_BYTES, PASSPHRASE, assert_intact, back_up, chunk, commit, hash, is_restored, last,
    service,
};

fn cached(bucket: &Bucket, home: &Path) -> Repository {
    bucket.target().with_cache(&home.join("cache")).create(PASSPHRASE).unwrap()
}

fn new() -> (Bucket, TempDir, Repository) {
    let (bucket, home) = (Bucket::start(Habit::Plain), temp_dir());
    let repository = cached(&bucket, home.path());
    (bucket, home, repository)
}

fn packs(bucket: &Bucket) -> Vec<String> {
    bucket.state().objects.keys().filter(|it| it.starts_with("data/")).cloned().collect()
}

/// Flips a bit, so many bytes before the end of a file.
fn flip(bucket: &Bucket, key: &str, from_end: usize) {
    *bucket.state().objects.get_mut(key).unwrap().iter_mut().nth_back(from_end).unwrap() ^= 4;
}

/// Backs up a database with these pages, and prunes, as the command does.
fn save(repository: &Repository, pages: &[u32]) -> Backup {
    let (draft, mut service) = (repository.begin().unwrap(), Service::new("db"));
    let mut writer = draft.pack_set("db").unwrap();
    pages.iter().for_each(|it| writer.put_chunk(&chunk(*it)).unwrap());
    let mut item = writer.item("state", b"manifest").unwrap();
    writer.attach(&mut item, pages.iter().map(|it| (hash(*it), CHUNK_BYTES as u32))).unwrap();
    writer.finish().unwrap();
    service.items.push(item);
    let backup = commit(draft, vec![service]).unwrap();
    repository.prune(Keep::default(), &[]).unwrap();
    backup
}

#[test]
fn a_database_is_read_with_one_request_for_each_pack_after_24_nights() {
    let (bucket, _home, repository) = new();
    let mut pages = Vec::from_iter((0..400).map(|it| 2 * it + 1));
    let mut backup = save(&repository, &pages);
    for night in 1..=24 {
        pages.iter_mut().skip(night * 7 % 29).step_by(29).for_each(|it| *it += 1000);
        backup = save(&repository, &pages);
    }
    let (item, packs) = (&backup.services[0].items[0], packs(&bucket).len());

    let restore = || {
        let mut pack_set = repository.pack_set("db").unwrap();
        pack_set.announce(pages.iter().map(|it| hash(*it)));
        // A board asks only for the chunks that it lacks.
        let mut lacking = pages.iter().filter(|it| *it % 7 != 1);
        assert!(lacking.all(|it| pack_set.chunk(&hash(*it)).unwrap() == chunk(*it)));
    };
    assert!(bucket.count("GET data/", restore) <= packs);
    let verify = || repository.pack_set("db").unwrap().verify(item, &mut |_| {}).unwrap();
    assert!(bucket.count("GET data/", verify) <= packs + 1);
}

#[test]
fn announced_chunks_are_right_in_any_order_and_beside_damage() {
    let (bucket, _home, repository) = new();
    back_up(&repository, 0..100);
    let pack = packs(&bucket).remove(0);
    // This is the chunk 0.
    bucket.state().objects.get_mut(&pack).unwrap()[0] ^= 4;
    let mut pack_set = repository.lazy_pack_set("orchard").unwrap();
    pack_set.announce([3, 0, 3, 4, 200, 5, 6].map(hash).into_iter());
    for number in [3, 4, 3, 3, 0, 50, 200, 6, 5] {
        let wanted = (![0, 200].contains(&number)).then(|| chunk(number));
        assert_eq!(pack_set.chunk(&hash(number)).ok(), wanted, "{number}");
    }
    assert_eq!(packs(&bucket), [pack + ".retired"]);
}

#[test]
fn the_requests_of_a_backup_without_changes_do_not_grow_with_the_earlier_ones() {
    let (bucket, home, repository) = new();
    let night = |end: u32| {
        back_up(&repository, 0..end);
        repository.prune(last(100), &[]).unwrap();
    };
    night(10);
    let first = bucket.count("", || night(10));
    (11..20).for_each(night);
    assert_eq!(bucket.count("", || night(19)), first);
    assert_eq!(bucket.count("GET data/", || night(19)), 0);

    // The cache forgets what a prune removes.
    let before = files_below(home.path()).len();
    back_up(&repository, 100..101);
    (0..2).for_each(|_| drop(repository.prune(last(1), &[]).unwrap()));
    assert!(files_below(home.path()).len() < before / 5);
}

#[test]
fn a_damaged_cache_is_read_again_and_shows_nothing() {
    let (_bucket, home, repository) = new();
    let backup = back_up(&repository, 0..10);
    repository.prune(last(1), &[]).unwrap();
    let files = files_below(home.path());
    assert!(!files.is_empty());
    for file in &files {
        assert!(!fs::read(file).unwrap().windows(7).any(|it| it == b"orchard"));
        crate::flip(file, |length| length / 2);
    }
    assert_eq!(repository.prune(last(1), &[]).unwrap().postponed, None);
    assert!(is_restored(&repository, &backup));
    assert_intact(&repository, 1);
}

#[test]
fn no_cache_is_created_below_a_missing_folder() {
    let (bucket, home) = (Bucket::start(Habit::Plain), temp_dir());
    back_up(&cached(&bucket, &home.path().join("missing")), 0..10);
    assert!(!home.path().join("missing").exists());
}

#[test]
fn a_check_finds_a_damaged_index_and_no_cache_hides_it_from_the_next_backup() {
    for is_same_computer in [true, false] {
        let (bucket, _home, repository) = new();
        let other = bucket.target().open(PASSPHRASE).unwrap();
        (0..2).for_each(|_| drop(back_up(&repository, 0..10)));
        flip(&bucket, &packs(&bucket)[0], 9);
        let checker = if is_same_computer { &repository } else { &other };
        assert_eq!(checker.check(&mut |_, _| {}).unwrap().faults.len(), 1);
        back_up(&repository, 0..10);
        repository.prune(Keep::default(), &[]).unwrap();
        assert_intact(&other, 3);
    }
}

#[test]
fn a_check_makes_the_cache_forget_a_damaged_backup() {
    let (bucket, _home, repository) = new();
    let backup = back_up(&repository, 0..10);
    repository.list().unwrap();
    flip(&bucket, &format!("backups/{}", backup.id), 0);
    let faults = repository.check(&mut |_, _| {}).unwrap().faults;
    assert_eq!((faults.len(), &faults), (1, &repository.list().unwrap().faults));
}

#[test]
fn a_prune_does_not_rely_on_a_copy_whose_index_only_the_cache_has() {
    let (bucket, _home, repository) = new();
    let draft = repository.begin().unwrap();
    for mut writer in [0, 1].map(|_| draft.pack_set("orchard").unwrap()) {
        (0..10).for_each(|it| writer.put_chunk(&chunk(it)).unwrap());
        writer.finish().unwrap();
    }
    let kept = packs(&bucket).remove(0);
    let services = vec![service(&draft, "orchard", 0..10).0];
    let backup = commit(draft, services).unwrap();
    flip(&bucket, &kept, 9);
    repository.prune(Keep::default(), &[]).unwrap();
    assert!(is_restored(&bucket.target().open(PASSPHRASE).unwrap(), &backup));
}
