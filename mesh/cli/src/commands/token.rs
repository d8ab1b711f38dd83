//! `token`: makes, lists and removes the bearer tokens of the API on this computer.

use std::path::PathBuf;
use std::{fs, io};

use hedgerow::net::write_durably;
use hedgerow_sys::clock::unix_now;
use serde::Serialize;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome, fault};
use crate::base::folder;
use crate::base::names::{Lifetime, ShortName};
use crate::base::output::Done;
use crate::base::text::{Table, date, wrap};
use crate::web::tokens::{Entry, Hash, Role, Store, make_folder, new_token};

/// The id of a token is this many characters of its hash.
const ID_LENGTH: usize = 10;

/// The token commands.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// Make a token and print it. It is shown only once.
    New(NewArgs),
    /// List the tokens of this data folder.
    Ls,
    /// Remove a token. Its open streams end.
    Rm {
        /// The name of the token, or its id.
        #[arg(value_name = "TOKEN")]
        which: String,
    },
}

/// The arguments of `token new`.
#[derive(clap::Args, Debug)]
pub(crate) struct NewArgs {
    /// What a holder of the token may do.
    #[arg(long, value_enum, default_value = "read")]
    role: Role,
    /// A name that says who uses it, such as prometheus.
    #[arg(long)]
    name: Option<ShortName>,
    /// How long it is valid: 30m, 24h, 7d, or never for no end.
    #[arg(long, alias = "expires", default_value = "never", value_name = "TIME")]
    valid_for: Lifetime,
}

#[derive(Serialize)]
struct NewToken {
    token: String,
    #[serde(flatten)]
    entry: Entry,
}

/// Runs one token command.
///
/// # Errors
/// The data folder cannot be used, or the token is not there.
pub(crate) fn run(context: &Context, command: TokenCommand) -> Outcome {
    let store = Store::of(&context.home);
    match command {
        TokenCommand::New(args) => new(context, &store, args),
        TokenCommand::Ls => list(context, &store),
        TokenCommand::Rm { which } => remove(context, &store, &which),
    }
}

fn new(context: &Context, store: &Store, args: NewArgs) -> Outcome {
    // The user may mean another folder, and the token would then not work.
    if let Some((code, why)) = folder::not_ready(&context.home).filter(|_| !context.is_client()) {
        return Err(Failure::new(Exit::Failed, code, why));
    }
    let name = args.name.map(|it| it.to_string());
    if let Some(name) = &name
        && store.all()?.iter().any(|(_, it)| it.name.as_ref() == Some(name))
    {
        let remove = context.command(&format!("token rm {name}"));
        let message = format!("a token has this name: choose another one, or run `{remove}`");
        return Err(Failure::new(Exit::Failed, "name-taken", message));
    }
    let (token, created) = (new_token(), unix_now());
    let expires = match args.valid_for {
        Lifetime::Seconds(seconds) => Some(created.saturating_add(seconds)),
        Lifetime::Never => None,
    };
    let Hash(hash) = Hash::of(&token);
    let entry = Entry { id: hash[..ID_LENGTH].to_owned(), name, role: args.role, created, expires };
    let path = store.0.join(hash);
    make_folder(&store.0)?;
    serde_json::to_vec(&entry)
        .map_err(io::Error::other)
        .and_then(|json| write_durably(&path, &json))
        .map_err(|error| fault("write", &path, &error))?;
    context.note(&format!(
        "This token may {} through the API of this computer. It is not shown again. Send it as \
         `Authorization: Bearer TOKEN`, or paste it into the dashboard.",
        entry.role.name()
    ));
    context.show(&NewToken { token, entry }, |made| made.token.clone())
}

fn list(context: &Context, store: &Store) -> Outcome {
    let all: Vec<Entry> = store.all()?.into_iter().map(|(_, entry)| entry).collect();
    context.show(&all, |all| {
        if all.is_empty() {
            let new = context.command("token new");
            return wrap(&format!("This data folder has no token; `{new}` makes one."), 0);
        }
        let mut table = Table::new(&["TOKEN", "NAME", "ROLE", "MADE (UTC)", "EXPIRES (UTC)"]);
        for it in all {
            let expires = match it.expires {
                None => "never".to_owned(),
                Some(end) if it.is_valid() => date(end),
                Some(_) => "expired".to_owned(),
            };
            let name = it.name.clone().unwrap_or_else(|| "-".to_owned());
            table.row(vec![
                it.id.clone(),
                name,
                it.role.name().to_owned(),
                date(it.created),
                expires,
            ]);
        }
        table.render()
    })
}

fn remove(context: &Context, store: &Store, which: &str) -> Outcome {
    let is_match = |(path, entry): &(PathBuf, Entry)| {
        entry.id == which
            || entry.name.as_deref() == Some(which)
            || path.ends_with(Hash::of(which).0)
    };
    let (path, entry) = store.all()?.into_iter().find(is_match).ok_or_else(|| {
        let message =
            format!("there is no such token; `{}` lists them", context.command("token ls"));
        Failure::new(Exit::NotFound, "not-found", message)
    })?;
    fs::remove_file(&path)
        .and_then(|()| hedgerow_sys::files::sync_folder(&path))
        .map_err(|error| fault("remove", &path, &error))?;
    let done = Done { done: "removed".to_owned(), object: entry.id };
    context.show(&done, |done| format!("The token {} is removed.", done.object))
}
