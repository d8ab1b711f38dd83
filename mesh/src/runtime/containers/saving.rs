//! Tells which containers have data that reaches their files only when they stop.

#![warn(clippy::disallowed_methods)]

use std::io::{self, ErrorKind};
use std::path::Path;

use hedgerow_containers::plan::Planned;
use hedgerow_copies::worker::preserve::OpenState;
use hedgerow_core::service::containers::{Source, VOLUMES};
use hedgerow_sys::beneath::{Folder, Refused};

/// The label by which a file says whether a container has data in its memory that it writes only when it stops.
pub(super) const SAVES_ON_STOP: &str = "hedgerow.saves_on_stop";
/// The images and programs of databases that write each commit to their files before they confirm it.
const DURABLE_DATABASES: [&str; 6] = ["mariadb", "mariadbd", "mongo", "mongod", "mysql", "mysqld"];
/// The same for PostgreSQL, which does so unless a table is `UNLOGGED`.
const POSTGRESQL: [&str; 5] = ["pgvector", "postgis", "postgres", "postgresql", "timescaledb"];
/// The files of tables are at most so many folders below the top of a volume, as in `18/docker/base/5`.
const DEPTH_MAX: u32 = 6;
/// A volume with more names counts as one that has an unlogged table.
const NAMES_MAX: u32 = 1_000_000;

/// Whether a container of the service in the folder `service` must stop before the snapshot, although it has not changed. Blocks.
///
/// A failed trial returns to that snapshot without asking, and what a frozen process had only in its memory would be lost. So
/// a trial keeps only the containers that are known to have nothing to save.
pub(super) fn must_save(planned: &Planned, service: &Path, is_tried: bool) -> bool {
    match planned.container.options().labels.get(SAVES_ON_STOP) {
        Some(value) => value != "false",
        None => is_tried && planned.can_write_files() && !is_durable_database(planned, service),
    }
}

fn is_durable_database(planned: &Planned, service: &Path) -> bool {
    let Planned { container, image, .. } = planned;
    // A command that begins with a flag has only arguments for the program of the image.
    let own = container.command.iter().flatten().next().filter(|it| !it.starts_with('-'));
    let program = own.or(image.command.first());
    let names = program.into_iter().chain([&container.image.name]);
    let names =
        Vec::from_iter(names.filter_map(|it| it.rsplit('/').next()?.split([':', '@']).next()));

    if names.iter().any(|it| POSTGRESQL.contains(it)) {
        return !has_unlogged_tables(planned, service);
    }
    names.iter().any(|it| DURABLE_DATABASES.contains(it))
}

/// PostgreSQL empties such tables when it starts from the files of a running server. True also if the files cannot be read.
fn has_unlogged_tables(planned: &Planned, service: &Path) -> bool {
    let volumes = planned.volumes().into_iter().map(|name| {
        OpenState::open(service, VOLUMES).map_err(io::Error::other)?.folder.folder(name)
    });
    let writable = planned.container.mounts.iter().filter(|it| !it.read_only);
    let local_paths = writable.filter_map(|it| match &it.source {
        Source::Board(path) => Some(Folder::open(path)),
        _ => None,
    });

    let mut names_left = NAMES_MAX;
    let mut folders = volumes.chain(local_paths);
    folders.any(|it| has_init_fork(it, DEPTH_MAX, &mut names_left).unwrap_or(true))
}

/// Only an unlogged table has an init fork: a file such as `16384_init`.
fn has_init_fork(opened: io::Result<Folder>, depth: u32, names_left: &mut u32) -> io::Result<bool> {
    let is_no_folder = |error: &io::Error| {
        matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
            || Refused::of(error).is_some()
    };
    let folder = match opened {
        Err(error) if is_no_folder(&error) => return Ok(false),
        opened => opened?,
    };

    // The folder of a database has thousands of files, and no folders.
    let descends = depth > 0 && !folder.has("pg_filenode.map");
    for name in folder.list()? {
        let name = name?;
        *names_left = names_left.checked_sub(1).ok_or(ErrorKind::QuotaExceeded)?;
        let number = name.to_str().and_then(|it| it.strip_suffix("_init"));
        let is_fork = number.is_some_and(|it| it.parse::<u32>().is_ok());
        if is_fork || descends && has_init_fork(folder.folder(&name), depth - 1, names_left)? {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use hedgerow_containers::plan::Defaults;
    use hedgerow_core::service::containers::{Container, Mount};
    use hedgerow_testkit::TempDir;

    use super::*;

    /// The folder of a service whose volumes have these empty files.
    fn service_with(files: &[&str]) -> TempDir {
        let service = hedgerow_testkit::temp_dir();
        let volumes = Folder::open(service.path()).unwrap().make_folders(VOLUMES, 0o700).unwrap();
        for file in files.iter().map(Path::new) {
            volumes.make_folders(file.parent().unwrap(), 0o700).unwrap();
            volumes.create(file, 0o600).unwrap();
        }
        volumes.symlink("/", "link").unwrap();
        service
    }

    /// A container whose image has a `VOLUME` and this `CMD`.
    fn planned(image: &str, program: &str, command: Option<&str>) -> Planned {
        let mut container = Container::default();
        container.image.name = image.to_owned();
        container.command = command.map(|it| vec![it.to_owned()]);
        let (command, volumes) = (vec![program.to_owned()], vec!["/data".to_owned()]);
        let image = Defaults { command, volumes, ..Defaults::default() };
        Planned { container, root: "/".into(), image }
    }

    #[test]
    fn a_trial_keeps_only_those_writers_that_are_known_to_be_durable() {
        let service = service_with(&[]);
        let durable = [
            planned("docker.io/library/postgres:17", "start", None),
            planned("registry:5000/db", "/usr/sbin/mariadbd", Some("--skip-name-resolve")),
            planned("db", "sh", Some("mongod")),
        ];
        let others = [
            planned("redis:8", "redis-server", None),
            planned("mysql/queue", "serve", None),
            planned("postgres-cache:1", "serve", None),
            planned("db", "postgres", Some("serve")),
        ];

        assert!(!durable.iter().any(|it| must_save(it, service.path(), true)));
        assert!(
            others
                .iter()
                .all(|it| must_save(it, service.path(), true)
                    && !must_save(it, service.path(), false))
        );
    }

    #[test]
    fn postgresql_with_an_unlogged_table_must_save() {
        let in_volume = planned("postgres:18", "postgres", None);
        let must_save_with = |file| must_save(&in_volume, service_with(&[file]).path(), true);
        assert!(must_save_with("_data/18/docker/base/5/16384_init"));
        assert!(!must_save_with("_data/18/docker/base/5/16384_fsm"));
        assert!(!must_save_with("other/base/5/16384_init"));
        assert!(must_save(&in_volume, Path::new("/nonexistent"), true), "it cannot be read");

        let must_save_with = |file| {
            let (mut on_board, local) = (in_volume.clone(), service_with(&[file]));
            let source = Source::Board(local.path().to_str().unwrap().to_owned());
            on_board.container.mounts =
                vec![Mount { target: "/data".into(), source, read_only: false }];
            must_save(&on_board, service_with(&[]).path(), true)
        };
        assert!(must_save_with("base/5/16384_init") && !must_save_with("base/5/16384"));
    }

    #[test]
    fn the_label_decides_for_every_deploy() {
        let service = service_with(&[]);
        for (image, value, expected) in [("postgres", "true", true), ("redis", "false", false)] {
            let mut it = planned(image, image, None);
            let label = (SAVES_ON_STOP.to_owned(), value.to_owned());
            it.container.change_options(|options| options.labels.extend([label]));
            assert_eq!(
                [must_save(&it, service.path(), true), must_save(&it, service.path(), false)],
                [expected; 2]
            );
        }
    }
}
