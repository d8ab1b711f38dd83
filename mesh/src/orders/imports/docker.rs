//! Finds the named volumes that Docker has for a new project on this computer, so that their data is not left behind.

use std::fs;
use std::path::{Path, PathBuf};

use hedgerow_compose::Files;
use hedgerow_core::service::containers::Containers;
use hedgerow_core::words::shell::quote;

use crate::orders::specs::volumes_of;
use crate::orders::{Error, Result, Resume, Run, Session};

/// Where Docker keeps its named volumes by default.
const VOLUMES: &str = "/var/lib/docker/volumes";
/// The folder of a volume with its files.
const DATA: &str = "_data";
/// A container that is only stopped may start again with the next boot, beside the copy.
const STOP_FIRST: &str = "remove the containers with `docker compose down` (without -v)";

/// A volume of the project for which Docker has files.
struct Found {
    volume: String,
    path: PathBuf,
}

/// Asks whether the volumes of a new project begin with the data of Docker. Returns them as `VOLUME=PATH`.
///
/// # Errors
/// The user gives no answer, or wants a volume that is in use.
pub(in crate::orders) fn choose(
    session: &Session,
    run: &Run,
    files: &Files,
    containers: &Containers,
) -> Result<Vec<String>> {
    if !is_wanted(run) || !Path::new(VOLUMES).exists() {
        return Ok(Vec::new());
    }
    let project = files.resolve(&|name| run.variable(name))?;
    let mut empty = volumes_of(containers);
    empty.retain(|it| !containers.seeds.contains_key(it));
    let find = |volume: String| {
        let path = data_of(project.docker_names.get(&volume)?)?;
        Some(Found { volume, path })
    };
    let found: Vec<Found> = empty.into_iter().filter_map(find).collect();
    if found.is_empty() {
        return Ok(Vec::new());
    }

    let Some(ask) = run.adopts.filter(|_| !session.is_preview()) else {
        session.warn(&advice(session, run, &project.name, &found));
        return Ok(Vec::new());
    };
    let unanswered = || Error::Usage("the question has no answer, so nothing was changed".into());
    if !ask(&describe(&project.name, &found)).ok_or_else(unanswered)? {
        return Ok(Vec::new());
    }

    // The user may have stopped the containers while the question was open.
    if let Some(Found { path, .. }) = found.iter().find(|it| is_used(&it.path)) {
        return Err(Error::Conflict(format!(
            "a container still uses {}, so a copy could be damaged, and would lack later writes. Nothing was changed: \
             {STOP_FIRST}, and repeat this command",
            path.display()
        )));
    }
    for Found { volume, path } in &found {
        session.note(&format!("The volume {volume} begins with a copy of {}.", path.display()));
    }
    Ok(found.iter().map(Found::import).collect())
}

/// Docker keeps its originals, so a user who asks for empty volumes must not get the data of long ago.
pub(in crate::orders) fn is_wanted(run: &Run) -> bool {
    !run.is_emptied && !matches!(run.resume, Resume::Fresh)
}

/// Warns if `--import` names a volume of Docker that is in use.
pub(super) fn warn_if_used(session: &Session, path: &Path) {
    if fs::canonicalize(path).is_ok_and(|it| it.ends_with(DATA) && is_used(&it)) {
        session.warn(&format!(
            "a container still uses {}, so the copy may be damaged, and lacks later writes. Before an import, {STOP_FIRST}",
            path.display()
        ));
    }
}

impl Found {
    fn import(&self) -> String {
        format!("{}={}", self.volume, self.path.display())
    }
}

fn describe(service: &str, found: &[Found]) -> String {
    let mut lines = vec![format!("Docker has data for these volumes of {service}:")];
    lines.extend(found.iter().map(|it| format!("  {}: {}", it.volume, it.path.display())));
    if found.iter().any(|it| is_used(&it.path)) {
        lines.push(format!("A container still uses it. Before you agree, {STOP_FIRST}."));
    }
    lines.join("\n")
}

fn advice(session: &Session, run: &Run, service: &str, found: &[Found]) -> String {
    let volumes = Vec::from_iter(found.iter().map(|it| &*it.volume)).join(", ");
    let imports = found.iter().map(|it| format!("--import {}", quote(&it.import())));
    let (imports, program) = (Vec::from_iter(imports).join(" "), &session.program);

    // Without `--fresh`, the service would continue with the empty volumes.
    let steps = if session.is_preview() {
        format!("add `{imports}`")
    } else if run.one_off.is_some() {
        format!("run `{program} rm {service}`, and `{program} compose create --fresh {imports}`")
    } else {
        format!("run `{program} rm {service}`, and repeat this command with `--fresh {imports}`")
    };
    format!(
        "{service} begins without the data that Docker has for {volumes}. To keep that data, {STOP_FIRST}, {steps}"
    )
}

/// The folder of the volume with this name in Docker, if it has files.
pub(in crate::orders) fn data_of(name: &str) -> Option<PathBuf> {
    let is_plain = !name.contains('/') && !name.starts_with('.');
    let folder = Path::new(VOLUMES).join(name).join(DATA);
    let has_files = is_plain && fs::read_dir(&folder).is_ok_and(|mut files| files.next().is_some());
    has_files.then_some(folder)
}

/// Whether a process has mounted this folder of a volume, or a part of it. This needs no answer from Docker.
fn is_used(data: &Path) -> bool {
    let Some(volume) = data.parent().and_then(Path::file_name) else { return false };
    let wanted = format!("/{}/{DATA}/", volume.display());
    // The fourth field is the mounted folder, from the root of its file system.
    let is_wanted =
        |line: &str| line.split(' ').nth(3).is_some_and(|it| format!("{it}/").contains(&wanted));
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut tables = processes.filter_map(|it| fs::read(it.path().join("mountinfo")).ok());
    tables.any(|table| String::from_utf8_lossy(&table).lines().any(is_wanted))
}
