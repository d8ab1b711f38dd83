//! The checks of a client: its keys, and its way to the mesh.

use hedgerow::client::{Gateway, Profile, RootKey};

use super::{Found, Line};
use crate::base::clock::now;
use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::text;

pub(super) async fn look(context: &Context, gateway: &Gateway) -> Outcome<Vec<Line>> {
    let profile = Profile::read(&context.home)?;
    let way = match gateway.board().await {
        Ok(board) => Found::ok(format!("{} serves this client", board.name)),
        Err(error) => Found::missing(error.to_string()),
    };
    let lines =
        [("operator", operator(context, &profile)), ("root", root(&profile)), ("gateway", way)];
    Ok(lines.map(|(check, found)| Line { check, found }).into())
}

fn operator(context: &Context, profile: &Profile) -> Found {
    let found = match profile.operator().map(|it| (it.key.public(), it.credential.expires())) {
        Ok((key, 0)) => return Found::ok(format!("the key {key} does not expire")),
        Ok((key, at)) if now() < at => {
            Found::weak(format!("the ticket of the key {key} expires on {} UTC", text::date(at)))
        }
        Ok((_, at)) => Found::missing(format!("the ticket has expired on {} UTC", text::date(at))),
        Err(error) => Found::missing(error.to_string()),
    };
    found.mend(context.command("join --client TICKET"))
}

fn root(profile: &Profile) -> Found {
    match profile.root_key() {
        RootKey::Absent => Found::ok("root.key is not here; only `ticket` needs it"),
        RootKey::Valid => Found::ok("root.key is the root key of this mesh"),
        _ => Found::missing("root.key is damaged, or is not that of this mesh: copy it again"),
    }
}
