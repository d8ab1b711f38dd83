//! The files of the Debian package that this program can write itself: manual pages, completions and the settings
//! file. The script `package/build` runs this test to get them, so the normal build needs no crate for it.

use std::path::PathBuf;
use std::{env, fs};

use clap::CommandFactory as _;

use crate::args::{Args, Shell};
use crate::base::settings;
use crate::completion;

#[test]
fn it_has_a_page_for_every_command_completions_and_settings() {
    let temp = hedgerow_testkit::temp_dir();
    let out_dir =
        env::var_os("HEDGEROW_PACKAGE_FILES").map_or_else(|| temp.path().to_owned(), PathBuf::from);
    fs::create_dir_all(&out_dir).unwrap();
    clap_mangen::generate_to(Args::command(), &out_dir).unwrap();
    for (shell, name) in
        [(Shell::Bash, "hedgerow.bash"), (Shell::Zsh, "_hedgerow"), (Shell::Fish, "hedgerow.fish")]
    {
        fs::write(out_dir.join(name), completion::script(shell).unwrap()).unwrap();
    }
    fs::write(out_dir.join("hedgerow.toml"), settings::TEMPLATE).unwrap();

    let read = |name: &str| fs::read_to_string(out_dir.join(name)).unwrap();
    assert!(read("hedgerow.1").contains("hedgerow\\-failover"));
    assert!(read("hedgerow-ticket-new.1").contains("expires"));
    assert!(!out_dir.join("hedgerow-trial.1").exists(), "hidden commands have no page");
    for completion in ["hedgerow.bash", "_hedgerow", "hedgerow.fish"] {
        assert!(read(completion).contains("HEDGEROW_COMPLETE"), "{completion}");
    }
}
