//! `build` in a compose file: docker or podman on this computer builds the image, and the board imports it from there.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::Stdio;

use hedgerow_compose::{Build, BuildWhen, Compose, not_pasted};
use hedgerow_core::service::containers::{Container, Containers, Logins};
use tokio::io::AsyncWriteExt as _;

use super::compose::{self, BUILDS};
use super::images::ENGINES;
use super::preview::UNREAD;
use super::{Error, Progress, Result, Run, Session, history, images, left_behind};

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
    let current = left_behind::containers_of(session, name).await?.unwrap_or_default();
    let ahead = built_ahead(session, name, &current);
    if session.previews(|preview| preview.builds.extend(builds.iter().map(|it| it.image.clone()))) {
        leave_unread(containers, builds, &ahead);
        return Ok(());
    }

    let engine = engine().await;
    for build @ Build { image, .. } in builds {
        let mut users: Vec<_> =
            containers.containers.iter_mut().filter(|it| it.image.name == *image).collect();
        let is_ahead = ahead.contains_key(image);
        let Some(first) = users.first().filter(|it| it.image.digest.is_empty() || is_ahead) else {
            continue;
        };
        if is_ahead {
            images::save_digest(session, image, None);
        }

        let when = if run.build { BuildWhen::Always } else { build.when };
        let when = match when {
            // The image is read from docker again, because the board may have removed it as unused.
            BuildWhen::Nowhere | BuildWhen::NotInRegistry if is_ahead => BuildWhen::NotLocal,
            // docker may have a much older image of this name, which must not run on the newer data.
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
            let pulled = pull(session, (*first).clone(), local.is_some(), &mut containers.logins);
            digest = pulled.await?.or(digest);
        }

        if let Ok(engine) = &engine
            && local.is_some()
            && digest == local
            && !is_ahead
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

/// The digest that a registry gives for the image of a container, if it gives one. Adds the logins that it needs.
async fn pull(
    session: &Session,
    container: Container,
    is_local: bool,
    logins: &mut Logins,
) -> Result<Option<String>> {
    let image = container.image.name.clone();
    let mut one = Containers { containers: vec![container], ..Default::default() };
    let found = images::find(session, None, &mut one, Path::new(""), false).await;
    logins.extend(one.logins);
    match found {
        Ok(()) => return Ok(one.containers.pop().map(|it| it.image.digest)),
        Err(Error::Image(_)) if is_local => {}
        Err(Error::Image(why)) => {
            session.note(&format!("No registry gives {image}, so it must be built ({why})."));
        }
        Err(other) => return Err(other),
    }
    Ok(None)
}

/// Builds an image now, and records that the next order takes it. Returns whether it is new to the service.
///
/// # Errors
/// The image cannot be built.
pub(super) async fn build_ahead(session: &Session, service: &str, build: &Build) -> Result<bool> {
    // If no board answers, this fails: the record must name the present image.
    let current = match session.find(service).await? {
        Some(_) => history::present(session, service).await?.spec.containers().unwrap_or_default(),
        None => Containers::default(),
    };
    let engine = engine().await.map_err(|why| no_engine(build, &why))?;
    let built = build_image(session, engine, build).await?;

    let before = digest_in(&current, &build.image);
    let is_new = built != before;
    let mut all = compose::next_images(session, service, BUILDS);
    all.insert(build.image.clone(), (before.to_owned(), built));
    compose::save_next_images(session, service, BUILDS, &all);
    Ok(is_new)
}

/// The digests of the images that were built since the service got its `current` ones, by their names.
fn built_ahead(session: &Session, service: &str, current: &Containers) -> BTreeMap<String, String> {
    let all = compose::next_images(session, service, BUILDS).into_iter();
    let due = all.filter(|(name, (before, _))| before == digest_in(current, name));
    due.map(|(name, (_, built))| (name, built)).collect()
}

/// Empty: no container has an image of this name.
fn digest_in<'a>(all: &'a Containers, name: &str) -> &'a str {
    all.containers.iter().find(|it| it.image.name == name).map_or("", |it| &it.image.digest)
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
        (Err(why), None) => Err(no_engine(build, why)),
    }
}

fn no_engine(build: &Build, why: &EngineError) -> Error {
    Error::Build(format!(
        "{}: docker or podman must build {} on this computer, but {why}. Or build it elsewhere, push it to a registry, and name it with `image`",
        build.at, build.image
    ))
}

/// A dry run builds nothing, so it knows only the images that were built `ahead`.
fn leave_unread(containers: &mut Containers, builds: &[Build], ahead: &BTreeMap<String, String>) {
    let images = containers.containers.iter_mut().map(|container| &mut container.image);
    for image in images.filter(|image| builds.iter().any(|build| build.image == image.name)) {
        ahead.get(&image.name).map_or(UNREAD, String::as_str).clone_into(&mut image.digest);
    }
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
