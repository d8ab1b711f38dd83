//! Single files of a backup or of an older state: `backup ls DIR SERVICE` and `restore --path`.

mod paths;

use std::io::{self, BufWriter, PipeWriter};
use std::path::Path;

use hedgerow::orders::{Board as _, Error, StateReader};
use hedgerow_backup::{Item, Repository};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_replication::manifest::{Entry, Kind};
use hedgerow_volume::parts::Source;
use indicatif::HumanBytes;
use serde::Serialize;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::text::{self, Table};
use crate::commands::cp;
use crate::operations::backup::contents::{self, Description, SavedState};
use crate::operations::backup::counted;
use crate::operations::backup::plan::{Chosen, Plan};
use crate::operations::states::selection::{Selection, parts_up_to, path_of};
use crate::operations::states::{At, export, local};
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

#[derive(Serialize)]
struct File {
    path: String,
    /// `file`, `folder` or `link`.
    kind: &'static str,
    bytes: Option<u64>,
    /// When it was last changed, unix seconds.
    at: u64,
}

/// `hedgerow restore --path`.
#[derive(Serialize)]
struct Done {
    /// `restored`.
    done: &'static str,
    files: u64,
    bytes: u64,
}

/// The state of one instance in a backup.
struct Saved {
    repository: Repository,
    chosen: Chosen,
    item: Item,
    spec: ServiceSpec,
}

enum Opened {
    Backup(SavedState),
    Mesh(StateReader),
}

pub(super) async fn list(
    context: &Context,
    repository: &Repository,
    name: &ShortName,
    args: &ListArgs,
) -> Outcome {
    let saved = Saved::find(context, repository.clone(), name, args.at.as_deref()).await?;
    let path = paths::in_state(&saved.spec, args.path.as_deref().unwrap_or_default())?;
    let (mut files, mut is_found) = (Vec::new(), path.as_os_str().is_empty());
    let listed = parts_up_to(&mut saved.open()?, &path, |part, _| {
        for entry in part.pieces().filter(|it| it.begins).map(|it| it.entry) {
            let Ok(below) = path_of(&entry.path).strip_prefix(&path) else { continue };
            is_found = true;
            let is_shown = match below.iter().count() {
                _ if entry.path.as_bytes().starts_with(b".hedgerow") => false,
                0 => entry.kind != Kind::Folder,
                depth => depth == 1 || args.recursive,
            };
            let first =
                if let Kind::HardLink(it) = &entry.kind { part.manifest.entry(it) } else { None };
            files.extend(is_shown.then(|| File::of(path_of(&entry.path), first.unwrap_or(entry))));
        }
        Ok(())
    });
    listed.map_err(failed)?;
    if !is_found {
        return Err(not_found(&saved.name(), &path));
    }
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
    let (saved, state) = match repository {
        Some(repository) => (Some(Saved::find(context, repository, name, at).await?), None),
        None => (None, at.map(str::parse::<At>).transpose().map_err(usage)?),
    };
    let mut target = Target { instance: name.to_string(), container: None };
    let spec = match saved.as_ref().filter(|_| to.is_some()) {
        Some(saved) => saved.spec.clone(),
        None => {
            let known = target.known(context).await?;
            context.orders().present_revision(known.instances[0].service()).await?.spec
        }
    };
    let path = paths::in_state(&spec, typed)?;
    let place =
        to.map_or_else(|| paths::in_service(&spec, &path), |to| paths::in_folder(to, &path))?;
    target.container = place.container;
    let (mut selection, mut origin) = (Selection::new(path.clone(), place.base), None);
    while selection.needs_pass() {
        let (opened, found) = match &saved {
            Some(saved) => (Opened::Backup(saved.open()?), saved.name()),
            None => {
                let reader = export::from_mesh(context, name, state).await?;
                let found = format!("the state {}", reader.manifest().ckpt);
                (Opened::Mesh(reader), found)
            }
        };
        if *origin.get_or_insert(found.clone()) != found {
            return Err(Failure::failed("the states have changed meanwhile: repeat the command"));
        }
        let (archive, input) = io::pipe().map_err(failed)?;
        let unpack = async {
            match to {
                Some(_) => cp::unpack_archive(&place.folder, archive).await,
                None => cp::put_archive(context, (&target, &place.folder), archive).await,
            }
        };
        // If both fail, an error of the source is the cause.
        let (written, unpacked) = tokio::join!(opened.write(selection, input), unpack);
        selection = written?;
        unpacked?;
    }
    let origin = origin.unwrap_or_default();
    if !selection.is_found {
        return Err(not_found(&origin, &path));
    }
    let into = to.map_or_else(|| name.to_string(), |to| to.display().to_string());
    context.show(&Done { done: "restored", files: selection.files, bytes: selection.bytes }, |it| {
        let (files, bytes) = (counted(it.files as usize, "file"), HumanBytes(it.bytes));
        text::wrap(&format!("Restored {files}, {bytes}, from {origin} into {into}."), 2)
    })
}

impl Saved {
    async fn find(
        context: &Context,
        repository: Repository,
        name: &ShortName,
        at: Option<&str>,
    ) -> Outcome<Self> {
        let (name, mesh) =
            (name.to_string(), context.client().status().await.map(|it| it.mesh.to_string()));
        let plan =
            |name: &str| Plan::new(&repository, mesh.as_deref().ok(), &[name.to_owned()], at);
        let shard =
            name.rsplit_once('.').and_then(|(service, it)| Some((service, it.parse().ok()?)));
        let (mut plan, ordinal) = match (plan(&name), shard) {
            (Err(_), Some((service, ordinal))) => (plan(service)?, ordinal),
            (found, _) => (found?, 0),
        };
        plan.warnings.iter().for_each(|it| context.note(&format!("warning: {it}")));
        let none = || {
            Failure::new(Exit::NotFound, "not-found", format!("the backup has no data of {name}"))
        };
        let chosen = plan.services.pop().ok_or_else(none)?;
        let item =
            contents::states(&chosen.copy).find(|it| it.0 == ordinal).ok_or_else(none)?.1.clone();
        let spec = Description::read(&repository, &chosen.copy)?.present.spec;
        Ok(Self { repository, chosen, item, spec })
    }

    fn open(&self) -> Outcome<SavedState> {
        SavedState::open(&self.repository, &self.chosen.copy, &self.item)
    }

    fn name(&self) -> String {
        format!("the backup {} of {}", self.chosen.backup, local(self.chosen.at))
    }
}

impl Opened {
    async fn write(self, mut selection: Selection, to: PipeWriter) -> Outcome<Selection> {
        let write = move |state: &mut dyn Source| match selection
            .write(state, BufWriter::with_capacity(64 << 10, to))
        {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(failed(error)),
            // The reader of the pipe reports why it has ended.
            _ => Ok(selection),
        };
        match self {
            Self::Backup(mut state) => {
                tokio::task::spawn_blocking(move || write(&mut state)).await.map_err(failed)?
            }
            Self::Mesh(reader) => reader.read_parts(write).await.map_err(Error::Refused)?,
        }
    }
}

impl File {
    fn of(path: &Path, entry: &Entry) -> Self {
        let (kind, bytes) = match &entry.kind {
            Kind::File(body) => ("file", Some(body.size)),
            Kind::Folder => ("folder", None),
            _ => ("link", None),
        };
        let at = u64::try_from(entry.meta.mtime_ns / 1_000_000_000).unwrap_or(0);
        Self { path: path.display().to_string(), kind, bytes, at }
    }
}

fn not_found(origin: &str, path: &Path) -> Failure {
    let message = format!(
        "{origin} has no {}. Check the path, or choose another time with --at",
        path.display()
    );
    Failure::new(Exit::NotFound, "not-found", message)
}

fn usage(message: String) -> Failure {
    Failure::new(Exit::Usage, "usage", message)
}

fn failed(error: impl ToString) -> Failure {
    Failure::failed(error.to_string())
}
