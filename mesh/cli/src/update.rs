//! `hedgerow update`: signed releases.

mod author;
mod carry;
mod fleet;
mod keys;
mod plan;
mod release;
mod repository;
mod signers;
mod status;
mod store;

pub(crate) use self::fleet::pause;
pub(crate) use self::status::{findings, progress};
use crate::context::Context;
use crate::exit::Outcome;

/// The commands of `hedgerow update`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum Command {
    #[command(flatten)]
    Author(author::Command),
    #[command(flatten)]
    Fleet(fleet::Command),
}

pub(crate) fn run(context: &Context, command: Command) -> Outcome {
    match command {
        Command::Author(command) => author::run(context, command),
        Command::Fleet(command) => crate::client(fleet::run(context, command)),
    }
}
