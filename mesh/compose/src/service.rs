//! Converts a compose service to a container.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use hedgerow_core::service::containers::{
    After, Container, ContainerHealth, Device, Image, RESTARTS_WITH, RestartContainer, Until,
};

use crate::error::ComposeError;
use crate::keys::{HEALTH, SERVICE};
use crate::mounts::{Paths, size_of};
use crate::units::duration;
use crate::warnings::Warnings;
use crate::yaml::{Key, Node, Value};
use crate::{builds, env_file, limits, messaging, words};

/// The maximum number of ports that are taken from one range of `expose`. A proxy uses the lowest port.
const EXPOSED_RANGE_MAX: usize = 64;

/// The container, without its mounts and ports.
pub(crate) fn read(
    name: &Key,
    service: &Node,
    paths: &Paths<'_>,
    warnings: &mut Warnings,
) -> Result<Container, ComposeError> {
    SERVICE.check(service, warnings)?;
    check_logging(service, warnings)?;
    let text = |key| match service.get(key).map(Node::text) {
        // An unset variable leaves an empty text.
        Some(Ok("")) | None => Ok(None),
        Some(text) => text.map(|text| Some(text.to_owned())),
    };
    let flag = |key| service.get(key).map_or(Ok(false), Node::flag);
    let texts = |key| service.get(key).map_or(Ok(Vec::new()), Node::texts);
    let size = |key| service.get(key).map_or(Ok(0), size_of);
    let entrypoint = command(service, "entrypoint", warnings)?;
    // If the service sets an entry point, docker does not use the command of the image.
    let default_command = entrypoint.is_some().then(Vec::new);
    let capabilities = |key| {
        let normalize = |name: String| {
            let name = name.to_ascii_uppercase();
            name.strip_prefix("CAP_").map(str::to_owned).unwrap_or(name)
        };
        Ok(texts(key)?.into_iter().map(normalize).collect())
    };
    let mut container = Container {
        name: name.name.clone(),
        image: Image { name: builds::image(name, service, paths)?, digest: String::new() },
        command: command(service, "command", warnings)?.or(default_command),
        entrypoint,
        env: environment(service, paths, warnings)?,
        working_dir: text("working_dir")?,
        user: text("user")?,
        hostname: text("hostname")?,
        restart: restart(service)?,
        privileged: flag("privileged")?,
        cap_add: capabilities("cap_add")?,
        cap_drop: capabilities("cap_drop")?,
        devices: devices(service)?,
        groups: texts("group_add")?,
        read_only: flag("read_only")?,
        shm_bytes: size("shm_size")?,
        dns: name_servers(service)?,
        sysctls: sysctls(service)?,
        ulimits: ulimits(service)?,
        hosts: hosts(service)?,
        stop_signal: text("stop_signal")?,
        stop_grace_ms: service.get("stop_grace_period").map_or(Ok(0), time)?,
        health: health(service, warnings)?,
        ..Container::default()
    };
    security(service, &mut container, warnings)?;
    // An unset variable leaves an empty text.
    let non_empty = |key| Ok(texts(key)?.into_iter().filter(|text| !text.is_empty()).collect());
    let mut options = container.options();
    options.init = flag("init")?;
    options.tty = flag("tty")?;
    options.stdin_open = flag("stdin_open")?;
    options.domainname = text("domainname")?;
    options.labels = labels(service, paths, warnings)?;
    options.expose = exposed(service, warnings)?;
    let times = service.get("healthcheck").filter(|_| container.health.is_none());
    options.image_health = times.map(health_times).transpose()?;
    options.dns_search = non_empty("dns_search")?;
    options.dns_options = non_empty("dns_opt")?;
    options.messaging = messaging::read(service)?;
    container.change_options(|it| *it = options);
    limits::read(service, &mut container, warnings).map(|()| container)
}

/// Reads `depends_on`: the services that start first, each with its condition.
pub(crate) fn after(
    service: &Node,
    services: &Node,
    runs: &dyn Fn(&str) -> bool,
    warnings: &mut Warnings,
) -> Result<Vec<After>, ComposeError> {
    let Some(list) = service.get("depends_on") else { return Ok(Vec::new()) };
    let mut wanted = Vec::new();
    if let Value::Map(map) = &list.value {
        for (key, node) in map {
            let until = match node.get("condition").map(|node| (node, node.text())) {
                None | Some((_, Ok("service_started"))) => Until::Started,
                Some((_, Ok("service_healthy"))) => Until::Healthy,
                Some((_, Ok("service_completed_successfully"))) => Until::Done,
                Some((node, _)) => {
                    return Err(node.error(
                        "write `service_started`, `service_healthy` or `service_completed_successfully`",
                    ));
                }
            };
            wanted.push((&key.at, &*key.name, until));
        }
    } else {
        for item in list.items() {
            wanted.push((&item.at, item.text()?, Until::Started));
        }
    }
    let mut all = Vec::new();
    for (at, name, until) in wanted {
        if services.get(name).is_none() {
            return Err(at.error(format!("there is no service `{name}` in this file")));
        }
        match runs(name) {
            true => all.push(After { container: name.to_owned(), until }),
            false => {
                let text = "is left out, so nothing waits for it";
                warnings.add(at, format_args!("`{name}` {text}"));
            }
        }
    }
    Ok(all)
}

/// Reads `restart: true` in `depends_on`. It travels as a label, which boards of earlier releases accept.
pub(crate) fn restart_with_dependencies(
    service: &Node,
    container: &mut Container,
) -> Result<(), ComposeError> {
    let mut names = Vec::new();
    for After { container: name, .. } in &container.after {
        let restart = service.get("depends_on").and_then(|all| all.get(name)?.get("restart"));
        if restart.map(Node::flag).transpose()? == Some(true) {
            names.push(name.as_str());
        }
    }
    if !names.is_empty() {
        let label = (RESTARTS_WITH.to_owned(), names.join(","));
        container.change_options(|options| options.labels.extend([label]));
    }
    Ok(())
}

/// Warns of a driver that would send the logs to another computer.
fn check_logging(service: &Node, warnings: &mut Warnings) -> Result<(), ComposeError> {
    let driver = service.get("logging").and_then(|logging| logging.get("driver"));
    if let Some(node) = driver
        && !matches!(node.text()?, "json-file" | "local" | "journald" | "none" | "")
    {
        warnings.add(&node.at, "`driver` has no effect: each board keeps the logs itself");
    }
    Ok(())
}

/// A command, as a list or in one line.
fn command(
    service: &Node,
    key: &str,
    warnings: &mut Warnings,
) -> Result<Option<Vec<String>>, ComposeError> {
    let Some(node) = service.get(key) else { return Ok(None) };
    match &node.value {
        Value::Text(line) => words::read(line, &node.at, warnings),
        _ => node.texts(),
    }
    .map(Some)
}

fn environment(
    service: &Node,
    paths: &Paths<'_>,
    warnings: &mut Warnings,
) -> Result<BTreeMap<String, String>, ComposeError> {
    let mut all = env_file::of_service(service, paths, warnings)?;
    let Some(node) = service.get("environment") else { return Ok(all) };
    for (at, name, value) in node.pairs(&['='])? {
        if name.is_empty() || name.contains(char::is_whitespace) {
            return Err(at.error("the name of a variable is missing: write `NAME=value`"));
        }
        // A name without a value inherits the caller's variable.
        match value.or_else(|| paths.variables.get(&name)) {
            Some(value) => {
                paths.variables.budget.spend_at(value.len(), &at)?;
                all.insert(name, value);
            }
            None => {
                let text = "has no value, neither here nor outside: the container does not get it";
                warnings.add(&at, format_args!("`{name}` {text}"));
            }
        }
    }
    Ok(all)
}

/// The container's labels. `labels` overrides `label_file`.
fn labels(
    service: &Node,
    paths: &Paths<'_>,
    warnings: &mut Warnings,
) -> Result<BTreeMap<String, String>, ComposeError> {
    let mut all = BTreeMap::new();
    for item in service.get("label_file").map_or(&[][..], Node::items) {
        let path = paths.absolute(&item.at, item.text()?)?;
        if !paths.disk().has_text(&path) {
            return Err(item.error(paths.disk().missing_message(&path, ": create it")));
        }
        env_file::add(&path, paths.variables, &mut all, warnings)?;
    }
    if let Some(node) = service.get("labels") {
        let pairs = node.pairs(&['='])?.into_iter();
        all.extend(pairs.map(|(_, name, value)| (name, value.unwrap_or_default())));
    }
    Ok(all)
}

/// The ports of `expose`, as docker names them: `80/tcp`.
fn exposed(service: &Node, warnings: &mut Warnings) -> Result<BTreeSet<String>, ComposeError> {
    let mut all = BTreeSet::new();
    for item in service.get("expose").map_or(&[][..], Node::items) {
        let text = item.text()?.trim().to_ascii_lowercase();
        let (ports, protocol) = text.split_once('/').unwrap_or((&text, "tcp"));
        let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
        match (first.parse::<u16>(), last.parse::<u16>(), protocol) {
            (Ok(first), Ok(last), "tcp" | "udp" | "sctp") if first <= last => {
                let ports = (first..=last).take(EXPOSED_RANGE_MAX);
                all.extend(ports.map(|port| format!("{port}/{protocol}")));
            }
            _ => {
                let advice = "write a port of the container, such as `80` or `53/udp`";
                warnings.add(&item.at, format_args!("`{text}` has no effect: {advice}"));
            }
        }
    }
    Ok(all)
}

fn restart(service: &Node) -> Result<RestartContainer, ComposeError> {
    let policy = service.get("deploy").and_then(|deploy| deploy.get("restart_policy"));
    let policy = policy.and_then(|policy| policy.get("condition"));
    let Some(node) = policy.or_else(|| service.get("restart")) else {
        // Docker's default is no restart after a crash. But the purpose of the mesh is to keep services running.
        return Ok(RestartContainer::OnFailure);
    };
    match node.text()?.split(':').next() {
        Some("always" | "unless-stopped" | "any") => Ok(RestartContainer::Always),
        Some("on-failure") => Ok(RestartContainer::OnFailure),
        Some("no" | "none" | "false") => Ok(RestartContainer::No),
        _ => Err(node.error("write `always`, `unless-stopped`, `on-failure` or `\"no\"`")),
    }
}

fn devices(service: &Node) -> Result<Vec<Device>, ComposeError> {
    let device = |item: &Node| {
        let part = |key| item.get(key).map(Node::text).transpose();
        let (board, container, rights) = match item.value {
            Value::Map(_) => {
                (part("source")?.unwrap_or_default(), part("target")?, part("permissions")?)
            }
            _ => {
                let mut parts = item.text()?.split(':');
                (parts.next().unwrap_or_default(), parts.next(), parts.next())
            }
        };
        // `/dev/ttyUSB0:rw` has no path in the container.
        let is_rights = |text: &str| !text.is_empty() && text.chars().all(|c| "rwm".contains(c));
        let (container, rights) = match (container, rights) {
            (Some(text), None) if is_rights(text) => (board, text),
            (container, rights) => (container.unwrap_or(board), rights.unwrap_or("rwm")),
        };
        if !board.starts_with('/') || !container.starts_with('/') || !is_rights(rights) {
            return Err(item.error("write a device like `/dev/ttyUSB0:/dev/ttyUSB0`"));
        }
        Ok(Device { board: board.into(), container: container.into(), rights: rights.into() })
    };
    service.get("devices").map_or(&[][..], Node::items).iter().map(device).collect()
}

fn security(
    service: &Node,
    container: &mut Container,
    warnings: &mut Warnings,
) -> Result<(), ComposeError> {
    for item in service.get("security_opt").map_or(&[][..], Node::items) {
        let text = item.text()?;
        let (key, value) = text.split_once([':', '=']).unwrap_or((text, "true"));
        let mut no_effect =
            |why: &str| warnings.add(&item.at, format_args!("`{text}` has no effect: {why}"));
        match (key, value.trim()) {
            ("no-new-privileges", value) => container.no_new_privileges = value != "false",
            ("seccomp", "unconfined") => container.change_options(|it| it.no_seccomp = true),
            ("systempaths", "unconfined") => container.change_options(|it| it.no_masks = true),
            ("apparmor", _) if text == key => no_effect("write `apparmor=PROFILE`"),
            ("apparmor", name) => container.change_options(|it| it.apparmor = Some(name.into())),
            ("seccomp", "builtin") => {}
            ("seccomp", _) => {
                no_effect("the usual profile applies. For more calls, write `seccomp:unconfined`");
            }
            _ => no_effect("containers run without SELinux"),
        }
    }
    Ok(())
}

/// Asks for the default AppArmor profile where a board would not assume it. The container must have its mounts.
pub(crate) fn default_apparmor(container: &mut Container) {
    if !container.privileged && container.may_conflict_with_apparmor() {
        container.change_options(|it| _ = it.apparmor.get_or_insert_default());
    }
}

fn name_servers(service: &Node) -> Result<Vec<IpAddr>, ComposeError> {
    let address = |item: &Node| {
        let text = item.text()?;
        text.trim().parse().map_err(|_| item.error(format!("`{text}` must be an IP address")))
    };
    let items = service.get("dns").map_or(&[][..], Node::items).iter();
    // An unset variable leaves an empty text.
    items.filter(|item| item.text() != Ok("")).map(address).collect()
}

fn sysctls(service: &Node) -> Result<BTreeMap<String, String>, ComposeError> {
    let Some(node) = service.get("sysctls") else { return Ok(BTreeMap::new()) };
    let pair = |(at, name, value): (crate::Place, String, Option<String>)| match value {
        Some(value) => Ok((name, value)),
        None => Err(at.error(format!("write a value: `{name}=1`"))),
    };
    node.pairs(&['='])?.into_iter().map(pair).collect()
}

fn ulimits(service: &Node) -> Result<BTreeMap<String, (u64, u64)>, ComposeError> {
    let Some(node) = service.get("ulimits") else { return Ok(BTreeMap::new()) };
    let number = |node: &Node| match node.text()? {
        // No limit.
        "-1" => Ok(u64::MAX),
        _ => node.number(),
    };
    let limit = |(key, node): &(Key, Node)| {
        let both = match (node.get("soft"), node.get("hard")) {
            (Some(soft), Some(hard)) => (number(soft)?, number(hard)?),
            (None, None) => (number(node)?, number(node)?),
            _ => return Err(node.error("write both `soft` and `hard`")),
        };
        Ok((key.name.clone(), both))
    };
    node.map()?.iter().map(limit).collect()
}

fn hosts(service: &Node) -> Result<BTreeMap<String, String>, ComposeError> {
    let Some(node) = service.get("extra_hosts") else { return Ok(BTreeMap::new()) };
    let pair = |(at, name, address): (crate::Place, String, Option<String>)| match address {
        Some(address) => {
            let address = address.trim().trim_matches(['[', ']']);
            // `host-gateway` is the board, as the container sees it.
            match address == "host-gateway" || address.parse::<IpAddr>().is_ok() {
                true => Ok((name, address.to_owned())),
                false => Err(at.error(format!("`{address}` must be an IP address"))),
            }
        }
        None => Err(at.error(format!("write the address, too: `{name}=192.168.1.10`"))),
    };
    node.pairs(&['=', ':'])?.into_iter().map(pair).collect()
}

fn health(
    service: &Node,
    warnings: &mut Warnings,
) -> Result<Option<ContainerHealth>, ComposeError> {
    let Some(node) = service.get("healthcheck") else { return Ok(None) };
    HEALTH.check(node, warnings)?;
    let shell = |line: String| vec!["/bin/sh".to_owned(), "-c".to_owned(), line];
    let disabled = node.get("disable").map_or(Ok(false), Node::flag)?;
    let command = match node.get("test") {
        _ if disabled => Vec::new(),
        None => return Ok(None),
        Some(Node { value: Value::Text(line), .. }) => shell(line.clone()),
        Some(test) => {
            let mut words = test.texts()?.into_iter();
            match words.next().as_deref() {
                Some("NONE") => Vec::new(),
                Some("CMD") if words.len() > 0 => words.collect(),
                // Further words are the arguments of the shell, from `$0` on.
                Some("CMD-SHELL") if words.len() > 0 => {
                    words.next().into_iter().flat_map(shell).chain(words).collect()
                }
                _ => {
                    return Err(test.error(
                        "begin the list with `CMD`, as in `[\"CMD\", \"curl\", \"-f\", \"http://localhost\"]`, or write the command as one text",
                    ));
                }
            }
        }
    };
    let time = |key, default| node.get(key).map_or(Ok(default), time);
    let defaults = ContainerHealth::default();
    Ok(Some(ContainerHealth {
        command,
        every_ms: time("interval", defaults.every_ms)?,
        timeout_ms: time("timeout", defaults.timeout_ms)?,
        retries: node.get("retries").map_or(Ok(defaults.retries), Node::number)?,
        start_ms: time("start_period", 0)?.max(defaults.start_ms),
    }))
}

/// The values that a `healthcheck` without `test` gives to the check of the image.
fn health_times(node: &Node) -> Result<ContainerHealth, ComposeError> {
    let time = |key| node.get(key).map_or(Ok(0), time);
    Ok(ContainerHealth {
        command: Vec::new(),
        every_ms: time("interval")?,
        timeout_ms: time("timeout")?,
        retries: node.get("retries").map_or(Ok(0), Node::number)?,
        start_ms: time("start_period")?,
    })
}

fn time(node: &Node) -> Result<u64, ComposeError> {
    let text = node.text()?;
    duration(text)
        .and_then(|time| u64::try_from((time.as_micros() + 500) / 1000).ok())
        .ok_or_else(|| node.error(format!("`{text}` must be a time with a unit, such as `30s`")))
}
