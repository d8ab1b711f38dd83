//! Lists the files of the dashboard, which `src/web/assets.rs` embeds, and finds the commit of the sources.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

const FOLDER: &str = "dashboard";
const MEDIA_TYPES: [(&str, &str); 4] = [
    (".html", "text/html; charset=utf-8"),
    (".css", "text/css; charset=utf-8"),
    (".js", "text/javascript; charset=utf-8"),
    (".svg", "image/svg+xml"),
];
/// Overrides the commit. An empty value builds a program without one.
const COMMIT_VARIABLE: &str = "HEDGEROW_COMMIT";
const COMMIT_DIGITS: usize = 12;

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-env-changed={COMMIT_VARIABLE}");
    let commit = env::var(COMMIT_VARIABLE)
        .ok()
        .or_else(packaged_commit)
        .or_else(checked_out_commit)
        .unwrap_or_default();
    if !commit.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(io::Error::other(format!(
            "{COMMIT_VARIABLE} must be a hexadecimal hash, or empty"
        )));
    }
    println!("cargo::rustc-env=HEDGEROW_BUILD_COMMIT={commit:.COMMIT_DIGITS$}");
    list_assets()
}

/// The commit that `cargo package` has recorded.
fn packaged_commit() -> Option<String> {
    let info = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    Some(info.split_once("\"sha1\"")?.1.split('"').nth(1)?.to_owned())
}

/// The commit of `HEAD`. Uncommitted changes are ignored, because Cargo would have to watch every file for them.
fn checked_out_commit() -> Option<String> {
    // An archive of the sources may be unpacked inside an unrelated repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    let git_path = |name: &str| git(&["rev-parse", "--git-path", name]).map(PathBuf::from);
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]).and_then(|name| git_path(&name));
    // A packed branch has no file until the next commit, so its folder is watched instead.
    let branch =
        branch.and_then(|path| path.ancestors().find(|it| it.exists()).map(Path::to_owned));
    for path in [git_path("HEAD"), branch, git_path("reftable")].into_iter().flatten() {
        if path.exists() {
            println!("cargo::rerun-if-changed={}", path.display());
        }
    }
    git(&["rev-parse", "--verify", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn list_assets() -> io::Result<()> {
    // Cargo builds every time if it watches a path that does not exist.
    let watched = if Path::new(FOLDER).exists() { FOLDER } else { "." };
    println!("cargo::rerun-if-changed={watched}");
    let entries = fs::read_dir(FOLDER).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries.flat_map(|it| it.file_name().into_string()).collect();
    names.sort();
    let row = |name: &String| {
        let (_, media) = MEDIA_TYPES.iter().find(|(ending, _)| name.ends_with(ending))?;
        let path = format!("concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/{FOLDER}/\", {name:?})");
        Some(format!("({name:?}, {media:?}, include_bytes!({path})),\n"))
    };
    let rows: String = names.iter().filter(|name| !name.starts_with('.')).filter_map(row).collect();
    let out = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("cargo sets OUT_DIR"))?;
    fs::write(Path::new(&out).join("assets.rs"), format!("&[\n{rows}]\n"))
}
