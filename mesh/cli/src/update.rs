//! `hedgerow update`: signed releases.

mod author;
mod keys;
mod repository;
mod signers;
mod store;

use crate::context::Context;
use crate::exit::Outcome;

/// The commands of `hedgerow update`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum Command {
    #[command(flatten)]
    Author(author::Command),
}

pub(crate) fn run(context: &Context, command: Command) -> Outcome {
    match command {
        Command::Author(command) => author::run(context, command),
    }
}
