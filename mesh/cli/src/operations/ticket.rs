//! Issues, lists and revokes tickets.

pub(crate) mod issue;
pub(crate) mod log;
pub(crate) mod revoke;

use hedgerow::net::{Home, HomeError, KeyFile};
use hedgerow_core::base::id::Keypair;
use hedgerow_sys::clock::unix_now;

pub(crate) use self::issue::issue;
pub(crate) use self::revoke::revoke;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::output::ListedTicket;

/// The tickets that were made in this data folder.
///
/// # Errors
/// The log cannot be read.
pub(crate) async fn listed(context: &Context) -> Outcome<Vec<ListedTicket>> {
    let revoked: Option<Vec<String>> = match context.client().get("/v1/revocations").await {
        Ok(revoked) => Some(revoked),
        Err(failure) if failure.exit == Exit::NoDaemon => None,
        Err(failure) => return Err(failure),
    };
    if revoked.is_none() {
        context.note("No agent answers, so this list does not show which tickets are revoked.");
    }
    let revoked = revoked.unwrap_or_default();
    let (entries, unreadable) = log::read(&context.home)?;
    if unreadable > 0 {
        context.note(&format!("{unreadable} lines of tickets.log are unreadable."));
    }
    let now = unix_now();
    Ok(entries
        .into_iter()
        .map(|entry| {
            let state = match entry.expires {
                _ if revoked.contains(&format!("ticket {}", entry.id)) => "revoked",
                0 => "valid",
                expires if expires <= now => "expired",
                _ => "valid",
            };
            ListedTicket { entry, state: state.to_owned() }
        })
        .collect())
}

/// Reads the root key.
fn root_key(context: &Context) -> Outcome<Keypair> {
    // `Home::open` would create the folder.
    let key = match context.home.exists() {
        true => Home::open(&context.home)?.key(KeyFile::Root),
        false => Err(HomeError::NoKey(context.home.join("root.key"))),
    };
    key.map_err(|error| {
        let lost = ". If that board is lost, a backup that was made with `backup --keys` has the key: \
                    `hedgerow restore --from DIR --to FOLDER` writes it out. See docs/reference/recovery.md";
        let advice = matches!(error, HomeError::NoKey(_)).then_some(lost);
        let mut failure = Failure::from(error);
        failure.message.extend(advice);
        failure
    })
}

/// Checks that the root key belongs to the mesh of the running board.
fn same_mesh(root: &Keypair, status: &hedgerow::control::schema::Status) -> Outcome {
    let mesh = hedgerow_core::base::id::MeshId::of_root(&root.public());
    if mesh == status.mesh {
        return Ok(());
    }
    let message = format!(
        "the root key in this folder is that of the mesh {mesh}, but the board that runs here \
         belongs to {} ({}): use the root key of that mesh",
        status.mesh_name, status.mesh
    );
    Err(Failure::new(Exit::Failed, "other-mesh", message))
}
