//! Keeps one volume, one folder or one stack from becoming two without a word.
//!
//! With Docker, projects share files through a volume with a fixed name, or through a folder. Here each service has its own
//! volumes, so a second project would get separate files. Stacks that share files must be one project, through `include`.
//!
//! A deployment that would make a second copy is refused. If that copy exists already, it gets a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use futures::stream::{self, StreamExt as _};
use hedgerow_compose::{Resolved, volume_of_path};
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::containers::Containers;
use hedgerow_core::service::spec::ServiceSpec;

use super::listing::{Checkout, Tree, shown};
use super::specs::volumes_of;
use super::{
    Error, Pasted, Result, Revision, Run, Session, Written, history, imports, left_behind,
};

/// How many services are asked for their revisions at the same time.
const SERVICES_AT_ONCE: usize = 8;
const GUIDE: &str = "docs/guides/sharing-a-volume.md";

/// What a service has that another one may have, too.
struct Stack {
    name: String,
    containers: Containers,
    /// The folder of its first file. Empty: unknown.
    folder: PathBuf,
    /// The name in Docker of each named volume that it mounts, by its key.
    docker_names: BTreeMap<String, String>,
    /// The mounted file or folder from which each other volume comes, as far as that is known.
    paths: BTreeMap<String, PathBuf>,
    /// The folder that has filled each of these volumes, if that is a single known one.
    checkouts: BTreeMap<String, Checkout>,
    first_file: Option<ComposeFile>,
    included: Vec<ComposeFile>,
}

struct ComposeFile {
    path: PathBuf,
    text: String,
}

/// The project that is being deployed.
struct Deployment {
    stack: Stack,
    /// The containers that its service has now. None: the service exists, but no board has named them.
    present: Option<Containers>,
    /// The volumes that it has had before its removal, if it may continue with them.
    resumable: BTreeSet<String>,
}

/// Something that two services would both have.
struct Duplicate {
    /// What is wrong, and the way out.
    text: String,
    /// False: it exists already, or it may be intended.
    is_refused: bool,
}

/// Compares a compose project with the other services.
///
/// # Errors
/// It would get a second copy of what another service has.
pub(super) async fn check(
    session: &Session,
    run: &Run,
    spec: &ServiceSpec,
    (written, resolved): (&Written, &Resolved),
    resumable: &BTreeSet<String>,
) -> Result<()> {
    let present = match session.find(&spec.name).await? {
        Some(view) => left_behind::deployed(session, view).await?.map(|it| it.containers),
        None => Some(Containers::default()),
    };
    let deployment = Deployment {
        stack: Stack::new(spec, written, Some(resolved)),
        present,
        resumable: resumable.clone(),
    };
    if !deployment.may_share() {
        return Ok(());
    }

    // With this variable, people run one file several times.
    let is_second_run = written.variables.contains_key("COMPOSE_PROJECT_NAME");
    for (view, revision) in others(session, &spec.name).await? {
        let Some(revision) = revision else {
            deployment.warn_of_unchecked(session, &view.instance);
            continue;
        };
        let other = Stack::of_revision(&revision);

        // The volumes of a duplicate stack would only repeat its message.
        let same_stack = deployment.same_stack(&other, &session.program);
        let mut duplicates = Vec::from_iter(same_stack.filter(|_| !is_second_run));
        if duplicates.is_empty() {
            duplicates.extend(deployment.same_volumes(&other));
            duplicates.extend(deployment.same_paths(&other));
        }

        // A renamed project has a check of its own.
        let may_refuse = duplicates.iter().any(|duplicate| duplicate.is_refused)
            && !left_behind::is_former(session, view, spec, run).await?;
        for Duplicate { text, is_refused } in duplicates {
            if is_refused && may_refuse {
                let message = format!("nothing was changed, because {text}");
                session.refuse(Error::refused("shared-volume", message))?;
            } else {
                session.warn(&text);
            }
        }
    }

    deployment.warn_of_empty_volumes(session, run, resolved);
    Ok(())
}

/// The other services, each with its present revision if a board has told it.
async fn others(session: &Session, name: &str) -> Result<Vec<(InstanceView, Option<Revision>)>> {
    let mut views = session.board.instances().await?;
    views.retain(|view| {
        let is_removed = view.service_state() == ServiceState::Removing;
        view.ordinal == 0 && view.instance != name && !view.is_everywhere() && !is_removed
    });

    let reads = Vec::from_iter(views.into_iter().map(|view| with_revision(session, view)));
    let all: Vec<_> = stream::iter(reads).buffered(SERVICES_AT_ONCE).collect().await;
    all.into_iter().collect()
}

async fn with_revision(
    session: &Session,
    view: InstanceView,
) -> Result<(InstanceView, Option<Revision>)> {
    let revision = history::read(session, &view.instance, false).await?.current().cloned();
    Ok((view, revision))
}

impl Deployment {
    /// Whether the other services must be asked. That is spared a service which only keeps what it has for itself.
    fn may_share(&self) -> bool {
        let Stack { containers, folder, paths, included, .. } = &self.stack;
        self.present.as_ref().is_some_and(|present| present.containers.is_empty())
            || volumes_of(containers).iter().any(|volume| self.is_new(volume))
            || self.stack.fixed_names().next().is_some()
            || paths.values().any(|path| !path.starts_with(folder))
            || !included.is_empty()
    }

    fn is_new(&self, volume: &str) -> bool {
        !self.resumable.contains(volume)
            && self.present.as_ref().is_some_and(|present| !volumes_of(present).contains(volume))
    }

    /// Finds out whether one of the two projects includes the other one.
    fn same_stack(&self, other: &Stack, program: &str) -> Option<Duplicate> {
        let (name, theirs) = (&self.stack.name, &other.name);
        let (part, text) = if other.includes(&self.stack) {
            let folder = other.folder.display();
            let text = format!(
                "the project {theirs} includes the file of {name}, so its containers would run twice, with separate data. \
                 Deploy {theirs} from its own folder, {folder}"
            );
            (&self.stack, text)
        } else if self.stack.includes(other) {
            let text = format!(
                "{name} includes the file of the service {theirs}, so its containers would run twice, with separate data. \
                 Save the data of {theirs} with `{program} export`, remove it, and import that data: see {GUIDE}"
            );
            (other, text)
        } else {
            return None;
        };

        let is_refused =
            self.present.as_ref().is_some_and(|present| !has_all(present, &part.containers));
        let text = format!("{text}. If you want both, set COMPOSE_PROJECT_NAME={name}");
        Some(Duplicate { text, is_refused })
    }

    fn same_volumes(&self, other: &Stack) -> Vec<Duplicate> {
        let (name, owner) = (&self.stack.name, &other.name);
        let mut found = Vec::new();
        for (key, volume) in &self.stack.docker_names {
            if other.docker_names.values().any(|theirs| theirs == volume) {
                let text = format!(
                    "the volume `{volume}` belongs to {owner}, and {name} cannot see its files. {}. For a separate \
                     volume, give `{key}` another `name`. If a removed {name} had its own, `run --resume` continues with that",
                    way_out(name, owner)
                );
                found.push(Duplicate { text, is_refused: self.is_new(key) });
            }
        }
        found
    }

    fn same_paths(&self, other: &Stack) -> Vec<Duplicate> {
        let Stack { name, folder, paths, containers, .. } = &self.stack;
        let owner = &other.name;
        let mut found = Vec::new();
        for (volume, path) in paths {
            let Some((their_volume, their_path)) = other.overlap_with(path) else { continue };
            let they_write = other.containers.can_write(&their_volume);
            if !they_write && !containers.can_write(volume) {
                continue;
            }

            // CI may clone each project to the same place, and a project may lie in a folder that another one mounts.
            let is_meant = path.starts_with(&their_path)
                && *folder != other.folder
                && !folder.starts_with(&their_path)
                && !other.is_from_elsewhere(&their_volume, &their_path);
            let text = format!(
                "{owner} has its own copy of {}, so {name} and {owner} do not see each other's changes there. {}. If both \
                 only read them, add `:ro` in both files. For separate files, mount another folder. If a removed {name} had \
                 its own copy, `run --resume` continues with that",
                shown(&their_path),
                way_out(name, owner)
            );
            let is_refused = they_write && is_meant && self.is_new(volume);
            found.push(Duplicate { text, is_refused });
        }
        found
    }

    fn warn_of_unchecked(&self, session: &Session, other: &str) {
        for (_, volume) in self.stack.fixed_names().filter(|(key, _)| self.is_new(key)) {
            session.warn(&format!(
                "no board has told the volumes of {other}. If it has the volume `{volume}`, {} gets a separate one",
                self.stack.name
            ));
        }
    }

    /// Docker never creates an external volume, so its user expects files there.
    fn warn_of_empty_volumes(&self, session: &Session, run: &Run, resolved: &Resolved) {
        let is_imported =
            |key: &str| run.imports.iter().any(|import| import.split('=').next() == Some(key));
        let is_new_project = self.present.as_ref().is_some_and(|it| it.containers.is_empty());
        for (key, name) in self.stack.docker_names.iter().filter(|(key, _)| self.is_new(key)) {
            // A new project gets a question or a warning about the data that Docker has.
            let may_adopt = is_new_project
                && imports::docker::is_wanted(run)
                && imports::docker::data_of(name).is_some();
            if !may_adopt && resolved.external_volumes.contains(key) && !is_imported(key) {
                session.warn(&format!("the external volume `{key}` begins empty"));
            }
        }
    }
}

impl Stack {
    /// `resolved` is None for a service without compose files.
    fn new(spec: &ServiceSpec, written: &Written, resolved: Option<&Resolved>) -> Self {
        let (name, containers) = (spec.name.to_string(), spec.containers().unwrap_or_default());
        let mounted = volumes_of(&containers);
        let mut docker_names = match resolved {
            Some(resolved) => resolved.docker_names.clone(),
            None => mounted.iter().map(|key| (key.clone(), format!("{name}_{key}"))).collect(),
        };
        docker_names.retain(|key, _| mounted.contains(key));

        let mut paths = written.import_paths();
        paths.extend(written.missing.clone());
        paths.retain(|volume, _| mounted.contains(volume));

        let mut included = Vec::from_iter(
            written.texts().map(|(path, text)| ComposeFile { path, text: text.to_owned() }),
        );
        let first_file = (!included.is_empty()).then(|| included.remove(0));
        included.retain(|file| resolved.is_some_and(|all| all.included.contains(&file.path)));

        let checkouts = written.listings.iter().filter_map(|(volume, listing)| {
            let checkout = listing.checkout.clone().filter(|it| *it != Checkout::SEVERAL)?;
            Some((volume.clone(), checkout))
        });
        let checkouts = checkouts.collect();

        let folder = written.computer.folder.clone().unwrap_or_default();
        Self { name, containers, folder, docker_names, paths, checkouts, first_file, included }
    }

    /// A revision has the files of its project, so this also works for one that an earlier release has stored.
    fn of_revision(revision: &Revision) -> Self {
        let resolved = Pasted::resolve(revision);
        Self::new(&revision.spec, &revision.written, resolved.as_ref())
    }

    /// The volumes whose names in Docker do not come from the name of the project.
    fn fixed_names(&self) -> impl Iterator<Item = (&String, &String)> {
        self.docker_names.iter().filter(|(key, name)| **name != format!("{}_{key}", self.name))
    }

    fn includes(&self, other: &Self) -> bool {
        let Some(theirs) = &other.first_file else { return false };
        self.included.iter().any(|file| file.is_same_as(theirs))
            && has_all(&self.containers, &other.containers)
    }

    /// Whether a volume has come from another folder than the one at `path` here. Two computers may each have a `/srv/data`.
    fn is_from_elsewhere(&self, volume: &str, path: &Path) -> bool {
        let here = Tree::open(path).map(|tree| Checkout::of(&tree));
        self.checkouts.get(volume).is_some_and(|theirs| Some(theirs) != here.as_ref())
    }

    /// A volume that comes from `path`, from a folder above it or from a part of it, and where it comes from.
    fn overlap_with(&self, path: &Path) -> Option<(String, PathBuf)> {
        let overlaps = |own: &PathBuf| path.starts_with(own) || own.starts_with(path);
        if let Some((volume, own)) = self.paths.iter().find(|(_, own)| overlaps(own)) {
            return Some((volume.clone(), own.clone()));
        }

        // A folder that did not exist has no import, but its volume is named after it.
        let inside = path.ancestors().take_while(|above| *above != self.folder);
        let mut inside =
            inside.filter(|above| self.folder.is_absolute() && above.starts_with(&self.folder));
        inside.find_map(|above| {
            let volume = volume_of_path(&self.folder, above);
            let is_other =
                self.docker_names.contains_key(&volume) || self.paths.contains_key(&volume);
            (self.containers.can_write(&volume) && !is_other).then(|| (volume, above.to_owned()))
        })
    }
}

impl ComposeFile {
    /// Also true for this file in another clone.
    fn is_same_as(&self, other: &Self) -> bool {
        let [end, other_end] = [self, other].map(|file| file.path.iter().rev().take(2));
        self.path == other.path || self.text == other.text && end.eq(other_end)
    }
}

/// Whether `all` has a container for each name in `part`.
fn has_all(all: &Containers, part: &Containers) -> bool {
    part.containers.iter().all(|wanted| all.containers.iter().any(|it| it.name == wanted.name))
}

fn way_out(name: &str, owner: &str) -> String {
    format!(
        "To share the files, add the compose file of {name} to `include` in that of {owner}, and deploy {owner}: see {GUIDE}"
    )
}
