//! `backup --copy-to` and `backup fetch`: the copy of a folder of backups in another cluster.

use std::path::Path;

use hedgerow::federation::backups::{fetch as download, push};
use hedgerow::federation::{Cluster, full_id};
use hedgerow::net::remote::Stream;
use hedgerow_backup::Repository;
use indicatif::HumanBytes;

use crate::base::client::Client;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome, fault};
use crate::base::text;
use crate::operations::backup::counted;
use crate::operations::clusters;

/// Updates the copy in `cluster`. The requests go through `board` to a gateway of the local cluster.
pub(super) async fn send(
    context: &Context,
    board: &Client,
    (dir, cluster): (&Path, &str),
    prunes: bool,
) -> Outcome {
    let sent = async {
        let (stream, name) = open(board, cluster).await?;
        let failed = |error| Failure::failed(format!("{name}: {error}"));
        Outcome::Ok((push(stream, dir, prunes).await.map_err(failed)?, name))
    };
    let (copied, name) = sent.await.map_err(|why| {
        let why = why.message;
        let message =
            format!("the backup is in {}, but its copy is incomplete: {why}", dir.display());
        Failure::new(Exit::Incomplete, "not-copied", message)
    })?;
    context
        .note(&format!("The copy in {name} is up to date. It got {}.", HumanBytes(copied.bytes)));
    Ok(())
}

pub(super) async fn fetch(context: &Context, cluster: &str, dir: &Path) -> Outcome {
    Repository::check_new(dir)?;
    let (stream, name) = open(&context.client(), cluster).await?;
    std::fs::create_dir_all(dir).map_err(|error| fault("make", dir, &error))?;
    let copied = download(stream, dir).await;
    let copied = copied.map_err(|error| Failure::failed(format!("{name}: {error}")))?;
    context.show(&copied, |it| {
        let (files, bytes) = (counted(it.files as usize, "file"), HumanBytes(it.bytes));
        let restore = context.command(&format!("restore --from {}", dir.display()));
        format!(
            "{}\n  {restore}",
            text::wrap(&format!("Fetched {files}, {bytes}, from {name}. Next:"), 2)
        )
    })
}

/// Opens a stream to the backup store of `cluster`. Also returns the name of the cluster.
async fn open(board: &Client, cluster: &str) -> Outcome<(Box<dyn Stream>, String)> {
    let all: Vec<Cluster> = board.get("/v1/clusters").await?;
    let Cluster { mesh, name, .. } = clusters::named(&all, cluster)?;
    let mesh = full_id(*mesh);
    Ok((Box::new(board.upgrade(&format!("/v1/clusters/{mesh}/backups")).await?), name.clone()))
}
