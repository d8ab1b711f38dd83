//! How an order to run, to start or to scale a service changes its rows of the placement table. Each replica or shard
//! is an ordinary row.

use core::fmt::Display;
use core::net::IpAddr;
use std::collections::BTreeSet;

use super::rolling::serves;
use super::search::Search;
use super::standby_choice::placer;
use crate::base::id::{Epoch, NodeId};
use crate::interface::reason::CommandError;
use crate::parts::call_context::CallContext;
use crate::policy::placement::{NoCapacity, Placer, Spare, keeps_memory};
use crate::service::networks::RANGE_PORTS_MAX;
use crate::service::order::{Instance, SignedOrder};
use crate::service::placement::{Need, PlacementError};
use crate::service::spec::ServiceSpec;
use crate::state::change::{ChangeOf, RowChange};
use crate::state::specs::SpecHash;
use crate::state::table::{CheckpointId, Row, Table, Version};
use crate::trust::judge::is_revoked;
use crate::trust::record::Name;

/// The change, or the reason why there is none. `None` while the search for boards is in progress.
pub(super) type Searched = Result<Option<ChangeOf>, CommandError>;

/// The inputs of a decision, besides the committed table.
pub(in crate::parts::failover) struct Basis<'a> {
    /// Rows that are not committed yet.
    pub(in crate::parts::failover) pending: Vec<Row>,
    /// Boards that get no new role.
    pub(in crate::parts::failover) suspected: &'a BTreeSet<NodeId>,
    pub(in crate::parts::failover) search: &'a mut Search,
}

/// The service as it shall be.
#[derive(Clone, Copy)]
struct Wanted<'a> {
    spec: &'a ServiceSpec,
    order: SpecHash,
    count: u16,
    /// The states with which instances begin, by ordinal. They replace the data of existing instances.
    initial_states: &'a [(u16, CheckpointId)],
}

/// The change of rows for the order `run`: a new service, or a new version of one.
pub(in crate::parts::failover) fn decide_run(
    ctx: &mut CallContext<'_>,
    basis: Basis<'_>,
    spec: &ServiceSpec,
    hash: SpecHash,
) -> Searched {
    let table = committed_table(ctx)?;
    check_endpoints(ctx, table, spec)?;

    let rows = table.rows_of(&spec.name);
    if rows.first().is_some_and(|first| first.removing) {
        return Err(CommandError::BeingRemoved(spec.name.to_string()));
    }
    for row in rows {
        if let Some(before) = ctx.specs.get(&row.spec) {
            check_update(before, spec)?;
        }
        keeps_memory(row, spec, ctx.members)?;
    }

    // The same version again changes nothing, so the instances that run it are not restarted. But the order of a revoked
    // operator is replaced (rule `operators-end`).
    let is_reusable = |known: &SpecHash| {
        ctx.specs.get(known).is_some_and(|known| known.is_same_version(spec))
            && !is_order_revoked(ctx, known)
    };
    let order = rows.iter().map(|row| row.spec).find(is_reusable).unwrap_or(hash);
    let initial_states =
        ctx.specs.order(&hash).map(SignedOrder::uploaded_states).unwrap_or_default();

    let mut count = spec.later.placement.instances();
    if spec.later.scaling.is_some() {
        // The count is kept, because autoscaling has set it and each shard has data. After `stop`, the rows still show
        // the count.
        let is_stopped = rows.iter().all(|row| row.retiring);
        let last = rows.iter().rfind(|row| !row.removing && (is_stopped || !row.retiring));
        count = count.max(last.map_or(0, |row| row.ordinal + 1));
    }

    resize(ctx, basis, Wanted { spec, order, count, initial_states: &initial_states })
}

/// Checks that a service may change from one version to the other.
fn check_update(before: &ServiceSpec, spec: &ServiceSpec) -> Result<(), CommandError> {
    if before.state.is_some() != spec.state.is_some() {
        return Err(CommandError::StateChanged(spec.name.to_string(), spec.state.is_some()));
    }
    // Rule `sole-board-runs-on`.
    if before.may_run_alone() && !spec.may_run_alone() {
        return Err(CommandError::Refused(format!(
            "`{}` was tied to one board, which may still run it alone. Start that board, and give the order with its version of \
             Hedgerow. If the board is gone for good, remove the service by force first",
            spec.name
        )));
    }
    Ok(())
}

/// The change of rows that gives the present version of a service `count` instances.
pub(super) fn decide_scale(
    ctx: &mut CallContext<'_>,
    basis: Basis<'_>,
    service: &Name,
    count: u16,
) -> Searched {
    let (spec, order) = check_scale(ctx, &basis.pending, service, count)?;
    resize(ctx, basis, Wanted { spec: &spec, order, count, initial_states: &[] })
}

/// The present version of a service and its order, if the service can have this many instances now.
pub(super) fn check_scale(
    ctx: &CallContext<'_>,
    pending: &[Row],
    service: &Name,
    count: u16,
) -> Result<(ServiceSpec, SpecHash), CommandError> {
    let table = committed_table(ctx)?;
    let rows = table.rows_of(service);
    let name = service.to_string();
    let Some(first) = rows.first() else {
        let Some(row) = table.find(service) else { return Err(CommandError::NoService(name)) };
        let why = format!("`{name}` is one instance of a service: scale `{}`", row.service);
        return Err(CommandError::Refused(why));
    };

    if first.removing {
        return Err(CommandError::BeingRemoved(name));
    }
    if rows.iter().all(|row| row.retiring) {
        return Err(CommandError::Stopped(name));
    }

    let order = first.spec;
    let spec = ctx.specs.get(&order).ok_or(CommandError::Busy)?.clone();
    let refused =
        |why: &dyn Display| CommandError::Refused(format!("`{name}` stays as it is: {why}"));
    spec.check_count(count).map_err(|why| refused(&why))?;

    let serving = serves(ctx, first);
    if serving.is_none() && rows.iter().any(|row| !row.retiring && row.spec != order) {
        return Err(refused(&"its new version does not serve yet. Wait, or run a file that works"));
    }

    // Only the active knows whether an image asks for a volume. A file with `replicas` or `scale` says that each may have its own.
    let has_volume =
        spec.state.is_some() && serving.is_some_and(|report| !report.later.without_data);
    let placement = &spec.later.placement;
    let allows_many = placement.count > 1 || placement.is_sharded || spec.later.scaling.is_some();
    if has_volume && !allows_many && count > 1 && rows.len() == 1 {
        return Err(refused(&PlacementError::ReplicasWithData));
    }

    match clashing_name(table, pending, Wanted { spec: &spec, order, count, initial_states: &[] }) {
        Some(name) => Err(CommandError::NameClash(name)),
        None => Ok((spec, order)),
    }
}

/// Starts the stopped instances that `name` means. An instance that runs stays as it is.
pub(super) fn decide_start(
    ctx: &CallContext<'_>,
    mut basis: Basis<'_>,
    name: &Name,
) -> Result<ChangeOf, CommandError> {
    let table = committed_table(ctx)?;
    let found = table.find(name).ok_or_else(|| CommandError::NoService(name.to_string()))?;
    if found.removing {
        return Err(CommandError::BeingRemoved(name.to_string()));
    }

    let is_service_name = found.service == *name;
    let rows = if is_service_name { table.rows_of(name) } else { core::slice::from_ref(found) };
    let mut changes = Vec::new();
    for row in rows.iter().filter(|row| !row.removing) {
        let started = Row { retiring: false, ..row.clone() };
        if row.retiring {
            // Rule `operators-end`.
            if is_order_revoked(ctx, &row.spec) {
                let why = format!("a revoked operator has ordered `{name}`: run its file again");
                return Err(CommandError::Refused(why));
            }

            let spec = ctx.specs.get(&row.spec).ok_or(CommandError::Busy)?;
            check_endpoints(ctx, table, spec)?;
            let count = row.ordinal + 1;
            let wanted = Wanted { spec, order: row.spec, count, initial_states: &[] };
            check_stay(ctx, &basis, row, wanted)?;
            basis.pending.push(started.clone());
        }
        if row.retiring || changes.is_empty() {
            changes.push(RowChange::of(row, Some(started)));
        }
    }
    Ok(changes.into())
}

fn committed_table<'a>(ctx: &'a CallContext<'_>) -> Result<&'a Table, CommandError> {
    ctx.table().ok_or(CommandError::NoMaster)
}

fn is_order_revoked(ctx: &CallContext<'_>, hash: &SpecHash) -> bool {
    ctx.specs.order(hash).is_some_and(|order| is_revoked(ctx.members, order))
}

/// Checks that no other service has a published port or a floating address of this one.
fn check_endpoints(
    ctx: &CallContext<'_>,
    table: &Table,
    spec: &ServiceSpec,
) -> Result<(), CommandError> {
    // A stopped service has no ports and no addresses.
    let others = table.rows.iter().filter(|row| row.service != spec.name && !row.retiring);
    let others = others.filter_map(|row| ctx.specs.get(&row.spec));

    for other in others.clone() {
        if let Some(port) = taken_port(spec, other).or_else(|| taken_port(other, spec)) {
            return Err(CommandError::PortTaken(port, other.name.to_string()));
        }
    }
    for other in others {
        if let Some(address) = shared_address(spec, other) {
            return Err(CommandError::AddressTaken(address, other.name.to_string()));
        }
    }
    Ok(())
}

/// Gives the service its instances. A new version goes to the first one and to those that do not run; [`super::rolling`] brings
/// it to the others.
fn resize(ctx: &mut CallContext<'_>, mut basis: Basis<'_>, wanted: Wanted<'_>) -> Searched {
    let table = committed_table(ctx)?;
    let (rows, version) = (table.rows_of(&wanted.spec.name).to_vec(), table.version);
    if let Some(name) = clashing_name(table, &basis.pending, wanted) {
        return Err(CommandError::NameClash(name));
    }

    // The existing rows come first, so that their needs count when boards are chosen for new instances.
    let mut changes = Vec::new();
    for row in &rows {
        let changed = resized(ctx, row, wanted)?;
        if changed != *row || row.ordinal == 0 {
            changes.push(RowChange::of(row, Some(changed.clone())));
        }
        if row.ordinal < wanted.count {
            check_stay(ctx, &basis, row, wanted)?;
        }
        let counted = counted(ctx, &basis.pending, changed, wanted);
        basis.pending.push(counted);
    }

    basis.search.needs(usize::from(wanted.count).saturating_sub(rows.len()));
    let mut added = Vec::new();
    let is_missing = |ordinal: &u16| rows.iter().all(|row| row.ordinal != *ordinal);
    for ordinal in (0..wanted.count).filter(is_missing) {
        let instance = Instance { service: wanted.spec.name.clone(), ordinal };
        let Some(active) = find_active(ctx, &mut basis, &instance, wanted)? else {
            return Ok(None);
        };

        let mut row = first_row(instance, active, wanted.order, version);
        if let Some((_, state)) = wanted.initial_states.iter().find(|(of, _)| *of == ordinal) {
            row.base = *state;
        }
        // Instances with a fixed port need all their boards before any board stands by.
        if wanted.spec.ports.iter().all(|port| port.port == 0) {
            give_standby(ctx, &basis, &mut row, wanted.spec);
        }
        basis.pending.push(row.clone());
        added.push(row);
    }

    for mut row in added {
        give_standby(ctx, &basis, &mut row, wanted.spec);
        basis.pending.push(row.clone());
        changes.push(RowChange::adding(row));
    }
    Ok(Some(changes.into()))
}

/// An existing row after the order.
fn resized(ctx: &CallContext<'_>, row: &Row, wanted: Wanted<'_>) -> Result<Row, CommandError> {
    if row.ordinal >= wanted.count {
        // A surplus shard is only stopped, so that it keeps its data.
        let is_shard = ctx.specs.get(&row.spec).is_none_or(|spec| spec.later.placement.is_sharded);
        return Ok(Row { retiring: true, removing: row.removing || !is_shard, ..row.clone() });
    }

    if row.removing {
        return Err(CommandError::BeingRemoved(row.instance().to_string()));
    }

    // Version and state change in one step, so that neither version starts on the data of the other.
    if let Some((_, state)) = wanted.initial_states.iter().find(|(of, _)| *of == row.ordinal) {
        let generation = committed_table(ctx)?.version.generation;
        return Ok(Row { retiring: false, spec: wanted.order, ..row.restored(generation, *state) });
    }

    let order = if row.ordinal == 0 || row.retiring { wanted.order } else { row.spec };
    Ok(Row { retiring: false, ..row.with_order(order) })
}

/// An existing row, in the form in which it counts against the capacity for new instances (rule
/// `capacity-for-takeovers`).
fn counted(ctx: &CallContext<'_>, pending: &[Row], changed: Row, wanted: Wanted<'_>) -> Row {
    // Until the update reaches an instance, it needs what its present version asks for.
    let shrinks = |present: &ServiceSpec| {
        asks_for_more(present, wanted.spec) && !asks_for_more(wanted.spec, present)
    };
    let spec =
        if ctx.specs.get(&changed.spec).is_some_and(shrinks) { changed.spec } else { wanted.order };
    // An uncommitted change may give the instance other boards.
    let newest = pending.iter().rfind(|row| row.instance() == changed.instance());
    Row { spec, retiring: changed.retiring, ..newest.cloned().unwrap_or(changed) }
}

fn asks_for_more(spec: &ServiceSpec, than: &ServiceSpec) -> bool {
    exceeds(&Need::of(spec, 0), &Need::of(than, 0))
}

fn exceeds(need: &Need, other: &Need) -> bool {
    need.reserved_mib > other.reserved_mib || (need.is_heavy && !other.is_heavy)
}

/// Checks that an instance can run the wanted version on its board, or can move to a board that meets its conditions.
fn check_stay(
    ctx: &CallContext<'_>,
    basis: &Basis<'_>,
    row: &Row,
    wanted: Wanted<'_>,
) -> Result<(), CommandError> {
    let instance = row.instance();
    if row.spec == wanted.order && !row.retiring {
        return Ok(());
    }

    let placer = placer_for(ctx, basis, &instance, wanted.spec)?;
    if !placer.is_fit(wanted.spec, &row.active) {
        placer.active((&instance, wanted.spec), &BTreeSet::new(), Spare::Kept)?;
    }

    let running = ctx.specs.get(&row.spec).filter(|_| !row.retiring);
    let before = running.map(|spec| Need::of(spec, 0)).unwrap_or_default();
    // Only what a file asks for can keep a service from its board. A measurement stops nothing.
    if exceeds(&Need::of(wanted.spec, 0), &before) {
        let lacks = |NoCapacity { reasons }| {
            CommandError::NoRoomThere(instance.to_string(), ctx.name_of(&row.active), reasons)
        };
        placer.check_capacity(row, wanted.spec).map_err(lacks)?;
    }
    Ok(())
}

/// The board for a new instance. `None` while the search is in progress.
fn find_active(
    ctx: &mut CallContext<'_>,
    basis: &mut Basis<'_>,
    instance: &Instance,
    wanted: Wanted<'_>,
) -> Result<Option<NodeId>, CommandError> {
    let Basis { pending, suspected, search } = basis;
    let found = search.poll(ctx, |ctx, unreached_boards| {
        let mut placer =
            placer(ctx, pending).ok_or(NoCapacity { reasons: "no table is known".to_owned() })?;
        placer.keep_spare_for(wanted.spec);
        let excluded = suspected.union(unreached_boards).copied().collect();
        placer.active((instance, wanted.spec), &excluded, Spare::Kept)
    });

    found.map_err(|NoCapacity { reasons }| match instance.ordinal {
        0 => CommandError::NoRoom(reasons),
        fit => CommandError::NoRoom(format!(
            "{fit} of its {} instances fit; for the next one, {reasons}",
            wanted.count
        )),
    })
}

/// Names a standby in a new row, if the row has none and one fits.
fn give_standby(ctx: &CallContext<'_>, basis: &Basis<'_>, row: &mut Row, spec: &ServiceSpec) {
    if row.standby.is_some() || !spec.later.placement.wants_standby() {
        return;
    }
    let Ok(placer) = placer_for(ctx, basis, &row.instance(), spec) else { return };
    let silent = basis.suspected.union(&basis.search.unreached_boards(ctx)).copied().collect();
    row.standby = placer.standby((row, spec), &silent).ok();
    row.ready = row.standby.is_some() && spec.state.is_none();
}

fn placer_for<'a>(
    ctx: &'a CallContext<'_>,
    basis: &Basis<'_>,
    instance: &Instance,
    spec: &ServiceSpec,
) -> Result<Placer<'a>, CommandError> {
    let mut placer = placer(ctx, &basis.pending).ok_or(CommandError::NoMaster)?;
    placer.remove(instance);
    placer.keep_spare_for(spec);
    Ok(placer)
}

/// A name that would mean both a service and an instance of another one. The two would share a folder.
fn clashing_name(table: &Table, pending: &[Row], wanted: Wanted<'_>) -> Option<String> {
    let name = &wanted.spec.name;
    let as_instance = Instance::with_ordinal(name).filter(|instance| instance.ordinal > 0);
    let is_ours =
        |other: Instance| other.service == *name && (1..wanted.count).contains(&other.ordinal);

    table.rows.iter().chain(pending).find_map(|row| {
        // Either the new name is that of an instance, or a new instance would have the name of a service.
        if as_instance
            .as_ref()
            .is_some_and(|own| own.service == row.service && own.ordinal == row.ordinal)
        {
            return Some(name.to_string());
        }
        let is_service = row.service.starts_with(&**name)
            && Instance::with_ordinal(&row.service).is_some_and(is_ours);
        is_service.then(|| row.service.to_string())
    })
}

/// A port that `spec` publishes, and that `other` has too. A published port is taken on all boards, and a fixed one on
/// the board that runs its service.
fn taken_port(spec: &ServiceSpec, other: &ServiceSpec) -> Option<u16> {
    // With addresses of their own, two services can publish the same number.
    let are_apart = !spec.later.addresses.is_empty() && !other.later.addresses.is_empty();
    let ranges = other.port_ranges();
    let is_fixed = |port: &u16| other.ports.iter().any(|fixed| fixed.port == *port);
    let is_published = |port: &u16| {
        other.later.publish.iter().any(|published| published.port == *port)
            || ranges.iter().any(|range| range.contains(port))
    };

    let single = spec.later.publish.iter().map(|published| published.port);
    let in_ranges = spec.port_ranges().into_iter().flatten().take(RANGE_PORTS_MAX);
    single.chain(in_ranges).find(|port| is_fixed(port) || (!are_apart && is_published(port)))
}

/// A floating address that both services want.
fn shared_address(spec: &ServiceSpec, other: &ServiceSpec) -> Option<IpAddr> {
    let is_taken = |ip: &IpAddr| other.later.addresses.iter().any(|address| address.ip == *ip);
    spec.later.addresses.iter().map(|address| address.ip).find(is_taken)
}

/// The first row of an instance. Its epoch is higher than that of any older instance with this name, since
/// versions of the table only rise.
pub(super) fn first_row(
    instance: Instance,
    active: NodeId,
    spec: SpecHash,
    version: Version,
) -> Row {
    Row {
        generation: version.generation,
        service: instance.service,
        ordinal: instance.ordinal,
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
