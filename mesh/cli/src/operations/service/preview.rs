//! Summarizes what an order would do.

use std::collections::BTreeSet;

use hedgerow::orders::Preview;
use hedgerow_core::service::containers::Source;

use crate::base::context::Context;
use crate::operations::target;

/// The paths and devices that a service needs on the board `standby`, and what to do if that board cannot have them.
pub(crate) async fn on_board(context: &Context, service: &str, standby: &str) -> Option<String> {
    let spec = target::ordered(context, service).await?;
    let mut paths = BTreeSet::new();
    for it in spec.containers()?.containers {
        paths.extend(it.devices.iter().map(|device| device.board.clone()));
        for mount in
            it.mounts.iter().filter(|mount| !it.options().docker_api.contains(&mount.target))
        {
            if let Source::Board(path) = &mount.source {
                paths.insert(path.clone());
            }
        }
    }
    (!paths.is_empty()).then(|| {
        format!(
            "it needs {} on {standby}, too. If only one board can have that, give the service `spare: 0` and a constraint \
             for that board",
            Vec::from_iter(paths).join(", ")
        )
    })
}

/// Describes how the order would change the service.
pub(crate) fn head(it: &Preview) -> String {
    let is = match it.change {
        "new" => "is a new service".to_owned(),
        "changed" => "exists, and would be changed".to_owned(),
        "unchanged" if it.unchecked.is_empty() => "exists, and is unchanged".to_owned(),
        "unchanged" => {
            let images: Vec<&str> = it.unchecked.iter().map(String::as_str).collect();
            format!(
                "exists, and is unchanged unless one of these images differs: {}",
                images.join(", ")
            )
        }
        _ => "exists, but this board does not know how it was deployed".to_owned(),
    };
    let runs = match it.instances {
        None => " It runs on every board that fits.".to_owned(),
        Some(count @ 2..) => format!(" It has {count} instances."),
        Some(_) => String::new(),
    };
    let starts = if it.stopped { " It is stopped, and would start." } else { "" };
    format!("{} {is}.{starts}{runs}", it.service)
}
