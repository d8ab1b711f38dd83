//! The tables that an experiment writes.

use std::collections::BTreeMap;
use std::path::Path;

/// Cells by the names of their columns.
pub(crate) type Row = BTreeMap<String, String>;

/// Reads a CSV file. Quotes are not parsed, so each comma ends a cell.
pub(crate) fn rows(table: &Path) -> Vec<Row> {
    let text = std::fs::read_to_string(table).unwrap();
    let mut lines = text.lines().map(|line| line.split(',').map(str::to_owned));
    let heading = lines.next().unwrap();
    lines.map(|cells| heading.clone().zip(cells).collect()).collect()
}
