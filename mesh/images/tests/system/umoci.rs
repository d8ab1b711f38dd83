//! Images that umoci has built.

use std::process::Command;

use hedgerow_images::Store;

use crate::common::{self, Folder, check_imported};

#[test]
fn takes_in_a_root_folder_that_umoci_has_inserted() {
    if !common::installed(&["umoci"]) {
        return;
    }
    let home = Folder::new("umoci");
    common::write(&home.0.join("root"), &[("a".to_owned(), b"text".to_vec())]);
    // umoci 0.4 ends the layer right behind the content of the last file.
    for words in [
        "init --layout layout",
        "new --image layout:1",
        "insert --rootless --image layout:1 root /",
        "insert --rootless --opaque --image layout:1 root /",
    ] {
        let umoci = Command::new("umoci").args(words.split(' ')).current_dir(&home.0).status();
        assert!(umoci.unwrap().success(), "{words}");
    }
    let store = Store::open(&home.0.join("images")).unwrap();
    check_imported(&store, &store.import(&home.0.join("layout")).unwrap());
}
