//! The Git commit of the running program.
//!
//! The program passes it in. If the library read it at build time, each commit would rebuild the library.

use std::sync::OnceLock;

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Sets the commit that all nodes of this process report. Call it before a node starts. Only the first call counts.
///
/// Other boards accept up to 64 ASCII letters, digits, `-`, `+` and `.`. An empty text means that the commit is unknown.
pub fn set_build_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

pub(crate) fn build_commit() -> Option<String> {
    COMMIT.get().copied().filter(|commit| !commit.is_empty()).map(str::to_owned)
}
