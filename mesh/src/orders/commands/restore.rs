//! Lets instances begin again with other states: from outside of the mesh, or older ones that a board keeps.
//!
//! ```text
//! parts, states ─▶ a board ─▶ one order, with the version and the states ─▶ it serves ─▶ the standby confirms
//! ```
//!
//! A running instance first stops gracefully. Nothing starts on the data that is replaced. The board sets that data aside.

use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::service::containers::EDITS;
use hedgerow_core::service::order::{Action, Instance};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::record::Name;
use hedgerow_core::wire::{WIRE_PLACES, WIRE_REPLACES};

use crate::orders::board::is_stopped;
use crate::orders::follow::Goal;
use crate::orders::quiesce::quiesce;
use crate::orders::specs::set_containers;
use crate::orders::states::is_active_of;
use crate::orders::states::upload::{self, Origin, Uploads};
use crate::orders::{
    Error, InitialState, Orders, Progress, Restored, Result, Revision, Run, Source, Started,
    StateAt, confirm, follow, run, states,
};
use crate::remote::imports::is_streamed;
use crate::remote::pipe::NO_STATE;

/// How often an order is given that conflicts with a move.
const TRIES_MAX: usize = 3;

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
        let mut before = self.session.views_of(&name).await?;
        let former_board = self.former_board(&before).await?;
        if former_board.is_some() {
            before.clear();
        }
        if !before.is_empty() && !with.states.is_empty() {
            drop_missing_archives(&mut revision.spec, with)?;
        }
        if let Some((parts, open)) = &with.parts {
            upload::put_parts(&self.session, &mut revision.spec, parts, open).await?;
        }
        let mut uploads = Uploads::default();
        for state in &with.states {
            let (ordinal, origin) = (state.ordinal, Origin::Caller(state));
            let instance = Instance { service: name.clone(), ordinal }.to_string();
            let current = before.iter().find(|it| it.ordinal == ordinal);
            uploads.bytes += origin.bytes();
            let uploaded = upload::put_state(
                &self.session,
                (&instance, revision.spec.disk()),
                origin,
                current,
            )
            .await?;
            uploads.states.push((ordinal, uploaded));
        }
        if let Some(board) = former_board {
            self.session.warn(&format!(
                "{name} was on a former board called {board}, which is down, so it is removed and placed again. Its files stay on that board's disk."
            ));
            self.remove(&name, true).await?;
        }
        let run = Run::of_revision(revision, "restore".to_owned());
        self.run_with_states(run, &uploads).await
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
            is_stopped(&view) && self.session.views_of(view.service()).await?.len() == 1;
        let mut uploads = Uploads::default();
        if !is_on_active || needs_run && !at.is_given() {
            let reader = self.read_state_in_parts(&view.instance, StateAt::Named(at)).await?;
            let mut reader = reader
                .ok_or_else(|| Error::refused(NO_STATE, format!("{instance} has no snapshot")))?;
            let origin = Origin::Board(&mut reader);
            uploads.bytes = origin.bytes();
            at = upload::put_state(&self.session, (&view.instance, None), origin, Some(&view))
                .await?;
        }
        if needs_run {
            let revision = self.present_revision(view.service()).await?;
            let run = Run::of_revision(revision, "restore".to_owned());
            uploads.states.push((view.ordinal, at));
            return self.run_with_states(run, &uploads).await.map(drop);
        }
        let needed = Some(at).filter(|it| !it.is_given());
        let quiesced = quiesce(&self.session, std::slice::from_ref(&view), needed).await;
        self.order_restore(&view.instance, at).await?;
        drop(quiesced);
        self.follow_restore(std::slice::from_ref(&view), uploads.bytes).await?;
        self.confirm_data(&format!("{}.{}", view.service(), view.ordinal)).await.map(drop)
    }

    /// Runs a revision with uploaded states. Waits until it runs with them, and its standby has them.
    pub(super) async fn run_with_states(&self, run: Run, uploads: &Uploads) -> Result<Started> {
        let Uploads { states, bytes } = uploads;
        let Source::Revision(revision) = &run.source else {
            return Err(Error::Usage(
                "only a revision can replace the snapshots of a service".to_owned(),
            ));
        };
        if states.is_empty() {
            return self.run(&run).await;
        }
        let name = revision.spec.name.to_string();
        let mut replaced = self.session.views_of(&name).await?;
        replaced.retain(|it| states.iter().any(|(ordinal, _)| *ordinal == it.ordinal));
        if !replaced.is_empty() && self.session.wire().await? < WIRE_REPLACES {
            self.replace_on_older_boards(&revision.spec, &replaced, states).await?;
        }
        let run = Run { set_aside: run.set_aside || !replaced.is_empty(), ..run };
        let started = run::run(&self.session, &run, uploads).await?;
        // With an unchanged version, `run` may have seen the instances from before the order.
        self.follow_restore(&replaced, *bytes).await?;
        confirm::confirm_start(&self.session, &name, started).await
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
                self.session.program
            );
            return Err(Error::refused("update-first", message));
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
        let (up, mut former) = (states::boards_for(&self.session, &[]).await?.others, None);
        for it in instances.iter().filter(|it| !it.is_everywhere() && !it.active.is_empty()) {
            if up.iter().any(|board| is_active_of(it, board)) {
                continue;
            }
            if it.ready && !is_stopped(it) || up.iter().all(|board| board.name != it.active) {
                let message = format!(
                    "the board of {} is down. Wait for the failover, or remove the service first: `{} rm {} --force`",
                    it.instance,
                    self.session.program,
                    it.service()
                );
                return Err(Error::refused("unreachable", message));
            }
            former = Some(it.active.clone());
        }
        Ok(former)
    }

    /// Checks that the mesh can take these states, and gives the service an instance for each of them.
    async fn add_instances_for(
        &self,
        revision: &mut Revision,
        states: &[InitialState],
    ) -> Result<()> {
        let name = revision.spec.name.to_string();
        if revision.is_everywhere || revision.spec.state.is_none() {
            return Err(Error::Usage(format!(
                "{name} has no state folder, so it takes no snapshot"
            )));
        }
        if self.session.wire().await? < WIRE_PLACES {
            let message = format!("update all boards first: older ones cannot restore {name}");
            return Err(Error::refused("update-first", message));
        }
        let count = states.iter().map(|it| it.ordinal.saturating_add(1)).max().unwrap_or(1);
        if count > revision.spec.later.placement.instances() {
            revision.spec.later.placement.count = count;
            revision.spec.check().map_err(|why| Error::Usage(format!("{name}: {why}")))?;
            self.session.note(&format!("{name} gets {count} instances, one for each snapshot."));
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

    /// Waits until these instances serve under a later epoch. Their boards unpack `bytes` first.
    async fn follow_restore(&self, before: &[InstanceView], bytes: u64) -> Result<()> {
        let Some(name) = before.first().map(InstanceView::service) else { return Ok(()) };
        let _step = self.session.step(Progress::Began(&format!("{name} gets its data")));
        let goal = Goal::of_restore(name, before).unpacking(bytes);
        follow::follow(&self.session, &goal).await.map(drop)
    }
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
        set_containers(spec, &all)?;
    }
    Ok(())
}
