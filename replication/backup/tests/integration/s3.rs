//! Backups in buckets that behave as those of real providers.

use crate::bucket::{Bucket, Habit, REGION};
use crate::{PASSPHRASE, assert_intact, back_up, last};

#[test]
fn the_habits_of_providers_stop_no_backup_and_no_prune() {
    for habit in [Habit::Plain, Habit::Google, Habit::OtherRegion, Habit::NoCopy, Habit::Locked] {
        let bucket = Bucket::start(habit);
        let repository = bucket.target().create(PASSPHRASE).unwrap();
        back_up(&repository, 0..10);
        back_up(&repository, 8..12);
        let pruned = repository.prune(last(1), &[]).unwrap();
        assert_eq!((pruned.postponed, pruned.keeps_versions), (None, habit == Habit::Locked));
        assert!(bucket.state().objects.keys().all(|it| !it.ends_with(".retired")), "{habit:?}");
        assert_intact(&repository, 1);
    }
}

#[test]
fn a_region_with_another_address_is_named() {
    let error = Bucket::start(Habit::OtherAddress).target().has_repository().unwrap_err();
    assert!(error.to_string().contains(REGION), "{error}");
}

#[test]
fn a_prune_does_not_enlarge_a_bucket_with_versions_and_says_that_they_stay() {
    let bucket = Bucket::start(Habit::Versions);
    let repository = bucket.target().create(PASSPHRASE).unwrap();
    back_up(&repository, 0..1000);
    back_up(&repository, 1000..1001);
    let before = bucket.state().bytes();
    let pruned = repository.prune(last(1), &[]).unwrap();
    assert!(pruned.keeps_versions && pruned.removed_bytes > 1 << 20, "{pruned:?}");
    // The new inventories are all that it adds.
    assert!((before..before + 2000).contains(&bucket.state().bytes()));
    assert_intact(&repository, 1);
}
