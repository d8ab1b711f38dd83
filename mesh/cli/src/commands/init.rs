//! `hedgerow init`: creates the root key, the operator's key, the identity of this board and its ticket.
//!
//! The first board joins with a ticket like every other board. Its ticket names no contacts, since there are
//! no other boards yet. The lock of the folder is held, so no node runs meanwhile.

use hedgerow::net::{Home, KeyFile};
use hedgerow::orders::Operator;
use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::MeshId;
use hedgerow_core::trust::ticket::{Role, Ticket, TicketRequest};
use hedgerow_sys::clock::unix_now;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::{PresetName, ShortName};
use crate::base::output::Prepared;
use crate::base::{folder, settings, text};
use crate::commands::starter::Starter;
use crate::operations::ticket::log;

/// Creates the mesh `name`. The output suggests `up` if the user starts the board.
///
/// # Errors
/// The folder already belongs to a mesh, or cannot be written.
pub(crate) fn init(context: &Context, name: &ShortName, starter: Starter) -> Outcome {
    let home = Home::open(&context.home)?;
    let _lock = home.lock()?;
    refuse_if_taken(context, &home)?;
    folder::refuse_if_unfit(&home)?;
    let node = home.node_id()?;
    let old_root = home.key_path(KeyFile::Root).exists();
    let mesh = create_mesh(&home, name, PresetName::Auto)?;
    let mut warnings = Vec::new();
    if old_root {
        warnings.push("There was a root key already: the mesh was made with that one.".to_owned());
    }
    let prepared = Prepared {
        mesh,
        mesh_name: name.to_string(),
        node,
        home: context.home.display().to_string(),
        root_key: Some(home.key_path(KeyFile::Root).display().to_string()),
        warnings,
    };
    context.show(&prepared, |prepared| to_text(context, prepared, starter))
}

/// Writes the keys of a new mesh, and the ticket of its first node. `preset` is the default of all its nodes.
///
/// # Errors
/// The folder cannot be written.
pub(crate) fn create_mesh(home: &Home, name: &ShortName, preset: PresetName) -> Outcome<MeshId> {
    home.make_key(KeyFile::Operator)?;
    // An `init` that was interrupted left its root key here. Tickets and credentials made with that key must
    // stay valid.
    home.make_key(KeyFile::Root)?;
    let root = home.key(KeyFile::Root)?;
    let request = TicketRequest {
        mesh_name: name.to_name(),
        role: Role::Operator,
        issued: unix_now(),
        expires: 0,
        bootstrap: List::new(),
    };
    let ticket = Ticket::issue(&root, request, settings::preset::ticket_seed(preset))
        .map_err(|error| Failure::failed(format!("cannot make the first ticket: {error}")))?;
    log::append(home, &ticket)?;
    Operator::appoint(home, &ticket)?;
    settings::write_template(home)?;
    settings::preset::adopt(home, &ticket)?;
    // This is the last step, because the ticket marks the folder as belonging to a mesh.
    folder::keep_ticket(home, &ticket)?;
    Ok(MeshId::of_root(&root.public()))
}

fn refuse_if_taken(context: &Context, home: &Home) -> Outcome {
    let (mesh, next) = if let Some(membership) = folder::membership(home)? {
        (membership.mesh, "up")
    } else if let Some(ticket) = folder::pending_ticket(home)? {
        (ticket.body().mesh, "up")
    } else if home.is_witness() {
        let message = "a witness cannot create a mesh: give --home another folder";
        return Err(Failure::new(Exit::Folder, "witness", message));
    } else {
        return Ok(());
    };
    let message = format!(
        "{} already belongs to the mesh {mesh}, and a board never changes its mesh. Start it with \
         `{}`, or give --home another folder to create a second mesh",
        context.home.display(),
        context.command(next)
    );
    Err(Failure::new(Exit::Folder, "belongs-already", message))
}

fn to_text(context: &Context, prepared: &Prepared, starter: Starter) -> String {
    let root_key = prepared.root_key.as_deref().unwrap_or_default();
    let mut lines = vec![
        format!("Mesh {} ({}), first board {}.", prepared.mesh_name, prepared.mesh, {
            prepared.node.short()
        }),
        format!("Root key: {root_key}"),
        text::wrap(
            "  With this key anybody can add and remove boards. Back it up now. You can keep it \
             somewhere else: only `ticket new` and `ticket revoke` need it. To run services, \
             operator.key and operator.credential are enough.",
            2,
        ),
    ];
    lines.extend(prepared.warnings.iter().map(|warning| text::wrap(warning, 2)));
    if starter != Starter::Command {
        lines.push("Next:".to_owned());
        if starter == Starter::User {
            lines.push(format!("  {}", context.command("up")));
        }
        lines.push(format!("  {}", context.command("ticket new")));
        lines.push("  … and run the line that it prints on every other board.".to_owned());
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::settings::preset::of_mesh;
    use crate::operations::join;

    #[test]
    fn a_board_takes_the_default_of_the_mesh_that_it_joins() {
        let scratch = hedgerow_testkit::temp_dir();
        for (name, preset) in [("new", PresetName::Auto), ("old", PresetName::Wan)] {
            let open = |it| Home::open(scratch.path().join(format!("{name}-{it}"))).unwrap();
            let (founder, guest) = (open("founder"), open("guest"));
            create_mesh(&founder, &name.parse().unwrap(), preset).unwrap();
            join::keep(&guest, &folder::pending_ticket(&founder).unwrap().unwrap()).unwrap();
            assert_eq!([of_mesh(&founder), of_mesh(&guest)], [preset; 2]);
        }
    }
}
