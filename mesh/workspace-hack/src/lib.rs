//! Lets `cargo run` and `cargo test --workspace` share one build. This crate has no code.
//!
//! Cargo gives a dependency all features that the selected packages ask for. The tests ask for a few more than the
//! program does, so cargo would compile those dependencies again, and every crate above them. This crate asks for the
//! same features, and is a default member of the workspace: a command without `-p` selects it beside the program.
//!
//! No crate may depend on this one. So `cargo install`, the packages and `cargo build -p hedgerow-cli` have no
//! features of the tests. `.ci/build_graph.py` checks that, and names a feature that is missing here.
