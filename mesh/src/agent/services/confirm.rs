//! Makes the present data of an instance durable, and waits until its standby has it (rule `success-is-confirmed`).

use std::time::Duration;

use hedgerow_copies::progress::unless_stalled;
use hedgerow_copies::queue::Queue;
use hedgerow_copies::state::ckpt;
use hedgerow_copies::storage::capture::open_present;
use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::{Input, ReplyError};
use hedgerow_core::node::confirmation::{CopyTarget, LocalData};
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::record::Name;
use hedgerow_sys::beneath::Folder;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::states::survives_reboot;
use crate::agent::Client;
use crate::remote::confirm::{Confirmed, NOT_COPIED, Report, Request};
use crate::remote::pipe::{Pipe, Result, WORK_MAX, error, failed};
use crate::remote::states::on_thread;

const POLL_INTERVAL: Duration = Duration::from_millis(25);
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How long the processes of a stopped instance may take to disappear.
const REST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an order may take on its way through the master.
const ORDER_TIMEOUT: Duration = Duration::from_secs(45);
/// How long nothing may happen. A standby is silent while it syncs a state.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// After this many transfers, another one is no progress: they fail.
const TRANSFERS_MAX: u64 = 16;

/// An instance with a state folder, whose active is this board.
struct Subject<'a> {
    client: &'a Client,
    instance: Instance,
    epoch: Epoch,
    /// False if a start after a power cut may use the newest state in place of the folder.
    survives_reboot: bool,
}

impl Client {
    /// Serves `Verb::Confirm`.
    pub(in crate::agent) async fn confirm(
        &self,
        name: &Name,
        request: Request,
        pipe: Pipe<'_>,
    ) -> Result<()> {
        if let Some(state) = request.pins {
            self.pin_checkpoint(name, state).await?;
            return pipe.send_json(&Report::Done(Confirmed::default())).await;
        }
        let Some(subject) = self.subject(name).await? else {
            return pipe.send_json(&Report::Done(Confirmed::default())).await;
        };
        let orders = subject.data().await?.checkpoint_orders;
        let step = watch::Sender::new(format!("the data of {name} is written to the disk"));
        let mut work =
            std::pin::pin!(subject.confirm(request.awaits_checkpoint.then_some(orders), &step));
        loop {
            let report = Report::Waiting(step.borrow().clone());
            pipe.send_json(&report).await?;
            if let Ok(confirmed) = timeout(REPORT_INTERVAL, &mut work).await {
                return pipe.send_json(&Report::Done(confirmed?)).await;
            }
        }
    }

    /// Keeps a state that this board has received, as the active keeps its checkpoints.
    async fn pin_checkpoint(&self, name: &Name, state: CheckpointId) -> Result<()> {
        let name = name.clone();
        let found = self.query(move |services, node| {
            let instance = node.directory().instance_named(&name);
            let is_here = node.holds_state(&instance, state);
            is_here.then(|| (instance, services.copies.inputs()))
        });
        let replaced = || failed("it has only newer snapshots");
        let (instance, inputs) = found.await.map_err(failed)?.ok_or_else(replaced)?;

        // This input pins any state. Its type is released, and can get no further variant.
        inputs.send(Input::Emptied { instance, state }).await.map_err(failed)
    }

    /// Why the next start of a stopped instance would not find files that are put into its folder now.
    #[cfg(feature = "containers")]
    pub(in crate::agent) async fn why_not_writable(&self, name: &Name) -> Result<Option<String>> {
        let Some(subject) = self.subject(name).await? else { return Ok(None) };
        let data = subject.data().await?;
        if data.is_first && !data.has_begun {
            return Ok(None);
        }
        Ok(subject.folder().await?.err())
    }

    /// None: the instance has no state folder.
    async fn subject(&self, name: &Name) -> Result<Option<Subject<'_>>> {
        let name = name.clone();
        let found = self.query(move |_, node| {
            let instance = node.directory().instance_named(&name);
            let (spec, epoch) = node.ordered(&instance)?;
            Some((spec.state.is_some(), survives_reboot(spec), epoch, instance))
        });
        let (has_state, survives_reboot, epoch, instance) =
            found.await.map_err(failed)?.ok_or_else(moved)?;
        Ok(has_state.then_some(Subject { client: self, instance, epoch, survives_reboot }))
    }
}

impl Subject<'_> {
    /// With `orders`, it confirms the checkpoint that follows this many earlier ones.
    async fn confirm(
        &self,
        orders: Option<u64>,
        step: &watch::Sender<String>,
    ) -> Result<Confirmed> {
        let data = match orders {
            Some(orders) => self.await_checkpoint(orders).await?,
            None => self.data().await?,
        };
        let mut confirmed = Confirmed { epoch: self.epoch.0, ..Confirmed::default() };
        if !data.has_begun {
            return Ok(confirmed);
        }
        // A state that nobody needs would only take disk space.
        let needs_state = orders.is_some() || !data.targets.is_empty() || !self.survives_reboot;
        // If the checkpoint has failed, another capture makes it or gives the cause.
        let captures = if orders.is_some() { data.is_checkpoint_due } else { needs_state };
        let folder = self.client.service_folder(&self.instance.to_string());
        let saved = unless_stalled(&folder, self.save(captures)).await;
        if let Err(why) = saved.map_err(|_| error(NOT_COPIED, "the disk does not answer"))?? {
            return match data.is_stopped {
                true => Ok(Confirmed { doubt: Some(why), ..confirmed }),
                false => Err(error(NOT_COPIED, why)),
            };
        }
        if !needs_state {
            return Ok(confirmed);
        }
        let saved = self.data().await?;
        confirmed.checkpoint = orders.and(saved.checkpoint).map(|id| ckpt(id).to_string());
        (confirmed.standby, confirmed.doubt) = self.await_copy(&saved, step).await?;
        Ok(confirmed)
    }

    /// Waits for the next order for a checkpoint, and for the end of its capture.
    async fn await_checkpoint(&self, orders: u64) -> Result<LocalData> {
        let has_order = |it: &LocalData| it.checkpoint_orders > orders;
        if !has_order(&self.until(ORDER_TIMEOUT, has_order).await?) {
            return Err(error(NOT_COPIED, "the order has not reached its board: try again"));
        }
        self.until(WORK_MAX, |it| !(it.is_checkpoint_due && it.is_capturing)).await
    }

    /// Syncs the folder. The inner error is that of [`Self::folder`].
    async fn save(&self, captures: bool) -> Result<std::result::Result<(), String>> {
        let folder = match self.folder().await? {
            Ok(folder) => folder,
            Err(why) => return Ok(Err(why)),
        };
        if captures {
            self.client.capture(&self.instance).await.map_err(|why| error(NOT_COPIED, why))?;
        }
        if self.data().await?.is_stopped {
            let secured =
                self.queue().await?.run(move |worker| worker.storage.before_edits(captures)).await;
            if let Err(error) = secured.map_err(failed)? {
                tracing::warn!(instance = %self.instance, %error, "an edit of its files may cost its older snapshots");
            }
            let synced = self.queue().await?.run(|worker| worker.sync_ended_run()).await;
            if let Err(why) = synced.map_err(failed)? {
                return Ok(Err(format!(
                    "a reboot may replace its folder with a stored snapshot: {why}"
                )));
            }
        }
        let sync = move || std::io::Result::Ok(rustix::fs::syncfs(folder.open_itself()?)?);
        let synced = on_thread(sync).await?;
        synced
            .map(Ok)
            .map_err(|why| error(NOT_COPIED, format!("its files cannot be synced: {why}")))
    }

    /// The state folder, or why the instance does not continue with the files in it.
    async fn folder(&self) -> Result<std::result::Result<Folder, String>> {
        let is_current = |it: &LocalData| !it.is_stopped || it.is_at_rest;
        let data = self.until(REST_TIMEOUT, |it| is_current(it) || !it.has_begun).await?;
        if !is_current(&data) {
            return Ok(Err(
                "its next start may replace its folder with a stored snapshot".to_owned()
            ));
        }
        self.client.adopt_stopped(&self.instance).await.map_err(failed)?;
        let (queue, epoch) = (self.queue().await?, self.epoch);
        let opened =
            queue.run(move |worker| open_present(&worker.storage, epoch)).await.map_err(failed)?;
        Ok(opened.map_err(|why| why.to_string()))
    }

    async fn queue(&self) -> Result<Queue> {
        let of = self.instance.clone();
        let queue = self.client.query(move |services, _| services.copies.store_for(&of));
        queue.await.map_err(failed)?.map_err(failed)
    }

    /// Waits until a target holds the newest state of `saved`. Returns its name, and why the standby lacks the state.
    async fn await_copy(
        &self,
        saved: &LocalData,
        step: &watch::Sender<String>,
    ) -> Result<(Option<String>, Option<String>)> {
        let has_it = |it: &CopyTarget| it.confirmed.is_some() && it.confirmed >= saved.newest;
        let (mut progress_at, mut first) = (Instant::now(), None);
        loop {
            let targets = self.data().await?.targets;
            let able = targets.iter().find(|it| has_it(it) || it.is_up && it.can_store);
            let Some(CopyTarget { name, node, .. }) = able.filter(|it| !has_it(it)) else {
                let doubt = targets.iter().find(|it| it.is_ready && !has_it(it)).map(|it| {
                    let fault = if it.is_up { "cannot store it" } else { "is not up" };
                    format!("its standby {} {fault}, and has only older data", it.name)
                });
                return Ok((able.map(|it| it.name.clone()), doubt));
            };
            step.send_replace(format!("{name} receives the data of {}", self.instance));
            let (of, to) = (self.instance.clone(), *node);
            let transfer = self.client.query(move |services, _| services.copies.transfer(&of, to));
            if let Some(number) = transfer.await.map_err(failed)?
                && number < *first.get_or_insert(number) + TRANSFERS_MAX
            {
                progress_at = Instant::now();
            }
            if progress_at.elapsed() > STALL_TIMEOUT {
                let why = self.client.failing_copies().remove(&self.instance.to_string());
                let why = why.unwrap_or_else(|| "check its disk and its network".to_owned());
                return Err(error(
                    NOT_COPIED,
                    format!("the copy to {name} makes no progress: {why}"),
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The data as soon as it `is_wanted`, or as it is when the time is over.
    async fn until(
        &self,
        limit: Duration,
        is_wanted: impl Fn(&LocalData) -> bool,
    ) -> Result<LocalData> {
        let began = Instant::now();
        loop {
            let data = self.data().await?;
            if is_wanted(&data) || began.elapsed() > limit {
                return Ok(data);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn data(&self) -> Result<LocalData> {
        let of = self.instance.clone();
        let data = self.client.query(move |_, node| node.local_data(&of)).await.map_err(failed)?;
        data.filter(|it| it.epoch == self.epoch).ok_or_else(moved)
    }
}

fn moved() -> ReplyError {
    error(NOT_COPIED, "it has moved or ended meanwhile")
}
