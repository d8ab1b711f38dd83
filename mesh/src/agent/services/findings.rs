//! Findings about services that the agent adds to the answers of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::UNIX_EPOCH;

use hedgerow_copies::compression::DeltaView;
use hedgerow_copies::damage;
use hedgerow_copies::kept::losses;
use hedgerow_copies::state::limit;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, InstanceView, NodeView, Reply, StatusView};
use hedgerow_core::interface::reason::{BoardReason, Reason};
use hedgerow_core::interface::views::{FsyncState, ServiceState};
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Update;
use hedgerow_core::service::spec::{Commit, ServiceSpec};
use hedgerow_core::state::members::MEMBERS_MAX;
use hedgerow_core::trust::record::Name;
use hedgerow_core::words::plain::{clean, date};
use hedgerow_core::words::{Explain as _, Terms};
use hedgerow_sys::clock::unix_now;

use super::local_paths::written_paths;
use super::memory_limits::Unlimited;
use crate::agent::problems::{Diagnosis, Examined, Facts, MeshProblem, Remark, UNDO};
use crate::agent::{AskError, Client};
use crate::board::faults;
use crate::board::home::{FEDERATION, GATEWAY_FAULT, Home};
use crate::runtime::drills::ONLY_NEEDS_NETWORK;
use crate::runtime::write_log;

/// Boards without a disk join as new members after each reboot, and the list of members is limited.
fn nearly_full(members: usize) -> Option<Remark> {
    let text = format!(
        "the mesh has had {members} members, and lets no board in at {MEMBERS_MAX}. Look for a board without a disk \
         that reboots often. A full mesh must be created again, and restored from a backup"
    );
    (members > MEMBERS_MAX / 4 * 3).then(|| Remark::problem("members", text))
}

/// It is a notice, because scripts rely on `status --check` for a new mesh.
fn keys_in_one_place(board: &str) -> MeshProblem {
    let text = "it has the only known copy of the mesh's keys";
    let next = "on that board, to another disk: `hedgerow backup DIR --keys`".to_owned();
    MeshProblem { next, ..MeshProblem::new("keys-in-one-place", board, text) }
}

impl Client {
    /// How this board packs the deltas for these members.
    pub(in crate::agent) fn deltas(&self, nodes: &[NodeView]) -> Vec<DeltaView> {
        self.services.compression.views(|peer| {
            let node = nodes.iter().find(|node| node.node == *peer);
            node.map_or_else(|| peer.short(), |node| node.name.clone())
        })
    }

    /// Every instance as the node sees it, and the services that run on every board. It does not touch the disk.
    pub(super) async fn coded_instances(&self) -> Result<Vec<Examined>, AskError> {
        let Reply::Instances(coded) = self.ask_for_codes(Command::Instances).await? else {
            return Err(AskError::bug());
        };
        let placed = coded.into_iter().map(|view| {
            (view.why.clone(), view.map(&|reason| reason.in_terms(self.terms).to_string()))
        });
        let everywhere = self.services.updates.everywhere.instances();
        let all = placed.chain(everywhere.map(|view| (Reason::Nothing, view)));
        Ok(all.map(|(reason, view)| Examined { view, reason, remarks: Vec::new() }).collect())
    }

    /// As `coded_instances`, plus the findings that only this board has.
    pub(in crate::agent) async fn examined(&self) -> Result<Vec<Examined>, AskError> {
        let mut all = self.coded_instances().await?;
        let local = self.remarks_for(all.iter().map(|it| it.view.clone()).collect()).await;
        let without_log = self.query(|_, node| image_volumes_without_log(node)).await?;
        let everywhere = self.services.updates.everywhere.local_specs();
        let unlimited = self.query(move |_, node| Unlimited::all(node, everywhere)).await?;
        let mut undone = self.query(|_, node| undone_takeovers(node)).await?;
        let terms = self.terms;
        let mut of_followers =
            self.query(move |_, node| super::followers::remarks(node, terms.hedgerow)).await?;
        #[cfg(feature = "containers")]
        let mut stopped = {
            let program = self.terms.hedgerow.to_owned();
            self.query(move |_, node| super::stopped_containers::notices(node, &program)).await?
        };
        for (Examined { view, remarks, .. }, local) in all.iter_mut().zip(local) {
            *remarks = local;
            remarks.extend(undone.remove(&view.instance));
            remarks.extend(of_followers.remove(&view.instance));
            #[cfg(feature = "containers")]
            remarks.extend(stopped.remove(&view.instance));
            Unlimited::add_notice(&unlimited, &view.instance, remarks);
            if without_log.contains(&view.instance) {
                let text = format!(
                    "it has no write log, so a failover can lose what it has synced to the volumes of its image. \
                     Set `replicate.engine` to \"log\" in its file, and use `{} run FILE`",
                    self.terms.hedgerow
                );
                remarks.push(Remark::notice("no-write-log", text));
            }
            let known = Some(&*view.why).filter(|why| !why.is_empty());
            let all: Vec<&str> =
                known.into_iter().chain(remarks.iter().map(|it| &*it.text)).collect();
            view.why = all.join("; ");
        }
        Ok(all)
    }

    /// What is wrong with the data folder, or is noted in it. Blocks.
    fn data_folder_remarks(&self) -> Vec<Remark> {
        let all = [
            faults::disk_space(&self.home).map(|it| Remark::problem("disk", it.with_fix())),
            faults::volatile(&self.home).map(|it| Remark::notice("volatile", it.with_fix())),
            (Home::at(&self.home).set_aside(None) > 0).then(|| {
                let list = format!("`{} prune --dry-run`", self.terms.hedgerow);
                Remark::notice(
                    "set-aside",
                    format!("data is set aside on this board: {list} lists it"),
                )
            }),
            self.gateway_fault(),
        ];
        all.into_iter().flatten().collect()
    }

    /// Why the second node of this board does not run, if the board is a gateway.
    fn gateway_fault(&self) -> Option<Remark> {
        let why = std::fs::read_to_string(self.home.join(FEDERATION).join(GATEWAY_FAULT)).ok()?;
        Some(Remark::problem(
            "gateway",
            format!("its gateway to the federation does not run: {why}"),
        ))
    }

    /// Every instance, and what is wrong with the mesh. `cut_off`: why boards that seem to be down may run.
    pub(in crate::agent) async fn diagnose(
        &self,
        status: &StatusView<Reason>,
        cut_off: Option<String>,
    ) -> Result<(Vec<InstanceView>, Diagnosis), AskError> {
        let drained = self.query(|_, node| Some(node.directory().newest()?.table.drained.clone()));
        let drained = drained.await?.unwrap_or_default();
        let instances = self.examined().await?;
        let views: Vec<InstanceView> = instances.iter().map(|it| it.view.clone()).collect();
        let misses_board = status.nodes.iter().any(|it| {
            matches!(it.why, Reason::Board(BoardReason::Down(_))) && !drained.contains(&it.node)
        });
        let mut own: Vec<Remark> = [
            faults::clock(unix_now()).map(|it| Remark::problem("clock", it.with_fix())),
            cut_off.filter(|_| misses_board).map(|text| Remark::problem("no-relay", text)),
        ]
        .into_iter()
        .flatten()
        .collect();
        own.extend(self.query(|_, node| node.members().len()).await.ok().and_then(nearly_full));
        let read = |it: &Self| (it.data_folder_remarks(), Home::at(&it.home).has_only_root_key());
        let (remarks, has_only_root_key) = self.read_disk(read).await.unwrap_or_default();
        own.extend(remarks);
        if let Some(disk) = own.iter_mut().find(|it| it.code == "disk") {
            disk.text.extend(self.largest_user().await.map(|sentence| format!(". {sentence}")));
            disk.text += &format!("; `{} df` shows what fills the disk", self.terms.hedgerow);
        }
        if status.master.is_some() {
            own.extend(
                self.undeclared(&views).into_iter().map(|it| Remark::problem("undeclared", it)),
            );
        }
        let findings = self.board_findings().await?;
        let (records, halted) = self.services.monitor.read();
        let facts = Facts {
            status,
            instances: &instances,
            drained: &drained,
            records: &records,
            findings: &findings,
            own: &own,
            exceeded: &self.services.alerts.exceeded(&status.name),
            halted: &halted,
            terms: self.terms,
        };
        let mut diagnosis = facts.diagnose();
        for board in &status.nodes {
            for (is_problem, entry) in self.backlogs_of(&board.node, &board.name) {
                diagnosis.add(is_problem, entry);
            }
        }
        self.services.alerts.complete(&mut diagnosis);
        // An application has no command for backups.
        if has_only_root_key && self.terms.hedgerow == Terms::COMMANDS.hedgerow {
            diagnosis.notices.push(keys_in_one_place(&status.name));
        }
        Ok((views, diagnosis))
    }

    /// The writable paths of the board in each instance whose order this board has.
    pub(in crate::agent) async fn not_copied(
        &self,
        views: &[InstanceView],
    ) -> Result<BTreeMap<String, BTreeSet<String>>, AskError> {
        let names: Vec<String> = views.iter().map(|view| view.instance.clone()).collect();
        let ordered = self.query(move |_, node| {
            let with_containers = |name: String| {
                let instance = node.directory().instance_named(&Name::capped(&name));
                Some((name, node.ordered(&instance)?.0.later.containers.to_string()))
            };
            names.into_iter().filter_map(with_containers).collect::<Vec<_>>()
        });
        let all = ordered.await?.into_iter().map(|(name, json)| (name, written_paths(&json)));
        Ok(all.filter(|(_, paths)| !paths.is_empty()).collect())
    }

    /// The findings about a service that the node does not have.
    pub(in crate::agent) async fn service_findings(
        &self,
        name: &str,
    ) -> Result<Vec<String>, AskError> {
        let mut findings = Vec::new();
        if let Reply::Instances(all) = self.answer(Command::Instances).await? {
            for view in all.into_iter().filter(|it| it.instance == name) {
                findings.extend(stable_addresses(&view));
                let remarks = self.remarks_for(vec![view]).await;
                findings.extend(remarks.into_iter().flatten().map(|it| it.text));
            }
            findings.extend(self.followers().await?.get(name).map(super::followers::sentence));

            let name = name.to_owned();
            let stored = self.read_disk(move |this| {
                let home = Home::at(&this.home);
                let aside = (home.set_aside(Some(&name)) > 0).then(|| {
                    format!("some of its data is set aside on this board: `hedgerow prune --dry-run {name}` lists it")
                });
                [home.engine_of_state(&name), aside]
            });
            findings.extend(stored.await.unwrap_or_default().into_iter().flatten());
        }
        Ok(findings)
    }

    /// What this board sees of a service that the node's own answers do not contain. With `home`, it blocks.
    fn local_remarks(
        &self,
        view: &InstanceView,
        me: Option<&OwnRoles>,
        home: Option<&Home>,
        locked_out: &BTreeMap<String, String>,
    ) -> Vec<Remark> {
        let name = &view.instance;
        let problem = |code| move |text: String| Remark::problem(code, text);
        let notice = |code| move |text: String| Remark::notice(code, text);
        let mut all = Vec::new();
        all.extend(self.exposed().get(name).map(|why| Remark::notice("exposed", *why)));
        all.extend(self.unlimited().get(name).map(|why| Remark::notice("unlimited", *why)));
        all.extend(locked_out.get(name).cloned().map(problem("locked-out")));
        // The active tells all members why it cannot copy the state.
        let runs_here = view.starts.is_some();
        let failing = self
            .failing_copies()
            .remove(name)
            .filter(|_| !runs_here && !is_protected_without(view, me));
        let failing = failing.map(|why| format!("this board cannot fetch its data: {why}"));
        all.extend(failing.map(problem("not-copied")));
        // In the state `unknown`, this board has only old information. The time of its newest copy shows how old.
        let newest = (view.service_state() == ServiceState::Unknown)
            .then(|| home?.newest_state(name))
            .flatten();
        let since = newest.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let state = since.map(|since| {
            format!("its newest snapshot on this board is from {} UTC", date(since.as_secs()))
        });
        all.extend(state.map(notice("remembered")));
        all.extend(self.services.workers.remark(name).map(notice("older-copy")));
        if self.services.workers.is_start_locked(name) {
            all.push(Remark::notice(
                "copying",
                "`cp` or a restore writes its files, and a start waits for that",
            ));
        }
        all.extend(fsyncs(view));
        all.extend(self.sync_gap_of(view));
        all.extend(self.services.compression.progress(name).map(notice("copying")));
        all.extend(failed_drill(view));
        #[cfg(feature = "containers")]
        {
            let runs = runs_here && view.service_state() == ServiceState::Running;
            let late = home.filter(|_| runs).into_iter().flat_map(|it| it.late_containers(name));
            all.extend(late.map(notice("container-late")));
            all.extend(self.services.firewall.fault_of(name).into_iter().map(problem("firewall")));
        }
        all.extend(self.services.waiting.of(name).map(notice("waits-for-data")));
        all.extend(self.services.name_conflicts.of(name).into_iter().map(problem("name-conflict")));
        all.extend(view.update.as_ref().map(update));
        let undo = self.services.monitor.undo(view);
        all.extend(undo.map(|it| it.text(self.terms.hedgerow, view.service())).map(notice(UNDO)));
        all.extend(self.unmet_settings(view).map(notice("other-settings")));
        all.extend(home.and_then(|it| it.fault_of_state(name)).map(problem("state-folder")));
        all.extend(home.and_then(|it| it.unused_link(name)).map(notice("unused-link")));
        all.extend(self.services.unshared_paths.remark(name).filter(|_| runs_here));
        let large = runs_here.then(|| limit::warning(&home?.store_of(name))).flatten();
        all.extend(large.map(problem("state-large")));
        all.extend(home.and_then(|it| dropped_states(&it.store_of(name))));
        let note = home.map(|it| damage::Note::read(&it.store_of(name))).unwrap_or_default();
        all.extend(note.warning(self.terms.hedgerow, name).map(problem("data-damaged")));
        all.extend(
            home.and_then(|it| it.emptied_state(name, runs_here)).map(problem("state-emptied")),
        );
        all.extend(
            Some(view.address_fault.clone()).filter(|it| !it.is_empty()).map(problem("address")),
        );
        let places = self.places();
        let closed = places.iter().filter(|place| place.service == *name);
        all.extend(
            closed.filter_map(|place| self.published.of(place.port)).map(problem("port-closed")),
        );
        all.extend(self.tunnels.unknown_names(name).into_iter().map(|other| {
            let text = format!("it uses `{other}`, but no service in its `networks` has that name");
            Remark::notice("unknown-name", text)
        }));
        all
    }

    /// The local remarks for each view. While a disk stalls, those that need it are left out.
    async fn remarks_for(&self, views: Vec<InstanceView>) -> Vec<Vec<Remark>> {
        let me = self.query(|_, node| OwnRoles::of(node)).await.ok();
        let (copy, roles) = (views.clone(), me.clone());
        let complete = self.read_disk(move |this| {
            let (home, locked_out) = (Home::at(&this.home), this.locked_out(&this.home));
            copy.iter()
                .map(|view| this.local_remarks(view, roles.as_ref(), Some(&home), &locked_out))
                .collect()
        });
        complete.await.unwrap_or_else(|| {
            views
                .iter()
                .map(|view| self.local_remarks(view, me.as_ref(), None, &BTreeMap::new()))
                .collect()
        })
    }
}

/// A problem for each instance whose takeover by this board was undone, unless it is known to have no data.
fn undone_takeovers(node: &Node) -> BTreeMap<String, Remark> {
    let all = node.undone_takeovers();
    all.filter(|(it, _)| node.ordered(it).is_none_or(|(spec, _)| spec.state.is_some()))
        .map(|(instance, _)| {
            let text = format!(
                "the voters have forgotten that it moved to this board, as after an old image of a card. It may lack \
                 the writes since then: take them from services/{instance} in the data folder of this board"
            );
            (instance.to_string(), Remark::problem("newer-data", text))
        })
        .collect()
}

fn dropped_states(store: &Path) -> Option<Remark> {
    let (text, is_problem) = losses::recent_losses(store)?;
    Some(Remark { is_problem, ..Remark::problem("states-dropped", text) })
}

/// This board, and the instances of which it is the follower.
#[derive(Clone)]
struct OwnRoles {
    node: NodeId,
    follows: BTreeSet<String>,
}

impl OwnRoles {
    fn of(node: &Node) -> Self {
        let table = node.best_table();
        let rows = table.rows.iter().filter(|row| table.follower(row) == Some(node.id()));
        Self { node: node.id(), follows: rows.map(|row| row.instance().to_string()).collect() }
    }
}

/// Whether other boards protect the instance. Then this board fetches no more, and its failures do not matter.
fn is_protected_without(view: &InstanceView, me: Option<&OwnRoles>) -> bool {
    let has_no_role =
        |me: &OwnRoles| !view.boards.contains(&me.node) && !me.follows.contains(&view.instance);
    view.ready && me.is_some_and(has_no_role)
}

/// The running instances whose only volumes are those of their images, and that would get the write log if they were new.
fn image_volumes_without_log(node: &Node) -> BTreeSet<String> {
    let rows = node.directory().newest().into_iter().flat_map(|it| &it.table.rows);
    let lacking = rows.filter(|row| row.standby.is_some()).filter(|row| {
        let serving = node.directory().serving(&row.instance());
        let running = serving.filter(|it| it.runs && it.spec == row.spec);
        let known = running.zip(node.ordered(&row.instance()));
        known.is_some_and(|(it, (spec, _))| lacks_log(spec, it.later.without_data))
    });
    lacking.map(|row| row.instance().to_string()).collect()
}

/// `without_data` is what the active reports. For a job, it knows that only after a run.
fn lacks_log(spec: &ServiceSpec, without_data: bool) -> bool {
    let relies_on_fsync = spec.later.job.is_none() && spec.replicate.commit == Commit::Async;
    !without_data && relies_on_fsync && spec.may_lack_data() && spec.gains_from_log()
}

/// The addresses for clients that do not know which board runs the service.
fn stable_addresses(view: &InstanceView) -> Vec<String> {
    let ports = view.published.iter().filter_map(|port| port.split_once('='));
    let ports = ports
        .map(|(name, port)| format!("every board answers on port {port} for its port `{name}`"));
    let addresses = view.addresses.iter();
    let bound = view.bound.iter().filter_map(|port| port.split_once('='));
    let ports =
        ports.chain(bound.map(|(name, at)| format!("its port `{name}` answers only at {at}")));
    ports.chain(addresses.map(|address| format!("its address is {address}"))).collect()
}

/// Why the standby could not start its copy when it tried that last.
fn failed_drill(view: &InstanceView) -> Option<Remark> {
    let drill = view.drill.as_ref().filter(|drill| !drill.fault.is_empty())?;
    let fault = clean(&drill.fault);
    let (name, standby) = (&view.instance, view.standby.as_ref()?);
    if !drill.has_failed() {
        let is_problem = !fault.starts_with(ONLY_NEEDS_NETWORK);
        let text = format!("its copy on {standby} is not tested: {fault}");
        return Some(Remark { code: "drill-failed", is_problem, text });
    }
    let is_stopped = view.service_state() == ServiceState::Stopped;
    let next = if is_stopped { ". The next drill comes after a `start`" } else { "" };
    let end = if view.ordinal == 0 { ".0" } else { "" };
    let text = format!(
        "unprotected: its copy on {standby} did not work in a drill: {fault}. The output is in run/drill/{name}{end} in the \
         data folder there. A drill has no network. If the service or its check needs one, the copy may be good: repeat \
         its `run` with `--drill off`{next}"
    );
    Some(Remark::problem("drill-failed", text))
}

fn update(update: &Update) -> Remark {
    match update {
        Update::OnTrial => Remark::notice("on-trial", "its new version is on trial"),
        Update::Reverted(why) => {
            Remark::notice("reverted", format!("its last update was rolled back: {}", clean(why)))
        }
    }
}

/// A remark if the write log of a running service is blocked or off.
fn fsyncs(view: &InstanceView) -> Option<Remark> {
    let runs_here = view.starts.is_some();
    match view.fsync_state()? {
        _ if view.service_state() != ServiceState::Running => None,
        FsyncState::Waiting => Some(Remark::problem(
            "fsyncs-wait",
            "its fsyncs or writes wait for another board or for its disk",
        )),
        FsyncState::Off if runs_here => Some(Remark::notice(
            "no-write-log",
            format!("a failover can lose what it has synced: {}", write_log::why_off()),
        )),
        _ => None,
    }
}

#[cfg(test)]
#[cfg(feature = "orders")]
mod tests {
    use super::{InstanceView, is_protected_without, lacks_log};
    use crate::orders::ServiceFile;

    #[test]
    fn a_missing_log_is_reported_only_for_the_volumes_of_an_image() {
        let scratch = hedgerow_testkit::temp_dir();
        let file = scratch.path().join("a.toml");
        let lacks = |key: &str, without_data| {
            std::fs::write(&file, format!("name = 'a'\nimage = 'a'\n{key}")).unwrap();
            lacks_log(&ServiceFile::read(&file).unwrap().spec, without_data)
        };
        assert!(lacks("", false) && !lacks("", true));
        for key in [
            "replicate.engine = 'log'",
            "replicate.engine = 'folder'",
            "volumes = ['v:/v']",
            "schedule = 'once'",
        ] {
            assert!(!lacks(key, false), "{key}");
        }
    }

    #[test]
    fn failed_fetches_matter_until_other_boards_protect_the_instance() {
        let me = hedgerow_core::base::id::Keypair::from_seed(&[1; 32]).public();
        for (ready, boards, expected) in
            [(true, vec![], true), (true, vec![me], false), (false, vec![], false)]
        {
            let view = InstanceView { ready, boards, ..InstanceView::default() };
            let mut roles = super::OwnRoles { node: me, follows: [].into() };
            assert_eq!(is_protected_without(&view, Some(&roles)), expected);
            roles.follows.insert(view.instance.clone());
            assert!(!is_protected_without(&view, Some(&roles)));
        }
    }
}
