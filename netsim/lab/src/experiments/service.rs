//! A service whose active and standby are behind two NATs.

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::{Mesh, TIMEOUT};
use crate::{Board, Nat, until};

/// Adds two boards and runs `command` there. `more` has further lines of the service file. Returns the active and the
/// standby when the standby is ready.
pub(super) fn run(
    mesh: &Mesh<'_>,
    nat: Nat,
    command: &[&str],
    more: &str,
) -> Result<(Board, Board)> {
    let label = ["--label", "runs=yes"];
    let (a, b) = (mesh.add("a", nat, &label)?, mesh.add("b", nat, &label)?);
    let file = mesh.lab.folder().join("service.toml");
    let fixed = "name = 'trial'\nstate = 'state'\nplace = { labels = { runs = 'yes' } }";
    std::fs::write(&file, format!("{fixed}\ncommand = {}\n{more}", json!(command)))?;
    // The order fails while the voters change.
    let mut refusal = None;
    let ordered = until("the service runs", TIMEOUT, || {
        refusal = mesh.hub.json(&["run", &file.to_string_lossy()]).err();
        refusal.is_none()
    });
    ordered.with_context(|| format!("{refusal:?}"))?;
    let is_ready = |board| row(board)["ready"] == true;
    until("the standby is ready", TIMEOUT, || is_ready(&a) && is_ready(&b))
        .with_context(|| row(&a))?;
    Ok(if row(&a)["active"] == "a" { (a, b) } else { (b, a) })
}

/// The service in `hedgerow ps`, or null.
pub(super) fn row(board: &Board) -> Value {
    board.json(&["ps"]).map(|rows| rows[0].clone()).unwrap_or_default()
}
