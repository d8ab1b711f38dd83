//! A compose project in a signed release. It sees no variable of the signer or of a board, so it is the same everywhere.

use std::path::Path;

use hedgerow_compose::{Compose, Decision, Files, Known, Options, Settings};
use hedgerow_core::service::spec::ServiceSpec;

use super::file::compose;
use super::request::is_compose;
use super::{Error, Result, Run, Source, containers};

/// What the signer must know about a project.
#[derive(Debug)]
#[non_exhaustive]
pub struct ReleasedProject {
    /// Its service. The images have no digests.
    pub spec: ServiceSpec,
    /// Whether it runs on every board.
    pub is_everywhere: bool,
    /// The path of its first file, relative to its folder.
    pub file: String,
    /// What may differ from the signer's expectation.
    pub warnings: Vec<String>,
}

impl ReleasedProject {
    /// Reads the project in a folder, or a single compose file, as a board will. The path has no links.
    ///
    /// # Errors
    /// A file is wrong, or the project needs something that the release would not contain.
    pub fn read(source: &Path) -> Result<Self> {
        let files = match source.is_dir() {
            true => Files::at(source, &|_| None)?,
            false => Files::listed(source.to_owned(), []),
        };
        let (project, folder) = (read(&files, &options_for(&files))?, folder_of(&files));
        let mounted = project.paths.iter().filter(|it| it.exists && it.path.starts_with(folder));
        let mounted = mounted.map(|it| &it.path);
        let mut needed = project.sources.iter().map(|it| &it.path).chain(mounted);
        if let Some(path) = needed.find(|it| !it.starts_with(source)) {
            return Err(Error::Usage(format!(
                "the release would lack {}: add a folder that has the compose file and all that it reads",
                path.display()
            )));
        }
        let (mut spec, mut is_everywhere) = (containers::plain_spec(&project)?, false);
        if let Some(settings) = &project.settings {
            is_everywhere = compose::apply(settings, &mut spec)?.is_everywhere;
        }
        let mut inside = project.paths.iter().filter(|it| it.path.starts_with(folder));
        if let Some(written) = inside.find(|it| is_everywhere && it.is_writable) {
            return Err(Error::Usage(format!(
                "each release replaces {}, so what a container writes there would be lost: mount it with `:ro`, or use a path outside of the folder",
                written.path.display()
            )));
        }
        let unnamed = (!project.is_named).then(|| {
            format!("the release replaces any service that is called {}: set `name:` to choose another name", spec.name)
        });
        let has_variables = project.sources.iter().filter(|it| it.is_env).map(|it| {
            format!("every member can read {}: a release is not encrypted", it.path.display())
        });
        let undecided = project.paths.iter().filter(|it| it.is_question()).map(undecided);
        let warnings =
            project.warnings.iter().cloned().chain(unnamed).chain(has_variables).chain(undecided);
        let file = files.first().strip_prefix(folder).unwrap_or(files.first());
        let (file, warnings) = (file.display().to_string(), warnings.collect());
        Ok(Self { spec, is_everywhere, file, warnings })
    }
}

impl Run {
    /// The order for the service file or the compose file of a release.
    pub(crate) fn of_release(file: &Path) -> Result<Self> {
        let mut run = Self { is_release: true, ..Self::new(Source::File(file.to_owned())) };
        if is_compose(file) {
            let files = Files::at(file, &|_| None)?;
            (run.compose, run.source) = (options_for(&files), Source::Compose(files));
        }
        Ok(run)
    }
}

fn read(files: &Files, options: &Options) -> Result<Compose> {
    Ok(hedgerow_compose::read_files(files, &|_| None, options, &Known::default())?)
}

/// A project that runs everywhere has no state. It mounts its files from the folder of the installed release, which
/// each board has.
fn options_for(files: &Files) -> Options {
    // The next read reports an error, unless the current order of the service avoids it.
    let Ok(project) = read(files, &Options::default()) else { return Options::default() };
    let is_everywhere = project.settings.as_ref().is_some_and(Settings::is_everywhere);
    let paths = project.paths.into_iter().map(|it| it.path);
    let local = paths.filter(|path| is_everywhere && path.starts_with(folder_of(files)));
    Options { local: local.collect(), ..Options::default() }
}

fn folder_of(files: &Files) -> &Path {
    files.first().parent().unwrap_or(Path::new("/"))
}

fn undecided(decision: &Decision) -> String {
    format!(
        "a release cannot answer whether {} is state. It fails unless the service already runs with `--state` or `--local` for that path",
        decision.path.display()
    )
}
