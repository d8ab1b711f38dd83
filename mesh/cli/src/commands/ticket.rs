//! `hedgerow ticket`: makes, lists and revokes tickets. Only these commands need the root key.

mod make;

use clap::Subcommand;

use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::names::Lifetime;
use crate::base::output::ListedTicket;
use crate::base::text::{Table, date, wrap};
use crate::operations::ticket::issue::RoleArg;
use crate::operations::ticket::listed;
use crate::operations::ticket::revoke::{RevokeArgs, revoke};

/// Runs one of the ticket commands.
///
/// # Errors
/// See each command.
pub(crate) async fn run(context: &Context, command: TicketCommand) -> Outcome {
    match command {
        TicketCommand::New { role, expires } => make::make(context, role, expires).await,
        TicketCommand::Ls => list(context).await,
        TicketCommand::Revoke(what) => context.show_result(&revoke(context, what).await?),
    }
}

async fn list(context: &Context) -> Outcome {
    context.show(&listed(context).await?, |listed| {
        if listed.is_empty() {
            return wrap("No ticket was made in this data folder yet.", 0);
        }
        let mut table = Table::new(&["TICKET", "ROLE", "ISSUED (UTC)", "EXPIRES (UTC)", "STATE"]);
        for ListedTicket { entry, state } in listed {
            table.row(vec![
                entry.id.to_string().chars().take(10).collect(),
                entry.role.clone(),
                date(entry.issued),
                if entry.expires == 0 { "never".to_owned() } else { date(entry.expires) },
                state.clone(),
            ]);
        }
        table.render()
    })
}

/// The ticket commands.
#[derive(Subcommand, Debug)]
pub(crate) enum TicketCommand {
    /// Make a ticket and print the command that joins another board with it.
    New {
        /// What a holder of the ticket may do.
        #[arg(long, value_enum, default_value_t = RoleArg::Member)]
        role: RoleArg,
        /// How long boards can join and operators can give orders with it: 30m, 24h, 7d, or never.
        #[arg(long, default_value = "7d", value_name = "TIME")]
        expires: Lifetime,
    },
    /// List the tickets that were made in this data folder.
    Ls,
    /// Revoke a ticket, a board, an operator or a delegate permanently.
    #[command(override_usage = "hedgerow ticket revoke [OPTIONS] [TICKET]")]
    Revoke(RevokeArgs),
}
