//! Tickets and revocations. They need the root key in the data folder of the server.

use aide::axum::ApiRouter;
use aide::axum::routing::post_with;
use axum::Json;
use axum::extract::State;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::about;
use super::work::{Optional, Order, Ordered, ask};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure};
use crate::base::names::{LIFETIME_MAX_SECONDS, Lifetime};
use crate::base::output::{ListedTicket, OrderResult};
use crate::operations::ticket;
use crate::operations::ticket::issue::RoleArg;
use crate::operations::ticket::revoke::RevokeArgs;
use crate::web::problem::{Answer, Body};

const VALID_SECONDS: u64 = 7 * 86_400;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum TicketRole {
    /// Join as a board.
    #[default]
    Node,
    /// The same as `node`.
    Member,
    /// Also give orders, as a board or as a client.
    Operator,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TicketOrder {
    role: Option<TicketRole>,
    /// The default is seven days.
    #[schemars(range(min = 1, max = LIFETIME_MAX_SECONDS))]
    valid_seconds: Option<u64>,
}

/// What to revoke permanently: one of these.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum RevokeOrder {
    /// A ticket, or its id.
    Ticket(String),
    /// The name or id of a board.
    Node(String),
    /// The key of an operator.
    Operator(String),
    /// A ticket that the delegate has made, or the id of its certificate.
    Delegate(String),
}

#[derive(Serialize, JsonSchema)]
struct NewTicket {
    /// The secret text of the ticket. Anyone who has this text can join.
    ticket: String,
    /// The public id, by which the ticket can be revoked.
    id: String,
    /// Unix seconds.
    expires: u64,
    /// What to run on the other board.
    command: String,
}

#[derive(Serialize, JsonSchema)]
struct TicketLine {
    id: String,
    /// `member` or `operator`.
    role: String,
    /// Unix seconds.
    issued: u64,
    /// Unix seconds. 0: never.
    expires: u64,
    /// `valid`, `expired` or `revoked`.
    state: String,
}

pub(super) fn routes() -> ApiRouter<Context> {
    let tickets = post_with(make, about("new-ticket", "Make a ticket with which a board joins"))
        .get_with(
            list,
            about("tickets", "List the tickets that were made here, without their secrets"),
        );
    let revoke =
        post_with(revoke, about("revoke", "Revoke a ticket, a board, an operator or a delegate"));
    ApiRouter::new().api_route("/v1/tickets", tickets).api_route("/v1/revocations", revoke)
}

async fn make(order: Order, Optional(how): Optional<TicketOrder>) -> Ordered<NewTicket> {
    let seconds @ 1..=LIFETIME_MAX_SECONDS = how.valid_seconds.unwrap_or(VALID_SECONDS) else {
        return Err(usage("a ticket is valid for one second to ten years").into());
    };
    let role = match how.role.unwrap_or_default() {
        TicketRole::Node | TicketRole::Member => RoleArg::Member,
        TicketRole::Operator => RoleArg::Operator,
    };
    let make = async move |context: &Context| {
        let (new, mesh) = ticket::issue(context, role, Lifetime::Seconds(seconds)).await?;
        let sentence = format!(
            "A ticket for the mesh {mesh}, role {}. Everybody who has it can join, so send it like a password.",
            new.entry.role
        );
        let (id, command) = (new.entry.id.to_string(), format!("hedgerow join {}", new.ticket));
        let value = NewTicket { ticket: new.ticket, id, expires: new.entry.expires, command };
        Ok(OrderResult { value, sentence })
    };
    order.give(make).await
}

async fn list(State(context): State<Context>) -> Answer<Vec<TicketLine>> {
    let line = |ListedTicket { entry, state }| TicketLine {
        id: entry.id.to_string(),
        role: entry.role,
        issued: entry.issued,
        expires: entry.expires,
        state,
    };
    let all = ask(&context, async |context| ticket::listed(context).await).await?;
    Ok(Json(all.into_iter().map(line).collect()))
}

async fn revoke(order: Order, Body(what): Body<RevokeOrder>) -> Ordered {
    let mut args = RevokeArgs { ticket: None, node: None, operator: None, delegate: None };
    let (field, input) = match what {
        RevokeOrder::Ticket(it) => (&mut args.ticket, it),
        RevokeOrder::Node(it) => (&mut args.node, it),
        RevokeOrder::Operator(it) => (&mut args.operator, it),
        RevokeOrder::Delegate(it) => (&mut args.delegate, it),
    };
    // An empty string would match every id as a prefix.
    if field.insert(input).trim().is_empty() {
        return Err(usage("name what is to be revoked").into());
    }
    order.urgent().give_plain(async |context| ticket::revoke(context, args).await).await
}

fn usage(message: &str) -> Failure {
    Failure::new(Exit::Usage, "usage", message)
}
