//! Lists the files of the dashboard, which `src/web/assets.rs` embeds.

use std::path::Path;
use std::{env, fs, io};

const FOLDER: &str = "dashboard";
const MEDIA_TYPES: [(&str, &str); 4] = [
    (".html", "text/html; charset=utf-8"),
    (".css", "text/css; charset=utf-8"),
    (".js", "text/javascript; charset=utf-8"),
    (".svg", "image/svg+xml"),
];

fn main() -> io::Result<()> {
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
