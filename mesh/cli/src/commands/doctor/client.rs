//! The checks of a client: its keys, and its connection to the mesh.

use hedgerow::client::{Gateway, Profile, RootKey};
use hedgerow_sys::clock::unix_now;

use super::{Finding, Line};
use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::text;

pub(super) async fn run_checks(context: &Context, gateway: &Gateway) -> Outcome<Vec<Line>> {
    let profile = Profile::read(&context.home)?;
    let connection = match gateway.board().await {
        Ok(board) => Finding::ok(format!("{} serves this client", board.name)),
        Err(error) => Finding::missing(error.to_string()),
    };
    let lines = [
        ("operator", operator(context, &profile)),
        ("root", root(&profile)),
        ("gateway", connection),
    ];
    Ok(lines.map(|(check, found)| Line { check, found }).into())
}

fn operator(context: &Context, profile: &Profile) -> Finding {
    let found = match profile.operator().map(|it| (it.key.public(), it.credential.expires())) {
        Ok((key, 0)) => return Finding::ok(format!("the key {key} does not expire")),
        Ok((key, at)) if unix_now() < at => {
            Finding::weak(format!("the ticket of the key {key} expires on {} UTC", text::date(at)))
        }
        Ok((_, at)) => {
            Finding::missing(format!("the ticket has expired on {} UTC", text::date(at)))
        }
        Err(error) => Finding::missing(error.to_string()),
    };
    found.with_fix(context.command("join --client TICKET"))
}

fn root(profile: &Profile) -> Finding {
    match profile.root_key() {
        RootKey::Absent => Finding::ok("root.key is not here; only `ticket` needs it"),
        RootKey::Valid => Finding::ok("root.key is the root key of this mesh"),
        _ => Finding::missing("root.key is damaged, or is not that of this mesh: copy it again"),
    }
}
