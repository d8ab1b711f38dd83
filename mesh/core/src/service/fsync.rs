//! What an fsync of a service with the write log waits for. See `docs/design/fsync.md`.

use serde::{Deserialize, Serialize};

/// When an fsync of a service with the write log is answered. It always waits for the disk of its own board.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Fsync {
    /// When the ready standby has it. While no board could take over, it waits for none.
    Standby,
    /// When another board has it, however long that takes.
    Strict,
    /// At once. A takeover may lose it.
    Local,
}
