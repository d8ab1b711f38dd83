//! The commands that need only the repository: `backup list`, `check`, `prune` and `passphrase`. `fetch` downloads a
//! repository.

use std::path::{Path, PathBuf};

use hedgerow::orders::{Board as _, Progress};
use hedgerow_backup::{Backup, Fault, Pruned, Repository};
use indicatif::HumanBytes;
use serde::Serialize;

use super::{KeepArgs, copy, files, new_passphrase, open};
use crate::base::context::{Context, progress};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::text::{Table, print_stderr, wrap};
use crate::operations::backup::make::Saved;
use crate::operations::backup::{contents, counted, damage, plan};
use crate::operations::states::local;

/// The commands below `backup`.
#[derive(clap::Subcommand, Debug)]
pub(super) enum Command {
    /// List the backups in a folder, or the files of a service in one of them.
    #[command(visible_alias = "ls")]
    List {
        /// The folder with the backups.
        dir: PathBuf,
        #[command(flatten)]
        files: files::ListArgs,
    },
    /// Read and verify all backups in a folder.
    Check {
        /// The folder with the backups.
        dir: PathBuf,
    },
    /// Remove old backups, and free their space.
    Prune {
        /// The folder with the backups.
        dir: PathBuf,
        #[command(flatten)]
        keep: KeepArgs,
        /// Remove this backup, also if it has the last copy of a service.
        #[arg(long, value_name = "BACKUP")]
        remove: Vec<String>,
    },
    /// Download the backups that another cluster of the federation keeps for this one.
    Fetch {
        /// That cluster.
        cluster: String,
        /// A new folder, or one with earlier files of these backups.
        dir: PathBuf,
    },
    /// Change the passphrase of the backups in a folder.
    Passphrase {
        /// The folder with the backups.
        dir: PathBuf,
        /// Read the new passphrase from the first line of this file.
        #[arg(long, value_name = "FILE")]
        new_passphrase_file: Option<PathBuf>,
    },
}

/// `hedgerow backup list`.
#[derive(Serialize)]
struct Listed {
    /// Oldest first.
    backups: Vec<Row>,
    faults: Vec<Fault>,
}

#[derive(Serialize)]
struct Row {
    backup: String,
    /// Unix seconds.
    at: u64,
    mesh: String,
    complete: bool,
    /// Why the backup may lack services.
    doubt: Option<String>,
    whole_mesh: bool,
    services: Vec<Saved>,
    images: bool,
    keys: bool,
    bytes: u64,
}

pub(super) async fn run(context: &Context, command: Command, file: Option<&Path>) -> Outcome {
    match command {
        Command::Fetch { cluster, dir } => copy::fetch(context, &cluster, &dir).await,
        Command::List { dir, files } => match &files.service {
            Some(name) => files::list(context, &open(context, &dir, file)?, name, &files).await,
            None => list(context, &open(context, &dir, file)?),
        },
        Command::Check { dir } => check(context, &open(context, &dir, file)?),
        Command::Prune { dir, keep, remove } => {
            let repository = open(context, &dir, file)?;
            let listing = repository.list()?;
            let lost = listing.faults.iter().filter_map(Fault::backup);
            let all: Vec<_> = listing.backups.iter().map(|it| &*it.id).chain(lost).collect();
            let ids = remove.iter().map(|id| Ok(all[plan::index_of(&all, id)?].to_owned()));
            let ids = ids.collect::<Outcome<Vec<_>>>()?;
            let mesh = match keep.rule().is_all() {
                true => None,
                false => mesh_to_prune(context, &listing.backups).await?,
            };
            let is_own = |it: &Backup| Some(&it.mesh) == mesh.as_ref();
            let pruned = repository.prune_among(keep.rule(), &is_own, &ids)?;
            context.show(&pruned, removed)?;
            let postponed = |why| {
                Failure::new(Exit::Failed, "postponed", format!("not all space was freed: {why}"))
            };
            pruned.postponed.map(postponed).map_or(Ok(()), Err)
        }
        Command::Passphrase { dir, new_passphrase_file } => {
            let repository = open(context, &dir, file)?;
            repository.change_passphrase(&new_passphrase(
                new_passphrase_file.as_deref(),
                "New passphrase",
            )?)?;
            context.show(&serde_json::json!({ "done": "changed" }), |_| {
                "The passphrase is changed.".to_owned()
            })
        }
    }
}

/// The mesh to whose backups the retention applies: this one. Without a mesh, the only one in the folder.
async fn mesh_to_prune(context: &Context, backups: &[Backup]) -> Outcome<Option<String>> {
    let Some(first) = backups.first() else { return Ok(None) };
    let mesh = match context.client().status().await {
        Ok(status) => status.mesh.to_string(),
        Err(_) if backups.iter().all(|it| it.mesh == first.mesh) => first.mesh.clone(),
        Err(error) => {
            let why = Failure::from(error);
            let message = format!(
                "the folder has backups of several meshes, so a board must tell which are its own: {}",
                why.message
            );
            return Err(Failure { message, ..why });
        }
    };
    if let others @ 1.. = backups.iter().filter(|it| it.mesh != mesh).count() {
        context.note(&format!(
            "The --keep flags do not apply to {} of other meshes.",
            counted(others, "backup")
        ));
    }
    Ok(Some(mesh))
}

pub(super) fn removed(pruned: &Pruned) -> String {
    let freed = HumanBytes(pruned.removed_bytes.saturating_sub(pruned.written_bytes));
    let backups = counted(pruned.removed.len(), "backup");
    if pruned.keeps_versions {
        return format!(
            "Removed {backups}. The bucket keeps old versions, so only a lifecycle rule frees their {freed}."
        );
    }
    format!("Removed {backups}, and freed {freed}.")
}

fn check(context: &Context, repository: &Repository) -> Outcome {
    let progress = progress::printer(context.clone());
    progress(Progress::Downloading("checking"));
    let checked = repository.check(&mut |bytes, of| progress(Progress::Bytes { bytes, of }));
    progress(Progress::Ended);
    let checked = checked?;
    context.show(&checked, |it| {
        let verdict = if it.faults.is_empty() { " All data is intact." } else { "" };
        format!("Read {}, {}.{verdict}", counted(it.backups, "backup"), HumanBytes(it.bytes))
    })?;
    let advice = "Check the disk, and make a new backup. The new backup uses none of these files. With \
                  --copy-to, it repairs them from the copy.";
    if checked.faults.is_empty() {
        Ok(())
    } else {
        Err(damage(repository, &checked.faults, advice))
    }
}

fn list(context: &Context, repository: &Repository) -> Outcome {
    let listing = repository.list()?;
    let listed =
        Listed { backups: listing.backups.iter().map(Row::of).collect(), faults: listing.faults };
    for fault in listed.faults.iter().filter(|_| !context.json) {
        print_stderr(&wrap(&format!("warning: {fault}"), 2));
    }
    context.show(&listed, |listed| {
        let mut table = Table::new(&["BACKUP", "TIME", "SIZE", "HOLDS"]);
        for row in &listed.backups {
            table.row(vec![
                row.backup.clone(),
                local(row.at),
                HumanBytes(row.bytes).to_string(),
                row.contents_text(),
            ]);
        }
        if listed.backups.is_empty() {
            "There is no backup yet.".to_owned()
        } else {
            table.render()
        }
    })
}

impl Row {
    fn of(backup: &Backup) -> Self {
        Self {
            backup: backup.short_id().to_owned(),
            at: backup.time,
            mesh: backup.mesh.clone(),
            complete: backup.is_complete(),
            doubt: backup.doubt.clone(),
            whole_mesh: backup.is_whole_mesh,
            services: backup.services.iter().map(Saved::of).collect(),
            images: backup.services.iter().any(|it| it.has_images),
            keys: backup.keys.is_some(),
            bytes: contents::bytes_of(backup.items().map(|(_, item)| item)),
        }
    }

    fn contents_text(&self) -> String {
        let names = |has_failed: bool| {
            let services = self.services.iter().filter(|it| it.failure.is_some() == has_failed);
            services.map(|it| it.service.clone()).collect::<Vec<_>>()
        };
        let mut parts = if self.whole_mesh {
            vec![counted(names(false).len(), "service")]
        } else {
            names(false)
        };
        parts.extend(self.images.then(|| "images".to_owned()));
        parts.extend(self.keys.then(|| "keys".to_owned()));
        let lacking = names(true);
        parts.extend((!lacking.is_empty()).then(|| format!("lacks {}", lacking.join(", "))));
        let old = self.services.iter().filter(|it| it.failure.is_none() && it.doubt.is_some());
        parts.extend(old.map(|it| format!("{} may be old", it.service)));
        parts.extend(self.doubt.as_ref().map(|_| "may lack services".to_owned()));
        parts.join(", ")
    }
}
