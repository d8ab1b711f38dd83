//! The resource limits of a container. The keys under `deploy` override the keys of the service.

use hedgerow_core::service::containers::Container;

use crate::error::ComposeError;
use crate::keys::{DEPLOY, LIMITS};
use crate::mounts::size_of;
use crate::warnings::Warnings;
use crate::yaml::Node;

/// Sets the container's limits for memory, CPU and processes.
pub(crate) fn read(
    service: &Node,
    container: &mut Container,
    warnings: &mut Warnings,
) -> Result<(), ComposeError> {
    let deploy = deploy(service, warnings)?;
    let limit = |inner: &str, outer: &str, read: fn(&Node) -> Result<u64, ComposeError>| {
        let node = deploy.and_then(|limits| limits.get(inner)).or_else(|| service.get(outer));
        node.map_or(Ok(0), read)
    };
    container.memory_bytes = limit("memory", "mem_limit", size_of)?;
    container.millicores = limit("cpus", "cpus", millicores)?;
    container.pids = limit("pids", "pids_limit", pids)?;
    Ok(())
}

/// `deploy.resources.limits`.
fn deploy<'a>(
    service: &'a Node,
    warnings: &mut Warnings,
) -> Result<Option<&'a Node>, ComposeError> {
    let Some(deploy) = service.get("deploy") else { return Ok(None) };
    DEPLOY.check(deploy, warnings)?;
    let Some(resources) = deploy.get("resources") else { return Ok(None) };
    if let Some(devices) = resources.get("reservations").and_then(|all| all.get("devices")) {
        warnings.add(
            &devices.at,
            "`devices` has no effect here: name the devices in `devices` of the service",
        );
    }
    let Some(limits) = resources.get("limits") else { return Ok(None) };
    LIMITS.check(limits, warnings).map(|()| Some(limits))
}

fn millicores(node: &Node) -> Result<u64, ComposeError> {
    let text = node.text()?;
    match text.trim().parse::<f64>() {
        // The kernel accepts no quota below 0.01 cores.
        Ok(cores) if cores == 0.0 || (0.01..=4096.0).contains(&cores) => {
            Ok((cores * 1000.0).round() as u64)
        }
        _ => Err(node.error(format!(
            "`{text}` must be a number of cores, such as `1.5`, and at least 0.01"
        ))),
    }
}

fn pids(node: &Node) -> Result<u64, ComposeError> {
    match node.text()? {
        // No limit.
        "-1" => Ok(0),
        _ => node.number::<u32>().map(u64::from),
    }
}
