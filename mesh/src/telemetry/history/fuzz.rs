//! Entries for the fuzz targets. They may change in any release.

use std::io;
use std::path::Path;

use super::file::Ring;
use super::{Cell, Subject};

/// Appends a mean to the board's first hour. Returns all means of that hour.
pub fn append_to_history(home: &Path, mean: f32) -> io::Result<Vec<f32>> {
    let (ring, mut means) = (Ring::new(home), Vec::new());
    let metrics = [("cpu".to_owned(), [Cell { from: 0, to: 1, mean }].into())];
    ring.write(&[(Subject::Board, metrics.into())].into())?;
    ring.read(&Subject::Board, 0..1, |_, cell| means.push(cell.mean));
    Ok(means)
}
