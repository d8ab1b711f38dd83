//! Sets a folder up for a client.

use std::fs;
use std::path::Path;

use hedgerow_core::base::id::Keypair;
use hedgerow_core::trust::ticket::Ticket;
use hedgerow_sys::random_seed;

use super::search::search;
use super::{ConnectOptions, Contact, Error, Profile};
use crate::board::home::{Home, KeyFile};
use crate::board::operator::Operator;
use crate::orders;

/// A client that has stored its ticket.
#[derive(Debug)]
#[non_exhaustive]
pub struct Joined {
    /// What the client knows about its mesh.
    pub profile: Profile,
    /// The board that has accepted the ticket, or why none has answered.
    pub gateway: Result<Contact, Error>,
}

/// Stores the ticket of an operator, unless a board refuses it. An earlier key stays, unless it was revoked.
///
/// # Errors
/// A board refuses the ticket, and nothing was changed. Or the folder cannot be written.
pub async fn join(home: &Path, ticket: &Ticket, options: &ConnectOptions) -> Result<Joined, Error> {
    let mut profile = Profile::of_ticket(home, ticket);
    let try_key = async |key: Keypair| {
        let credential = ticket.bind_operator(&key.public());
        let mesh_name = ticket.body().mesh_name;
        let operator = Operator { key, credential, mesh: profile.mesh(), mesh_name };
        search(&profile, &operator, options, &[]).await
    };
    let fresh = || Keypair::from_seed(&random_seed());

    // If the boards refuse the earlier key, it counts as revoked, and a fresh one is tried.
    let earlier = Home::at(home).key(KeyFile::Operator).ok();
    let mut found = try_key(earlier.clone().unwrap_or_else(fresh)).await;
    let is_revoked = earlier.is_some() && matches!(found, Err(Error::Refused { .. }));
    if is_revoked {
        found = try_key(fresh()).await;
    }

    // The ticket is also stored if no board answers. But a revoked key is removed only if a board has accepted the ticket.
    let gateway = match found {
        Ok(found) => Ok(profile.learn(&found.board, &found.welcome, true)),
        Err(error @ Error::Unreachable { .. }) if !is_revoked => Err(error),
        Err(error) => return Err(error),
    };

    let folder = Home::open(home).map_err(orders::Error::from)?;
    if is_revoked {
        let path = folder.key_path(KeyFile::Operator);
        fs::remove_file(&path).map_err(|error| orders::Error::file("remove", &path, error))?;
    }
    Operator::appoint(&folder, ticket)?;
    profile.write()?;
    Ok(Joined { profile, gateway })
}
