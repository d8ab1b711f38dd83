//! An image that does not fit on the disk.

use std::path::PathBuf;
use std::process::Command;

use hedgerow_images::{ImageError, Store};
use hedgerow_testkit::{skip, temp_dir};

use crate::common::{MemoryBlobs, architecture, archive, file};

#[test]
fn an_image_that_does_not_fit_is_refused_and_frees_its_space() {
    const DISK: &str = "HEDGEROW_SMALL_DISK";
    let Some(disk) = std::env::var_os(DISK).map(PathBuf::from) else {
        // The test runs again, in a process that has a disk of 80 MiB.
        let home = temp_dir();
        let with_disk = || {
            let mut command = Command::new("unshare");
            let script = format!(r#"mount -t tmpfs -o size=80m disk "${DISK}" && exec "$@""#);
            command
                .args(["--map-root-user", "--mount", "sh", "-c", &script, "sh"])
                .env(DISK, home.path());
            command
        };
        if !with_disk().arg("true").status().is_ok_and(|status| status.success()) {
            return skip("mount namespaces are not allowed here");
        }
        let rerun = with_disk()
            .arg(std::env::current_exe().unwrap())
            .args(["--exact", std::thread::current().name().unwrap()])
            .status();
        return assert!(rerun.unwrap().success());
    };
    let store = Store::open(&disk).unwrap();
    let mut blobs = MemoryBlobs::default();
    let large = blobs.image(architecture(), &[archive(&[file("a", &"0".repeat(17 << 20))])]);
    let error = store.fetch("./large", &large, &blobs, &|_| {}).unwrap_err();
    assert!(matches!(error, ImageError::NoRoom { .. }), "{error}");
    assert!(store.get(&large).is_none());
    let small = blobs.image(architecture(), &[archive(&[file("a", "fits")])]);
    store.fetch("./small", &small, &blobs, &|_| {}).unwrap();
}
