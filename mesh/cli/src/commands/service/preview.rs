//! `run --dry-run`: prints what an order would do.

use std::net::SocketAddr;

use hedgerow::orders::{Preview, PreviewContainer, PreviewJob, PreviewPort, Run};
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::requirements;
use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::text::wrap;
use crate::operations::service::preview::head;

/// Prints the preview.
///
/// # Errors
/// The error with which `run` would end before its order.
pub(super) async fn show(context: &Context, run: &Run) -> Outcome {
    let preview = context.orders().preview(run).await?;
    context.show(&preview, to_text)?;
    preview.refused.into_iter().next().map_or(Ok(()), |error| Err(error.into()))
}

fn to_text(it: &Preview) -> String {
    let mut lines = vec![wrap(&head(it), 0)];
    let mut section = |title: &str, rows: Vec<String>| {
        lines.extend((!rows.is_empty()).then(|| format!("{title}:")));
        lines.extend(rows.iter().map(|row| wrap(&format!("  {row}"), 6)));
    };
    section("Job", it.job.iter().flat_map(job).collect());
    section("Program", it.program.iter().cloned().collect());
    section("State folder", it.state.iter().cloned().collect());
    section("Containers", it.containers.iter().flat_map(container).collect());
    section("Built if needed", it.builds.iter().cloned().collect());
    section("Paths", it.paths.iter().map(|path| path.about.clone()).collect());
    let imports = it.imports.iter().map(|(name, path)| format!("{name}: {}", path.display()));
    section("Imports, which never replace the data of a writable volume", imports.collect());
    section("Edits", it.edits.clone());
    section("Ports", it.ports.iter().map(port).collect());
    let networks = it.networks.iter().map(|(name, all)| format!("{name}: {}", all.join(", ")));
    section("Networks", networks.collect());
    let spec = it.revision.as_ref().map(|revision| &revision.spec);
    section("Needs", spec.map(requirements::lines).unwrap_or_default());
    let hint = spec.filter(|_| it.instances.is_some()).and_then(requirements::host_network);
    section("Hints", hint.into_iter().collect());
    section("Would be set aside", it.set_aside.clone());
    section("Warnings", it.warnings.clone());
    section("Would be refused", it.refused.iter().map(ToString::to_string).collect());
    lines.push("This was a dry run: nothing was changed.".to_owned());
    lines.join("\n")
}

fn job(it: &PreviewJob) -> Vec<String> {
    let has_seconds = it.schedule.split_whitespace().count() > 5;
    let remark = if has_seconds { " (more than five fields: seconds come first)" } else { "" };
    let zone = it.time_zone.iter().map(|zone| format!("time zone: {zone}"));
    let next = it.next.iter().map(|time| due(time));
    [format!("schedule: {}{remark}", it.schedule)].into_iter().chain(zone).chain(next).collect()
}

/// `run` and `ps` show times in the zone of this computer. If the job has another zone, this shows both.
fn due(time: &str) -> String {
    let here = time.parse::<Timestamp>().ok().map(|it| it.to_zoned_datetime(TimeZone::system()));
    let here = here.filter(|it| !time.starts_with(&it.datetime().to_string()));
    let here = here.map(|it| format!(" (here {})", it.strftime("%Y-%m-%d %H:%M %Z")));
    format!("due: {}{}", time.replacen('T', " ", 1), here.unwrap_or_default())
}

fn container(it: &PreviewContainer) -> Vec<String> {
    let mounts = it.mounts.iter().map(|mount| {
        let source = mount.source.as_deref().unwrap_or_default();
        let what = match mount.kind {
            "volume" => format!("volume {source}"),
            "board" => format!("{source} of the board"),
            "docker-api" => "Docker API that only reads".to_owned(),
            other => other.to_owned(),
        };
        format!("  {}: {what}{}", mount.target, if mount.read_only { ", read-only" } else { "" })
    });
    [format!("{}: image {}", it.name, it.image)].into_iter().chain(mounts).collect()
}

fn port(it: &PreviewPort) -> String {
    let place = match it.address {
        Some(address) => SocketAddr::new(address, it.port).to_string(),
        None => format!("{} on all addresses", it.port),
    };
    format!("{} {place} ({})", it.protocol, it.name)
}
