//! Images that tests make, without any network.
#![allow(dead_code, missing_docs, unreachable_pub)]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;

use hedgerow_images::{Blobs, ImageError, Imported, Store};
use hedgerow_testkit::{until, write_file};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tar::{EntryType, Header};

/// One entry of a tar archive. The name is not validated, so it can be malicious.
pub fn entry(kind: EntryType, name: &str, link: &str, content: &[u8]) -> Vec<u8> {
    let mut header = Header::new_gnu();
    header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
    header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
    header.set_entry_type(kind);
    header.set_mode(if kind == EntryType::Directory { 0o750 } else { 0o640 });
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(1_000_000_000);
    header.set_size(content.len() as u64);
    header.set_cksum();
    let mut entry = header.as_bytes().to_vec();
    entry.extend(content);
    entry.resize(entry.len().next_multiple_of(512), 0);
    entry
}

pub fn file(name: &str, content: &str) -> Vec<u8> {
    entry(EntryType::Regular, name, "", content.as_bytes())
}

pub fn folder(name: &str) -> Vec<u8> {
    entry(EntryType::Directory, name, "", b"")
}

pub fn link(name: &str, target: &str) -> Vec<u8> {
    entry(EntryType::Symlink, name, target, b"")
}

pub fn hard_link(name: &str, target: &str) -> Vec<u8> {
    entry(EntryType::Link, name, target, b"")
}

/// An archive of these entries.
pub fn archive(entries: &[Vec<u8>]) -> Vec<u8> {
    let mut archive = entries.concat();
    archive.resize(archive.len() + 1024, 0);
    archive
}

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(bytes).unwrap();
    gzip.finish().unwrap()
}

pub fn digest(bytes: &[u8]) -> String {
    let hex: String = Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{hex}")
}

/// The processor of this machine, as images name it.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        other => other,
    }
}

/// The image blobs on "another board".
#[derive(Default, Clone)]
pub struct MemoryBlobs(pub BTreeMap<String, Vec<u8>>);

impl Blobs for MemoryBlobs {
    fn copy(&self, digest: &str, size: u64, to: &mut File) -> io::Result<bool> {
        let Some(blob) = self.0.get(digest) else { return Ok(false) };
        assert!(blob.len() as u64 <= size);
        to.write_all(blob)?;
        Ok(true)
    }
}

impl MemoryBlobs {
    pub fn add(&mut self, bytes: Vec<u8>) -> String {
        let digest = digest(&bytes);
        self.0.insert(digest.clone(), bytes);
        digest
    }

    pub fn json(&mut self, json: &Value) -> String {
        self.add(json.to_string().into_bytes())
    }

    pub fn descriptor(&self, digest: &str, kind: &str) -> Value {
        json!({ "mediaType": kind, "digest": digest, "size": self.0[digest].len() })
    }

    /// Adds an image with these uncompressed layers, and returns its digest.
    pub fn image(&mut self, architecture: &str, layers: &[Vec<u8>]) -> String {
        let plain: Vec<String> = layers.iter().map(|layer| digest(layer)).collect();
        let configuration = self.json(&json!({
            "architecture": architecture,
            "os": "linux",
            "config": { "Cmd": ["/bin/busybox", "true"], "Volumes": null, "Env": ["A=b"] },
            "rootfs": { "type": "layers", "diff_ids": plain },
        }));
        let configuration =
            self.descriptor(&configuration, "application/vnd.oci.image.config.v1+json");
        let mut packed = Vec::new();
        for layer in layers {
            let layer = self.add(gzip(layer));
            packed.push(self.descriptor(&layer, "application/vnd.oci.image.layer.v1.tar+gzip"));
        }
        self.json(&json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": configuration,
            "layers": packed,
        }))
    }

    /// The files of an OCI layout with one image.
    pub fn layout(&self, image: &str, name: &str) -> Vec<(String, Vec<u8>)> {
        let mut manifest = self.descriptor(image, "application/vnd.oci.image.manifest.v1+json");
        manifest["annotations"] = json!({ "org.opencontainers.image.ref.name": name });
        let index = json!({ "schemaVersion": 2, "manifests": [manifest] });
        let mut files = vec![
            ("oci-layout".to_owned(), br#"{"imageLayoutVersion":"1.0.0"}"#.to_vec()),
            ("index.json".to_owned(), index.to_string().into_bytes()),
        ];
        for (digest, blob) in &self.0 {
            files.push((format!("blobs/{}", digest.replace(':', "/")), blob.clone()));
        }
        files
    }
}

/// Writes files into a folder.
pub fn write(folder: &Path, files: &[(String, Vec<u8>)]) {
    for (name, content) in files {
        write_file(&folder.join(name), content);
    }
}

/// Runs the current test again in a child process, without the user's credentials and proxies. Returns true in the
/// child. The child looks for credentials and certificates in `home`, which has no certificates at first.
pub fn in_own_process(home: &Path) -> bool {
    const INNER: &str = "HEDGEROW_IMAGES_TEST";
    if std::env::var_os(INNER).is_some() {
        return true;
    }
    let mut inner = Command::new(std::env::current_exe().unwrap());
    inner
        .args(["--exact", std::thread::current().name().unwrap(), "--nocapture"])
        .env(INNER, "1")
        .env("DOCKER_CONFIG", home);
    inner.env("SSL_CERT_FILE", home.join("trusted.pem")).env("SSL_CERT_DIR", home);
    for proxy in ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"] {
        inner.env_remove(proxy).env_remove(proxy.to_lowercase());
    }
    assert!(inner.status().unwrap().success());
    false
}

pub fn check_imported(store: &Store, imported: &Imported) {
    assert!(store.get(&imported.digest).is_none());
    let image = store.fetch("", &imported.digest, &(), &|_| {}).unwrap();
    assert_eq!(fs::read_to_string(image.root.join("a")).unwrap(), "text");
    assert_eq!(store.get(&imported.digest).unwrap().root, image.root);
}

/// Opens a store that this process may just have closed. A child that another test spawns shares the lock until its `exec`.
pub fn reopen(folder: &Path) -> Store {
    let mut result = None;
    until("the store is unlocked", || {
        !matches!(result.insert(Store::open(folder)), Err(ImageError::InUse(_)))
    });
    result.unwrap().unwrap()
}
