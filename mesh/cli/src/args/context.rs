//! Chooses the data folder and the mesh on which a command works.

use std::path::PathBuf;

use hedgerow::client::Profile;

use super::{Args, Command};
use crate::base::context::{Context, default_home};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::meshes::{Meshes, usage};
use crate::base::output::Output;

impl Args {
    /// Reads the command line and the environment.
    ///
    /// # Errors
    /// No data folder is given, and there is no default.
    pub(crate) fn context(&self) -> Outcome<Context> {
        // These commands use no data folder, and a service may have no HOME.
        let unused = matches!(
            self.command,
            Command::Kv { .. }
                | Command::Delta(_)
                | Command::DemoPage { .. }
                | Command::Completion { .. }
        )
        .then(PathBuf::new);
        let home = self.home.clone().or_else(default_home).or(unused).ok_or_else(|| {
            Failure::new(
                Exit::Usage,
                "no-home",
                "neither HOME nor XDG_DATA_HOME is set, so there is no place for the data folder; \
                 give one with --home DIR",
            )
        })?;
        let home = std::path::absolute(&home).unwrap_or(home);
        let meshes = Meshes::new(home, self.home.is_some(), self.choice.clone());
        let client = client_for(&meshes, &self.command)?;
        Ok(Context::new(meshes, client, self.output == Output::Json, self.verbose))
    }
}

/// The folder of the client that a command uses. None: the command uses the data folder itself.
///
/// # Errors
/// The choice of the mesh is ambiguous, or the command is not for clients.
fn client_for(meshes: &Meshes, command: &Command) -> Outcome<Option<PathBuf>> {
    match command {
        Command::Join { client: true, .. } | Command::Mesh(_) => Ok(None),
        Command::Kv { .. } | Command::Delta(_) | Command::DemoPage { .. } => Ok(None),
        Command::Demo(_) | Command::Trial(_) | Command::Completion { .. } => Ok(None),
        Command::Init { .. } | Command::Join { .. } | Command::Up(_) => {
            only_for_boards(meshes, Profile::is_in(&meshes.base) || meshes.typed().is_some())
        }
        Command::Federation(_) => only_for_boards(meshes, meshes.typed().is_some()),
        Command::Clusters if meshes.federation().is_some() => Ok(None),
        Command::Clusters if meshes.chosen().is_none() => Ok(meshes.client().unwrap_or_default()),
        Command::Update(it) if !it.targets_one_mesh() => Ok(meshes.client().unwrap_or_default()),
        // `HEDGEROW_MESH` counts too: a user who has set it does not expect the local board to leave.
        Command::Leave { .. } | Command::Downgrade => {
            only_for_boards(meshes, !matches!(meshes.client(), Ok(None)))
        }
        Command::Version => Ok(meshes.client().unwrap_or_default()),
        Command::Status(_) | Command::Nodes | Command::Why { .. } | Command::Ping { .. } => {
            meshes.client()
        }
        Command::Events(_) | Command::Ticket(_) | Command::Forget { .. } | Command::Clusters => {
            meshes.client()
        }
        _ => match meshes.client()? {
            folder if folder.is_some() && folder == meshes.federation() => Err(usage(
                "not-for-federations",
                "a federation runs nothing: name a cluster with --mesh. `--mesh federation` works with status, \
                 nodes, why, ping, events, ticket and forget",
            )),
            folder => Ok(folder),
        },
    }
}

fn only_for_boards(meshes: &Meshes, means_client: bool) -> Outcome<Option<PathBuf>> {
    let message = format!(
        "this command is for boards, but here it means a client. For a board on this computer, \
         give no --mesh, and {}. `hedgerow mesh rm NAME` removes a client",
        match Profile::is_in(&meshes.base) {
            true => "another folder with --home".to_owned(),
            false => format!("give --home {}", meshes.base.display()),
        }
    );
    if means_client { Err(usage("not-for-clients", &message)) } else { Ok(None) }
}
