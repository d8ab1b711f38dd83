//! Images that are too large.

use std::fs;

use hedgerow_images::{LAYERS_MAX, Store};
use hedgerow_testkit::temp_dir;

use crate::common::{MemoryBlobs, architecture, archive, file};

#[test]
fn thousands_of_layers_become_one_root_and_more_are_refused() {
    let home = temp_dir();
    let store = Store::open(home.path()).unwrap();
    let mut layers = vec![archive(&[file("a", "below")]); LAYERS_MAX];
    layers.push(archive(&[file("a", "on top")]));
    let mut blobs = MemoryBlobs::default();
    let too_many = blobs.image(architecture(), &layers);
    let error = store.fetch("./deep", &too_many, &blobs, &|_| {}).unwrap_err();
    assert_eq!(error.to_string(), "the image ./deep is too large: at most 4096 layers are allowed");
    let at_limit = blobs.image(architecture(), &layers[1..]);
    let image = store.fetch("./deep", &at_limit, &blobs, &|_| {}).unwrap();
    assert_eq!(fs::read_to_string(image.root.join("a")).unwrap(), "on top");
}
