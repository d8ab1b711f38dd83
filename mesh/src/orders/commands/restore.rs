//! Lets instances begin again with other states: from outside of the mesh, or older ones that a board keeps.
//!
//! ```text
//! parts, states ─▶ a board ─▶ one order, with the version and the states ─▶ it serves ─▶ the standby confirms
//! ```
//!
//! Nothing starts on the data that is replaced. The board sets that data aside.

use std::fmt::{self, Debug};
use std::io::{self, Read};
use std::sync::Arc;

use hedgerow_core::base::bounded::Text;
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::containers::EDITS;
use hedgerow_core::service::order::{Action, Instance};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::record::Name;
use hedgerow_core::wire::{WIRE_PLACES, WIRE_REPLACES};
use hedgerow_replication::SealedManifest;
use hedgerow_replication::chunk::ChunkSource;
use hedgerow_volume::parts;

use super::super::follow::Goal;
use super::super::{Error, Orders, Progress, Result, Revision, Run, Source, Started};
use super::upload::Origin;
use super::{NO_STATE, Part, StateAt, is_active_of, refused};
use crate::remote::imports::is_streamed;

/// How often an order is given that conflicts with a move.
const TRIES_MAX: usize = 3;

/// Opens the bytes of a blob. It is called on a thread that may block, and perhaps once for each of several boards.
pub type OpenPart = Arc<dyn Fn(&Part) -> io::Result<Box<dyn Read + Send>> + Send + Sync>;

type OpenState = Arc<dyn Fn() -> io::Result<Box<dyn parts::Source + Send>> + Send + Sync>;

/// The initial state of one instance, which the caller uploads to the mesh.
#[derive(Clone)]
#[non_exhaustive]
pub struct InitialState {
    /// The number of the instance: 0, or that of a shard.
    pub ordinal: u16,
    /// Its files.
    pub manifest: SealedManifest,
    /// Their content. It is read on a thread that may block.
    pub chunks: Arc<dyn ChunkSource + Send + Sync>,
    /// If `manifest` is only a first part: the bytes of the whole state, and what reads it.
    pub(super) parts: Option<(u64, OpenState)>,
}

/// What a service gets back beside its order. Make it with `Restored::default()`.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Restored {
    /// One state for each instance that has one.
    pub states: Vec<InitialState>,
    /// The blobs of its images and imports that are available, and a function that opens each one. Other images come from
    /// their registries.
    pub parts: Option<(Vec<Part>, OpenPart)>,
}

impl InitialState {
    /// The state of the instance with this number.
    pub fn new(
        ordinal: u16,
        manifest: SealedManifest,
        chunks: Arc<dyn ChunkSource + Send + Sync>,
    ) -> Self {
        Self { ordinal, manifest, chunks, parts: None }
    }

    /// A state of any size. `open` is called once for each attempt. Blocks.
    #[doc(hidden)]
    pub fn in_parts<S: parts::Source + Send + Sync + 'static>(
        ordinal: u16,
        open: impl Fn() -> io::Result<S> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let mut source = open()?;
        let first = source.next_part()?;
        let open: OpenState = Arc::new(move || Ok(Box::new(open()?)));
        let parts = (!first.is_whole()).then_some((first.bytes, open));
        Ok(Self { ordinal, manifest: first.manifest, chunks: Arc::new(source), parts })
    }
}

impl Orders {
    /// Runs a revision with these states, and waits until it runs and its standby has them. In a service
    /// that exists, they replace the current states, whose files are set aside. Blobs and states are on a board, and
    /// verified, before any order is given.
    ///
    /// # Errors
    /// A state or blob cannot be read or stored, and then nothing has changed. Or as for [`Orders::run_revision`].
    pub async fn restore_revision(&self, revision: &Revision, with: &Restored) -> Result<Started> {
        let mut revision = revision.clone();
        let name = revision.spec.name.clone();
        if !with.states.is_empty() {
            self.add_instances_for(&mut revision, &with.states).await?;
        }
        let mut before = self.instances_of_service(&name).await?;
        let former_board = self.former_board(&before).await?;
        if former_board.is_some() {
            before.clear();
        }
        if !before.is_empty() && !with.states.is_empty() {
            drop_missing_archives(&mut revision.spec, with)?;
        }
        if let Some((parts, open)) = &with.parts {
            self.put_parts(&mut revision.spec, parts, open).await?;
        }
        let (mut states, mut restored_bytes) = (Vec::new(), 0);
        for state in &with.states {
            let (ordinal, origin) = (state.ordinal, Origin::Caller(state));
            let instance = Instance { service: name.clone(), ordinal }.to_string();
            let current = before.iter().find(|it| it.ordinal == ordinal);
            restored_bytes += origin.bytes();
            states.push((ordinal, self.put_state(&instance, origin, current).await?));
        }
        if let Some(board) = former_board {
            self.report(Progress::Warning(&format!(
                "{name} was on a former board called {board}, which is down, so it is removed and placed again. Its files stay on that board's disk."
            )));
            self.remove(&name, true).await?;
        }
        let run = Run::of_revision(revision, "restore".to_owned());
        Orders { restored_bytes, ..self.clone() }.run_with_states(run, states).await
    }

    /// Lets an instance begin again with a state that any board keeps, and waits until it runs and its standby has the
    /// state. The current files are set aside. `is_on_active`: no upload is needed.
    ///
    /// # Errors
    /// No board has the state, the master refuses, or the instance does not run with it.
    #[doc(hidden)]
    pub async fn restore_state(
        &self,
        instance: &str,
        mut at: CheckpointId,
        is_on_active: bool,
    ) -> Result<()> {
        let Some(view) = self.instances_of(instance).await?.into_iter().next() else {
            // The master says what is wrong with the name.
            return self.order(Action::Restore { service: Name::capped(instance), at }).await;
        };
        // Only a `run` order starts a stopped service from another state. It would also start the other instances.
        let needs_run =
            is_stopped(&view) && self.instances_of_service(view.service()).await?.len() == 1;
        let mut orders = self.clone();
        if !is_on_active || needs_run && !at.is_given() {
            let reader = self.read_state_in_parts(&view.instance, StateAt::Named(at)).await?;
            let mut reader =
                reader.ok_or_else(|| refused(NO_STATE, format!("{instance} has no state")))?;
            orders.restored_bytes = Origin::Board(&mut reader).bytes();
            at = self.put_state(&view.instance, Origin::Board(&mut reader), Some(&view)).await?;
        }
        if needs_run {
            let run = Run::of_revision(
                self.present_revision(view.service()).await?,
                "restore".to_owned(),
            );
            return orders.run_with_states(run, vec![(view.ordinal, at)]).await.map(drop);
        }
        self.order_restore(&view.instance, at).await?;
        orders.follow_restore(std::slice::from_ref(&view)).await?;
        self.confirm_data(&format!("{}.{}", view.service(), view.ordinal)).await.map(drop)
    }

    /// Runs a revision with uploaded states, by ordinal. Waits until it runs with them, and its standby has them.
    pub(in crate::orders) async fn run_with_states(
        &self,
        run: Run,
        states: Vec<(u16, CheckpointId)>,
    ) -> Result<Started> {
        let Source::Revision(revision) = &run.source else {
            return Err(Error::Usage(
                "only a revision can replace the states of a service".to_owned(),
            ));
        };
        if states.is_empty() {
            return self.run(&run).await;
        }
        let name = revision.spec.name.to_string();
        let mut replaced = self.instances_of_service(&name).await?;
        replaced.retain(|it| states.iter().any(|(ordinal, _)| *ordinal == it.ordinal));
        if !replaced.is_empty() && self.board.status().await?.wire < WIRE_REPLACES {
            self.replace_on_older_boards(&revision.spec, &replaced, &states).await?;
        }
        let run = Run { set_aside: run.set_aside || !replaced.is_empty(), ..run };
        let started = Orders { initial_states: states, ..self.clone() }.run(&run).await?;
        // With an unchanged version, `run` may have seen the instances from before the order.
        self.follow_restore(&replaced).await?;
        self.confirm_start(&name, started).await
    }

    /// An older master replaces a state only with an order of its own. That is safe if the version stays and runs.
    async fn replace_on_older_boards(
        &self,
        spec: &ServiceSpec,
        replaced: &[InstanceView],
        states: &[(u16, CheckpointId)],
    ) -> Result<()> {
        let name = spec.name.to_string();
        if replaced.iter().any(is_stopped)
            || !self.present_revision(&name).await?.spec.is_same_version(spec)
        {
            let message = format!(
                "older boards would first start {name} on its present data, so nothing was changed. Update all boards, or set that data aside with `{} rm {name}`",
                self.program
            );
            return Err(refused("update-first", message));
        }
        for (ordinal, at) in states {
            if let Some(it) = replaced.iter().find(|it| it.ordinal == *ordinal) {
                self.order_restore(&it.instance, *at).await?;
            }
        }
        Ok(())
    }

    /// The name of a board of these instances that is down and has been replaced by one of the same name, as after a
    /// new SD card. Fails if a board is down otherwise, because it may come back, or its standby takes over.
    async fn former_board(&self, instances: &[InstanceView]) -> Result<Option<String>> {
        let (up, mut former) = (self.boards_for(&[]).await?.others, None);
        for it in instances.iter().filter(|it| !it.is_everywhere() && !it.active.is_empty()) {
            if up.iter().any(|board| is_active_of(it, board)) {
                continue;
            }
            if it.ready && !is_stopped(it) || up.iter().all(|board| board.name != it.active) {
                let message = format!(
                    "the board of {} is down. Wait for the takeover, or remove the service first: `{} rm {} --force`",
                    it.instance,
                    self.program,
                    it.service()
                );
                return Err(refused("unreachable", message));
            }
            former = Some(it.active.clone());
        }
        Ok(former)
    }

    async fn instances_of_service(&self, service: &str) -> Result<Vec<InstanceView>> {
        let mut all = self.board.instances().await?;
        all.retain(|it| it.service() == service);
        Ok(all)
    }

    /// Checks that the mesh can take these states, and gives the service an instance for each of them.
    async fn add_instances_for(
        &self,
        revision: &mut Revision,
        states: &[InitialState],
    ) -> Result<()> {
        let name = revision.spec.name.to_string();
        if revision.is_everywhere || revision.spec.state.is_none() {
            return Err(Error::Usage(format!("{name} has no state folder, so it takes no state")));
        }
        if self.board.status().await?.wire < WIRE_PLACES {
            let message = format!("update all boards first: older ones cannot restore {name}");
            return Err(refused("update-first", message));
        }
        let count = states.iter().map(|it| it.ordinal.saturating_add(1)).max().unwrap_or(1);
        if count > revision.spec.later.placement.instances() {
            revision.spec.later.placement.count = count;
            revision.spec.check().map_err(|why| Error::Usage(format!("{name}: {why}")))?;
            self.report(Progress::Note(&format!(
                "{name} gets {count} instances, one for each state."
            )));
        }
        Ok(())
    }

    async fn order_restore(&self, instance: &str, at: CheckpointId) -> Result<()> {
        let mut tries = 1;
        loop {
            match self.order(Action::Restore { service: Name::capped(instance), at }).await {
                // A failing instance moves from board to board, which conflicts with this order.
                Err(error) if error.code() == "conflict" && tries < TRIES_MAX => tries += 1,
                ordered => return ordered,
            }
        }
    }

    /// Waits until these instances serve under a later epoch.
    async fn follow_restore(&self, before: &[InstanceView]) -> Result<()> {
        let Some(name) = before.first().map(InstanceView::service) else { return Ok(()) };
        let _step = self.step(Progress::Began(&format!("{name} gets its state")));
        self.follow(&Goal::of_restore(name, before)).await.map(drop)
    }
}

fn is_stopped(it: &InstanceView) -> bool {
    matches!(it.service_state(), ServiceState::Stopped | ServiceState::Stopping)
}

/// Drops the missing import archives whose files are in the restored states. The board of a running service fetches
/// each archive before it accepts a new version, so a missing archive would block the restore.
fn drop_missing_archives(spec: &mut ServiceSpec, with: &Restored) -> Result<()> {
    let Some(mut all) = spec.containers() else { return Ok(()) };
    let has_state = |ordinal| with.states.iter().any(|it| it.ordinal == ordinal);
    let each_has_state = (0..spec.later.placement.instances()).all(has_state);
    let parts = with.parts.as_ref().map_or(&[][..], |(parts, _)| parts);
    let mut seeds = all.seeds.clone();
    seeds.retain(|volume, seed| {
        if volume.ends_with(EDITS) {
            // The state has the edits. An order without their digest would undo them.
            seed.bytes = 0;
        }
        let is_in_states = if all.can_write(volume) { has_state(0) } else { each_has_state };
        !is_in_states || is_streamed(seed) || parts.iter().any(|it| it.digest == seed.digest)
    });
    if seeds != all.seeds {
        all.seeds = seeds;
        spec.later.containers = Text::capped(&all.to_json()?);
    }
    Ok(())
}

impl Debug for InitialState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "state {} for instance {}", self.manifest.ckpt, self.ordinal)
    }
}

impl Debug for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Restored").field("states", &self.states).finish_non_exhaustive()
    }
}
