//! Images that umoci has built.

use std::process::Command;

use hedgerow_images::Store;
use hedgerow_testkit::{has_programs, temp_dir};

use crate::common::{self, check_imported};

#[test]
fn imports_a_root_folder_that_umoci_has_inserted() {
    if !has_programs(&["umoci"]) {
        return;
    }
    let home = temp_dir();
    common::write(&home.path().join("root"), &[("a".to_owned(), b"text".to_vec())]);
    // umoci 0.4 ends the layer directly after the content of the last file.
    for args in [
        "init --layout layout",
        "new --image layout:1",
        "insert --rootless --image layout:1 root /",
        "insert --rootless --opaque --image layout:1 root /",
    ] {
        let umoci = Command::new("umoci").args(args.split(' ')).current_dir(home.path()).status();
        assert!(umoci.unwrap().success(), "{args}");
    }
    let store = Store::open(&home.path().join("images")).unwrap();
    check_imported(&store, &store.import(&home.path().join("layout")).unwrap());
}
