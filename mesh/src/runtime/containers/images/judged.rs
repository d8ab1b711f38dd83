//! What the images of a service contribute to a trial, a drill or a rolling update.

use std::io;

use hedgerow_containers::plan::{Defaults, Plan, Planned};
use hedgerow_containers::signs::Request;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_images::{Image, Store};

use super::{defaults, health_of};
use crate::runtime::backend::Job;
use crate::runtime::containers::preserve::Volumes;
use crate::runtime::error::OciError;

/// Asks the supervisor to observe the containers, if somebody waits for the result.
pub(super) fn request_signs(
    job: &Job,
    plan: &Plan,
    images: &[Image],
    is_judged: bool,
) -> io::Result<()> {
    if !is_judged && !plan.has_siblings {
        return Ok(());
    }
    let check = |Planned { container, .. }: &Planned| {
        let image = images.iter().find(|image| image.digest == container.image.digest)?;
        Some((container.name.clone(), health_of(image.health.as_ref()?, container)))
    };
    let mut request = Request::default();
    request.is_judged = is_judged;
    request.is_first_checked = job.spec.later.health.is_given();
    request.image_checks = plan.containers.iter().filter_map(check).collect();
    request.save(&job.folder)
}

/// Fails if a container loses a volume with data only because of its new image. It would start empty, and look healthy.
pub(super) fn refuse_dropped_volumes(
    store: &Store,
    old: &ServiceSpec,
    plan: &Plan,
    volumes: &Volumes,
) -> Result<(), OciError> {
    let mounted: Vec<String> = plan.containers.iter().flat_map(Planned::volumes).collect();
    let present = volumes.names();
    let is_lost = |name: &String| {
        !mounted.contains(name) && present.contains(name) && volumes.inspect(name).has_data
    };
    for before in old.containers().unwrap_or_default().containers {
        let now = plan.containers.iter().find(|it| it.container.name == before.name);
        let Some((now, image)) = now.zip(store.get(&before.image.digest)) else { continue };
        // An operator who adds a mount has chosen the new place of the data.
        let is_known = |target: &str| before.mounts.iter().any(|it| it.target == target);
        if now
            .container
            .mounts
            .iter()
            .any(|it| !is_known(&it.target) && now.image.volumes.contains(&it.target))
        {
            continue;
        }
        for path in defaults(&image.config).volumes {
            let image = Defaults { volumes: vec![path.clone()], ..Defaults::default() };
            let with_old_image = Planned { image, ..now.clone() };
            if with_old_image.volumes().iter().any(is_lost) {
                return Err(OciError::VolumeDropped { container: before.name, path });
            }
        }
    }
    Ok(())
}
