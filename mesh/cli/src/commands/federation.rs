//! `hedgerow federation`: makes a board a gateway, or this computer a client of a federation.
//!
//! The federation has its own folder below the data folder. The commands for a mesh work on that folder, so this module
//! only prepares it. [`crate::daemon::gateway`] runs the node of the federation, as a second node in the agent.

pub(crate) mod clusters;
mod keep;
mod membership;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::{Lifetime, ShortName};
use crate::base::text;
use crate::operations::clusters::required;
use crate::operations::ticket;
use crate::operations::ticket::issue::RoleArg;

/// The commands of `hedgerow federation`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum FederationCommand {
    /// Create a federation on this board. Other gateways must be able to reach it.
    Init {
        /// The name of the federation.
        name: ShortName,
        #[command(flatten)]
        addresses: membership::Addresses,
    },
    /// Make a ticket for gateways or clients. Run it on the board that has created the federation.
    Ticket {
        /// An operator can also be a client, and can push the first update. It gets no right in any cluster.
        #[arg(long, value_enum, default_value_t = RoleArg::Member)]
        role: RoleArg,
        /// How long gateways can join and clients can connect with it: 30m, 24h, 7d, or never.
        #[arg(long, default_value = "7d", value_name = "TIME")]
        expires: Lifetime,
    },
    /// Make this board a gateway of its cluster. Two boards of each cluster should be gateways.
    Join {
        /// The ticket of the federation. With `-`, read it from standard input.
        ticket: String,
        /// Join as a client: this computer reaches its meshes through the federation.
        #[arg(long, conflicts_with_all = ["listen", "announce"])]
        client: bool,
        #[command(flatten)]
        addresses: membership::Addresses,
    },
    /// Take this gateway or client out of the federation. Its cluster keeps running.
    Leave {
        /// Leave also if the federation does not answer, or if its root key is here.
        #[arg(long)]
        force: bool,
    },
    /// Keep the backups of another cluster on this gateway. Without arguments, list those clusters.
    Keep(keep::KeepArgs),
}

/// Runs one of the commands.
///
/// # Errors
/// See each command.
pub(crate) async fn run(context: &Context, command: FederationCommand) -> Outcome {
    match command {
        FederationCommand::Init { name, addresses } => {
            membership::init(context, &name, &addresses).await
        }
        FederationCommand::Ticket { role, expires } => make_ticket(context, role, expires).await,
        FederationCommand::Join { ticket, client: true, .. } => {
            membership::join_as_client(context, &ticket).await
        }
        FederationCommand::Join { ticket, addresses, .. } => {
            membership::join(context, &ticket, &addresses).await
        }
        FederationCommand::Leave { force } => membership::leave(context, force).await,
        FederationCommand::Keep(args) => keep::keep(context, args).await,
    }
}

async fn make_ticket(context: &Context, role: RoleArg, lifetime: Lifetime) -> Outcome {
    let federation = required(context)?;
    if !federation.home.join("root.key").exists() {
        let message = "the root key of the federation is not here: run this on the board that has \
                       run `hedgerow federation init`";
        return Err(Failure::new(Exit::Folder, "no-key", message));
    }
    let (new, name) = ticket::issue(&federation, role, lifetime).await?;
    context.show(&new, |new| {
        let until = match new.entry.expires {
            0 => "It never expires".to_owned(),
            expires => format!("It expires on {} UTC", text::date(expires)),
        };
        let mut lines = format!("hedgerow federation join {}\n", new.ticket);
        let mut place = "Run this on two boards of each cluster:";
        if matches!(role, RoleArg::Operator) {
            lines += &format!("\nhedgerow federation join --client {}\n", new.ticket);
            place = "Run the first line on a board, or the second one on a computer that only gives orders:";
        }
        let about =
            format!("A ticket for the federation {name}. {until}. Send it like a password. {place}");
        format!("{}\n\n{lines}", text::wrap(&about, 0))
    })
}
