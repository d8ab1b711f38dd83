//! The options of `run` for settings that a compose file has no keys for.

use hedgerow::orders::{self, DrillEvery};

#[derive(clap::Args, Debug)]
pub(crate) struct Choices {
    /// The parts of containers that are copied to the standby.
    #[arg(long, value_enum)]
    keep: Option<Keep>,
    /// The same as `--keep memory`.
    #[arg(long, conflicts_with = "keep")]
    memory: bool,
    /// How often the standby tries to start its copy, such as 6h, or `off`.
    #[arg(long, value_name = "TIME")]
    drill: Option<DrillEvery>,
    /// How a running service gets the changed file.
    #[arg(long, value_enum)]
    update: Option<UpdateBy>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Keep {
    /// Its volumes.
    Volumes,
    /// Its volumes, and the other files that it writes.
    Disk,
    /// All its files and its memory: another board continues in the middle of its work. Needs CRIU.
    Memory,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum UpdateBy {
    /// Its board starts it again.
    Restart,
    /// Its standby tries the new version. If that fails, the old version goes on from the same state.
    Move,
}

impl From<Choices> for orders::Choices {
    fn from(given: Choices) -> Self {
        let mut choices = Self::default();
        choices.keep = given.keep.map(|keep| match keep {
            Keep::Volumes => orders::Keep::Volumes,
            Keep::Disk => orders::Keep::Disk,
            Keep::Memory => orders::Keep::Memory,
        });
        choices.update = given.update.map(|by| match by {
            UpdateBy::Restart => orders::UpdateBy::Restart,
            UpdateBy::Move => orders::UpdateBy::Move,
        });
        (choices.memory, choices.drill) = (given.memory, given.drill);
        choices
    }
}
