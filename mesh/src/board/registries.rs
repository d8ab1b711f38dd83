//! The table `[registries]` in the settings file of a board.
//!
//! The command that looks an image up and the agent that downloads it must agree, so both read the file at each use.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use hedgerow_images::{ImageError, Registries};
use serde::Deserialize;

use super::encoding::text_of;
use super::home::SETTINGS;
use super::statements::Statement;

/// The other keys belong to the program `hedgerow`.
#[derive(Deserialize)]
struct File {
    #[serde(default)]
    registries: Registries,
}

/// The settings of the board with this data folder. Blocks.
pub(crate) fn read(home: &Path) -> Result<Registries, ImageError> {
    let path = home.join(SETTINGS);
    let fault = |cause| ImageError::Settings { file: path.clone(), cause };
    let text = match fs::read(&path) {
        Ok(bytes) => text_of(&bytes).map_err(|line| fault(format!("line {line} is not UTF-8")))?,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Registries::default()),
        Err(error) => return Err(fault(error.to_string())),
    };
    // A board runs with wrong syntax in its alerts, and still needs its images.
    let all = Statement::split(&text);
    let text = Statement::join(&all, |index| all[index].root() == "registries");
    // The whole error quotes the line, which may have the password of a proxy. Other boards show this text.
    let file: File = toml::from_str(&text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        fault(format!("line {}: {}", before.matches('\n').count() + 1, error.message()))
    })?;
    Ok(file.registries)
}
