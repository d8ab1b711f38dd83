//! Small images that would take much memory or time.

use std::cell::Cell;
use std::fs;

use hedgerow_images::{ImageError, Store};
use hedgerow_testkit::temp_dir;
use serde_json::json;
use tar::EntryType;

use crate::common::{MemoryBlobs, architecture, archive, entry, file};

/// An extended header with one record of this length.
fn header(key: &str, bytes: usize) -> Vec<u8> {
    let start = format!("{bytes} {key}=");
    let record = format!("{start}{}\n", "x".repeat(bytes - start.len() - 1));
    entry(EntryType::XHeader, "h", "", record.as_bytes())
}

#[test]
fn the_headers_of_a_file_count_together_and_the_image_is_tried_once() {
    let home = temp_dir();
    let store = Store::open(home.path()).unwrap();
    let global = entry(EntryType::XGlobalHeader, "g", "", b"");
    for headers in [header("comment", 400_000).repeat(3), global.repeat(3000)] {
        let mut blobs = MemoryBlobs::default();
        let image = blobs.image(architecture(), &[archive(&[headers, file("a", "")])]);
        for is_first in [true, false] {
            let attempted = Cell::new(false);
            let error =
                store.fetch("./image", &image, &blobs, &|_| attempted.set(true)).unwrap_err();
            assert!(error.to_string().contains("the headers of a file are too long"), "{error}");
            assert_eq!(attempted.get(), is_first);
        }
    }
}

#[test]
fn a_configuration_has_a_limited_number_of_values() {
    let home = temp_dir();
    let mut blobs = MemoryBlobs::default();
    let configuration = blobs.json(&json!({
        "architecture": architecture(), "os": "linux", "history": vec![json!({}); 60_000],
        "rootfs": { "type": "layers", "diff_ids": [] },
    }));
    let config = blobs.descriptor(&configuration, "application/vnd.oci.image.config.v1+json");
    let image = blobs.json(&json!({ "schemaVersion": 2, "config": config, "layers": [] }));
    let error =
        Store::open(home.path()).unwrap().fetch("./a", &image, &blobs, &|_| {}).unwrap_err();
    assert!(matches!(error, ImageError::TooLarge { .. }), "{error}");
}

#[test]
fn an_archive_has_a_limited_number_of_names() {
    let home = temp_dir();
    let store = Store::open(&home.path().join("images")).unwrap();
    let link = entry(EntryType::Symlink, "a", "b", b"");
    let long = [header("linkpath", 4000), link.clone()].concat();
    for entries in [link.repeat(20_001), long.repeat(1100)] {
        fs::write(home.path().join("image.tar"), archive(&[entries])).unwrap();
        let error = store.import(&home.path().join("image.tar")).unwrap_err();
        assert!(matches!(error, ImageError::TooLarge { .. }), "{error}");
    }
}
