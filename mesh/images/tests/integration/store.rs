//! What a store keeps, and what it removes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::sync::Mutex;

use hedgerow_images::{Blobs, ImageError, Store};
use hedgerow_testkit::temp_dir;

use crate::common::{MemoryBlobs, architecture, archive, file, reopen};

#[test]
fn removes_images_and_then_blobs_until_the_quota_fits() {
    let mut blobs = MemoryBlobs::default();
    let images: Vec<_> = ["1", "2"]
        .iter()
        .map(|text| blobs.image(architecture(), &[archive(&[file("a", text)])]))
        .collect();
    let home = temp_dir();
    let store = Store::open(&home.path().join("images")).unwrap();
    for image in &images {
        store.fetch("", image, &blobs, &|_| {}).unwrap();
    }
    let removed = store.keep_only(&[&images[0]], u64::MAX).unwrap();
    assert_eq!((removed.images, removed.bytes), (1, 1));
    assert!(store.get(&images[0]).is_some() && store.get(&images[1]).is_none());
    // The blobs are still stored, so no other board is needed.
    store.fetch("", &images[1], &(), &|_| {}).unwrap();

    store.keep_only(&[&images[0]], 0).unwrap();
    assert!(store.get(&images[0]).is_some());
    // The manifest, configuration and layer of the kept image stay for other boards.
    assert_eq!(fs::read_dir(home.path().join("images/blobs")).unwrap().count(), 3);
    assert!(matches!(store.fetch("", &images[1], &(), &|_| {}), Err(ImageError::Name { .. })));
}

#[test]
fn a_store_has_one_user_and_forgets_what_was_not_complete() {
    let home = temp_dir();
    let store = Store::open(home.path()).unwrap();
    assert!(matches!(Store::open(home.path()), Err(ImageError::InUse(_))));
    drop(store);
    fs::create_dir_all(home.path().join("work/7/root/etc")).unwrap();
    let store = reopen(home.path());
    assert!(!home.path().join("work/7").exists());
    assert!(store.blob("sha256:../../etc/passwd").is_none());
}

/// Counts how often each blob is asked for.
struct Counted(MemoryBlobs, Mutex<BTreeMap<String, usize>>);

impl Blobs for Counted {
    fn copy(&self, digest: &str, size: u64, to: &mut File) -> io::Result<bool> {
        *self.1.lock().unwrap().entry(digest.to_owned()).or_default() += 1;
        self.0.copy(digest, size, to)
    }
}

#[test]
fn many_callers_get_each_blob_once() {
    let mut blobs = MemoryBlobs::default();
    let layers: Vec<_> = (0..50).map(|n| archive(&[file(&format!("{n}"), "x")])).collect();
    let image = blobs.image(architecture(), &layers);
    let others = Counted(blobs.clone(), Mutex::default());
    let home = temp_dir();
    let store = Store::open(home.path()).unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| store.fetch("", &image, &others, &|_| {}).unwrap());
        }
        scope.spawn(|| store.keep_only(&[], 0).unwrap());
    });
    let asked = others.1.into_inner().unwrap();
    assert_eq!(asked.len(), blobs.0.len());
    assert!(asked.values().all(|times| *times == 1), "{asked:?}");
    let mut content = Vec::new();
    store.blob(&image).unwrap().read_to_end(&mut content).unwrap();
    assert_eq!(content, blobs.0[&image]);
    assert_eq!(fs::read_dir(store.get(&image).unwrap().root).unwrap().count(), 50);
}

#[test]
fn a_damaged_blob_of_a_neighbour_is_not_used() {
    let mut blobs = MemoryBlobs::default();
    let image = blobs.image(architecture(), &[archive(&[file("a", "text")])]);
    blobs.0.get_mut(&image).unwrap()[0] = b' ';
    let home = temp_dir();
    let store = Store::open(home.path()).unwrap();
    // The store falls back to the registry, and "" is not a valid image name.
    assert!(matches!(store.fetch("", &image, &blobs, &|_| {}), Err(ImageError::Name { .. })));
    assert!(store.blob(&image).is_none());
}
