//! The commands for the keys and signatures of a repository. They need no board and no network.

use std::path::PathBuf;

use hedgerow_tuf::author::{AuthorError, Signer as _, check_name};
use hedgerow_tuf::{PublicKey, date};
use serde_json::json;

use super::keys::short;
use super::repository::Location;
use super::signers::{OfRole, Share, Signers, usage};
use super::store::name_of;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::Lifetime;
use crate::base::text::{Table, print_stderr};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum Command {
    /// Create a repository and its keys.
    ///
    /// One person needs no option. The roles are root, targets, snapshot, timestamp, and each channel.
    Init(Init),
    /// Sign the waiting drafts with your keys, and renew the timestamp.
    Sign(Sign),
    /// Replace the keys of a role. Boards then refuse the old keys.
    Rotate(Rotate),
    /// Create a channel with its own keys.
    Channel {
        /// A word, for boards with the label channel=WORD, or a whole label.
        name: String,
        #[command(flatten)]
        signers: Signers,
        #[command(flatten)]
        location: Location,
    },
    /// Create a personal key, for `--key` of init, rotate and channel.
    Keygen {
        /// The beginning of the name of its files.
        name: String,
        /// Ask for a passphrase that encrypts the key.
        #[arg(long)]
        passphrase: bool,
        #[command(flatten)]
        location: Location,
    },
    /// List the roles with their keys and their expiry.
    Keys(Location),
    /// Drop all drafts that wait for signatures.
    Discard(Location),
}

#[derive(clap::Args, Debug)]
pub(crate) struct Init {
    /// A channel to create; repeat it for each channel.
    #[arg(long, value_name = "NAME", default_value = "all")]
    channel: Vec<String>,
    /// M of N keys must sign for a role, such as root:2/3 [default: 1/1].
    #[arg(long, value_name = "ROLE:M/N")]
    signers: Vec<OfRole<Share>>,
    /// Use this public key of `update keygen` in place of a new key.
    #[arg(long, value_name = "ROLE:FILE")]
    key: Vec<OfRole<PathBuf>>,
    /// Ask for a passphrase that encrypts the new keys.
    #[arg(long)]
    passphrase: bool,
    #[command(flatten)]
    location: Location,
}

#[derive(clap::Args, Debug)]
pub(crate) struct Sign {
    /// Only show the changes that wait.
    #[arg(long)]
    dry_run: bool,
    /// Give root, targets or a channel a new expiry.
    #[arg(long, value_name = "ROLE")]
    renew: Vec<String>,
    /// The lifetime of this timestamp and the later ones, such as 7d. It is 90d at first.
    #[arg(long, value_name = "TIME")]
    valid: Option<Lifetime>,
    #[command(flatten)]
    location: Location,
}

#[derive(clap::Args, Debug)]
pub(crate) struct Rotate {
    /// root, targets, snapshot, timestamp, or a channel.
    role: String,
    /// Replace only this key: the beginning of its id, as `update keys` shows it.
    #[arg(long, value_name = "KEY")]
    only: Vec<String>,
    #[command(flatten)]
    signers: Signers,
    #[command(flatten)]
    location: Location,
}

pub(super) fn run(context: &Context, command: Command) -> Outcome {
    match command {
        Command::Init(args) => init(context, &args),
        Command::Sign(args) => sign(context, &args),
        Command::Rotate(args) => rotate(context, &args),
        Command::Channel { name, signers, location } => {
            let mut draft = location.edit()?;
            if draft.repository.role(&name).is_some() {
                return Err(usage(format!(
                    "`{name}` exists; `hedgerow update rotate` changes its keys"
                )));
            }
            signers.apply(&mut draft, &name, Vec::new())?;
            draft.finish(context)
        }
        Command::Keygen { name, passphrase, location } => {
            let (key, file) = location.keyring()?.generate(&name, passphrase)?;
            let (id, file) = (key.id(), file.display().to_string());
            context.show(&json!({ "id": id, "public": file }), |_| {
                format!(
                    "Created key {id}.\nKeep the .key file secret, and pass on this file:\n  {file}"
                )
            })
        }
        Command::Keys(location) => keys(context, &location),
        Command::Discard(location) => {
            location.discard()?;
            context.show(&json!({ "drafts": 0 }), |_| "No draft is left.".into())
        }
    }
}

fn init(context: &Context, args: &Init) -> Outcome {
    let mut roles = vec!["root", "targets", "snapshot", "timestamp"];
    for channel in &args.channel {
        check_name(channel)?;
        if roles.contains(&channel.as_str()) {
            return Err(usage(format!("the name `{channel}` is taken; choose another one")));
        }
        roles.push(channel);
    }
    let mut named = args.signers.iter().map(|it| &it.0).chain(args.key.iter().map(|it| &it.0));
    if let Some(unknown) = named.find(|role| !roles.contains(&role.as_str())) {
        return Err(usage(format!("{unknown:?} is none of the roles {}", roles.join(", "))));
    }
    let mut draft = args.location.create()?;
    for role in roles {
        let signers = args.signers.iter().rfind(|it| it.0 == role).map(|it| it.1);
        let key = args.key.iter().filter(|it| it.0 == role).map(|it| it.1.clone()).collect();
        Signers { signers, key, passphrase: args.passphrase }.apply(
            &mut draft,
            role,
            Vec::new(),
        )?;
    }
    let keys = draft.keyring.folder.clone();
    draft.finish(context)?;
    context.note(&format!(
        "The repository is in {}, and the secret keys are in {}. Back up both. \
         Releases need neither root-*.key nor targets-*.key, so keep these files offline.",
        args.location.repo.display(),
        keys.display()
    ));
    Ok(())
}

fn sign(context: &Context, args: &Sign) -> Outcome {
    let mut draft = args.location.edit()?;
    args.renew.iter().try_for_each(|role| draft.repository.renew(role))?;
    let changes = draft.repository.changes();
    if args.dry_run {
        let text =
            if changes.is_empty() { "No changes are pending.".into() } else { changes.join("\n") };
        return context.show(&json!({ "changes": changes }), |_| text);
    }
    let wanted: Vec<_> = draft.repository.roles().into_iter().flat_map(|role| role.keys).collect();
    // A scheduled job must notice that it renews nothing. A draft may also need a key that it retires.
    let own_keys = draft.keyring.keys()?;
    if !own_keys.iter().any(|key| !draft.approved || wanted.contains(&key.public())) {
        let folder = draft.keyring.folder.display();
        let message =
            format!("{folder} holds no key of this repository; give the folder with --keys");
        return Err(Failure::new(Exit::Failed, "signing-key", message));
    }
    drop(own_keys);
    draft.valid = match args.valid {
        Some(Lifetime::Never) => {
            return Err(usage("a timestamp must expire; give a time such as 365d"));
        }
        Some(Lifetime::Seconds(seconds)) => Some(seconds),
        None => None,
    };
    changes.iter().filter(|_| !context.json).for_each(|change| print_stderr(change));
    draft.approved = true;
    draft.finish(context)
}

fn rotate(context: &Context, Rotate { role, only, signers, location }: &Rotate) -> Outcome {
    let mut draft = location.edit()?;
    let old = draft.repository.role(role).ok_or_else(|| AuthorError::NoRole(role.clone()))?;
    let mut staying = if only.is_empty() { Vec::new() } else { old.keys };
    for id in only {
        if staying.extract_if(.., |key| key.id().starts_with(id)).count() != 1 {
            let message = format!(
                "{id:?} must match exactly one key of `{role}`; see `hedgerow update keys`"
            );
            return Err(Failure::new(Exit::NotFound, "no-key", message));
        }
    }
    signers.apply(&mut draft, role, staying)?;
    draft.finish(context)?;
    context.note(&format!(
        "`hedgerow update keys` shows the new keys of `{role}`: back them up. Keep the old ones until `hedgerow update push` has sent the change to the boards."
    ));
    Ok(())
}

fn keys(context: &Context, location: &Location) -> Outcome {
    let draft = location.edit()?;
    let own_keys = draft.keyring.keys()?;
    let file = |key: &PublicKey| {
        own_keys.iter().find(|it| it.public() == *key).map(|it| name_of(&it.path))
    };
    let mut table = Table::new(&["ROLE", "SIGNERS", "EXPIRES", "KEY", "YOUR FILE"]);
    let mut roles = Vec::new();
    for role in draft.repository.roles() {
        let published = !role.draft && role.version > 0;
        let expires = if published { date(role.expires)[..10].into() } else { "draft".into() };
        let mut head =
            [role.name.clone(), format!("{}/{}", role.threshold, role.keys.len()), expires];
        for key in &role.keys {
            let tail = [short(&key.id()).into(), file(key).unwrap_or("-".into())];
            table.row(std::mem::take(&mut head).into_iter().chain(tail).collect());
        }
        let mut value = json!(role);
        value["keys"] =
            role.keys.iter().map(|it| json!({ "id": it.id(), "file": file(it) })).collect();
        roles.push(value);
    }
    context.show(&roles, |_| table.render())
}
