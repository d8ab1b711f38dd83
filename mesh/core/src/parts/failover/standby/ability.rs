//! Ability: whether this board could start the instances for which it is the standby or the future standby.
//!
//! A board without the program of a service can hold the state, but is unusable when the active dies. So each standby
//! checks this early, repeats the check occasionally, and reports to the master. A future standby checks before it
//! fetches anything. A follower checks too, because that gets it the key and the images, but it reports nothing.

use core::time::Duration;

use crate::base::bounded::Text;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::health::HealthFault;
use crate::interface::io::{Effect, Event};
use crate::parts::call_context::CallContext;
use crate::parts::failover::{AuthoritySnapshot, Failover, want_spec};
use crate::service::order::{Instance, SERVING_WHY_BYTES_MAX};
use crate::state::specs::SpecHash;
use crate::state::table::{Row, Table};
use crate::wire::failover::Claimed;

/// The time between two checks: the program may be installed or removed meanwhile.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The time between two checks while there is no result yet.
const CHECK_RETRY: Duration = Duration::from_secs(1);
/// The interval between reports to the master, until the row of the placement table shows the result.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);

/// Whether this board could start an instance.
#[derive(Clone, Debug)]
pub(in crate::parts::failover) struct Ability {
    /// The specification that this is about.
    pub(in crate::parts::failover) spec: SpecHash,
    /// The result of the last check. An error says why this board could not start the instance. `None`: not known yet.
    able: Option<Result<(), Text<SERVING_WHY_BYTES_MAX>>>,
    check_at: Time,
    /// Whether this board has asked to be replaced since its last check began. The result of that check is out of date
    /// then.
    wants_replacement: bool,
    pub(in crate::parts::failover) poll_at: Time,
}

impl Ability {
    /// Checks again, but not more often than usual for a program that has just started.
    pub(in crate::parts::failover) fn check_soon(&mut self, now: Time) {
        let checked = self.check_at - CHECK_INTERVAL;
        self.check_at = self.check_at.min(now.max(checked + CHECK_RETRY));
        self.poll_at = self.poll_at.min(self.check_at);
    }
}

fn concerns(table: &Table, row: &Row, me: &NodeId) -> bool {
    [row.standby, row.fill, table.follower(row)].contains(&Some(*me)) && !row.removing
}

impl Failover {
    /// Adopts rows that name this board as standby, future standby or follower.
    pub(in crate::parts::failover) fn follow_abilities(&mut self, ctx: &CallContext<'_>) {
        let me = ctx.me.id();
        let Some(newest) = ctx.directory.newest() else { return };
        let table = &newest.table;
        self.abilities
            .retain(|instance, _| table.row(instance).is_some_and(|r| concerns(table, r, &me)));
        for row in table.rows.iter().filter(|row| concerns(table, row, &me)) {
            let (spec, now) = (row.spec, ctx.now);
            let new = || Ability {
                spec,
                able: None,
                check_at: now,
                wants_replacement: false,
                poll_at: now,
            };
            let ability = self.abilities.entry(row.instance()).or_insert_with(new);
            if ability.spec != spec {
                *ability = new();
            }
            ability.poll_at = now;
        }
    }

    /// The disk may lack the space for a start now.
    pub(crate) fn check_abilities_soon(&mut self, now: Time) {
        let staying = self.abilities.values_mut().filter(|it| !it.wants_replacement);
        staying.for_each(|it| it.check_soon(now));
    }

    /// Runs the checks that are due, and reports to the master each result that the row does not show yet.
    pub(in crate::parts::failover) fn check_abilities(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
    ) {
        let due = self.abilities.iter().filter(|(_, ability)| ability.poll_at <= ctx.now);
        let due: Vec<Instance> = due.map(|(instance, _)| instance.clone()).collect();
        for instance in due {
            let row = ctx.directory.newest().and_then(|n| n.table.row(&instance)).cloned();
            let (Some(row), Some(ability)) = (row, self.abilities.get_mut(&instance)) else {
                self.abilities.remove(&instance);
                continue;
            };
            if ability.check_at <= ctx.now {
                // An application that has just started may not have registered its services yet.
                let again = if ability.able.is_some() { CHECK_INTERVAL } else { CHECK_RETRY };
                (ability.check_at, ability.wants_replacement) = (ctx.now + again, false);
                match ctx.specs.get(&row.spec).cloned().map(Box::new) {
                    Some(_) if self.keys.wait(ctx, &row) => {}
                    Some(spec) => ctx.out.push(Effect::Check {
                        instance: instance.clone(),
                        order: row.spec,
                        spec,
                    }),
                    None => want_spec(ctx, &row),
                }
            }
            ability.poll_at = ability.check_at;
            let Some(able) = ability.able.as_ref().map(Result::is_ok) else { continue };
            // A check may never end on a stalled disk.
            let has_failed_disk =
                ctx.holdings.disk_of(&instance).fault.is_some_and(|it| it != HealthFault::Full);
            let able = able && !has_failed_disk;
            let is_known = row.standby == Some(ctx.me.id()) && row.able == Some(able);
            if !is_known && row.targets().any(|node| node == ctx.me.id()) {
                ability.poll_at = ability.check_at.min(ctx.now + RESEND_INTERVAL);
                self.claim(ctx, snapshot, &row, Claimed::Able(able));
            }
        }
    }

    /// Handles the result of a check of the specification behind `order`.
    pub(in crate::parts::failover) fn on_checked(
        &mut self,
        ctx: &mut CallContext<'_>,
        instance: &Instance,
        order: SpecHash,
        result: Result<(), String>,
    ) {
        let ability = self.abilities.get_mut(instance);
        let Some(ability) = ability.filter(|it| it.spec == order && !it.wants_replacement) else {
            return;
        };
        let able = result.map_err(|why| Text::capped(&why));
        if ability.able.as_ref() == Some(&able) {
            return;
        }
        ability.check_at = ctx.now + CHECK_INTERVAL;
        if let Err(why) = &able {
            let (instance, why) = (instance.to_string(), why.to_string());
            ctx.event(Event::Unable { instance, why });
        }
        ability.able = Some(able);
        ability.poll_at = ctx.now;
        if let Some(watch) = self.standby_watches.get_mut(instance) {
            watch.poll_at = ctx.now;
        }
    }

    /// This board is about to stop. It tells the master that it cannot start the instance, so that another board
    /// takes its place. That is no fault, so there is no event.
    pub(crate) fn resign_as_standby(&mut self, ctx: &CallContext<'_>, instance: &Instance) {
        let Some(ability) = self.abilities.get_mut(instance) else { return };
        ability.able = Some(Err(Text::capped("this board is about to stop")));
        (ability.check_at, ability.wants_replacement) = (ctx.now + CHECK_INTERVAL, true);
        // The master drops a claim while the row is changing.
        ability.poll_at = ctx.now;
    }

    /// Why this board could not start an instance that it stands by for. `None` if it could, or if that is
    /// unknown.
    pub(crate) fn unable(&self, instance: &Instance) -> Option<&str> {
        let able = self.abilities.get(instance)?.able.as_ref()?;
        able.as_ref().err().map(|why| &**why)
    }
}
