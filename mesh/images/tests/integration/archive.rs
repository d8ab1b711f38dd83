//! Images from files and folders.

use std::fs;

use hedgerow_images::{ImageError, Imported, Store};
use hedgerow_testkit::{TempDir, temp_dir};
use serde_json::{Value, json};
use tar::EntryType;

use crate::common::{
    self, MemoryBlobs, architecture, archive, check_imported, digest, entry, file, gzip, link,
    reopen,
};

fn layout() -> (MemoryBlobs, String) {
    let mut blobs = MemoryBlobs::default();
    let image = blobs.image(architecture(), &[archive(&[file("a", "text")])]);
    (blobs, image)
}

/// An archive as `docker save` writes it since 2024, with an OCI layout.
fn saved(blobs: &MemoryBlobs, image: &str) -> Vec<u8> {
    let files = blobs.layout(image, "docker.io/library/test:1");
    let entries: Vec<_> =
        files.iter().map(|(name, content)| entry(EntryType::Regular, name, "", content)).collect();
    archive(&entries)
}

fn import(home: &TempDir, content: &[u8]) -> Result<(Store, Imported), ImageError> {
    let path = home.path().join("image.tar");
    fs::write(&path, content).unwrap();
    let store = reopen(&home.path().join("images"));
    store.import(&path).map(|imported| (store, imported))
}

#[test]
fn imports_the_oci_layout_as_file_and_folder() {
    let (blobs, image) = layout();
    let expected =
        Imported { name: Some("docker.io/library/test:1".into()), digest: image.clone() };
    let plain = saved(&blobs, &image);
    let zstd = zstd::encode_all(&plain[..], 1).unwrap();
    for (name, content) in [("plain", plain.clone()), ("gzip", gzip(&plain)), ("zstd", zstd)] {
        let home = temp_dir();
        let (store, imported) = import(&home, &content).unwrap();
        assert_eq!(imported, expected, "{name}");
        check_imported(&store, &imported);
    }
    let home = temp_dir();
    common::write(&home.path().join("layout"), &blobs.layout(&image, "1"));
    let store = Store::open(&home.path().join("images")).unwrap();
    let imported = store.import(&home.path().join("layout")).unwrap();
    // A bare tag is not a name.
    assert_eq!(imported, Imported { name: None, ..expected });
    check_imported(&store, &imported);
}

#[test]
fn imports_the_old_format_of_docker() {
    let home = temp_dir();
    let layer = archive(&[file("a", "text")]);
    let empty = archive(&[]);
    let plain = [digest(&layer), digest(&empty), digest(&empty)];
    let configuration = json!({
        "architecture": architecture(), "os": "linux", "rootfs": { "type": "layers", "diff_ids": plain },
    });
    let manifest = json!([{
        "Config": "c.json", "RepoTags": ["test:1"], "Layers": ["1/layer.tar", "2/layer.tar", "3/layer.tar"],
    }]);
    let content = archive(&[
        entry(EntryType::Regular, "1/layer.tar", "", &layer),
        entry(EntryType::Regular, "2/layer.tar", "", &empty),
        link("3/layer.tar", "../2/layer.tar"),
        file("c.json", &configuration.to_string()),
        file("manifest.json", &manifest.to_string()),
    ]);
    let (store, imported) = import(&home, &content).unwrap();
    assert_eq!(imported.name.as_deref(), Some("test:1"));
    check_imported(&store, &imported);
}

#[test]
fn explains_what_is_wrong_with_a_file() {
    let (blobs, image) = layout();
    let complete = saved(&blobs, &image);
    let home = temp_dir();
    let fails = |content: &[u8]| {
        import(&home, content).map(|(_, imported)| imported).unwrap_err().to_string()
    };
    let error = fails(&complete[..complete.len() / 2 / 512 * 512 + 100]);
    assert!(error.ends_with("image.tar is damaged: it is cut short. Get it again"), "{error}");
    let packed = gzip(&complete);
    assert!(fails(&packed[..packed.len() / 2]).contains("it is cut short"));
    assert!(fails(b"Hello").contains("is damaged"));
    assert!(
        fails(&archive(&[file("readme", "x")]))
            .contains("is not a container image: it has no index.json")
    );
    let mut missing = blobs;
    missing.0.retain(|_, blob| !blob.starts_with(&[0x1f, 0x8b]));
    // Uses a new store, because blobs that the store already has need not be in the file.
    let home = temp_dir();
    let error = import(&home, &saved(&missing, &image)).map(|(_, imported)| imported).unwrap_err();
    assert!(error.to_string().contains("is missing"), "{error}");
}

#[test]
fn an_image_for_other_processors_lists_its_platforms() {
    let mut blobs = MemoryBlobs::default();
    let layer = archive(&[file("a", "text")]);
    let mut variants = Vec::new();
    for processor in ["s390x", "mips64le"] {
        let image = blobs.image(processor, std::slice::from_ref(&layer));
        let mut variant = blobs.descriptor(&image, "application/vnd.oci.image.manifest.v1+json");
        variant["platform"] = json!({ "os": "linux", "architecture": processor });
        variants.push(variant);
    }
    let alone = variants[0]["digest"].as_str().unwrap().to_owned();
    let index = blobs.json(&json!({ "schemaVersion": 2, "manifests": variants }));
    let home = temp_dir();
    let store = Store::open(home.path()).unwrap();
    let error = store.fetch("", &index, &blobs, &|_| {}).unwrap_err().to_string();
    assert!(error.contains("It has: linux/s390x, linux/mips64le"), "{error}");
    let error = store.fetch("", &alone, &blobs, &|_| {}).unwrap_err().to_string();
    assert!(error.contains("It has: linux/s390x"), "{error}");

    let image = blobs.image(architecture(), &[layer]);
    let mut variant = blobs.descriptor(&image, "application/vnd.oci.image.manifest.v1+json");
    variant["platform"] = json!({ "os": "linux", "architecture": architecture() });
    variants.push(variant);
    let index = blobs.json(&json!({ "schemaVersion": 2, "manifests": variants }));
    let root = store.fetch("", &index, &blobs, &|_| {}).unwrap().root;
    // The index and its manifest mean the same image.
    assert_eq!(store.get(&image).unwrap().root, root);
}

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// The entry of an index for an image on this processor.
fn variant(blobs: &MemoryBlobs, image: &str, processor: &str) -> Value {
    let mut variant = blobs.descriptor(image, MANIFEST);
    variant["platform"] = json!({ "os": "linux", "architecture": processor });
    variant
}

/// The entry of an index for a manifest with the empty configuration, as attestations and signatures have it.
fn attestation(blobs: &mut MemoryBlobs, annotations: Value) -> Value {
    let (empty, statement) = (blobs.json(&json!({})), blobs.json(&annotations));
    let manifest = blobs.json(&json!({
        "schemaVersion": 2,
        "config": blobs.descriptor(&empty, "application/vnd.oci.empty.v1+json"),
        "layers": [blobs.descriptor(&statement, "application/vnd.in-toto+json")],
    }));
    let mut attestation = blobs.descriptor(&manifest, MANIFEST);
    attestation["annotations"] = annotations;
    attestation
}

#[test]
fn an_attestation_in_an_archive_is_skipped() {
    let (mut blobs, image) = layout();
    let annotations = json!({ "vnd.docker.reference.type": "attestation-manifest" });
    let manifests = [variant(&blobs, &image, architecture()), attestation(&mut blobs, annotations)];
    let index = blobs.json(&json!({ "schemaVersion": 2, "manifests": manifests }));
    let home = temp_dir();
    let (store, imported) = import(&home, &saved(&blobs, &index)).unwrap();
    check_imported(&store, &imported);
}

#[test]
fn a_signature_in_an_archive_is_no_second_image() {
    let (mut blobs, image) = layout();
    let signature = attestation(&mut blobs, json!({ "io.containerd.manifest.subject": image }));
    let mut files = blobs.layout(&image, "1");
    let mut index: Value = serde_json::from_slice(&files[1].1).unwrap();
    index["manifests"].as_array_mut().unwrap().insert(0, signature);
    files[1].1 = index.to_string().into_bytes();
    let home = temp_dir();
    common::write(&home.path().join("layout"), &files);
    let store = Store::open(&home.path().join("images")).unwrap();
    let imported = store.import(&home.path().join("layout")).unwrap();
    assert_eq!(imported.digest, image);
    check_imported(&store, &imported);
}

#[test]
fn the_index_tells_the_processor_and_32_bits_are_the_last_choice() {
    let home = temp_dir();
    let store = Store::open(home.path()).unwrap();
    let chosen = |variants: &[(&str, Option<&str>)]| {
        let mut blobs = MemoryBlobs::default();
        let entries = variants.iter().map(|(built_on, listed)| {
            let image = blobs.image(built_on, &[archive(&[file("a", built_on)])]);
            listed.map_or(blobs.descriptor(&image, MANIFEST), |it| variant(&blobs, &image, it))
        });
        let entries: Vec<_> = entries.collect();
        let index = blobs.json(&json!({ "schemaVersion": 2, "manifests": entries }));
        let image = store.fetch("", &index, &blobs, &|_| {});
        image.map(|image| fs::read_to_string(image.root.join("a")).unwrap()).ok()
    };
    let own = architecture();
    assert_eq!(chosen(&[("s390x", Some(own))]).unwrap(), "s390x");
    assert_eq!(chosen(&[(own, None)]).unwrap(), own);
    assert_eq!(chosen(&[("s390x", None)]), None);
    let arch32 = match own {
        "amd64" => "386",
        "arm64" => "arm",
        _ => return,
    };
    assert_eq!(chosen(&[(arch32, Some(arch32))]).unwrap(), arch32);
    assert_eq!(chosen(&[(arch32, Some(arch32)), (own, Some(own))]).unwrap(), own);
}
