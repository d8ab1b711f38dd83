//! An image of this program, so that the demo needs no registry.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;

use serde_json::json;

/// Writes the image into a new folder, in the format of `docker save`.
pub(super) fn write(folder: &Path) -> io::Result<()> {
    fs::create_dir(folder)?;
    let (program, layer) = (std::env::current_exe()?, folder.join("layer.tar"));
    let mut files = tar::Builder::new(File::create(&layer)?);
    files.sparse(false);
    files.append_path_with_name(&program, "hedgerow")?;
    // A static program has no libraries, and its computer may have no `ldd`.
    let libraries = output("ldd", &program).unwrap_or_default();
    for library in libraries.split_whitespace().filter(|word| word.starts_with('/')) {
        files.append_path_with_name(library, &library[1..])?;
    }
    files.finish()?;
    let hash: String = output("sha256sum", &layer)?.chars().take(64).collect();
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        other => other,
    };
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "config": { "Entrypoint": ["/hedgerow"] },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{hash}")] },
    });
    fs::write(folder.join("config.json"), config.to_string())?;
    fs::write(
        folder.join("manifest.json"),
        json!([{ "Config": "config.json", "Layers": ["layer.tar"] }]).to_string(),
    )
}

fn output(program: &str, file: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&Command::new(program).arg(file).output()?.stdout).into_owned())
}
