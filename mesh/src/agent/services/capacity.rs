//! Measures the free capacity of this board, while the settings of a service that runs everywhere refer to that
//! capacity.
//!
//! The free memory that placement computes does not fit here. Placement counts such a service among the other programs,
//! with a value that is five minutes old. So the free memory would shrink by what the service itself uses.

use std::time::Duration;

use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_core::trust::ticket::host_in;

use crate::agent::Client;
use crate::runtime::everywhere::{Everywhere, Ordinal, Resources};
use crate::runtime::usage::{Gauge, Measurement, memory_of_others};

const INTERVAL: Duration = Duration::from_secs(5);
/// The memory that stays with the system, as in placement.
const SYSTEM_BYTES: u64 = 256 << 20;

/// The capacity of this board by its record, and the reservations in the placement table.
struct Reservations {
    address: String,
    free_slots: u64,
    memory_bytes: u64,
    /// The instances for which the board is active or standby, with their `reserve` in bytes.
    reserves: Vec<(Instance, u64)>,
}

impl Client {
    /// Runs until the node stops. `with_others`: the memory of other programs counts.
    pub(super) async fn supply_free_capacity(self, gauge: Gauge, with_others: bool) {
        let everywhere = &self.services.updates.everywhere;
        let supply = async {
            loop {
                everywhere.needs_resources().await;
                if let Ok(Some(reservations)) = self.query(|_, node| Reservations::of(node)).await
                    && let Some(measurement) = gauge.read().await
                {
                    let others = with_others.then(|| others(&measurement, everywhere)).flatten();
                    everywhere.set_resources(
                        reservations.resources(&measurement, others.unwrap_or_default()),
                    );
                }
                tokio::time::sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            () = supply => {}
            () = self.stopped() => {}
        }
    }
}

/// The memory of other programs in bytes, without the services that get the free memory.
fn others(measurement: &Measurement, everywhere: &Everywhere) -> Option<u64> {
    let excluded = measurement.iter().filter(|(instance, _)| {
        Ordinal::of(instance).is_some() && everywhere.gets_free_memory(&instance.service)
    });
    Some(
        memory_of_others(measurement)?
            .saturating_sub(excluded.map(|(_, it)| it.total.memory_bytes).sum()),
    )
}

impl Reservations {
    /// None while the board starts.
    fn of(node: &Node) -> Option<Self> {
        let me = &node.members().get(&node.id())?.record;
        let mut reservations = Self {
            address: host_in(me.addresses.first()?)?,
            free_slots: me.board.class.index().into(),
            memory_bytes: me.board.memory_bytes,
            reserves: Vec::new(),
        };
        let rows = node.directory().newest().into_iter().flat_map(|it| &it.table.rows);
        for row in rows.filter(|row| !row.retiring) {
            let is_active = row.active == me.node;
            if is_active || row.standby == Some(me.node) {
                let instance = row.instance();
                let placement = node.ordered(&instance).map(|(spec, _)| &spec.later.placement);
                let takes_slot = is_active && placement.is_some_and(|it| it.is_heavy);
                reservations.free_slots = reservations.free_slots.saturating_sub(takes_slot.into());
                reservations.reserves.push((instance, placement.map_or(0, |it| it.reserve_bytes)));
            }
        }
        Some(reservations)
    }

    fn resources(self, measurement: &Measurement, others_bytes: u64) -> Resources {
        let counts = |(instance, reserve): &(Instance, u64)| {
            measurement.get(instance).map_or(0, |it| it.total.memory_bytes).max(*reserve)
        };
        let taken = self.reserves.iter().map(counts).chain([SYSTEM_BYTES, others_bytes]);
        let memory_mib = taken.fold(self.memory_bytes, u64::saturating_sub) >> 20;
        Resources { address: self.address, slots: self.free_slots, memory_mib }
    }
}
