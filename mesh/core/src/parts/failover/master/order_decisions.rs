//! How an order changes the newest committed placement table, and which board executes the order. `run_decisions` has
//! the orders that place instances.

use super::orders::{Done, Forwarded};
use crate::base::id::NodeId;
use crate::interface::reason::CommandError;
use crate::parts::call_context::CallContext;
use crate::policy::protection::Gap;
use crate::service::order::{Action, Instance};
use crate::service::routing::Steering;
use crate::state::change::{ChangeOf, RowChange};
use crate::state::jobs::JobStep;
use crate::state::routes::ROUTES_MAX;
use crate::state::table::{DRAINED_MAX, Row, Table};
use crate::trust::record::Name;
use crate::words::service::unreadable;

/// The change, or the reason why there is none.
pub(super) type Decided = Result<ChangeOf, CommandError>;

fn committed_table(ctx: &CallContext<'_>) -> Table {
    ctx.directory.newest().map(|newest| newest.table.clone()).unwrap_or_default()
}

/// Changes all rows of a service, or the one instance that `name` means.
pub(super) fn decide_rows(
    ctx: &CallContext<'_>,
    name: &Name,
    change: impl Fn(Row) -> Option<Row>,
) -> Decided {
    let table = committed_table(ctx);
    let Some(found) = table.find(name) else {
        return Err(CommandError::NoService(name.to_string()));
    };
    let all = table.rows_of(&found.service);
    let rows = if found.service == *name { all } else { core::slice::from_ref(found) };
    let changes: Vec<_> = rows.iter().map(|row| RowChange::of(row, change(row.clone()))).collect();
    // The first row has the version of the service, and its floating addresses.
    if rows.len() < all.len()
        && found.ordinal == 0
        && changes[0].row.as_ref().is_none_or(|row| row.removing)
    {
        return Err(CommandError::FirstInstance(found.service.to_string()));
    }
    Ok(changes.into())
}

/// Whether a board, and not the master, carries out such an order.
pub(super) fn is_forwarded(action: &Action) -> bool {
    match action {
        Action::Move(_)
        | Action::MoveTo { .. }
        | Action::Checkpoint(_)
        | Action::Restore { .. }
        | Action::Recover { .. } => true,
        Action::Run(_)
        | Action::Scale { .. }
        | Action::Start(_)
        | Action::Stop(_)
        | Action::RunJob(_)
        | Action::Route { .. }
        | Action::ScaleBy { .. }
        | Action::Remove { .. }
        | Action::RecoverMesh { .. }
        | Action::Forget { .. }
        | Action::Power { .. }
        | Action::Drain { .. } => false,
    }
}

/// The service that an order is about.
pub(in crate::parts::failover) fn service_of(action: &Action) -> Option<&Name> {
    match action {
        Action::Move(service)
        | Action::Checkpoint(service)
        | Action::Restore { service, .. }
        | Action::Recover { service, .. }
        | Action::MoveTo { service, .. }
        | Action::Scale { service, .. }
        | Action::Start(service)
        | Action::RunJob(service)
        | Action::Route { service, .. }
        | Action::ScaleBy { service, .. }
        | Action::Stop(service) => Some(service),
        Action::Remove { service, .. } => Some(service),
        Action::Run(spec) => Some(&spec.name),
        Action::Drain { .. }
        | Action::Power { .. }
        | Action::Forget { .. }
        | Action::RecoverMesh { .. } => None,
    }
}

/// The board that carries out an order, and how to see that it is done. Or the reason why that is impossible.
pub(super) fn executor_of(
    ctx: &CallContext<'_>,
    action: &Action,
) -> Result<Forwarded, CommandError> {
    let Some(service) = service_of(action) else {
        return Err(CommandError::NotHere);
    };
    let table = committed_table(ctx);
    let Some(row) = table.find(service) else {
        return Err(CommandError::NoService(service.to_string()));
    };
    let instance = row.instance();
    if row.retiring {
        return Err(CommandError::Stopped(service.to_string()));
    }
    if let Action::Recover { from: board, .. } | Action::MoveTo { to: board, .. } = action
        && ctx.members.is_witness(board)
    {
        let why = format!("{} is a witness, and runs no service", ctx.name_of(board));
        return Err(CommandError::Refused(why));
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
    if matches!(action, Action::Move(_) | Action::Run(_)) {
        check_move(ctx, row, service, action)?;
    }
    let (by, done) = match action {
        Action::Recover { from, .. } => (*from, Done::Recovered),
        Action::Restore { at, .. } => (row.active, Done::Restored(*at)),
        Action::MoveTo { to, .. } => (row.active, Done::MovedTo(*to)),
        _ => (row.active, Done::Moved),
    };
    Ok(Forwarded { instance, epoch: row.epoch, by, done })
}

/// Refuses a move to a standby that could not continue.
fn check_move(
    ctx: &CallContext<'_>,
    row: &Row,
    service: &Name,
    action: &Action,
) -> Result<(), CommandError> {
    let name = service.to_string();
    let stays = |mut why: String| {
        if matches!(action, Action::Run(_)) {
            why += ". To update it without a move, add `--update restart`";
        }
        let board = row.standby.map(|it| ctx.name_of(&it)).unwrap_or_default();
        CommandError::NotMovedThere(service.to_string(), board, why)
    };
    Err(match ctx.protection().of(row) {
        Err(Gap::NoStandby) if !ctx.wants_standby(row) => CommandError::NoStandbyWanted(name),
        _ if row.fill.is_some() => CommandError::NotReady(name),
        Err(Gap::NoStandby | Gap::Filling | Gap::Away) => CommandError::NotReady(name),
        Err(Gap::Unable(standby)) => CommandError::StandbyUnable(ctx.name_of(&standby), name),
        Err(Gap::Sick(_)) => stays("that board is sick".to_owned()),
        // A sick active may give way without a last copy.
        Err(Gap::NotCaptured(_)) if ctx.has_faulty_disk(&row.active) => return Ok(()),
        Err(Gap::NotCaptured(why)) => stays(format!("its data cannot be copied: {why}")),
        Err(Gap::DrillFailed(standby) | Gap::OtherFormat(standby)) => {
            stays(unreadable(ctx.protection(), row, &standby))
        }
        // The active waits for the images. A new version may correct the state folder.
        Ok(_) | Err(Gap::Fetching | Gap::DataElsewhere) => return Ok(()),
    })
}

pub(super) fn decide_job_run(ctx: &CallContext<'_>, name: &Name) -> Decided {
    let table = committed_table(ctx);
    match table.rows_of(name).first() {
        None => Err(CommandError::NoService(name.to_string())),
        Some(row) if row.retiring => Err(CommandError::Stopped(name.to_string())),
        Some(_) if table.job(name).is_none() => {
            Err(CommandError::Refused(format!("`{name}` is not a job")))
        }
        Some(_) => Ok(ChangeOf::Job { service: name.clone(), epoch: None, step: JobStep::Ask }),
    }
}

pub(super) fn decide_route(ctx: &CallContext<'_>, service: &Name, steering: &Steering) -> Decided {
    let table = committed_table(ctx);
    let found = table.find(service).ok_or_else(|| CommandError::NoService(service.to_string()))?;
    let refuse = |why| Err(CommandError::Refused(why));
    if found.service != *service {
        return refuse(format!(
            "`{service}` is one instance of a service: name `{}`",
            found.service
        ));
    }
    if found.removing {
        return Err(CommandError::BeingRemoved(service.to_string()));
    }
    let named = if let Steering::Weights(named) = steering { &named[..] } else { &[] };
    for (ordinal, _) in named {
        if table.row(&Instance { service: service.clone(), ordinal: *ordinal }).is_none() {
            return refuse(format!("`{service}` has no instance `{service}.{ordinal}`"));
        }
    }
    if table.would_drain_all(service, steering) {
        return refuse(format!(
            "no instance of `{service}` would get clients: give one a weight above 0, or stop the service"
        ));
    }
    if !table.can_steer(service, steering) {
        return refuse(format!(
            "{ROUTES_MAX} services have their weights from `route` already: set one back to `auto`"
        ));
    }
    Ok(ChangeOf::Route { service: service.clone(), steering: steering.clone() })
}

pub(super) fn decide_drain(ctx: &CallContext<'_>, node: NodeId, drained: bool) -> Decided {
    let table = committed_table(ctx);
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
