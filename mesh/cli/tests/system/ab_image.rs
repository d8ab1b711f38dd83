//! The example `examples/ab-image`: releases of a complete system image. The board reboots while it tests each release.

use std::process::Command;

use hedgerow_testkit::{TIMEOUT, finish_within};

#[test]
fn a_good_image_is_committed_and_bad_ones_fall_back() {
    let mut demo =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/ab-image/demo"));
    demo.env("HEDGEROW", env!("CARGO_BIN_EXE_hedgerow"));
    let outcome = finish_within(demo, "", 3 * TIMEOUT);
    // The manual shows this output.
    let readme = hedgerow_testkit::read_page("examples/ab-image/README.md");
    let expected = readme.split("```text\n").nth(1).unwrap().split("```").next().unwrap();
    assert_eq!((outcome.code, &*outcome.out), (Some(0), expected), "{}", outcome.err);
}
