//! How an order changes the newest chosen table.

use core::net::IpAddr;
use std::collections::BTreeSet;

use super::AuthoritySnapshot;
use super::orders::{Done, Passed};
use super::search::Search;
use crate::base::id::{Epoch, NodeId};
use crate::interface::reason::CommandError;
use crate::parts::call_context::CallContext;
use crate::policy::placement::{choose_active, choose_standby, keeps_memory};
use crate::service::order::{Action, Instance};
use crate::service::spec::ServiceSpec;
use crate::state::change::ChangeOf;
use crate::state::specs::SpecHash;
use crate::state::table::{CheckpointId, DRAINED_MAX, Row, Table, Version};
use crate::trust::judge::is_revoked;
use crate::trust::record::Name;

/// The change, or the reason why there is none.
pub(super) type Decided = Result<ChangeOf, CommandError>;

fn chosen(ctx: &CallContext<'_>) -> Table {
    ctx.directory.newest().map(|newest| newest.table.clone()).unwrap_or_default()
}

/// Decides about an order to run a service. None while the search for a board is under way.
pub(super) fn decide_run(
    ctx: &mut CallContext<'_>,
    snapshot: &AuthoritySnapshot,
    spec: &ServiceSpec,
    hash: SpecHash,
    search: &mut Search,
) -> Result<Option<ChangeOf>, CommandError> {
    let instance = Instance { service: spec.name.clone(), ordinal: 0 };
    let (table, me) = (chosen(ctx), ctx.me.id());
    if let Some((port, other)) = port_of_another(ctx, &table, spec) {
        return Err(CommandError::PortTaken(port, other));
    }
    if let Some((address, other)) = address_of_another(ctx, &table, spec) {
        return Err(CommandError::AddressTaken(address, other));
    }
    if let Some(row) = table.row(&instance) {
        if row.removing {
            return Err(CommandError::BeingRemoved(spec.name.to_string()));
        }
        let before = ctx.specs.get(&row.spec);
        if before.is_some_and(|before| before.state.is_some() != spec.state.is_some()) {
            let (name, has_state) = (spec.name.to_string(), spec.state.is_some());
            return Err(CommandError::StateChanged(name, has_state));
        }
        keeps_memory(row, spec, ctx.members).map_err(|it| CommandError::NoRoom(it.reasons))?;
        // The same specification again changes nothing, so the running service is not restarted. But the order
        // of a revoked operator is replaced (rule `operators-end`).
        let revoked = ctx.specs.order(&row.spec).is_some_and(|old| is_revoked(ctx.members, old));
        let spec_hash = if before == Some(spec) && !revoked { row.spec } else { hash };
        // It is not known whether the standby has the program of a new specification.
        let able = row.able.filter(|_| spec_hash == row.spec);
        let row = Row { spec: spec_hash, able, retiring: false, ..row.clone() };
        return Ok(Some(ChangeOf::Row { made_for: Some(row.revision), instance, row: Some(row) }));
    }
    let found = search.look(ctx, |ctx, not_there| {
        let silent = snapshot.suspected.union(not_there).copied().collect();
        choose_active(&instance, spec, ctx.members, &table, &me, &silent)
    });
    let Some(active) = found.map_err(|no_room| CommandError::NoRoom(no_room.reasons))? else {
        return Ok(None);
    };
    let silent: BTreeSet<NodeId> =
        snapshot.suspected.union(&search.not_there(ctx)).copied().collect();
    let mut row = first_row(&spec.name, active, hash, table.version);
    row.standby = choose_standby(&row, spec, ctx.members, &table, &me, &silent).ok();
    row.ready = row.standby.is_some() && spec.state.is_none();
    Ok(Some(ChangeOf::Row { instance, made_for: None, row: Some(row) }))
}

/// A port that this specification and another service both want on every board, and that service.
fn port_of_another(
    ctx: &CallContext<'_>,
    table: &Table,
    spec: &ServiceSpec,
) -> Option<(u16, String)> {
    // A stopped service has no ports.
    let others = table.rows.iter().filter(|row| row.service != spec.name && !row.retiring);
    others.filter_map(|row| ctx.specs.get(&row.spec)).find_map(|other| {
        // A published port is taken on all boards, and a fixed one on the board that runs its service.
        let clash = |one: &ServiceSpec, two: &ServiceSpec| {
            let wanted = one.later.publish.iter().map(|port| port.port);
            // With addresses of their own, two services can publish the same number.
            let apart = !one.later.addresses.is_empty() && !two.later.addresses.is_empty();
            let has = |port: &u16| {
                two.ports.iter().any(|it| it.port == *port)
                    || !apart && two.later.publish.iter().any(|it| it.port == *port)
            };
            wanted.into_iter().find(has)
        };
        let port = clash(spec, other).or_else(|| clash(other, spec))?;
        Some((port, other.name.to_string()))
    })
}

/// A floating address that this specification and another service both want, and that service.
fn address_of_another(
    ctx: &CallContext<'_>,
    table: &Table,
    spec: &ServiceSpec,
) -> Option<(IpAddr, String)> {
    let others = table.rows.iter().filter(|row| row.service != spec.name && !row.retiring);
    others.filter_map(|row| ctx.specs.get(&row.spec)).find_map(|other| {
        let wanted = spec.later.addresses.iter().map(|address| address.ip);
        let has = |ip: &IpAddr| other.later.addresses.iter().any(|address| address.ip == *ip);
        Some((wanted.into_iter().find(has)?, other.name.to_string()))
    })
}

pub(super) fn decide_row(
    ctx: &CallContext<'_>,
    service: &Name,
    change: impl Fn(Row) -> Option<Row>,
) -> Decided {
    let instance = Instance { service: service.clone(), ordinal: 0 };
    let Some(row) = chosen(ctx).row(&instance).cloned() else {
        return Err(CommandError::NoService(service.to_string()));
    };
    Ok(ChangeOf::Row { made_for: Some(row.revision), instance, row: change(row) })
}

/// Whether a board, and not the master, carries out such an order.
pub(super) fn is_passed(action: &Action) -> bool {
    match action {
        Action::Move(_)
        | Action::Checkpoint(_)
        | Action::Restore { .. }
        | Action::Recover { .. } => true,
        Action::Run(_)
        | Action::Stop(_)
        | Action::Remove { .. }
        | Action::RecoverMesh { .. }
        | Action::Drain { .. } => false,
    }
}

/// The service that an order is about.
pub(super) fn service_of(action: &Action) -> Option<&Name> {
    match action {
        Action::Move(service)
        | Action::Checkpoint(service)
        | Action::Restore { service, .. }
        | Action::Recover { service, .. }
        | Action::Stop(service) => Some(service),
        Action::Remove { service, .. } => Some(service),
        Action::Run(spec) => Some(&spec.name),
        Action::Drain { .. } | Action::RecoverMesh { .. } => None,
    }
}

/// The board that carries out an order, and how to see that it is done. Or the reason why that is impossible.
pub(super) fn who_carries_out(
    ctx: &CallContext<'_>,
    action: &Action,
) -> Result<Passed, CommandError> {
    let Some(service) = service_of(action) else {
        return Err(CommandError::NotHere);
    };
    let table = chosen(ctx);
    let instance = Instance { service: service.clone(), ordinal: 0 };
    let Some(row) = table.row(&instance) else {
        return Err(CommandError::NoService(service.to_string()));
    };
    if row.retiring {
        return Err(CommandError::Stopped(service.to_string()));
    }
    let serving = ctx.directory.serving(&instance).filter(|s| s.epoch == row.epoch && s.runs);
    let runs = serving.is_some() && ctx.members.is_up(&row.active);
    if matches!(action, Action::Recover { .. }) && runs {
        let active = ctx.name_of(&row.active);
        return Err(CommandError::NotNeeded(service.to_string(), active));
    }
    if matches!(action, Action::Checkpoint(_)) && !runs {
        return Err(CommandError::NotRunningNow(service.to_string()));
    }
    let moves = matches!(action, Action::Move(_) | Action::Run(_));
    let ready = row.standby.is_some() && row.ready && row.fill.is_none();
    if moves && !ready {
        return Err(CommandError::NotReady(service.to_string()));
    }
    if let Some(standby) = row.standby.filter(|_| row.able == Some(false))
        && moves
    {
        let standby = ctx.name_of(&standby);
        return Err(CommandError::StandbyUnable(standby, service.to_string()));
    }
    let (by, done) = match action {
        Action::Recover { from, .. } => (*from, Done::Recovered),
        Action::Restore { at, .. } => (row.active, Done::Restored(*at)),
        _ => (row.active, Done::Moved),
    };
    Ok(Passed { instance, epoch: row.epoch, by, done })
}

pub(super) fn decide_drain(ctx: &CallContext<'_>, node: NodeId, drained: bool) -> Decided {
    let table = chosen(ctx);
    if ctx.members.get(&node).is_none() {
        return Err(CommandError::NoBoard(node));
    }
    if !drained && table.is_leaving(&node) {
        return Err(CommandError::Leaving(ctx.name_of(&node)));
    }
    if drained && table.drained.len() >= DRAINED_MAX {
        return Err(CommandError::TooManyDrained);
    }
    Ok(ChangeOf::Drain { node, drained })
}

/// The first row of an instance. Its epoch is higher than that of any older instance with this name, since
/// versions of the table only rise.
fn first_row(service: &Name, active: NodeId, spec: SpecHash, version: Version) -> Row {
    Row {
        generation: version.generation,
        service: service.clone(),
        ordinal: 0,
        epoch: Epoch(version.generation.first_epoch().0 + version.number + 1),
        previous: Epoch(0),
        revision: 0,
        active,
        standby: None,
        ready: false,
        able: None,
        fill: None,
        released: false,
        lost: false,
        retiring: false,
        removing: false,
        base: CheckpointId::default(),
        spec,
    }
}
