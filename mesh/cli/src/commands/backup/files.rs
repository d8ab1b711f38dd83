//! Single files of a backup or of an older state: `backup ls DIR SERVICE` and `restore --path`.

mod paths;

use std::path::Path;

use hedgerow_backup::Repository;
use indicatif::HumanBytes;
use serde::Serialize;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::text::{self, Table};
use crate::commands::cp;
use crate::operations::backup::counted;
use crate::operations::backup::files::{self, File, Origin, Saved, not_found};
use crate::operations::copy::stopping_writers;
use crate::operations::states::{At, local};
use crate::operations::target::Target;

#[derive(clap::Args, Debug)]
pub(super) struct ListArgs {
    /// List the files of this service.
    pub(super) service: Option<ShortName>,
    /// A path in a container, or VOLUME/PATH [default: the top of its data].
    path: Option<String>,
    /// A time, or a backup [default: the newest backup].
    #[arg(long, value_name = "TIME|BACKUP", requires = "service")]
    at: Option<String>,
    /// Also list what is in the subfolders.
    #[arg(long, short = 'R', requires = "service")]
    recursive: bool,
}

/// `hedgerow backup ls DIR SERVICE`.
#[derive(Serialize)]
struct Listed {
    backup: String,
    files: Vec<File>,
}

/// `hedgerow restore --path`.
#[derive(Serialize)]
struct Done {
    /// `restored`.
    done: &'static str,
    files: u64,
    bytes: u64,
}

pub(super) async fn list(
    context: &Context,
    repository: &Repository,
    name: &ShortName,
    args: &ListArgs,
) -> Outcome {
    let saved = Saved::find(context, repository.clone(), name, args.at.as_deref()).await?;
    let path = paths::in_state(&saved.spec, args.path.as_deref().unwrap_or_default())?;
    let files = files::list(&mut saved.open()?, (&path, ""), args.recursive, usize::MAX)?;
    let files = files.ok_or_else(|| not_found(context, &saved.name(), &path))?;
    context.show(&Listed { backup: saved.chosen.backup.clone(), files }, |listed| {
        let mut table = Table::new(&["CHANGED", "SIZE", "PATH"]);
        for File { path, kind, bytes, at } in &listed.files {
            let size = bytes.map_or_else(|| (*kind).to_owned(), |it| HumanBytes(it).to_string());
            table.row(vec![local(*at), size, text::clean(path)]);
        }
        format!("In {}:\n{}", saved.name(), table.render())
    })
}

/// Brings a path back into its service, or into the folder `to`. Without a repository, `at` names a state.
pub(super) async fn restore(
    context: &Context,
    (name, typed): (&ShortName, &str),
    (repository, at): (Option<Repository>, Option<&str>),
    to: Option<&Path>,
) -> Outcome {
    let _held = repository.as_ref().map(Repository::hold);
    let origin = match repository {
        Some(repository) => {
            Origin::Backup(Box::new(Saved::find(context, repository, name, at).await?))
        }
        None => Origin::State(name.clone(), at.map(str::parse::<At>).transpose().map_err(usage)?),
    };
    let mut target = Target { instance: name.to_string(), container: None };
    let spec = match &origin {
        Origin::Backup(saved) if to.is_some() => saved.spec.clone(),
        _ => {
            let known = target.known(context).await?;
            context.orders().present_revision(known.instances[0].service()).await?.spec
        }
    };
    let path = paths::in_state(&spec, typed)?;
    let place =
        to.map_or_else(|| paths::in_service(&spec, &path), |to| paths::in_folder(to, &path))?;
    target.container = place.container;
    let unpack = async |archive| match to {
        Some(_) => cp::unpack_archive(&place.folder, archive).await,
        None => cp::put_archive(context, (&target, &place.folder), archive).await,
    };
    let write = async || origin.extract(context, (&path, &place.base), &unpack).await;
    let (selection, origin) = stopping_writers(context, &target, write).await?;
    let into = to.map_or_else(|| name.to_string(), |to| to.display().to_string());
    context.show(&Done { done: "restored", files: selection.files, bytes: selection.bytes }, |it| {
        let (files, bytes) = (counted(it.files as usize, "file"), HumanBytes(it.bytes));
        text::wrap(&format!("Restored {files}, {bytes}, from {origin} into {into}."), 2)
    })
}

fn usage(message: String) -> Failure {
    Failure::new(Exit::Usage, "usage", message)
}
