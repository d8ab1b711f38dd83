//! Signed releases of files, and of the program itself.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _};
use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::signal::unix::{self, SignalKind, signal};

use super::{Mesh, MeshError};
use crate::board::home::HomeError;
use crate::updates::application::Offer;
use crate::updates::launcher::{self, Host};

/// How long the launcher waits for the program after a signal: longer than the limit of [`Mesh::shutdown`].
const STOP_WAIT: Duration = Duration::from_secs(35);

/// A package whose version on this board has changed; see [`Mesh::updates`]. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Update(Arc<Offer>);

impl Mesh {
    /// The signed releases that this board installs. It needs [`Builder::updates`](super::Builder::updates) or
    /// [`Builder::self_update`](super::Builder::self_update). The stream begins with the last change of each package since
    /// the start of this board, and ends when the board stops.
    ///
    /// A new version is first on *trial*. [Confirm](Update::confirm) it before the deadline of the release, or it is rolled
    /// back. A failure stops later waves. You sign releases with the `hedgerow` program, and give them to one board
    /// with the feature `control`:
    ///
    /// ```text
    /// hedgerow update init
    /// hedgerow update add ./model.onnx --name model --to model.onnx --wave 25% --soak 1m
    /// hedgerow --home DATA_DIR update push --wait
    /// ```
    ///
    /// That file is then `files/model.onnx` in the [data folder](Mesh::data_dir). Read it there after a start.
    ///
    /// A release of the program comes to the *new* program, after the restart. It must be the executable itself: a script
    /// that starts another file fails its trial. The deadline is one minute, unless `update add` has `--deadline`.
    ///
    /// ```no_run
    /// # fn load(path: &std::path::Path) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(mesh: hedgerow::Mesh) -> anyhow::Result<()> {
    /// use futures::StreamExt;
    ///
    /// let mut updates = mesh.updates()?;
    /// while let Some(update) = updates.next().await {
    ///     match load(update.path()) {
    ///         Ok(()) => update.confirm(),
    ///         Err(error) => update.reject(error), // the earlier version comes as the next item
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`MeshError::UpdatesOff`].
    pub fn updates(&self) -> Result<BoxStream<'static, Update>, MeshError> {
        let mut offers = self.updates.as_ref().ok_or(MeshError::UpdatesOff)?.offers.subscribe();
        offers.mark_changed();
        let batches = stream::unfold((offers, BTreeMap::new()), async |(mut offers, before)| {
            offers.changed().await.ok()?;
            let now = offers.borrow_and_update().clone();
            let changed = now
                .values()
                .filter(|it| before.get(&it.name).is_none_or(|old| !Arc::ptr_eq(old, it)));
            Some((stream::iter(Vec::from_iter(changed.cloned().map(Update))), (offers, now)))
        });
        let client = self.client.clone();
        Ok(batches.flatten().take_until(async move { client.stopped().await }).boxed())
    }

    pub(super) fn with_restart_task(mut self) -> Self {
        let (shared, updates) = (self.share(), self.updates.as_ref());
        if let Some(alive) = &mut self.alive
            && updates.is_some_and(|it| it.program.is_some())
        {
            alive.restart_task = Some(self.client.spawn(shared.restart_for_updates()));
        }
        self
    }

    /// Replaces this process when another version of the program is due.
    async fn restart_for_updates(self) {
        self.client.updates().wants_restart().await;
        // The node keeps running, so that the program does not end by itself meanwhile.
        self.prepare_stop().await;
        tracing::error!(error = %launcher::restart(), "cannot start {} again", launcher::installed().display());
        std::process::exit(1);
    }
}

impl Update {
    /// The name of the package.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Its version now. 0: the package was removed, or its first release was rolled back.
    pub fn version(&self) -> u64 {
        self.0.version
    }

    /// The file or folder. With version 0, it may be missing.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// False after a rollback or a removal. [`confirm`](Self::confirm) and [`reject`](Self::reject) then do nothing.
    pub fn is_trial(&self) -> bool {
        self.0.is_trial
    }

    /// Says that this version works. It stays, unless you reject it during the soak time of the release.
    pub fn confirm(&self) {
        self.0.verdict.send_modify(|it| _ = it.get_or_insert(Ok(())));
    }

    /// Rolls this version back. `hedgerow update status` shows the reason.
    pub fn reject(&self, why: impl std::fmt::Display) {
        self.0.verdict.send_replace(Some(Err(why.to_string())));
    }
}

/// Becomes the launcher if a release has replaced this program. Then it returns only an error.
pub(super) async fn launch_released(home: &Path) -> Result<(), HomeError> {
    let failed =
        |source| HomeError::Io { what: "launch the program in", path: home.to_owned(), source };
    if launcher::parent().is_some() {
        set_parent_process_death_signal(Some(Signal::KILL)).map_err(|it| failed(it.into()))?;
    }
    if !launcher::is_needed(home) {
        return Ok(());
    }
    let [terminate, interrupt] =
        [SignalKind::terminate(), SignalKind::interrupt()].map(|it| signal(it).map_err(failed));
    launcher::run(home, &mut Signals(terminate?, interrupt?)).await?;
    std::process::exit(0)
}

struct Signals(unix::Signal, unix::Signal);

impl Host for Signals {
    type Stop = Signal;

    async fn stop(&mut self) -> Signal {
        tokio::select! {
            _ = self.0.recv() => Signal::TERM,
            _ = self.1.recv() => Signal::INT,
        }
    }

    async fn signal_for(signal: Signal) -> (Signal, Duration) {
        (signal, STOP_WAIT)
    }
}
