//! The keys that control placement: replicas, constraints and reserved memory.
//!
//! Release 0.3.0 accepts any value for these keys. For compatibility, an unsupported value is a warning, not an error.

use hedgerow_core::base::bounded::List;
use hedgerow_core::service::containers::Containers;
use hedgerow_core::service::placement::{CONSTRAINTS_MAX, COUNT_MAX, Constraint, Placement};

use crate::error::ComposeError;
use crate::mounts::size_of;
use crate::warnings::Warnings;
use crate::yaml::{Key, Node};

/// The combined placement of all containers of a file.
pub(crate) fn read(
    services: &[(Key, Node)],
    all: &Containers,
    warnings: &mut Warnings,
) -> Result<Placement, ComposeError> {
    let (mut placement, mut constraints) = (Placement::default(), Vec::new());
    for (_, service) in services {
        if let Some(node) = replicas(service) {
            placement.count = count(node, all, warnings)?;
        }
        if let Some(node) = deploy(service, &["mode"]).filter(|it| it.text() == Ok("global")) {
            warnings.add(
                &node.at,
                "`global` has no effect: the container runs on one board. To run it on every board, write \
                 `everywhere: true` below `x-hedgerow`",
            );
        }
        placement.reserve_bytes =
            placement.reserve_bytes.saturating_add(reserve(service, warnings));
        for (key, node) in
            deploy(service, &["placement"]).and_then(|it| it.map().ok()).unwrap_or_default()
        {
            let advice = match &*key.name {
                "constraints" => {
                    node.items()
                        .iter()
                        .for_each(|it| add_constraint(it, &mut constraints, warnings));
                    continue;
                }
                "max_replicas_per_node" => "replicas run on different boards wherever they fit",
                "preferences" => "the mesh prefers the board that is least used",
                name if name.starts_with("x-") => continue,
                _ => "Hedgerow reads only `constraints` here",
            };
            warnings.add(&key.at, format_args!("`{}` has no effect: {advice}", key.name));
        }
    }
    placement.constraints = List::capped(constraints);
    Ok(placement)
}

pub(crate) fn is_scaled_to_zero(service: &Node) -> bool {
    replicas(service).is_some_and(|node| node.number() == Ok(0_u32))
}

fn replicas(service: &Node) -> Option<&Node> {
    deploy(service, &["replicas"]).or_else(|| service.get("scale"))
}

fn deploy<'a>(service: &'a Node, path: &[&str]) -> Option<&'a Node> {
    path.iter().try_fold(service.get("deploy")?, |node, key| node.get(key))
}

/// The number of replicas. A single replica is encoded as 0, which boards of every version can read.
fn count(node: &Node, all: &Containers, warnings: &mut Warnings) -> Result<u16, ComposeError> {
    let requested = node.number::<u32>()?;
    let mut mounts = all.containers.iter().flat_map(|container| &container.mounts);
    let written = mounts.find_map(|it| it.source.volume().filter(|_| !it.read_only));
    let why = match (u16::try_from(requested), written) {
        (Ok(1), _) => return Ok(0),
        _ if all.containers.len() > 1 => {
            "The containers of a file share one board: for replicas, move this one to a file of its own".to_owned()
        }
        (_, Some(volume)) => format!(
            "Replicas would each have their own data in the volume `{volume}`: mount it read-only, or give `--shards` to \
             `run` if each instance may hold a part of the data"
        ),
        (Ok(count @ ..=COUNT_MAX), None) => return Ok(count),
        _ => format!("A service has 1 to {COUNT_MAX} instances"),
    };
    warnings.add(&node.at, format_args!("the container runs once, not {requested} times. {why}"));
    Ok(0)
}

/// The memory that a container reserves, bytes.
fn reserve(service: &Node, warnings: &mut Warnings) -> u64 {
    let node = deploy(service, &["resources", "reservations", "memory"]);
    let size = node.or_else(|| service.get("mem_reservation")).map_or(Ok(0), size_of);
    size.unwrap_or_else(|error| {
        warnings.add(&error.at, format_args!("no memory is reserved: {}", error.problem));
        0
    })
}

fn add_constraint(node: &Node, all: &mut Vec<Constraint>, warnings: &mut Warnings) {
    let text = node.text().unwrap_or_default();
    let why = match text.parse() {
        _ if text.trim_start().starts_with("node.role") => {
            "boards have no roles. Give them labels, and write `node.labels.KEY == VALUE`"
                .to_owned()
        }
        Ok(constraint) if all.contains(&constraint) => return,
        Ok(constraint) if all.len() < CONSTRAINTS_MAX => return all.push(constraint),
        Ok(_) => format!("the containers of a file have {CONSTRAINTS_MAX} constraints at most"),
        Err(error) => error.to_string(),
    };
    warnings.add(&node.at, format_args!("this constraint has no effect: {why}"));
}
