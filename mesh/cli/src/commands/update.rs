//! `hedgerow update`: signed releases.

mod author;
mod federated;
mod fleet;
mod keys;
mod plan;
mod release;
mod repository;
mod signers;
mod status;
mod store;
mod transfer;

pub(crate) use self::status::{findings, progress};
use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::runtime;

/// The commands of `hedgerow update`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum Command {
    #[command(flatten)]
    Author(author::Command),
    #[command(flatten)]
    Fleet(fleet::Command),
}

impl Command {
    /// Whether the command targets one mesh. False if it works on a repository, or on all clusters.
    pub(crate) fn targets_one_mesh(&self) -> bool {
        matches!(self, Self::Fleet(command) if command.targets_one_mesh())
    }
}

pub(crate) fn run(context: &Context, command: Command) -> Outcome {
    match command {
        Command::Author(command) => author::run(context, command),
        Command::Fleet(command) => runtime::block_on(fleet::run(context, command)),
    }
}
