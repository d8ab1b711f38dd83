//! The output of a service on this board.

use std::io;
use std::path::{Path, PathBuf};

use hedgerow_shim::instance::Files;

use super::session::Failure;
use super::tasks::{failed, send_all};
use super::{Channel, Frame};
use crate::board::home::further_instance;
use crate::runtime::everywhere::Ordinal;

/// A shim keeps three older files.
const OLDER_LOGS_MAX: u32 = 9;

/// The files in a data folder that may hold output of a service or of an instance such as `web.2`, oldest first.
pub fn log_files(home: &Path, service: &str) -> Vec<PathBuf> {
    let folder = |ordinal: u16| home.join("run").join(format!("{service}.{ordinal}"));
    // A service that runs everywhere has two instances, which take turns.
    let written = |it: &PathBuf| it.join(Files::LOG).metadata().and_then(|it| it.modified()).ok();
    let ordinals = Ordinal::ALL.map(Ordinal::number).into_iter().chain([0]);
    let further = further_instance(service).map(|_| home.join("run").join(service));
    let folder =
        further.into_iter().chain(ordinals.map(folder)).max_by_key(written).unwrap_or_default();
    let older = (1..=OLDER_LOGS_MAX).rev().map(|number| format!("{}.{number}", Files::LOG));
    older.chain([Files::LOG.to_owned()]).map(|name| folder.join(name)).collect()
}

pub(super) async fn send(home: &Path, service: &str, channel: &Channel) -> Result<(), Failure> {
    // All files are opened first, because the shim may rename them while a slow link carries the first one.
    let mut files = Vec::new();
    for path in log_files(home, service) {
        match tokio::fs::File::open(&path).await {
            Ok(file) => files.push(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(format!("cannot read {}: {error}", path.display()))),
        }
    }
    for file in files {
        send_all(file, Frame::Output, channel).await?;
    }
    Ok(())
}
