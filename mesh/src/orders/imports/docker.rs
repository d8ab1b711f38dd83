//! Warns a user who moves a project from Docker, and would leave the data of its named volumes behind.

use std::fs;
use std::path::{Path, PathBuf};

use hedgerow_core::service::containers::Containers;

use crate::orders::specs::volumes_of;
use crate::orders::{Result, Session};

/// Where Docker keeps its named volumes by default.
const VOLUMES: &str = "/var/lib/docker/volumes";

/// Names each volume of a new service that would begin empty, although Docker has data for it on this computer.
///
/// # Errors
/// The board does not answer.
pub(in crate::orders) async fn warn(
    session: &Session,
    name: &str,
    containers: &Containers,
) -> Result<()> {
    let mut empty = volumes_of(containers);
    empty.retain(|volume| !containers.seeds.contains_key(volume));
    let data = |volume: String| data_of(Path::new(VOLUMES), name, &volume).map(|it| (volume, it));
    let left: Vec<_> = empty.into_iter().filter_map(data).collect();
    if left.is_empty() || session.find(name).await?.is_some() {
        return Ok(());
    }
    let when = match session.is_preview() {
        true => "add".to_owned(),
        false => format!("run `hedgerow rm {name}`, and repeat this command with"),
    };
    for (volume, path) in left {
        session.warn(&format!(
            "the volume {volume} begins without the data that Docker has for it. To keep that data, {when} `--import {volume}={}`",
            path.display()
        ));
    }
    Ok(())
}

/// Docker's folder for the volume of a project, if that folder has files.
fn data_of(volumes: &Path, service: &str, volume: &str) -> Option<PathBuf> {
    // The name of a service has a hyphen where the name of a project may have an underscore.
    let projects = [service.to_owned(), service.replace('-', "_")];
    let folders = projects.map(|project| volumes.join(format!("{project}_{volume}/_data")));
    folders.into_iter().find(|it| fs::read_dir(it).is_ok_and(|mut files| files.next().is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_volume_of_this_project_with_files_counts() {
        let docker = hedgerow_testkit::temp_dir();
        for folder in ["my_shop_db/_data/base", "my_shop_cache/_data", "blog_log/_data/old"] {
            fs::create_dir_all(docker.path().join(folder)).unwrap();
        }
        let found = ["db", "cache", "log"].map(|it| data_of(docker.path(), "my-shop", it));
        assert_eq!(found, [Some(docker.path().join("my_shop_db/_data")), None, None]);
    }
}
