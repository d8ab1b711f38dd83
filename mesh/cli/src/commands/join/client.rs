//! `hedgerow join --client`: makes this computer a client of a mesh.

use std::path::Path;

use hedgerow::client::{self, Profile};
use hedgerow::net::Home;
use hedgerow_core::base::id::{MeshId, PublicKey};
use hedgerow_core::trust::ticket::{Role, Ticket};
use serde::Serialize;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::settings::flags::UpArgs;
use crate::base::settings::preset;
use crate::base::text;

/// The answer of the command.
#[derive(Serialize)]
struct Joined {
    mesh: MeshId,
    mesh_name: String,
    /// The name for `--mesh`.
    name: String,
    home: String,
    operator: PublicKey,
    /// Unix seconds. 0: never.
    expires: u64,
    /// The board that has accepted the ticket.
    gateway: Option<String>,
    warnings: Vec<String>,
}

/// Stores the ticket `ticket_arg`, unless a board refuses it. With `-`, reads it from standard input.
///
/// # Errors
/// The text is not a valid operator ticket, another mesh has the name, or the folder cannot be written.
pub(crate) async fn join(context: &Context, ticket_arg: &str, flags: &UpArgs) -> Outcome {
    flags.none_typed("a client is not a board. Leave the flag out. For a board,")?;
    let ticket = super::read(ticket_arg)?;
    let mesh_name = text::clean(&ticket.body().mesh_name);
    let (name, home) = context.meshes.folder_for(&mesh_name)?;
    check_ticket(&ticket, &name, Profile::read(&home).ok())?;
    let joined = match client::join(&home, &ticket, &context.connect_options()).await {
        Err(error @ client::Error::Refused { .. }) => {
            return Err(Failure::new(Exit::Ticket, "refused", error.to_string()));
        }
        joined => joined?,
    };
    // With the root key, a client makes tickets.
    preset::adopt(&Home::at(&home), &ticket)?;
    let operator = joined.profile.operator()?;
    let unchecked = joined.gateway.as_ref().err();
    let answer = Joined {
        mesh: joined.profile.mesh(),
        mesh_name,
        name,
        home: home.display().to_string(),
        operator: operator.key.public(),
        expires: operator.credential.expires(),
        warnings: unchecked.iter().map(|why| format!("Warning: at present {why}")).collect(),
        gateway: joined.gateway.ok().map(|board| board.name.to_string()),
    };
    let is_default =
        context.meshes.default_folder().is_ok_and(|default_folder| default_folder == Some(home));
    context.show(&answer, |answer| to_text(context, answer, is_default))
}

fn check_ticket(ticket: &Ticket, name: &str, earlier: Option<Profile>) -> Outcome {
    let body = ticket.body();
    let (code, message) = if body.role != Role::Operator {
        let message = "this ticket lets only boards in. A client needs the ticket of an operator: \
                       `hedgerow ticket new --role operator`";
        ("not-an-operator", message.to_owned())
    } else if earlier.is_some_and(|it| it.mesh() != body.mesh) {
        let message = format!(
            "this computer is a client of another mesh with the name {name}: give this one its own \
             name with --mesh NAME, or remove the other one with `hedgerow mesh rm {name}`"
        );
        ("other-mesh", message)
    } else {
        return Ok(());
    };
    Err(Failure::new(Exit::Ticket, code, message))
}

fn to_text(context: &Context, joined: &Joined, is_default: bool) -> String {
    let Joined { name, mesh, home, .. } = joined;
    let mut lines = vec![
        text::wrap(&format!("This computer is a client of the mesh {name} ({mesh})."), 2),
        format!("Folder: {home}"),
    ];
    if joined.expires != 0 {
        let ends = format!(
            "Its ticket expires on {} UTC. Before that, repeat this command with a new ticket \
             (`hedgerow ticket new --role operator --expires never`), or put root.key into the folder.",
            text::date(joined.expires)
        );
        lines.push(text::wrap(&ends, 0));
    }
    if !Path::new(home).join("root.key").exists() {
        lines.push(
            "To make tickets here, copy root.key from the first board into that folder.".to_owned(),
        );
    }
    lines.extend(joined.warnings.iter().map(|warning| text::wrap(warning, 2)));
    let status = match is_default || context.meshes.typed().is_some() {
        true => context.command("status"),
        false => context.command(&format!("--mesh {name} status")),
    };
    lines.push(format!("Next:\n  {status}"));
    lines.join("\n")
}
