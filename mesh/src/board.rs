//! This computer: its data folder, its journal file, its operator, and what is known about its hardware and its faults.

pub(crate) mod cgroups;
pub(crate) mod clone;
pub(crate) mod commit;
#[cfg(feature = "containers")]
pub(crate) mod encoding;
pub(crate) mod facts;
pub(crate) mod faults;
pub(crate) mod folder_disk;
pub(crate) mod health;
pub(crate) mod home;
pub(crate) mod journal;
#[cfg(feature = "net")]
mod key_copy;
#[cfg_attr(not(feature = "net"), expect(unreachable_pub, reason = "`orders` publishes its types"))]
pub(crate) mod operator;
#[cfg(feature = "containers")]
pub(crate) mod registries;
#[cfg(feature = "net")]
pub(crate) mod revisions;
#[cfg(feature = "containers")]
#[cfg_attr(
    not(feature = "orders"),
    expect(unreachable_pub, reason = "`orders` publishes its type")
)]
pub(crate) mod statements;
#[cfg_attr(
    not(feature = "orders"),
    expect(unreachable_pub, reason = "`orders` publishes its types")
)]
pub(crate) mod tickets;
mod witness;
