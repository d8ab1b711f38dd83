//! The specification of a service made of containers: from a compose file, or from one image.

use hedgerow_compose::Compose;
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

use super::file::compose::{self, ExtraFlags};
use super::file::image::add_mount;
use super::specs::set_containers;
use super::{Error, ImageService, Result, Run, Session};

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
pub(super) async fn with_settings(
    session: &Session,
    file: &Compose,
    run: &Run,
) -> Result<(ServiceSpec, bool)> {
    let mut spec = plain_spec(file)?;
    if file.placement != Placement::default() && !session.all_can_place().await? {
        spec.later.placement = Placement::default();
        session.warn(
            "replicas, constraints and reserved memory have no effect while the mesh has boards of an older release: update \
             them, and run this file again",
        );
    }

    let flags = file.settings.as_ref().map(|settings| compose::apply(settings, &mut spec));
    let ExtraFlags { is_everywhere, has_interval } = flags.transpose()?.unwrap_or_default();

    // After the settings, whose `concurrency` needs to see the HTTP ports.
    if !spec.later.routing.http.is_empty() && session.wire().await? < WIRE_ROUTES {
        session.warn(
            "`app_protocol: http` has no effect while the mesh has boards of an older release: update them, and run this file again",
        );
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

/// The container that the options of `run --image` describe. Adds its ports, with their published numbers, to `ports`.
///
/// # Errors
/// An option is wrong.
pub(super) fn of_image(
    name: &str,
    args: &ImageService,
    ports: &mut Vec<(String, Vec<u16>)>,
) -> Result<Container> {
    let mut container = Container {
        name: name.to_owned(),
        image: Image { name: args.image.clone(), digest: String::new() },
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
        ports.push((name, vec![published]));
    }
    Ok(container)
}

/// The same service, but all its new volumes begin with the files of the image. None if that changes nothing.
pub(super) fn without_no_copy(spec: &ServiceSpec) -> Option<ServiceSpec> {
    let (mut plain, mut all) = (spec.clone(), spec.containers()?);
    for container in &mut all.containers {
        container.change_options(|options| options.no_copy.clear());
    }
    set_containers(&mut plain, &all).ok()?;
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
