//! `hedgerow mesh`: lists, chooses and removes the meshes of a client. No board is asked.

use std::fs;
use std::path::{Path, PathBuf};

use hedgerow::client::{Profile, RootKey};
use hedgerow::net::{Home, KeyFile, write_durably};
use hedgerow_core::base::id::{MeshId, PublicKey};
use serde::Serialize;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome, fault};
use crate::base::folder::remove_file;
use crate::base::meshes::{FOLDER, is_own};
use crate::base::output::Done;
use crate::base::text::{self, Table};
use crate::web::tokens;

/// The commands of `hedgerow mesh`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum MeshCommand {
    /// List the meshes, with their folders and keys. The default has a star.
    Ls,
    /// Choose the default mesh, for commands without --mesh.
    Use {
        /// The mesh. Without it, the default is removed: commands use the board here, or the only mesh.
        name: Option<String>,
    },
    /// Remove a mesh and its keys from this computer. The mesh itself keeps running.
    Rm {
        /// The mesh.
        name: String,
        /// Also remove the root key. Without a copy, no board can join or be revoked.
        #[arg(long)]
        force: bool,
    },
}

/// One line of `hedgerow mesh ls`.
#[derive(Serialize)]
struct Listed {
    name: String,
    mesh: MeshId,
    default: bool,
    home: PathBuf,
    /// None if the key or its credential is missing.
    operator: Option<PublicKey>,
    /// Unix seconds. 0: never.
    expires: Option<u64>,
    root_key: RootKey,
}

/// Runs one of the commands.
///
/// # Errors
/// There is no such mesh, or the folder cannot be used.
pub(crate) fn run(context: &Context, command: MeshCommand) -> Outcome {
    match command {
        MeshCommand::Ls => list(context),
        MeshCommand::Use { name } => choose(context, name),
        MeshCommand::Rm { name, force } => remove(context, name, force),
    }
}

fn list(context: &Context) -> Outcome {
    let (mut listed, default_folder) =
        (Vec::new(), context.meshes.default_folder().unwrap_or_default());
    for (name, home) in context.meshes.all() {
        let profile = Profile::read(&home)?;
        let operator = profile.operator().ok();
        listed.push(Listed {
            name,
            mesh: profile.mesh(),
            default: default_folder.as_ref() == Some(&home),
            home,
            operator: operator.as_ref().map(|it| it.key.public()),
            expires: operator.map(|it| it.credential.expires()),
            root_key: profile.root_key(),
        });
    }
    context.show(&listed, |listed| {
        if listed.is_empty() {
            return "This computer is not a client: see `hedgerow join --client`.".to_owned();
        }
        let mut table = Table::new(&["MESH", "EXPIRES (UTC)", "ROOT KEY", "FOLDER"]);
        for it in listed {
            let expires = match it.expires {
                None => "no key".to_owned(),
                Some(0) => "never".to_owned(),
                Some(at) => text::date(at),
            };
            let root_key = match it.root_key {
                RootKey::Absent => "-",
                RootKey::Valid => "valid",
                _ => "wrong",
            };
            let name = format!("{}{}", it.name, if it.default { " *" } else { "" });
            table.row(vec![name, expires, root_key.to_owned(), it.home.display().to_string()]);
        }
        table.render()
    })
}

fn choose(context: &Context, name: Option<String>) -> Outcome {
    let (meshes, file) = (&context.meshes, context.meshes.default_file());
    match &name {
        Some(name) => {
            refuse_federation(context, &meshes.folder_of(name)?)?;
            Home::open(meshes.base.join(FOLDER))?;
            write_durably(&file, name.as_bytes()).map_err(|error| fault("write", &file, &error))?;
        }
        None => remove_file(&file)?,
    }
    let done = Done { done: "chosen".to_owned(), object: name.unwrap_or_default() };
    context.show(&done, |done| match &*done.object {
        "" => "No mesh is the default.".to_owned(),
        name => format!("Commands without --mesh use the mesh {name}."),
    })
}

fn remove(context: &Context, name: String, force: bool) -> Outcome {
    let (meshes, folder) = (&context.meshes, context.meshes.folder_of(&name)?);
    refuse_federation(context, &folder)?;
    let home = Home::at(&folder);
    let root_key = home.key_path(KeyFile::Root);
    if root_key.exists() && !force {
        let message = format!(
            "{} may be the only root key of the mesh: copy it to a safe place, and repeat the \
             command with --force",
            root_key.display()
        );
        return Err(Failure::new(Exit::Usage, "not-forced", message));
    }
    let operator = home.key(KeyFile::Operator).ok().map(|key| key.public());
    match is_own(&folder) {
        true => fs::remove_dir_all(&folder).map_err(|error| fault("remove", &folder, &error))?,
        false => ["operator.key", "operator.credential", "root.key", "client.json"]
            .iter()
            .try_for_each(|file| remove_file(&folder.join(file)))?,
    }
    // The API tokens must not stay valid for the next mesh in this folder.
    let api = folder.join(tokens::FOLDER);
    if api.exists() {
        fs::remove_dir_all(&api).map_err(|error| fault("remove", &api, &error))?;
    }
    if fs::read_to_string(meshes.default_file()).is_ok_and(|default| default == name) {
        remove_file(&meshes.default_file())?;
    }
    context.show(&Done { done: "removed".to_owned(), object: name }, |done| {
        let mut sentence = format!("This computer is no longer a client of {}.", done.object);
        if let Some(key) = operator {
            sentence += " If its key has a copy, revoke it where the root key is:";
            return format!(
                "{}\n  hedgerow ticket revoke --operator \\\n    {key}",
                text::wrap(&sentence, 0)
            );
        }
        sentence
    })
}

fn refuse_federation(context: &Context, folder: &Path) -> Outcome {
    let message = "a federation is not a mesh of this list: see `hedgerow federation --help`";
    match context.meshes.federation().is_some_and(|it| it == folder) {
        true => Err(Failure::new(Exit::Usage, "usage", message)),
        false => Ok(()),
    }
}
