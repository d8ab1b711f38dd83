//! `federation keep`: the clusters whose backups this gateway keeps.

use std::fs;
use std::path::{Path, PathBuf};

use hedgerow::federation::backups::{Kept, kept, set_kept};
use hedgerow::federation::full_id;
use hedgerow::orders::Bytes;
use hedgerow_backup::Repository;
use indicatif::HumanBytes;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome, fault};
use crate::base::text::Table;
use crate::operations::clusters::{self, required};

/// The arguments of `federation keep`.
#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("what").args(["dir", "stop"]).requires("cluster"))]
pub(crate) struct KeepArgs {
    /// The name or the id of the cluster.
    #[arg(requires = "what")]
    cluster: Option<String>,
    /// The folder for its backups, on this board. The folder above it must exist.
    #[arg(requires = "limit")]
    dir: Option<PathBuf>,
    /// The size limit of this folder, such as "50 GiB". Needed with DIR.
    #[arg(long, value_name = "SIZE", requires = "dir")]
    limit: Option<Bytes>,
    /// Give it a folder that has backups already, as for a cluster that replaces a lost one. It can then delete them.
    #[arg(long, requires = "dir")]
    take_over: bool,
    /// Take no further backups of that cluster. The files stay.
    #[arg(long)]
    stop: bool,
}

pub(super) async fn keep(context: &Context, args: KeepArgs) -> Outcome {
    let federation = required(context)?;
    if federation.is_client() {
        let message = "only a gateway keeps backups: run this on the board that has the disk";
        return Err(Failure::new(Exit::Usage, "not-for-clients", message));
    }
    let folder = &federation.home;
    let mut all = kept(folder).map_err(|error| fault("read the list in", folder, &error))?;
    if let Some(name) = &args.cluster {
        match args.dir.zip(args.limit) {
            Some((dir, limit)) => {
                let known = clusters::all(context).await?;
                let new = Kept::new(clusters::named(&known, name)?, make(&dir)?, limit.0);
                let is_own = all.iter().any(|it| it.mesh == new.mesh && it.folder == new.folder);
                let is_used =
                    Repository::exists(&new.folder) || all.iter().any(|it| it.folder == new.folder);
                if is_used && !is_own && !args.take_over {
                    let message = format!(
                        "{} has other backups, or belongs to another cluster: choose a new folder, or add --take-over",
                        dir.display()
                    );
                    return Err(Failure::new(Exit::Usage, "not-forced", message));
                }
                all.retain(|it| it.mesh != new.mesh && it.folder != new.folder);
                all.push(new);
            }
            None => remove(&mut all, name)?,
        }
        set_kept(folder, &all).map_err(|error| fault("write into", folder, &error))?;
    }
    context.show(&all, |all| {
        if all.is_empty() {
            return "This gateway keeps no backups of other clusters.".to_owned();
        }
        let mut table = Table::new(&["CLUSTER", "ID", "LIMIT", "FOLDER"]);
        for it in all {
            let limit = HumanBytes(it.bytes_max).to_string();
            table.row(vec![
                it.name.clone(),
                it.mesh.to_string(),
                limit,
                it.folder.display().to_string(),
            ]);
        }
        table.render()
    })
}

/// The other cluster can read and remove the files there, so the folder must hold nothing but backups.
fn make(dir: &Path) -> Outcome<PathBuf> {
    Repository::check_new(dir)?;
    let made = fs::create_dir_all(dir).and_then(|()| dir.canonicalize());
    made.map_err(|error| fault("make", dir, &error))
}

/// The cluster may have left the federation, so the name is looked up only in `all`.
fn remove(all: &mut Vec<Kept>, name: &str) -> Outcome {
    let before = all.len();
    all.retain(|it| {
        ![&it.name, &it.mesh.to_string(), &full_id(it.mesh)].iter().any(|it| *it == name)
    });
    (all.len() < before).then_some(()).ok_or_else(|| {
        let message = format!("this gateway keeps no backups of `{name}`");
        Failure::new(Exit::NotFound, "no-such-cluster", message)
    })
}
