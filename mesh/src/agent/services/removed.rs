//! Answers `run` about the [data of a removed service](hedgerow_copies::removed) on this board.

use std::path::Path;
use std::time::Duration;

use hedgerow_copies::folder::EpochMarker;
use hedgerow_copies::progress::unless_stalled;
use hedgerow_copies::removed::{self, Removed};
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::placement::COUNT_MAX;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::record::Name;
use tokio::time::{Instant, sleep};

use super::sweep::Sweep;
use crate::agent::Client;
use crate::remote::pipe::{Result, failed};
use crate::remote::states::on_thread;

/// How long this board may take to learn of the removal, and to end the service.
const REMOVAL_WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Client {
    /// The data of the removed instances of a service. The list is complete for the instances with these ordinals.
    pub(in crate::agent) async fn find_removed(
        &self,
        service: &Name,
        mut ordinals: Vec<u16>,
    ) -> Result<Vec<Removed>> {
        ordinals.truncate(COUNT_MAX.into());
        for ordinal in ordinals {
            self.until_set_aside(&Instance { service: service.clone(), ordinal }).await?;
        }
        let (home, service) = (self.home.clone(), service.clone());
        on_thread(move || removed::list(&home, &service)).await
    }

    /// Copies the entry `id` into an upload, and returns the name of that state.
    pub(in crate::agent) async fn upload_removed(
        &self,
        instance: Instance,
        id: String,
        has_log: bool,
    ) -> Result<CheckpointId> {
        let in_use = self.base_of(&Name::capped(&instance.to_string())).await?;
        let (home, folder) = (self.home.clone(), self.service_folder(&instance.to_string()));
        let upload = on_thread(move || removed::upload(&home, (&instance, &id), in_use, has_log));
        unless_stalled(&folder, upload).await??.map_err(failed)
    }

    /// `rm` ends before the boards have set the data aside.
    async fn until_set_aside(&self, instance: &Instance) -> Result<()> {
        let end = Instant::now() + REMOVAL_WAIT;
        loop {
            let (is_last_try, of) = (Instant::now() > end, instance.clone());
            let sweep = self.query(|services, node| services.sweeper.sweep(node));
            let sweep = sweep.await.map_err(failed)?;
            let folder = self.service_folder(&instance.to_string());
            if on_thread(move || is_set_aside(sweep, &of, &folder)).await? {
                return Ok(());
            }
            if is_last_try {
                return Err(failed(format!("it has not set the data of {instance} aside yet")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Whether all data that this board has of an instance is set aside. Blocks.
fn is_set_aside(sweep: Option<Sweep>, instance: &Instance, folder: &Path) -> bool {
    let has_folder = || !matches!(EpochMarker::read(folder), Ok(None));
    let Some(sweep) = sweep else { return !has_folder() };
    let store = sweep.stores.known(instance);
    if sweep.epochs.contains_key(instance) {
        return store.is_none() && !has_folder();
    }
    if has_folder() {
        sweep.run();
    }
    // The job that unpacks the last copy is ahead of this one.
    store.is_none_or(|queue| queue.wait(|_| ()).is_ok()) && !has_folder()
}
