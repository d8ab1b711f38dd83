//! `build` in a compose file: docker or podman on this computer builds the image, and the board imports it from there.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::Stdio;

use hedgerow_compose::{Build, BuildWhen, Compose, not_pasted};
use hedgerow_core::service::containers::Containers;
use tokio::io::AsyncWriteExt as _;

use super::images::ENGINES;
use super::preview::UNREAD;
use super::{Error, Progress, Result, Run, Session, images, left_behind};

/// The file in the data folder with the output of the last build.
const LOG: &str = "build.log";
/// How much of that output an error shows.
const TAIL_LINES_MAX: usize = 12;
const TAIL_BYTES_MAX: u64 = 2048;

/// Why neither docker nor podman can build.
#[derive(Debug, thiserror::Error)]
enum EngineError {
    #[error("neither is installed: install one")]
    NotInstalled,
    #[error("`{engine} version` fails ({stderr})")]
    Fails { engine: &'static str, stderr: String },
}

/// Gives a digest to each container whose image has a build. With [`Run::build`], all are built, also those that exist.
///
/// # Errors
/// An image was not found, and cannot be built.
pub(super) async fn find(
    session: &Session,
    containers: &mut Containers,
    Compose { name, builds, .. }: &Compose,
    run: &Run,
) -> Result<()> {
    if builds.is_empty() {
        return Ok(());
    }
    if run.pasted().is_some() {
        return keep(session, name, containers, builds).await;
    }
    if session.previews(|preview| preview.builds.extend(builds.iter().map(|it| it.image.clone()))) {
        leave_unread(containers, builds);
        return Ok(());
    }

    let engine = engine().await;
    let current = left_behind::containers_of(session, name).await?.unwrap_or_default();
    for build @ Build { image, .. } in builds {
        let mut users: Vec<_> =
            containers.containers.iter_mut().filter(|it| it.image.name == *image).collect();
        let Some(first) = users.first().filter(|it| it.image.digest.is_empty()) else { continue };

        let when = if run.build { BuildWhen::Always } else { build.when };
        // docker may have a much older image of this name, which must not run on the newer data.
        let when = match when {
            BuildWhen::Nowhere if images::is_from_registry(session, image) => {
                BuildWhen::NotInRegistry
            }
            when => when,
        };
        let local = match (&engine, when) {
            (Ok(engine), BuildWhen::NotLocal | BuildWhen::Nowhere) => {
                images::saved(session, engine, image).await?
            }
            _ => None,
        };

        // Another board may have taken the current image from the registry.
        let mut running = current.containers.iter().map(|it| &it.image);
        let is_change = running.any(|it| it.name == *image && Some(&it.digest) != local.as_ref());
        let mut digest = local.clone();
        let may_pull = matches!(when, BuildWhen::Nowhere | BuildWhen::NotInRegistry);
        if may_pull && (local.is_none() || is_change) {
            let mut one = Containers { containers: vec![(*first).clone()], ..Default::default() };
            match images::find(session, None, &mut one, Path::new(""), false).await {
                Ok(()) => digest = one.containers.pop().map(|it| it.image.digest),
                Err(Error::Image(_)) if local.is_some() => {}
                Err(Error::Image(why)) => {
                    session
                        .note(&format!("No registry gives {image}, so it must be built ({why})."));
                }
                Err(other) => return Err(other),
            }
            containers.logins.extend(one.logins);
        }

        if let Ok(engine) = &engine
            && local.is_some()
            && digest == local
        {
            session.note(&format!(
                "{image} is the image that {engine} has on this computer. `--build` builds it again."
            ));
        }
        let digest = match digest {
            Some(digest) => digest,
            None => build_or_keep(session, name, &engine, build).await?,
        };
        users.iter_mut().for_each(|it| it.image.digest.clone_from(&digest));
    }
    Ok(())
}

/// A pasted file builds nothing. The service keeps the images that were built for it.
async fn keep(
    session: &Session,
    service: &str,
    containers: &mut Containers,
    builds: &[Build],
) -> Result<()> {
    for build in builds {
        let refused = format!("{}: {}", build.at, not_pasted("`build`"));
        let refused = Error::refused(images::NOT_PASTED, refused);
        let digest = images::current_digest(session, service, &build.image, refused).await?;
        let users = containers.containers.iter_mut().filter(|it| it.image.name == build.image);
        users.for_each(|it| it.image.digest.clone_from(&digest));
    }
    Ok(())
}

/// Builds the image. Without its sources, the service keeps its current one.
async fn build_or_keep(
    session: &Session,
    service: &str,
    engine: &Result<&'static str, EngineError>,
    build: &Build,
) -> Result<String> {
    let context = build.arguments.last().map(Path::new);
    match (engine, context.filter(|it| it.is_absolute() && !it.exists())) {
        (_, Some(context)) => {
            let missing = format!("{}: the folder {} does not exist", build.at, context.display());
            images::current_digest(session, service, &build.image, Error::Build(missing)).await
        }
        (Ok(engine), None) => build_image(session, engine, build).await,
        (Err(why), None) => Err(Error::Build(format!(
            "{}: docker or podman must build {} on this computer, but {why}. Or build it elsewhere, push it to a registry, and name it with `image`",
            build.at, build.image
        ))),
    }
}

/// A dry run builds nothing.
fn leave_unread(containers: &mut Containers, builds: &[Build]) {
    let images = containers.containers.iter_mut().map(|container| &mut container.image);
    let built = images.filter(|image| builds.iter().any(|build| build.image == image.name));
    built.for_each(|image| UNREAD.clone_into(&mut image.digest));
}

/// The first program that can build, or why there is none.
async fn engine() -> Result<&'static str, EngineError> {
    let mut why = None;
    for engine in ENGINES {
        match images::command(engine).arg("version").output().await {
            Ok(output) if output.status.success() => return Ok(engine),
            Ok(output) => {
                let stderr = String::from_utf8_lossy(&output.stderr);
                let stderr = stderr.trim().lines().last().unwrap_or_default();
                why.get_or_insert(EngineError::Fails { engine, stderr: stderr.to_owned() });
            }
            Err(_) => {}
        }
    }
    Err(why.unwrap_or(EngineError::NotInstalled))
}

/// Builds the image, and returns its digest.
async fn build_image(session: &Session, engine: &str, build: &Build) -> Result<String> {
    let (path, image) = (session.home.join(LOG), &build.image);
    let step = session.step(Progress::Began(&format!("{engine} builds {image}")));
    // Another build may still write to the old file.
    let _ = fs::remove_file(&path);
    // The output can show passwords.
    let log = File::options().read(true).append(true).create(true).mode(0o600).open(&path);
    let log = log.map_err(|error| Error::file("write", &path, error))?;

    let status = async {
        let mut command = images::command(engine);
        command.arg("build").args(&build.arguments).envs(&build.environment);
        command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log.try_clone()?);
        let mut child = command.spawn()?;
        if let (Some(mut pipe), Some(input)) = (child.stdin.take(), &build.input) {
            // A write error is ignored: a program that exits early reports its own error.
            let _ = pipe.write_all(input.as_bytes()).await;
        }
        child.wait().await
    };
    let status = status.await.map_err(|error| Error::file("run", Path::new(engine), error))?;
    drop(step);

    if !status.success() {
        return Err(Error::Build(format!(
            "{}: {engine} cannot build {image} ({status}). Its output is in {}, and ends with:\n{}",
            build.at,
            path.display(),
            tail(log).unwrap_or_default()
        )));
    }

    // The next run must not replace this image with that of the registry.
    images::save_digest(session, image, None);
    images::saved(session, engine, image).await?.ok_or_else(|| {
        Error::Build(format!(
            "{engine} has built {image}, but `{engine} save {image}` fails: choose a builder that keeps its images on this computer, and check the free space"
        ))
    })
}

fn tail(mut log: File) -> std::io::Result<String> {
    log.seek(SeekFrom::Start(log.metadata()?.len().saturating_sub(TAIL_BYTES_MAX)))?;
    let mut bytes = Vec::new();
    log.take(TAIL_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    Ok(lines[lines.len().saturating_sub(TAIL_LINES_MAX)..].join("\n"))
}
