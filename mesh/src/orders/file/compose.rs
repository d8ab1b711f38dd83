//! The keys of a service file that appear under `x-hedgerow` in a compose file.

use std::ops::Range;

use hedgerow_compose::{ComposeError, Settings};
use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::service::containers::{Containers, Source};
use hedgerow_core::service::health::{Check, LocalPort};
use hedgerow_core::service::networks::OWN;
use hedgerow_core::service::spec::{Later, ServiceSpec};

use super::image::Keep;
use super::placement::Keys;
use super::{File, Spans, hinted, specification, wrong_everywhere};
use crate::orders::syntax::Mistake;

/// The settings that are not part of the specification.
#[derive(Default)]
pub(in crate::orders) struct ExtraFlags {
    pub(in crate::orders) is_everywhere: bool,
    /// Whether the settings name the time between two copies.
    pub(in crate::orders) has_interval: bool,
}

/// Writes the settings into the specification of their compose file.
///
/// # Errors
/// A setting is wrong, or does not fit the containers.
pub(in crate::orders) fn apply(
    settings: &Settings,
    spec: &mut ServiceSpec,
) -> Result<ExtraFlags, ComposeError> {
    let text = format!("{}name = \"{}\"\n", settings.toml(), spec.name);
    parse(&text, spec).map_err(|Mistake { line, mut message, .. }| {
        // The message about an unknown key lists all keys of a service file.
        if message.contains("`on_isolation`, ") {
            for key in Settings::refused_keys() {
                let ends = [format!("`{key}`, "), format!(", `{key}`")];
                message = ends.iter().fold(message, |message, it| message.replace(it, ""));
            }
        }
        settings.error(line, &message)
    })
}

fn parse(text: &str, spec: &mut ServiceSpec) -> Result<ExtraFlags, Mistake> {
    let file: File = toml::from_str(text).map_err(|error| hinted(Mistake::of(text, error)))?;
    // No key begins at the end of the text, so this position means the settings as a whole.
    let general = |message: String| Mistake::at(text, text.len(), message);
    let at = |(span, message): (Range<usize>, String)| match span.is_empty() {
        true => general(message),
        false => Mistake::at(text, span.start, message),
    };
    let (keys, mut containers) = (Keys::of(&file), spec.containers().unwrap_or_default());
    let everywhere = file.everywhere.as_ref().filter(|it| *it.get_ref());
    let unfit = everywhere.and_then(|key| Some((key.span(), needs_master(spec, &containers)?)));
    let wrong = wrong_everywhere(&file, &keys).or(unfit).or_else(|| wrong_health(&file));
    let wrong = wrong.or_else(|| super::replicate::wrong(&file));
    let (mut routing, http) = (super::routing::of(&file), &spec.later.routing.http);
    routing.http = List::capped(http.iter().map(|(name, _)| (name.clone(), file.http(None))));
    if let Some(wrong) = wrong.or_else(|| super::routing::wrong(&file, !http.is_empty())) {
        return Err(at(wrong));
    }
    let flags = ExtraFlags {
        is_everywhere: everywhere.is_some(),
        has_interval: file.replicate.as_ref().is_some_and(|it| it.get_ref().every.is_some()),
    };
    (containers.disk, containers.memory) = (file.keep == Keep::Disk, file.keep == Keep::Memory);
    let json = containers.to_json().map_err(|error| general(error.to_string()))?;
    let mut placement = keys.placement(spec.later.placement.clone()).map_err(at)?;
    let scaling = super::scaling::of(&file, &mut placement).map_err(at)?;
    let job = super::job::of(&file).map_err(at)?;
    let spans = Spans::new(&file, keys);
    let own = specification(file).map_err(|error| general(error.to_string()))?;
    let ServiceSpec { name, command, state, ports, later, .. } = spec.clone();
    let later = Later {
        publish: later.publish,
        containers: Text::capped(&json),
        placement,
        job,
        routing,
        scaling,
        ..own.later
    };
    *spec = ServiceSpec { name, command, state, ports, later, ..own };
    spec.check().map(|()| flags).map_err(|error| at((spans.of(&error), error.to_string())))
}

/// The ports of a compose file have generated names, and may belong to any container.
fn wrong_health(file: &File) -> Option<(Range<usize>, String)> {
    let health = file.health.as_ref()?;
    let (Check::Tcp(port) | Check::Http { port, .. }) = &health.get_ref().0.check else {
        return None;
    };
    let message = "write the number of a port in the first container, as in `tcp: 80`";
    matches!(port, LocalPort::Named(_)).then(|| (health.span(), message.to_owned()))
}

/// Why these containers cannot run on every board.
fn needs_master(spec: &ServiceSpec, all: &Containers) -> Option<String> {
    let mut mounts = all.containers.iter().flat_map(|it| &it.mounts);
    let mut networks = all.containers.iter().flat_map(|it| it.options().networks.into_keys());
    let placement = &spec.later.placement;
    let what = if let Some(mount) = mounts.find(|it| matches!(it.source, Source::Volume(_))) {
        format!("state: mount a path of the board at {}", mount.target)
    } else if let Some(network) = networks.find(|name| !name.starts_with(OWN)) {
        format!("network with other files: leave `{network}` out, and publish the ports")
    } else if placement.count > 1 || placement.reserve_bytes > 0 {
        "replicas and no reserved memory: remove them".to_owned()
    } else {
        return None;
    };
    Some(format!("a service that runs everywhere has no {what}"))
}

#[cfg(test)]
mod tests {
    use hedgerow_compose::Options;

    use super::*;
    use crate::orders::containers::specification;

    /// The service of a compose file with these settings, which begin in line 3.
    fn applied(service: &str, settings: &str) -> Result<ServiceSpec, String> {
        let folder = hedgerow_testkit::temp_dir();
        let path = folder.path().join("compose.yaml");
        let settings = settings.replace('\n', "\n  ");
        let text =
            format!("services: {{web: {{image: nginx, {service}}}}}\nx-hedgerow:\n  {settings}");
        std::fs::write(&path, text).unwrap();
        let message = |error: ComposeError| format!("{}: {}", error.at.line, error.problem);
        let compose =
            hedgerow_compose::read(&path, &|_| None, &Options::default()).map_err(message)?;
        let mut spec = specification("web", &compose.containers, &[]).unwrap();
        spec.later.placement = compose.placement;
        apply(&compose.settings.unwrap(), &mut spec).map(|_| spec).map_err(message)
    }

    #[test]
    fn the_keys_mean_the_same_as_in_a_service_file() {
        let yaml = r#"about: 'the "shop" \'
address: 192.168.1.50/24
place: {class: [Med, Hi], labels: {rack: 1}, near: db, constraints: [node.hostname != pi-3]}
keep: disk
keep_states: {hourly: 24, daily: "${DAYS:-7}"}
replicate: {every: 2s, engine: folder}
drill: off
update: move
restart: {max: 5, within: 90s}
limits: {memory: 256 MiB, pids: 64}
on_isolation: keep-running
reserve: {memory: 64 MiB}
heavy: true
spare: 2
health: {tcp: 80}"#;
        let toml = r#"name = "web"
image = "nginx"
about = 'the "shop" \'
address = "192.168.1.50/24"
place = { class = ["Med", "Hi"], labels = { rack = "1" }, near = "db", constraints = ["node.hostname != pi-3"] }
keep = "disk"
keep_states = { hourly = 24, daily = 7 }
replicate = { every = "2s", engine = "folder" }
drill = "off"
update = "move"
restart = { max = 5, within = "90s" }
limits = { memory = "256 MiB", pids = 64 }
on_isolation = "keep-running"
reserve = { memory = "64 MiB" }
heavy = true
spare = 2
health = { tcp = 80 }"#;
        assert_eq!(applied("restart: always", yaml), Ok(super::super::parse(toml).unwrap().spec));
        let count = |settings| applied("scale: 2", settings).unwrap().later.placement.count;
        assert_eq!((count("heavy: true"), count("replicas: 3")), (2, 3));
    }

    #[test]
    fn the_rights_of_a_container_mean_the_same_in_both_files_and_need_wire_version_6() {
        let service = "restart: always, x-hedgerow: {messaging: {send: a, read: ['b:*', c]}}";
        let toml = "name = 'web'\nimage = 'nginx'\nheavy = true\n\
                    messaging = { send = ['a'], read = ['b:*', 'c'] }";
        let spec = applied(service, "heavy: true").unwrap();
        assert_eq!(spec, super::super::parse(toml).unwrap().spec);
        assert_eq!(spec.wire_version(), 6);

        let of_process = "name = 'web'\ncommand = ['a']\nmessaging.send = ['a']";
        assert!(
            super::super::parse(of_process).unwrap_err().message.contains("belongs to containers")
        );
    }

    #[test]
    fn a_mistake_has_its_line_in_the_compose_file() {
        for (service, settings, expected) in [
            ("", "heavy: true\nadress: x", "4: unknown field `adress`, expected one of `keep`, "),
            ("", "restart:\n  max: 1\n  within: soon", "5: `soon` is not a valid time"),
            ("", "place:\n  constraints:\n  - node.id == 1\n  - x", "6: "),
            ("", "heavy: true\naddress: 192.168.1.50/99", "4: "),
            ("", "heavy: true\nspare: 99", "4: "),
            ("", "restart: always", "3: invalid type: string \"always\", expected keys such as"),
            ("", "keep:", "3: a value is missing"),
            ("", "image: redis", "3: `image` is not a key of `x-hedgerow`: write `image` below a"),
            ("", "health: {command: [ls]}", "3: a command runs in one container"),
            ("volumes: [/data]", "heavy: true\nreplicas: 2", "4: "),
            (
                "volumes: [/data]",
                "everywhere: true",
                "3: a service that runs everywhere has no state",
            ),
            ("", "messaging: {send: [a]}", "3: `messaging` is not a key of `x-hedgerow`: write"),
            ("x-hedgerow: {messaging: {sent: a}}", "heavy: true", "1: `sent` is not a right"),
            ("x-hedgerow: {messaging: {send: a*}}", "heavy: true", "1: `a*` is not a valid name"),
            ("x-hedgerow: {messaging: {}, heavy: true}", "heavy: true", "1: `x-hedgerow` applies"),
            ("x-hedgerow: {}", "heavy: true", "1: `x-hedgerow` applies to all containers"),
        ] {
            let error = applied(service, settings).unwrap_err();
            assert!(error.starts_with(expected), "{settings}\n{error}");
        }
    }
}
