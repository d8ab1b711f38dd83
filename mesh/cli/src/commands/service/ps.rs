//! `ps` and `resolve`: the services, and where they can be reached.

mod overview;

use std::collections::{BTreeMap, BTreeSet};

use hedgerow::client::Contact;
use hedgerow::control::schema::{
    ContainerState, ContainerView, Detail, ExtendedStatus, FollowerView, FsyncState, InstanceView,
    ResolvedView, ServiceState,
};
use hedgerow_core::interface::capacity::NO_OTHER_BOARD;
use hedgerow_core::interface::io::PublishedView;
use hedgerow_core::interface::reason::ServiceReason;
use hedgerow_core::policy::paths::ip_in;
use hedgerow_core::trust::ticket::host_in;
use serde::Serialize;

use self::overview::Overview;
use crate::base::client::segment;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::output::{active, copy, loss, wants_no_standby};
use crate::base::text::{self, Table, wrap};
use crate::operations::service::addresses::reach_with;
use crate::operations::service::job;
use crate::operations::target::{self, Target};

#[derive(clap::Args, Debug)]
pub(crate) struct PsArgs {
    /// Only these services or instances, with their details.
    #[arg(value_name = "SERVICE")]
    targets: Vec<Target>,
    /// No effect: stopped services are always listed.
    #[arg(short, long, hide = true)]
    all: bool,
}

/// An instance in `ps`.
#[derive(Serialize)]
struct Listed<'a> {
    #[serde(flatten)]
    view: &'a InstanceView,
    #[serde(skip_serializing_if = "Option::is_none")]
    not_copied: Option<&'a BTreeSet<String>>,
    /// None if its board has not answered.
    #[serde(flatten)]
    detail: Option<&'a Detail>,
    /// Only if `detail` lacks it.
    #[serde(skip_serializing_if = "Option::is_none")]
    follower: Option<&'a FollowerView>,
}

/// Lists every instance, or those that are named.
///
/// # Errors
/// No agent answers, or a name is unknown.
pub(crate) async fn ps(context: &Context, args: PsArgs) -> Outcome {
    let mut wanted = Vec::new();
    for target in &args.targets {
        wanted.extend(target.known(context).await?.instances);
    }
    let first = wanted.first().map(InstanceView::service);
    let only = first.filter(|first| wanted.iter().all(|it| it.service() == *first));
    let client = context.client();
    let (status, details) =
        tokio::join!(client.get::<ExtendedStatus>("/v1/status"), target::details(context, only));
    let ExtendedStatus { base: mut status, mut followers, .. } = status?;
    // Only the active of an instance knows the lag.
    followers
        .extend(details.iter().filter_map(|(name, it)| Some((name.clone(), it.follower.clone()?))));
    let is_wanted = |name: &str| wanted.is_empty() || wanted.iter().any(|it| it.instance == name);
    status.workloads.retain(|it| is_wanted(&it.instance));
    status.not_copied.retain(|name, _| is_wanted(name));
    // Without advice, the notice is about other boards that are down.
    let only_board = status.notices.iter().find(|it| it.code == "alone" && !it.next.is_empty());
    let only_board = only_board.filter(|_| !status.workloads.is_empty());
    let only_board = only_board.map(|it| format!("{}: {}.", it.subject, it.text));
    let instances = &status.workloads;
    let listed = instances.iter().map(|view| {
        let (detail, not_copied) =
            (details.get(&view.instance), status.not_copied.get(&view.instance));
        let is_in_detail = detail.is_some_and(|it| it.follower.is_some());
        let follower = followers.get(&view.instance).filter(|_| !is_in_detail);
        Listed { view, not_copied, detail, follower }
    });
    context.show(&listed.collect::<Vec<_>>(), |_| {
        if let Some(clone) = status.problems.iter().flatten().find(|it| it.code == "is-clone") {
            return wrap(&format!("{}: {}", clone.text, clone.next), 2);
        }
        let services = match (instances.is_empty(), &status.master) {
            (false, _) => {
                let (published, is_only_board) = (&status.published, only_board.is_some());
                let (details, followers) = (&details, &followers);
                let table = if wanted.is_empty() && context.verbose == 0 {
                    let problems = status.problems.as_deref().unwrap_or_default();
                    Overview { published, problems, details, followers, is_only_board }
                        .table(instances, text::screen_width())
                } else {
                    detailed(instances, published, (details, followers), is_only_board)
                };
                table.render_dense(text::screen_width())
            }
            (true, Some(_)) => "Nothing runs yet; `hedgerow run FILE` runs a service.\n".to_owned(),
            (true, None) => "No master has told this board yet what runs.\n".to_owned(),
        };
        let waits = Some(&status.waits_for).filter(|why| !why.is_empty());
        let warnings = waits.into_iter().chain(&status.warnings).chain(&only_board);
        let warnings = warnings.map(|warning| wrap(warning, 2) + "\n");
        let not_copied = status.not_copied.iter().map(|(name, paths)| {
            let paths = paths.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
            wrap(&format!("{name} can write to paths that are not copied: {paths}"), 2) + "\n"
        });
        services + &not_copied.chain(warnings).collect::<String>()
    })
}

/// Prints where a service can be reached: only `host:port`, for scripts.
///
/// # Errors
/// No agent answers, there is no such service or port, or the service does not run.
pub(crate) async fn resolve(context: &Context, name: &ShortName, port: Option<&str>) -> Outcome {
    let path = format!("/v1/resolve/{}", segment(&name.to_string()));
    let answer = context.client().get(&path).await;
    if answer.is_err()
        && context
            .orders()
            .find(&name.to_string())
            .await
            .is_ok_and(|it| it.is_some_and(|it| it.is_everywhere()))
    {
        let message =
            format!("`{name}` runs everywhere: connect to its published port on any board");
        return Err(Failure::new(Exit::NotFound, "everywhere", message));
    }
    let mut resolved: ResolvedView = answer?;
    let ports: Vec<&str> = resolved.endpoints.keys().map(String::as_str).collect();
    let listed = ports.join(", ");
    if let Some(port) = port {
        let Some(address) = resolved.endpoints.get(port).cloned() else {
            let message = format!("`{name}` has no port called `{port}`; it has: {listed}");
            return Err(Failure::new(Exit::NotFound, "no-such-port", message));
        };
        resolved.endpoints = [(port.to_owned(), address)].into();
    }
    if resolved.endpoints.len() > 1 && !context.json {
        let message = format!("`{name}` has several ports; choose one with --port: {listed}");
        return Err(Failure::new(Exit::NotFound, "ambiguous-port", message));
    }
    if let Some(gateway) = &context.gateway {
        for_client(context, &gateway.board().await?, &mut resolved).await?;
    }
    context.show(&resolved, |resolved| resolved.endpoints.values().cloned().collect())
}

/// An address on the loopback of the entry board is useless on another computer. A published port of that board takes its place.
async fn for_client(context: &Context, gateway: &Contact, resolved: &mut ResolvedView) -> Outcome {
    // The first address is the one at which this client has reached the board.
    let reached = gateway.addresses.first().map_or("", |address| address);
    let is_elsewhere = ip_in(reached).is_some_and(|ip| !ip.is_loopback());
    let Some(host) = host_in(reached).filter(|_| is_elsewhere) else { return Ok(()) };
    let service = &resolved.service;
    for (name, address) in &mut resolved.endpoints {
        if !address.parse().is_ok_and(|it: std::net::SocketAddr| it.ip().is_loopback()) {
            continue;
        }
        let instances = context.orders().instances_of(service).await?;
        let mut published = instances.iter().flat_map(|it| &it.published);
        let Some(port) = published.find_map(|it| it.strip_prefix(&format!("{name}="))) else {
            let message = format!(
                "only boards reach the port `{name}` of `{service}`: publish it, and this client \
                 reaches it at {host}"
            );
            return Err(Failure::new(Exit::NotFound, "not-published", message));
        };
        *address = format!("{host}:{port}");
    }
    Ok(())
}

const EPOCH_WIDTH: usize = 5;

pub(super) fn table(instances: &[InstanceView]) -> String {
    detailed(instances, &[], (&BTreeMap::new(), &BTreeMap::new()), false)
        .render_dense(text::screen_width())
}

/// Endpoints and reasons can be long, so they share the last column, which is wrapped. `is_only_board` omits the lack
/// of a standby, which one line below the table explains.
fn detailed(
    instances: &[InstanceView],
    published: &[PublishedView],
    (details, followers): (&BTreeMap<String, Detail>, &BTreeMap<String, FollowerView>),
    is_only_board: bool,
) -> Table {
    let mut table =
        Table::new(&["INSTANCE", "STATE", "ACTIVE", "STANDBY", "EPOCH", "ENDPOINTS, COPY, WHY"]);
    for instance in instances {
        let detail = details.get(&instance.instance);
        // All instances of a service are reached in the same way.
        let mut last =
            if instance.ordinal == 0 { reach_with(instance, published) } else { Vec::new() };
        last.extend(instance.endpoints.iter().filter(|it| !is_published(instance, it)).cloned());
        let of_process = detail.filter(|it| it.containers.is_empty() && instance.job.is_none());
        last.extend(of_process.and_then(|it| Some(up(it.uptime_ms?) + &restarts(it.restarts))));
        last.extend(job::lines(instance));
        last.extend(wants_no_standby(instance).then(|| "no standby: spare = 0".to_owned()));
        last.extend(Some(copy(instance)).filter(|copy| !copy.is_empty()));
        let waits = instance.fsync_state() == Some(FsyncState::Waiting);
        last.extend(loss(instance).filter(|_| !is_only_board || waits));
        last.extend(followers.get(&instance.instance).map(follower));
        last.extend(reasons(instance, is_only_board));

        // After a forced recovery, epochs are long numbers.
        let mut epoch = instance.epoch.to_string();
        if epoch.len() > EPOCH_WIDTH {
            last.push(format!("epoch {}", std::mem::take(&mut epoch)));
        }
        table.row(vec![
            instance.instance.clone(),
            instance.state.to_owned(),
            active(instance).to_owned(),
            instance.standby.clone().unwrap_or_else(|| "-".to_owned()),
            epoch,
            last.join("\n"),
        ]);

        let all = detail.map_or(&[][..], |it| &it.containers);
        let width = all.iter().map(|it| it.name.len()).max().unwrap_or(0);
        for it in containers(instance, all) {
            table.below(&format!("{}/{:width$}  {}", instance.instance, it.name, condition(it)));
        }
    }
    table
}

/// Why the instance does not run or is not protected, and what else its boards remark.
fn reasons(instance: &InstanceView, is_only_board: bool) -> Option<String> {
    let no_standby = ServiceReason::NoRoomForStandby(NO_OTHER_BOARD.to_owned()).to_string();
    let why = instance.why.split("; ").filter(|it| !is_only_board || *it != no_standby);
    Some(why.collect::<Vec<_>>().join("; ")).filter(|why| !why.is_empty())
}

/// The containers to list. A stopped one is news only while the rest of its service runs.
fn containers<'a>(
    instance: &InstanceView,
    all: &'a [ContainerView],
) -> impl Iterator<Item = &'a ContainerView> {
    let runs = instance.service_state() == ServiceState::Running && instance.job.is_none();
    all.iter().filter(move |it| runs || it.state != ContainerState::Stopped)
}

/// `follower office, 0.3 s behind`.
fn follower(it: &FollowerView) -> String {
    let state = if it.up { "" } else { " is down" };
    let lag = it.lag_ms.map_or("lag unknown".to_owned(), |ms| text::age(ms) + " behind");
    format!("follower {}{state}, {lag}", it.board)
}

/// Whether clients have a stable port instead of this endpoint, which changes with each start.
fn is_published(instance: &InstanceView, endpoint: &str) -> bool {
    let mut ports = instance.published.iter().chain(&instance.bound);
    ports.any(|port| port.split('=').next() == endpoint.split('=').next())
}

/// `up 3m (healthy), 2 restarts`.
pub(crate) fn condition(it: &ContainerView) -> String {
    let state = match it.state {
        ContainerState::Running => up(it.uptime_ms.unwrap_or(0)),
        ContainerState::Waiting => "waiting".to_owned(),
        ContainerState::Restarting => "restarting".to_owned(),
        ContainerState::Exited => format!("exited ({})", it.exit_code.unwrap_or(0)),
        ContainerState::Stopped => "stopped".to_owned(),
        _ => "unknown".to_owned(),
    };
    let health = match it.healthy {
        _ if it.failing && it.state != ContainerState::Exited => " (failing)",
        Some(true) => " (healthy)",
        Some(false) => " (health: starting)",
        None => "",
    };
    state + health + &restarts(it.restarts.into())
}

fn up(ms: u64) -> String {
    format!("up {}", text::ago(ms.max(1_000)))
}

fn restarts(count: u64) -> String {
    match count {
        0 => String::new(),
        1 => ", 1 restart".to_owned(),
        count => format!(", {count} restarts"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_long_names() -> InstanceView {
        InstanceView {
            ordinal: 0,
            job: None,
            boards: Vec::new(),
            fsync: String::new(),
            scaling: None,
            instance: "a-service-with-a-long-name".to_owned(),
            state: "starting",
            active: "a-long-board-name".to_owned(),
            standby: Some("another-board".to_owned()),
            epoch: 123_456_789,
            endpoints: vec!["own=255.255.255.255:65535".to_owned(), "http=[::1]:2".to_owned()],
            starts: None,
            lease_ms: None,
            ready: true,
            unable: false,
            fill: Some("one-more-board".to_owned()),
            copy_age_ms: Some(400),
            spec: None,
            current: true,
            why: "word ".repeat(20),
            about: String::new(),
            failing: false,
            published: vec!["http=8080".to_owned()],
            bound: Vec::new(),
            addresses: vec!["192.0.2.50/24".to_owned()],
            address_fault: String::new(),
            drill: None,
            update: None,
        }
    }

    fn shown(all: &[InstanceView], width: usize) -> String {
        detailed(all, &[], (&BTreeMap::new(), &BTreeMap::new()), false).render_dense(width)
    }

    #[test]
    fn on_a_wide_screen_a_healthy_service_takes_one_line_and_a_faulty_one_shows_its_fault() {
        let healthy = InstanceView {
            instance: "shop".to_owned(),
            state: "running",
            active: "barn".to_owned(),
            standby: Some("shed".to_owned()),
            epoch: 1,
            endpoints: vec!["http=192.0.2.1:40000".to_owned()],
            fsync: "protected".to_owned(),
            fill: None,
            why: String::new(),
            addresses: Vec::new(),
            ..with_long_names()
        };
        let unable = [InstanceView { ready: false, unable: true, ..healthy.clone() }];
        let healthy = [healthy];
        let wide = shown(&healthy, 160);
        assert!(wide.lines().count() == 2 && wide.contains("loses no fsynced"), "{wide}");
        let text = shown(&unable, 160);
        assert!(text.contains("cannot start it") && !text.contains("loses no fsynced"), "{text}");
    }

    #[test]
    fn the_list_fits_the_screen_whatever_things_are_called() {
        let text = shown(&[with_long_names()], text::WIDTH);
        assert!(
            text.lines().all(|line| line.chars().count() <= crate::base::text::WIDTH),
            "{text}"
        );
        assert!(text.contains("own=255.255.255.255:65535") && !text.contains("[::1]"), "{text}");
        assert!(text.contains("ready, 0.4 s old"), "{text}");
        assert!(text.contains("epoch 123456789"), "{text}");
    }
}
