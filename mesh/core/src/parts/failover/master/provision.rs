//! The provisioner (autoscaler): as master, checks what a policy proposes, and turns the proposal into a change of the
//! placement table.
//!
//! It trusts no policy (rule `proposals-are-checked`). It keeps nothing that a new master would need: the rows are the count, and the
//! [record](ScaleRecord) has the rest.

mod resize;
mod retire;

use core::time::Duration;
use std::collections::BTreeMap;

use super::claim_decisions::NO_REQUEST;
use super::rolling::serves;
use super::search::Search;
use crate::base::bounded::{List, Text};
use crate::base::machine::Time;
use crate::interface::reason::CommandError;
use crate::interface::scaling::Provision;
use crate::parts::call_context::CallContext;
use crate::parts::failover::{AuthoritySnapshot, Failover, Notice};
use crate::policy::scaling::Proposal;
use crate::service::routing::WEIGHT_UNNAMED;
use crate::service::scaling::{MANUAL, PolicyName, Scaling};
use crate::service::spec::ServiceSpec;
use crate::state::change::{Change, ChangeOf, RowChange};
use crate::state::scales::{ScaleAction, ScaleRecord, Why};
use crate::state::table::Row;
use crate::trust::judge::is_revoked;
use crate::trust::record::Name;
use crate::words::plain::clean;

/// The least time between two decisions about one service. Each one is written to the disks of the voters.
const PAUSE: Duration = Duration::from_secs(3);
/// A count that no board has capacity for is wanted for this long after its last proposal.
const WANTED_FOR: Duration = Duration::from_secs(10);

/// As master: the recent past of each service that scales.
pub(in crate::parts::failover) type ScaleHistories = BTreeMap<Name, ScaleHistory>;

#[derive(Debug)]
pub(in crate::parts::failover) struct ScaleHistory {
    next_at: Time,
    shrinks_at: Time,
    wanted_until: Time,
    /// The last attempt whose `retire` command has succeeded, and since when the master knows that.
    command_ended: Option<(u64, Time)>,
    search: Search,
}

/// A scaling service, as it is in the committed table.
struct Subject {
    record: ScaleRecord,
    spec: ServiceSpec,
    scaling: Scaling,
    /// The rows that are not stopped. There is at least one, and their ordinals have no gap.
    live: Vec<Row>,
}

/// The next revision of a record, and the rows that change with it.
type Step = (ScaleRecord, Vec<RowChange>);

impl Failover {
    /// Takes a proposal, or the result of a `retire` command.
    ///
    /// # Errors
    /// Why nothing changes.
    pub(crate) fn on_provision(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        update: Provision,
    ) -> Result<(), CommandError> {
        let step = match update {
            Provision::Retired(retiring, result) => {
                self.on_retired(ctx, &retiring, result);
                None
            }
            Provision::PolicyFails(service, why) => {
                let Subject { record, .. } = self.subject(ctx, snapshot, &service, None)?;
                let is_recorded = record.last.as_ref().is_some_and(|it| {
                    it.deed == ScaleAction::Fails && it.why == why && it.policy == *record.policy()
                });
                // The weights are cleared, because the failed policy cannot update them any more.
                let next = ScaleRecord { weights: List::new(), ..record.next() };
                (!is_recorded).then(|| (decided(ctx, next, ScaleAction::Fails, &why), Vec::new()))
            }
            Provision::Propose(policy, Proposal::Count { service, count, avoid, why }) => {
                let subject = self.subject(ctx, snapshot, &service, Some(&policy))?;
                let count = count.max(subject.scaling.min).min(subject.scaling.max);
                match count.cmp(&subject.count()) {
                    core::cmp::Ordering::Equal => None,
                    core::cmp::Ordering::Less => Some(self.shrink(ctx, snapshot, &subject, &why)?),
                    core::cmp::Ordering::Greater => {
                        self.grow(ctx, snapshot, &subject, (count, &avoid), &why)?
                    }
                }
            }
            Provision::Propose(policy, Proposal::Power { board, awake, why }) => {
                return self.on_power_proposal(ctx, snapshot, (policy, &why), (board, awake));
            }
            Provision::Propose(policy, Proposal::Weights { service, weights, why }) => {
                weigh(ctx, &self.subject(ctx, snapshot, &service, Some(&policy))?, &weights, &why)?
            }
        };
        step.into_iter().for_each(|step| self.take_step(ctx, step));
        Ok(())
    }

    /// As master: completes retirements whose command has ended, and drops proposals that no policy repeats.
    pub(in crate::parts::failover) fn provision(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
    ) {
        let Some(table) = ctx.directory.newest().map(|newest| &newest.table) else { return };
        self.scale_histories.retain(|service, _| table.scale(service).is_some());
        for record in &table.scales {
            let scale_history = self.scale_history(ctx, &record.service);
            if ctx.now < scale_history.next_at {
                continue;
            }
            if record.wanted > 0 && ctx.now >= scale_history.wanted_until {
                self.take_step(ctx, (ScaleRecord { wanted: 0, ..record.next() }, Vec::new()));
            } else if record.retirement.is_some()
                && let Ok(subject) = self.subject(ctx, snapshot, &record.service, None)
                && let Some(step) = self.end_retirement(ctx, &subject)
            {
                self.take_step(ctx, step);
            }
        }
    }

    /// The service, if the master may decide about it now. `proposer` must be its policy.
    fn subject(
        &mut self,
        ctx: &CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        service: &str,
        proposer: Option<&PolicyName>,
    ) -> Result<Subject, CommandError> {
        let newest = ctx.directory.newest().filter(|_| snapshot.reign.is_some());
        let table = &newest.ok_or(CommandError::NotMaster)?.table;
        let is_own = |it: &&ScaleRecord| {
            proposer.is_none_or(|policy| it.policy() == policy && **policy != *MANUAL)
        };
        let record = table.scale(service).filter(is_own);
        let record = record.ok_or_else(|| refused("the service does not have this policy"))?;
        let live: Vec<Row> = table.live_rows(service).into_iter().cloned().collect();
        if live.last().is_none_or(|last| usize::from(last.ordinal) + 1 != live.len()) {
            return Err(refused("an operator has stopped an instance"));
        }
        // Rule `operators-end`.
        if ctx.specs.order(&live[0].spec).is_some_and(|order| is_revoked(ctx.members, order)) {
            return Err(refused("a revoked operator has ordered the service"));
        }
        let is_changing = snapshot.changing.keys().any(|it| *it.service == *service);
        if is_changing || ctx.now < self.scale_history(ctx, &record.service).next_at {
            return Err(CommandError::Busy);
        }
        let spec = ctx.specs.get(&live[0].spec).ok_or(CommandError::Busy)?.clone();
        let scaling = spec.later.scaling.clone().ok_or(CommandError::Busy)?;
        Ok(Subject { record: record.clone(), spec, scaling, live })
    }

    fn scale_history(&mut self, ctx: &CallContext<'_>, service: &Name) -> &mut ScaleHistory {
        self.scale_histories.entry(service.clone()).or_insert_with(|| ScaleHistory {
            next_at: ctx.now,
            shrinks_at: ctx.now,
            wanted_until: ctx.now + WANTED_FOR,
            command_ended: None,
            search: Search::default(),
        })
    }

    fn take_step(&mut self, ctx: &CallContext<'_>, (record, rows): Step) {
        self.scale_history(ctx, &record.service).next_at = ctx.now + PAUSE;
        let what = ChangeOf::Scale { record: Box::new(record), rows };
        self.notices.push(Notice::Change(Box::new(Change { id: NO_REQUEST, what, order: None })));
    }
}

impl Subject {
    fn count(&self) -> u16 {
        self.last().ordinal + 1
    }

    fn last(&self) -> &Row {
        self.live.last().expect("a subject has a row")
    }

    /// A change that only raises the revision of the first row. Each order about the whole service changes that row
    /// too, so a scaling step and a concurrent order conflict.
    fn first_unchanged(&self) -> RowChange {
        RowChange::of(&self.live[0], Some(self.live[0].clone()))
    }

    /// Whether all instances but the last one serve, and are protected if the last one is.
    fn can_spare_last(&self, ctx: &CallContext<'_>) -> bool {
        let is_protected = |row: &Row| ctx.protection().of(row).is_ok();
        let needs_standby = self.spec.later.placement.is_sharded && is_protected(self.last());
        self.live.iter().rev().skip(1).all(|row| {
            let is_up = ctx.members.is_up(&row.active) && serves(ctx, row).is_some();
            is_up && (is_protected(row) || !needs_standby)
        })
    }
}

/// The change for an operator's choice of a policy. None: the policy of the service file applies again.
pub(super) fn decide_policy(
    ctx: &CallContext<'_>,
    service: &Name,
    policy: &Option<PolicyName>,
) -> Result<ChangeOf, CommandError> {
    let table = &ctx.directory.newest().ok_or(CommandError::NoMaster)?.table;
    let row = table.find(service).ok_or_else(|| CommandError::NoService(service.to_string()))?;
    let Some(record) = table.scale(service) else {
        return Err(refused(&match row.service == *service {
            true => format!(
                "`{service}` has no limits for a policy: add a line such as scale = {{ max = 4 }} to its file"
            ),
            false => format!("`{service}` is one instance of a service: name `{}`", row.service),
        }));
    };
    policy.iter().try_for_each(Scaling::check_name).map_err(|why| refused(&why.to_string()))?;
    let mut next = ScaleRecord { chosen: policy.clone(), ..record.next() };
    if next.policy() != record.policy() {
        (next.wanted, next.weights, next.retirement) = Default::default();
        next = decided(ctx, next, ScaleAction::Chooses, "");
    }
    Ok(ChangeOf::Scale { record: Box::new(next), rows: Vec::new() })
}

fn weigh(
    ctx: &CallContext<'_>,
    subject: &Subject,
    weights: &[u8],
    why: &str,
) -> Result<Option<Step>, CommandError> {
    let weight = |row: &Row| weights.get(usize::from(row.ordinal)).unwrap_or(&WEIGHT_UNNAMED);
    if subject.live.iter().all(|row| *weight(row) == 0) {
        return Err(refused("no instance would get clients"));
    }
    let weights = List::capped(weights.iter().copied().take(subject.live.len()));
    let next = ScaleRecord { weights, ..subject.record.next() };
    Ok((next.weights != subject.record.weights)
        .then(|| (decided(ctx, next, ScaleAction::Weighs, why), Vec::new())))
}

fn decided(
    ctx: &CallContext<'_>,
    next: ScaleRecord,
    action: ScaleAction,
    why: &str,
) -> ScaleRecord {
    next.deciding(ctx.time.shown(ctx.now), action, plain(why))
}

fn plain(text: &str) -> Why {
    Text::capped(&clean(text))
}

fn refused(why: &str) -> CommandError {
    CommandError::Refused(why.to_owned())
}
