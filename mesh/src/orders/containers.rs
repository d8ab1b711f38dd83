//! A service made of containers: from a compose file, or from one image.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;

use hedgerow_compose::{Compose, Files, Known, Options};
use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::service::containers::{
    COMMAND, Container, ContainerPort, Containers, Image, VOLUMES,
};
use hedgerow_core::service::placement::Placement;
use hedgerow_core::service::routing::Http;
use hedgerow_core::service::spec::{
    Commit, Later, Limits, OnIsolation, PORTS_MAX, Port, Publish, Replicate, Restart, ServiceSpec,
    Word,
};
use hedgerow_core::trust::record::Name;
use hedgerow_core::wire::WIRE_ROUTES;

use super::external_volumes;
use super::file::compose::{self, ExtraFlags};
use super::file::image::add_mount;
use super::{
    Error, ImageService, Orders, Pasted, Progress, Result, Resume, Run, Source, Written, builds,
    images, imports,
};

/// The compose files of a source. None: it is something else.
///
/// # Errors
/// The `.env` beside the file is wrong.
pub(super) fn files_of(source: &Source) -> Result<Option<Files>> {
    Ok(match source {
        Source::Compose(files) => Some(files.clone()),
        Source::File(path) if is_compose(path) => Some(Files::at(path, &variable)?),
        Source::File(_)
        | Source::Image(_)
        | Source::Text(_)
        | Source::Pasted(_)
        | Source::Revision(_) => None,
    })
}

pub(super) fn is_compose(path: &Path) -> bool {
    path.extension()
        .is_some_and(|end| ["yaml", "yml"].iter().any(|it| end.eq_ignore_ascii_case(it)))
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// The service of a compose project, and whether it runs everywhere.
///
/// # Errors
/// A file is wrong, or an image is not found.
pub(super) async fn from_compose(
    orders: &Orders,
    files: &Files,
    run: &Run,
    written: &mut Written,
) -> Result<(ServiceSpec, bool)> {
    let used = Mutex::new(BTreeMap::new());
    let variable = |name: &str| {
        let own = || variable(name).filter(|_| !run.is_release);
        let value = run.pasted().map_or_else(own, |it| it.variable(name))?;
        used.lock().ok()?.insert(name.to_owned(), value.clone());
        Some(value)
    };
    let read = |options: &Options, known: &Known| {
        hedgerow_compose::read_files(files, &variable, options, known)
    };
    let options = run.pasted().map(|_| Pasted::options(files, &run.compose));
    let mut compose = orders.decide_paths(options.as_ref().unwrap_or(&run.compose), read).await?;
    let variables = used.lock().map(|all| all.clone()).unwrap_or_default();
    written.add_project((files, &compose), variables);

    let external = external_volumes::of_project(files, &compose, &variable)?;
    // A service of an earlier release may have left its own copy of such a volume behind.
    if !matches!(run.resume, Resume::Newest | Resume::UpTo(_)) {
        external_volumes::refuse_shared(orders, &compose.name, &external).await?;
    }
    written.external_volumes = external.into_values().collect();

    for warning in &compose.warnings {
        orders.report(Progress::Warning(&warning.to_string()));
    }
    super::networks::adapt_to_old_boards(orders, &mut compose).await?;
    // All checks come before the downloads and builds, which can take minutes.
    let (mut spec, is_everywhere) = with_settings(orders, &compose, run).await?;
    let path = files.first();
    let mut containers = Containers::parse(&spec.later.containers)?;
    match run.pasted() {
        Some(pasted) => pasted.check_paths(orders, (files, &compose), &containers).await?,
        // No name check: each version of a release is in another folder, and the signer has chosen the name.
        None if run.is_release => {}
        None => imports::claim_name(orders, &compose, path).await?,
    }
    super::compose::apply(orders, run, &spec.name, &mut containers).await?;
    builds::find(orders, &mut containers, &compose, run.build).await?;
    images::find(orders, Some(&spec.name), &mut containers, path.parent().unwrap_or(Path::new("")))
        .await?;
    if run.pasted().is_none() {
        let large = (!run.is_release && !is_everywhere).then_some(&mut written.large);
        imports::add(orders, &mut containers, &compose.imports, &run.imports, large).await?;
        if !run.is_release {
            imports::docker::warn(orders, &compose.name, &containers).await?;
        }
        if spec.later.job.is_some() {
            imports::explain_results(orders, &compose);
        }
    }
    spec.later.containers = Text::capped(&containers.to_json()?);
    Ok((spec, is_everywhere))
}

/// The specification without the keys of `x-hedgerow`.
pub(super) fn plain_spec(file: &Compose) -> Result<ServiceSpec> {
    let numbers = file.ports.iter().map(|port| (port.name.clone(), port.published.clone()));
    let mut spec = specification(&file.name, &file.containers, &numbers.collect::<Vec<_>>())?;
    spec.later.placement = file.placement.clone();
    let http = file.http_ports.iter();
    spec.later.routing.http = List::capped(http.map(|it| (Name::capped(it), Http::default())));
    Ok(spec)
}

/// The specification with the keys of `x-hedgerow`, and whether it runs everywhere. Its images have no digests.
async fn with_settings(orders: &Orders, file: &Compose, run: &Run) -> Result<(ServiceSpec, bool)> {
    let mut spec = plain_spec(file)?;
    if file.placement != Placement::default() && !orders.all_can_place().await? {
        spec.later.placement = Placement::default();
        orders.report(Progress::Warning(
            "replicas, constraints and reserved memory have no effect while the mesh has boards of an older release: update \
             them, and run this file again",
        ));
    }
    let flags = file.settings.as_ref().map(|settings| compose::apply(settings, &mut spec));
    let ExtraFlags { is_everywhere, has_interval } = flags.transpose()?.unwrap_or_default();
    // After the settings, whose `concurrency` needs to see the HTTP ports.
    if !spec.later.routing.http.is_empty() && orders.board.status().await?.wire < WIRE_ROUTES {
        orders.report(Progress::Warning(
            "`app_protocol: http` has no effect while the mesh has boards of an older release: update them, and run this file again",
        ));
        spec.later.routing.http = List::new();
    }
    if is_everywhere {
        run.choices.refuse_for_everywhere(&run.imports, &run.placing)?;
    }
    let mut spec = run.choices.apply(spec)?;
    if !has_interval {
        spec.replicate.every_ms = interval_ms(spec.containers().is_some_and(|it| it.memory));
    }
    Ok((spec, is_everywhere))
}

/// The service of one image, as the options of `run` describe it.
///
/// # Errors
/// An option is wrong, or the image is not found.
pub(super) async fn from_image(
    orders: &Orders,
    args: &ImageService,
    (import_args, written): (&[String], &mut Written),
    memory: bool,
) -> Result<ServiceSpec> {
    let image = args.image.clone();
    let name = args.name.clone().unwrap_or_else(|| images::short_name(&image));
    let mut container = Container {
        name: name.clone(),
        image: Image { name: image, digest: String::new() },
        command: (!args.command.is_empty()).then(|| args.command.clone()),
        ..Container::default()
    };
    for text in &args.volumes {
        add_mount(&mut container, text).map_err(|error| Error::Usage(error.to_string()))?;
    }
    for pair in &args.env {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        container.env.insert(name.to_owned(), value.to_owned());
    }
    let mut numbers = Vec::new();
    for text in &args.ports {
        let (published, own) = text.split_once(':').unwrap_or((text, text));
        let number = |text: &str| text.parse::<u16>().ok().filter(|number| *number > 0);
        let (Some(published), Some(own)) = (number(published), number(own)) else {
            return Err(Error::Usage(format!(
                "`{text}` is not a valid port: write 8080, or 8080:80 if the program listens on 80"
            )));
        };
        let name = format!("port_{own}");
        container.ports.push(ContainerPort { name: name.clone(), number: own });
        numbers.push((name, vec![published]));
    }
    let mut containers =
        Containers { containers: vec![container], memory, ..Containers::default() };
    images::find(orders, Some(&name), &mut containers, Path::new("")).await?;
    imports::add(orders, &mut containers, &[], import_args, Some(&mut written.large)).await?;
    specification(&name, &containers, &numbers)
}

/// Finds the image of a service file. A service without containers stays as it is.
///
/// # Errors
/// The image is not found.
pub(super) async fn with_images(
    orders: &Orders,
    mut spec: ServiceSpec,
    file: &Path,
    (import_args, written): (&[String], &mut Written),
) -> Result<ServiceSpec> {
    if spec.later.containers.is_empty() {
        let message = "--import fills a volume of a container, and this file has no `image`";
        return if import_args.is_empty() {
            Ok(spec)
        } else {
            Err(Error::Usage(message.to_owned()))
        };
    }
    let mut containers = Containers::parse(&spec.later.containers)?;
    images::find(orders, Some(&spec.name), &mut containers, file.parent().unwrap_or(Path::new("")))
        .await?;
    imports::add(orders, &mut containers, &[], import_args, Some(&mut written.large)).await?;
    spec.later.containers = Text::capped(&containers.to_json()?);
    Ok(spec)
}

/// The same service, but all its new volumes begin with the files of the image. None if that changes nothing.
pub(super) fn without_no_copy(spec: &ServiceSpec) -> Option<ServiceSpec> {
    let (mut plain, mut all) = (spec.clone(), spec.containers()?);
    for container in &mut all.containers {
        container.change_options(|options| options.no_copy.clear());
    }
    plain.later.containers = Text::capped(&all.to_json().ok()?);
    (plain != *spec).then_some(plain)
}

/// The usual time between two copies. The containers are paused while their memory is written.
fn interval_ms(memory: bool) -> u32 {
    if memory { 5_000 } else { 1_000 }
}

/// Makes an order's specification.
pub(super) fn specification(
    name: &str,
    containers: &Containers,
    ports: &[(String, Vec<u16>)],
) -> Result<ServiceSpec> {
    let wrong = Error::Containers;
    let json = containers.to_json()?;
    let published = ports.iter().flat_map(|(name, numbers)| {
        numbers.iter().map(|port| Publish { name: Name::capped(name), port: *port })
    });
    let published: Vec<Publish> = published.collect();
    if published.len() > PORTS_MAX || ports.len() > PORTS_MAX {
        return Err(wrong(format!("a service has {PORTS_MAX} ports at most")));
    }
    let name = Name::try_from(name).map_err(|_| wrong(format!("the name `{name}` is too long")))?;
    let own = ports.iter().map(|(name, _)| Port { name: Name::capped(name), port: 0 });
    let spec = ServiceSpec {
        name,
        command: List::capped([Word::capped(COMMAND)]),
        state: Some(Text::capped(VOLUMES)),
        on_isolation: OnIsolation::Fence,
        ports: List::capped(own),
        replicate: Replicate {
            every_ms: interval_ms(containers.memory),
            commit: Commit::Async,
            commit_timeout_ms: 0,
        },
        classes: List::new(),
        labels: List::new(),
        restart: Restart { max: 3, within_ms: 60_000 },
        limits: Limits::default(),
        env: List::new(),
        later: Later {
            publish: List::capped(published),
            containers: Text::capped(&json),
            ..Later::default()
        },
    };
    spec.check().map_err(|error| wrong(error.to_string()))?;
    Ok(spec)
}
