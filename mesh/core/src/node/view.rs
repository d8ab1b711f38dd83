//! Queries about this node and the mesh.

use core::time::Duration;

use super::{DUPLICATE_KEY_SHOWN, LastRefusal, Node, Phase};
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::capacity::Survival;
use crate::interface::io::{MasterView, NodeView, Reply, StatusView, ViewState, WhyView};
use crate::interface::reason::{
    BoardReason, CommandError, Finding, Gap, MasterReason, Outdated, Reason, ViewReason,
};
use crate::interface::views::{BoardState, LinkState};
use crate::state::members::Member;
use crate::state::table::{Row, Table};
use crate::trust::ticket::Revoked;
use crate::wire::gossip::Liveness;
use crate::wire::hello::Refusal;
use crate::wire::{WIRE_VERSION, WIRE_VERSION_MIN};

/// An unverifiable placement table is reported after this time. Missed updates arrive earlier, if any member still has
/// them.
const UNVERIFIED_REPORT_DELAY: Duration = Duration::from_secs(60);

/// The boards of which a majority must be up. While the only vote moves, both of its boards are needed.
fn needed_voters(table: &Table) -> Vec<NodeId> {
    table.moving_vote().map_or_else(|| table.voters.to_vec(), Vec::from)
}

impl Node {
    pub(super) fn status(&self, now: Time) -> StatusView<Reason> {
        let nodes = self.nodes(now);
        let count = |state| nodes.iter().filter(|node| node.board_state() == state).count() as u32;
        let (view, view_why) = self.view(now);
        let survival = self.survival();
        StatusView {
            node: self.me.id(),
            name: self.me.record().name.to_string(),
            mesh: self.me.belonging.mesh,
            mesh_name: self.mesh_name(),
            incarnation: self.me.record().incarnation.0,
            view,
            view_why,
            up: count(BoardState::Up),
            suspect: count(BoardState::Suspect),
            down: count(BoardState::Down),
            left: count(BoardState::Left),
            outdated: self.outdated().map_or(Reason::Nothing, Reason::from),
            wire: (WIRE_VERSION_MIN..WIRE_VERSION)
                .find(|wire| self.members.below(wire + 1).next().is_some())
                .unwrap_or(WIRE_VERSION),
            recoveries: self
                .authority
                .table()
                .version
                .generation
                .max(self.directory.version().generation)
                .max(self.directory.voters().generation())
                .number(),
            master: self.master_view(now),
            waits_for: self.awaited_voters().map_or(Reason::Nothing, Reason::from),
            survives: survival.as_ref().map(Survival::holds),
            survives_why: survival.map_or(Reason::Nothing, |it| Reason::Survival(Box::new(it))),
            nodes,
        }
    }

    /// The members that run an older version, and the protections that do not hold because of them. None if there are
    /// none.
    fn outdated(&self) -> Option<Outdated> {
        let below = |gap: &Gap| self.members.below(gap.closed_by());
        let gaps: Vec<Gap> =
            Gap::ALL.into_iter().filter(|gap| below(gap).next().is_some()).collect();
        let worst = gaps.iter().max_by_key(|gap| gap.closed_by())?;
        let boards = below(worst).map(|member| member.record.name.to_string()).collect();
        Some(Outdated { boards, gaps })
    }

    fn master_view(&self, now: Time) -> Option<MasterView<Reason>> {
        let newest = self.directory.newest()?;
        let voters = &newest.table.voters;
        let voters_up = voters.iter().filter(|voter| self.members.is_up(voter)).count();
        let has_lease = self.authority.leadership(now).is_some();
        Some(MasterView {
            node: newest.master,
            name: self.name_of(&newest.master),
            term: newest.table.version.term.0,
            version: newest.table.version.number,
            voters: voters.iter().map(|voter| self.name_of(voter)).collect(),
            voters_up: voters_up as u32,
            reigns: has_lease,
            why: self.master_why(&newest.master, &newest.table),
        })
    }

    /// Why no master has sent this node a table since it started. None if one has, or may do so in a moment.
    fn awaited_voters(&self) -> Option<MasterReason> {
        if self.directory.newest().is_some() || self.phase != Phase::Running || !self.was_admitted {
            return None;
        }
        let me = self.me.id();
        let missing = |node: &&NodeId| **node != me && !self.links.is_usable(node);
        let named =
            |nodes: Vec<&NodeId>| nodes.into_iter().map(|node| self.name_of(node)).collect();
        let voters = needed_voters(self.authority.table());
        if voters.contains(&me) {
            let down: Vec<&NodeId> = voters.iter().filter(missing).collect();
            let too_few = (voters.len() - down.len()) * 2 <= voters.len();
            return too_few
                .then(|| MasterReason::TooFewVoters { down: named(down), left: Vec::new() });
        }
        let may_vote = |node: &NodeId, member: &Member| {
            *node != me
                && member.standing != Liveness::Left
                && self.directory.voters().may_vote(node)
        };
        let others = self.members.iter().filter(|(node, member)| may_vote(node, member));
        let others: Vec<&NodeId> = others.map(|(node, _)| node).collect();
        let alone = !others.is_empty() && others.iter().all(missing);
        alone.then(|| MasterReason::NoVoteHere(named(others)))
    }

    /// Whether only the journal says that a member is up: since its start, this board has heard neither from that member nor
    /// from a master. A board with other links can judge only its fellow voters so, because it need not link to the rest.
    fn is_only_remembered(&self, node: &NodeId) -> bool {
        let (me, voters) = (self.me.id(), &self.authority.table().voters);
        let is_fellow_voter = voters.contains(&me) && voters.contains(node);
        let lacks_link = *node != me && !self.links.is_usable(node);
        lacks_link
            && self.was_admitted
            && self.directory.newest().is_none()
            && (is_fellow_voter || self.links.usable().next().is_none())
    }

    fn master_why(&self, master: &NodeId, announced: &Table) -> Reason {
        let own = self.authority.table();
        let is_moving = own.version > announced.version && own.moving_vote().is_some();
        let voters = needed_voters(if is_moving { own } else { announced });
        let up = voters.iter().filter(|voter| self.members.is_up(voter)).count();
        let missing = voters.iter().filter(|voter| !self.members.is_up(voter));
        let (left, down): (Vec<&NodeId>, Vec<&NodeId>) =
            missing.partition(|voter| self.members.has_left(voter));
        let named = |nodes: &[&NodeId]| nodes.iter().map(|node| self.name_of(node)).collect();
        let voters = voters.len();
        let reason = if self.is_clone() || self.is_refused_as_duplicate() {
            MasterReason::RefusedAsDuplicate
        } else if up * 2 <= voters {
            MasterReason::TooFewVoters { down: named(&down), left: named(&left) }
        } else if !self.members.is_up(master) {
            MasterReason::Down
        } else if up < voters && up * 2 <= voters + 1 {
            MasterReason::OneLossFromStop { up, voters }
        } else if voters == 1 {
            MasterReason::DecidesAlone
        } else {
            return Reason::Nothing;
        };
        reason.into()
    }

    pub(super) fn nodes(&self, now: Time) -> Vec<NodeView<Reason>> {
        self.members.listed().map(|(node, member)| self.node_view(now, node, member)).collect()
    }

    /// Everything known about a service by its name, or about a member by its name or the beginning of its
    /// id.
    pub(super) fn why(&self, now: Time, object: &str) -> Reply<Reason> {
        // Another board may have the name of a board that left.
        let is_present =
            |member: &Member| member.standing != Liveness::Left && *member.record.name == *object;
        let is_present = self.members.iter().any(|(_, member)| is_present(member));
        let named = |member: &Member| {
            let counts = !is_present || member.standing != Liveness::Left;
            counts && *member.record.name == *object
        };
        // A name can look like the beginning of an id.
        let by_name = self.members.listed().any(|(_, member)| named(member));
        let found: Vec<(&NodeId, &Member)> = self
            .members
            .listed()
            .filter(|(node, member)| match by_name {
                true => named(member),
                false => node.to_string().starts_with(object),
            })
            .collect();
        let first =
            self.directory.newest().and_then(|newest| newest.table.find(object)).map(Row::instance);
        let wanted = |row: &&Row| {
            first
                .as_ref()
                .map_or_else(|| row.instance().to_string() == object, |it| row.instance() == *it)
        };
        if let Some(row) = self.rows().into_values().find(wanted) {
            return Reply::Why(WhyView {
                object: format!("service {object}"),
                findings: self.instance_findings(now, row),
            });
        }
        if let Some(findings) = self.state_findings(object) {
            return Reply::Why(WhyView { object: format!("service {object}"), findings });
        }
        match found[..] {
            [] => CommandError::NoObject(object.to_owned()).into(),
            [(node, member)] => Reply::Why(WhyView {
                object: format!("node {} ({node})", member.record.name),
                findings: self.findings(now, node, member),
            }),
            _ => CommandError::Ambiguous(object.to_owned(), found.len()).into(),
        }
    }

    pub(super) fn revocations(&self) -> Vec<String> {
        self.members.revocations().map(|(target, _)| target.to_string()).collect()
    }

    fn mesh_name(&self) -> String {
        let ticket = self.me.belonging.credential.ticket.peek();
        ticket.map_or_else(|_| String::new(), |body| body.mesh_name.to_string())
    }

    fn view(&self, now: Time) -> (ViewState, Reason) {
        let (silent, of) = self.membership.silent();
        let others_up = self.members.up().count().saturating_sub(1);
        let unheard = self.members.up().filter(|(node, _)| self.is_only_remembered(node)).count();
        let refused = || {
            let last = self.refusal_to_show()?;
            let refused = if last.by_me { ViewReason::Refuses } else { ViewReason::RefusedBy };
            Some(refused(self.name_of(&last.node), last.reason))
        };
        let (state, reason) = match &self.phase {
            Phase::Fresh | Phase::Starting => (ViewState::Starting, ViewReason::WaitsForDisk),
            Phase::Halted(why) => (ViewState::Halted, ViewReason::Halted(why.clone())),
            Phase::Leaving | Phase::Left => (ViewState::Left, ViewReason::Left),
            Phase::Clone { .. } => (
                ViewState::Isolated,
                ViewReason::RefusedBy("the mesh".to_owned(), Refusal::DuplicateKey),
            ),
            Phase::Running if !self.was_admitted => {
                (ViewState::Joining, refused().unwrap_or(ViewReason::NobodyAnswers))
            }
            Phase::Running if self.is_refused_as_duplicate() => {
                return (ViewState::Isolated, refused().map_or(Reason::Nothing, Reason::from));
            }
            Phase::Running if self.members.listed().nth(1).is_none() => {
                (ViewState::Alone, ViewReason::NobodyJoined)
            }
            Phase::Running if self.membership.is_isolated() => {
                (ViewState::Isolated, ViewReason::Isolated { silent, of })
            }
            Phase::Running if others_up == 0 => (ViewState::Alone, ViewReason::AllGone),
            // Each start passes through this state, so it is no fault yet.
            Phase::Running if unheard == others_up => {
                return (ViewState::Isolated, refused().map_or(Reason::Nothing, Reason::from));
            }
            Phase::Running => {
                let doubts = || {
                    let doubted = self.directory.doubted()?;
                    (now >= doubted.since + UNVERIFIED_REPORT_DELAY)
                        .then(|| ViewReason::Doubts(self.name_of(&doubted.by)))
                };
                // Most refusals are only notices, which must not hide a second master.
                let why = doubts().or_else(refused);
                return (ViewState::Whole, why.map_or(Reason::Nothing, Reason::from));
            }
        };
        (state, reason.into())
    }

    /// Whether members refuse this board because another board has the same key.
    fn is_refused_as_duplicate(&self) -> bool {
        self.refusal_to_show()
            .is_some_and(|last| last.reason == Refusal::DuplicateKey && !last.by_me)
    }

    /// The last refusal, if it still holds.
    fn refusal_to_show(&self) -> Option<LastRefusal> {
        let is_over = |last: &LastRefusal| {
            last.reason == Refusal::DuplicateKey && self.called_at >= last.at + DUPLICATE_KEY_SHOWN
        };
        self.last_refusal.filter(|last| !is_over(last))
    }

    fn node_view(&self, now: Time, node: &NodeId, member: &Member) -> NodeView<Reason> {
        let me = *node == self.me.id();
        let watch = self.membership.watch(node);
        let suspect = self.membership.suspicions().get(node).is_some();
        let state = match member.standing {
            Liveness::Up if suspect || self.is_only_remembered(node) => BoardState::Suspect,
            Liveness::Up => BoardState::Up,
            Liveness::Down if self.sleeps(member) => BoardState::Asleep,
            Liveness::Down => BoardState::Down,
            Liveness::Left => BoardState::Left,
        };
        // A connection to a board that was declared down stays open only until that board notices.
        let linked = self.links.is_usable(node) && member.standing != Liveness::Down;
        let path = match (me, linked) {
            (true, _) => LinkState::Local,
            (false, true) => LinkState::Linked,
            (false, false) => LinkState::Unlinked,
        };
        NodeView {
            node: *node,
            name: member.record.name.to_string(),
            me,
            state: state.name(),
            class: member.record.board.class,
            incarnation: member.incarnation().0,
            version: member.record.board.version.to_string(),
            path: path.name(),
            seen_ms: watch.and_then(|w| w.heard).map(|at| now.since(at).as_millis() as u64),
            rtt_us: watch.and_then(|w| w.rtt).map(|rtt| rtt.as_micros() as u64),
            addresses: member.record.addresses.iter().map(ToString::to_string).collect(),
            why: self.board_reason(now, node, member).map_or(Reason::Nothing, Reason::from),
            power: self.power_view(node),
        }
    }

    /// Why a member is not up, or does not take part in everything.
    fn board_reason(&self, now: Time, node: &NodeId, member: &Member) -> Option<BoardReason> {
        let ago = now.since(member.since).as_secs();
        let table = self.directory.newest().map(|newest| &newest.table);
        if self.sleeps(member)
            || member.standing == Liveness::Up && table.is_some_and(|it| it.is_resting(node))
        {
            let decided =
                self.power_view(node).filter(|_| table.is_some_and(|it| it.is_resting(node)));
            return Some(BoardReason::Resting(decided.map_or("sleeps".to_owned(), |it| it.why)));
        }
        match (member.standing, self.membership.suspicions().get(node)) {
            (Liveness::Up, Some(_)) | (Liveness::Down, _) if self.is_rebooting(node) => {
                return Some(BoardReason::Resting("is rebooting".to_owned()));
            }
            (Liveness::Up, Some(suspicion)) => {
                let by = suspicion.by.iter().map(|by| self.name_of(by)).collect();
                return Some(BoardReason::Suspected(by));
            }
            (Liveness::Up, None) if self.is_only_remembered(node) => {
                return Some(BoardReason::Suspected(vec![self.name_of(&self.me.id())]));
            }
            (Liveness::Up, None) => {}
            (Liveness::Down, _) => return Some(BoardReason::Down(ago)),
            (Liveness::Left, _) if self.members.is_revoked(&Revoked::Node(*node)) => {
                return Some(BoardReason::Revoked);
            }
            (Liveness::Left, _) => return Some(BoardReason::Left(ago)),
        }
        if table.is_some_and(|table| table.is_leaving(node)) {
            Some(BoardReason::Leaving)
        } else if table.is_some_and(|table| table.is_drained(node)) {
            Some(self.drained(node))
        } else if !member.record.board.durable {
            Some(BoardReason::Volatile)
        } else if *node == self.me.id() {
            self.stalls.reason(&self.me.config().preset, now)
        } else {
            None
        }
    }

    /// The progress of draining a board.
    fn drained(&self, node: &NodeId) -> BoardReason {
        let table = self.directory.newest().map(|newest| &newest.table);
        let names = |row: &Row| {
            // A stopped service does not move.
            !row.retiring && (row.active == *node || [row.standby, row.fill].contains(&Some(*node)))
        };
        let left = table.map_or(0, |table| table.rows.iter().filter(|row| names(row)).count());
        let is_voter = table.is_some_and(|table| table.voters.contains(node));
        let others =
            self.members.up().map(|(other, _)| other).filter(|it| !self.members.is_witness(it));
        let is_departing =
            |other: &NodeId| table.is_some_and(|table| table.is_draining_or_leaving(other));
        let all_departing = others.into_iter().all(is_departing);
        match (left, is_voter) {
            (1.., _) if all_departing => BoardReason::DrainedLikeAll { left },
            (0, false) => BoardReason::Drained,
            (0, true) => BoardReason::StillDecides,
            (left, _) => {
                let rows = table.into_iter().flat_map(|table| &table.rows);
                // A service whose standby stays moves to that standby first.
                let moves = |row: &Row| {
                    row.able != Some(false) && row.standby.is_some_and(|it| !is_departing(&it))
                };
                let mut rows = rows.filter(|row| names(row) && row.fill.is_none() && !moves(row));
                let stuck = rows
                    .find_map(|row| Some((row.instance().to_string(), self.why_no_standby(row)?)));
                BoardReason::Draining { left, stuck }
            }
        }
    }

    fn findings(&self, now: Time, node: &NodeId, member: &Member) -> Vec<Reason> {
        let view = self.node_view(now, node, member);
        let seconds = now.since(member.since).as_secs();
        let is_linked = view.link_state() == LinkState::Linked;
        let explains_power = matches!(view.why, Reason::Board(BoardReason::Resting(_)));
        let mut findings = vec![Finding::Board(view.state, seconds, Box::new(view.why))];
        findings.extend(view.power.filter(|_| !explains_power).map(|it| Finding::Power(it.why)));
        findings.extend(self.why_awake(member).map(Finding::Awake));
        if view.me {
            findings.push(Finding::Answers(self.view(now).0));
        }
        if let Some(used) =
            self.board_use(&member.record).filter(|_| member.standing == Liveness::Up)
        {
            let instances = used.instances.clone();
            findings.push(Finding::BoardUse(Box::new(used)));
            findings.extend(instances.into_iter().map(Finding::InstanceUse));
        }
        if let Some(watch) = self.membership.watch(node) {
            findings.push(match (watch.heard, watch.rtt) {
                (Some(answered_at), Some(rtt)) => {
                    Finding::Watched(now.since(answered_at).as_millis(), rtt.as_micros())
                }
                _ => Finding::NeverHeard,
            });
        } else if !view.me {
            findings.push(Finding::Unwatched);
        }
        if let Some(link) = self.links.get(node) {
            let at = link.address.as_ref().map_or("?", |address| address).to_owned();
            if is_linked {
                findings.push(Finding::Connected(at));
            } else if self.links.is_usable(node) {
                findings.push(Finding::Silent(at));
            } else if let Some(error) = &link.last_error {
                findings.push(Finding::NotConnected(error.clone()));
            }
        }
        findings.push(Finding::Identity(member.incarnation().0, *node));
        findings.push(Finding::Addresses(view.addresses));
        findings.into_iter().map(Reason::from).collect()
    }

    /// The name of a member, this node included. For any other node, its short id.
    pub fn name_of(&self, node: &NodeId) -> String {
        self.members.get(node).map_or_else(|| node.short(), |m| m.record.name.to_string())
    }
}
