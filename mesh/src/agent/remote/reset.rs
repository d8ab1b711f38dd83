//! The target of the [task that resets a part of a service](crate::remote::reset).

use hedgerow_core::service::containers::{Containers, VOLUMES};
use hedgerow_core::trust::remote::ServiceTask;
use hedgerow_sys::places::service_folder;

use super::service::{Ended, details};
use super::session::Failure;
use super::tasks::failed;
use crate::agent::Client;
use crate::remote::pipe::{NO_VOLUME, Pipe};
use crate::remote::reset::Request;
use crate::remote::states::on_thread;
use crate::runtime::data::is_unnamed_volume_of;
use crate::runtime::{discard_layers, reset_volume};

pub(super) async fn serve(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    let name = task.service.clone();
    let found = client.query(move |_, node| {
        let instance = node.directory().instance_named(&name);
        let spec = node.ordered(&instance)?.0;
        let has_volumes = spec.state.as_deref() == Some(VOLUMES);
        Some((instance.to_string(), spec.containers().filter(|_| has_volumes)))
    });
    let (instance, all) = found.await.map_err(failed)?.ok_or_else(|| failed("it has moved"))?;
    let folder = service_folder(&client.home, &instance);

    let request = details(task)?;
    let stays_empty = matches!(request, Request::EmptyVolume(_));
    match request {
        Request::Quiesce(state) => return super::quiesce::serve(task, state, client, pipe).await,
        Request::Layers => on_thread(move || discard_layers(&folder)).await?.map_err(failed)?,
        Request::Check(volume) => drop(check(all, &volume)?),
        Request::Volume(volume) | Request::EmptyVolume(volume) => {
            let all = check(all, &volume)?;
            let lock = client.lock_start(task.service.clone()).await.map_err(failed)?;
            let lock = lock.ok_or_else(|| failed("it has been started meanwhile"))?;
            if let Some(why) = client.why_not_writable(&task.service).await? {
                return Err(failed(format!("{why}. Start it first")));
            }

            let stays_empty = stays_empty || all.seeds.contains_key(&volume);
            let store = client.store_queue(&task.service).await?;
            let reset = on_thread(move || {
                let _lock = lock;
                reset_volume(&folder, store, &volume, stays_empty)
            });
            pipe.without_work_limit().keep_alive(reset).await??.map_err(failed)?;
        }
    }
    pipe.send_json(&()).await?;
    Ok(0)
}

/// Returns the containers if one of them writes to this volume.
fn check(all: Option<Containers>, volume: &str) -> Result<Containers, Failure> {
    let Some(all) = all else {
        let why =
            "the service has no volumes. To drop all its data, use `rm`, and then `run --fresh`";
        return Err(Failure::new(NO_VOLUME, why));
    };

    let mut mounts = all.containers.iter().flat_map(|it| &it.mounts);
    let is_mounted = mounts.any(|it| it.source.volume() == Some(volume));
    let is_plain = volume.chars().all(|it| it.is_ascii_alphanumeric() || "_-.".contains(it));
    let is_of_image = is_plain && all.containers.iter().any(|it| is_unnamed_volume_of(it, volume));
    if !is_mounted && !is_of_image {
        return Err(Failure::new(
            NO_VOLUME,
            format!("the service has no volume `{volume}`: `volume ls` lists them"),
        ));
    }
    if is_mounted && !all.can_write(volume) {
        return Err(failed("that volume is read-only: change its files here, and `run` them"));
    }
    Ok(all)
}
