//! The options of `run` for settings that a compose file has no keys for.

use std::path::PathBuf;

use clap::{CommandFactory as _, Parser as _, ValueEnum as _};
use hedgerow::orders::{self, Bytes, DrillEvery, Run};

use crate::base::exit::{Exit, Failure, Outcome};

/// The options of `run` that a revision keeps beside its files.
#[derive(clap::Parser, Debug)]
#[command(no_binary_name = true, disable_help_flag = true)]
pub(crate) struct RecordedOptions {
    #[arg(long)]
    state: Vec<PathBuf>,
    #[arg(long)]
    local: Vec<PathBuf>,
    #[command(flatten)]
    choices: Choices,
}

impl RecordedOptions {
    /// Picks these options from those of a revision. The others describe the container of `run --image`.
    pub(crate) fn among(words: &[String]) -> Vec<String> {
        let command = Self::command();
        let is_known = |word: &&String| {
            let long = word.strip_prefix("--").and_then(|rest| rest.split('=').next());
            command.get_arguments().any(|it| it.get_long() == long)
        };
        words.iter().take_while(|word| *word != "--").filter(is_known).cloned().collect()
    }

    /// Gives `run` options such as `--keep=disk`.
    ///
    /// # Errors
    /// An option is wrong.
    pub(crate) fn apply(words: Vec<String>, run: &mut Run) -> Outcome {
        let usage = |why: &str| Failure::new(Exit::Usage, "usage", format!("in `options`: {why}"));
        if let Some(word) = words.iter().find(|word| !word.starts_with("--")) {
            return Err(usage(&format!("write `{word}` with its option, such as `--keep=disk`")));
        }
        let Self { state, local, choices } = Self::try_parse_from(&words).map_err(|error| {
            usage(
                error.to_string().lines().next().unwrap_or_default().trim_start_matches("error: "),
            )
        })?;
        (run.compose.state, run.compose.local, run.options) = (state, local, words);
        (run.placing, run.choices) = (choices.placing(), choices.into());
        Ok(())
    }
}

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
    #[command(flatten)]
    update: UpdateArgs,
    /// Run this many instances of a service without data.
    #[arg(long, value_name = "COUNT", conflicts_with = "shards")]
    replicas: Option<u64>,
    /// Run this many instances, each with data of its own.
    #[arg(long, value_name = "COUNT")]
    shards: Option<u64>,
    /// The memory that boards keep for each instance, such as "128 MiB".
    #[arg(long, value_name = "SIZE")]
    reserve: Option<Bytes>,
    /// Each instance takes one of the 1, 2 or 4 slots of a board.
    #[arg(long)]
    heavy: bool,
    /// For how many deaths boards keep capacity, 0 to 8. With 0, the service gets no standby.
    #[arg(long, value_name = "COUNT")]
    spare: Option<u64>,
    /// The service beside which this one should run.
    #[arg(long, value_name = "SERVICE")]
    near: Option<String>,
    /// A condition for its boards, such as "node.hostname != pi-3"; may be repeated.
    #[arg(long = "constraint", value_name = "CONDITION")]
    constraints: Vec<String>,
}

#[derive(clap::Args, Debug)]
pub(crate) struct UpdateArgs {
    /// How a running service gets the changed file.
    #[arg(long, value_enum)]
    update: Option<UpdateBy>,
}

impl UpdateArgs {
    /// Lets the choice, if there is one, replace that among the options of a revision.
    pub(crate) fn record(&self, options: &mut Vec<String>) {
        let Some(value) = self.update.and_then(|it| it.to_possible_value()) else { return };
        let word = format!("--update={}", value.get_name());
        if !options.contains(&word) {
            options.retain(|old| !old.starts_with("--update="));
            options.push(word);
        }
    }
}

impl Choices {
    pub(crate) fn placing(&self) -> orders::Placing {
        let mut placing = orders::Placing::default();
        (placing.replicas, placing.shards) = (self.replicas, self.shards);
        (placing.reserve, placing.heavy, placing.spare) = (self.reserve, self.heavy, self.spare);
        (placing.near, placing.constraints) = (self.near.clone(), self.constraints.clone());
        placing
    }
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
    /// Its standby tries the new version, or else its own board. If that fails, the old version continues from the same data.
    Move,
}

impl From<Choices> for orders::Choices {
    fn from(flags: Choices) -> Self {
        let mut choices = Self::default();
        choices.keep = flags.keep.map(|keep| match keep {
            Keep::Volumes => orders::Keep::Volumes,
            Keep::Disk => orders::Keep::Disk,
            Keep::Memory => orders::Keep::Memory,
        });
        choices.update = flags.update.update.map(|by| match by {
            UpdateBy::Restart => orders::UpdateBy::Restart,
            UpdateBy::Move => orders::UpdateBy::Move,
        });
        (choices.memory, choices.drill) = (flags.memory, flags.drill);
        choices
    }
}
