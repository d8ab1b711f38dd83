//! `hedgerow ticket revoke`: revokes a ticket or a key, signed with the root key.
//!
//! The ticket does not need to be in the log: if it was made elsewhere, give its full id or the ticket
//! itself. A board that this mesh has forgotten is named by its full id.

use hedgerow::control::schema::Status;
use hedgerow_core::base::codec;
use hedgerow_core::base::id::{Digest16, NodeId, PublicKey};
use hedgerow_core::base::signed::Signed;
use hedgerow_core::trust::ticket::{Revocation, Revoked, Ticket};
use hedgerow_sys::clock::unix_now;

use super::{log, root_key, same_mesh};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::output::{Done, OrderResult};
use crate::operations::board_lookup;

/// Revokes a ticket or a key.
///
/// # Errors
/// The root key is not here, no daemon answers, or nothing matches.
pub(crate) async fn revoke(context: &Context, what: RevokeArgs) -> Outcome<OrderResult<Done>> {
    let root = root_key(context)?;
    let client = context.client();
    let status: Status = client.get("/v1/status").await?;
    same_mesh(&root, &status)?;
    let operator = what.operator.as_ref().map(|key| format!("operator {}", key.trim()));
    let mut board = None;
    let of_operator = format!(
        "Orders of this operator are refused from now on. Services that the operator started run on{}.",
        context.hint("; `{}` names them", "status")
    );
    let (target, effect) = match what {
        RevokeArgs { node: Some(node), .. } => (
            Revoked::Node(*board.insert(which_node(context, node.trim()).await?)),
            "Every member disconnects it, and it cannot come back.",
        ),
        RevokeArgs { operator: Some(key), .. } => {
            (Revoked::Node(which_operator(key.trim())?), &*of_operator)
        }
        RevokeArgs { delegate: Some(ticket), .. } => (
            Revoked::Ticket(which_delegate(ticket.trim())?),
            "No board can join with a ticket of this delegate any more, and orders that depend on \
             such a ticket are refused. Boards that have joined stay.",
        ),
        RevokeArgs { ticket, .. } => (
            Revoked::Ticket(which_ticket(context, ticket.unwrap_or_default().trim())?),
            "No board can join with it any more, and orders that depend on it are refused. Boards \
             that have joined with it stay.",
        ),
    };
    if let (Some(gateway), Some(board)) = (&context.gateway, board) {
        // A stolen board would not pass its own revocation on.
        gateway.avoid(&[board]).await;
    } else if target == Revoked::Node(status.node) {
        let message = "this is the board on which you run the command: use `hedgerow leave` to take \
                       it out of the mesh, or revoke it on another board with the root key";
        return Err(Failure::new(Exit::Failed, "revokes-itself", message));
    }
    let revocation = Revocation { mesh: status.mesh, target, at: unix_now() };
    let signed: Result<Signed<Revocation>, _> = Signed::seal(&revocation, &root);
    let body = signed
        .and_then(|signed| codec::encode(&signed))
        .map_err(|error| Failure::failed(format!("cannot sign the revocation: {error}")))?;
    client.post("/v1/revoke", body).await?;
    if let (Some(gateway), Some(board)) = (&context.gateway, board) {
        gateway.shun(board)?;
    }
    let done = Done { done: "revoked".to_owned(), object: target.to_string() };
    let object = operator.as_ref().unwrap_or(&done.object);
    Ok(OrderResult { sentence: format!("Revoked: {object}. {effect}"), value: done })
}

fn which_ticket(context: &Context, input: &str) -> Outcome<Digest16> {
    if input.starts_with("hedge") {
        return Ok(Ticket::parse(input)?.id());
    }
    let input = input.to_ascii_lowercase();
    if let Some(id) = Digest16::parse(&input) {
        return Ok(id);
    }
    let (entries, _) = log::read(&context.home)?;
    let mut found: Vec<Digest16> = entries
        .iter()
        .map(|entry| entry.id)
        .filter(|id| id.to_string().starts_with(&input))
        .collect();
    found.dedup();
    match found[..] {
        [id] => Ok(id),
        [] => Err(not_found(format!(
            "no ticket made here has an id that begins with `{input}`; `hedgerow ticket ls` lists \
             them. One that was made elsewhere is named by its full id or by the ticket itself"
        ))),
        _ => Err(not_found(format!("{} tickets begin with `{input}`; give more", found.len()))),
    }
}

/// A board that the mesh has forgotten is named by its full id.
async fn which_node(context: &Context, input: &str) -> Outcome<NodeId> {
    if let Some(id) = NodeId::parse(input) {
        return Ok(id);
    }
    let id = board_lookup::board_including_left(context, input).await?.node;
    let Some(gateway) = &context.gateway else { return Ok(id) };
    // The entry board may be the stolen board, and return the id of another board. So a second board confirms the id,
    // if there is one.
    let first = gateway.board().await?.node;
    gateway.avoid(&[first, id]).await;
    if gateway.board().await.is_ok()
        && board_lookup::board_including_left(context, input).await?.node != id
    {
        let message = format!(
            "two boards give different ids for `{input}`, so nothing is revoked. Take the id from `{}` with `--via` and a board \
             that you trust",
            context.command("nodes")
        );
        return Err(Failure::new(Exit::Failed, "boards-disagree", message));
    }
    Ok(id)
}

fn which_operator(input: &str) -> Outcome<PublicKey> {
    PublicKey::parse(input).ok_or_else(|| {
        not_found(format!(
            "`{input}` is not a key of an operator; `hedgerow why SERVICE` shows the whole key of the \
             operator who deployed the service"
        ))
    })
}

fn which_delegate(input: &str) -> Outcome<Digest16> {
    let id = match input.starts_with("hedge") {
        true => Ticket::parse(input)?.delegate(),
        false => Digest16::parse(&input.to_ascii_lowercase()),
    };
    id.ok_or_else(|| {
        not_found(
            "no delegate made this ticket, and it is not the id of a delegate's certificate".into(),
        )
    })
}

fn not_found(message: String) -> Failure {
    Failure::new(Exit::NotFound, "not-found", message)
}

/// What to revoke: one of these.
#[derive(clap::Args, Debug)]
#[group(required = true, multiple = false)]
pub(crate) struct RevokeArgs {
    /// The id of the ticket or its beginning, as `ticket ls` shows it, or the whole ticket.
    #[arg(value_name = "TICKET")]
    pub(crate) ticket: Option<String>,
    /// The board to revoke: its name or the beginning of its id.
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<String>,
    /// The key of the operator to revoke, as `why SERVICE` shows it.
    #[arg(long, value_name = "KEY")]
    pub(crate) operator: Option<String>,
    /// A ticket that the delegate to revoke has made, or the id of the delegate's certificate.
    #[arg(long, value_name = "TICKET")]
    pub(crate) delegate: Option<String>,
}
