//! Encrypted, incremental backups of services in a folder, on S3 or by SFTP.
//!
//! The crate knows nothing of a mesh: a [`Backup`] lists services, and each service lists items. The
//! folder may be on exFAT, SMB or NFS. No file is changed or replaced, and no rule needs a lock or a clock to be right.
//! Packs and the order of writes follow the [design of restic](https://restic.readthedocs.io/en/stable/100_references.html).
//! `docs/reference/backup.md` has the format and its rules.
//!
//! | term | meaning |
//! |---|---|
//! | repository | the folder with all backups |
//! | blob | at most 1 MiB, compressed and encrypted, named by a keyed hash of its content |
//! | pack | a file with blobs and their index |
//! | pack set | a folder of packs. Blobs are shared within one pack set only, so only its index is in memory |
//! | item | some bytes, such as a manifest, and the chunks that belong to them |
//! | retired | a pack that can be read, but whose blobs no new backup reuses |
//! | marker | the file that says that a process uses the repository |

mod cache;
mod check;
mod error;
#[doc(hidden)]
pub mod fuzz;
mod inventory;
mod keep;
mod key;
mod list;
mod marker;
mod pack;
mod pack_set;
mod prefetch;
mod prune;
mod record;
mod repository;
mod reserve;
mod store;
mod target;
mod write;

pub use self::check::{Affected, Checked, Fault, FaultKind};
pub use self::error::Error;
pub use self::keep::Keep;
pub use self::pack_set::{Content, PackSet};
pub use self::prune::Pruned;
pub use self::record::{Backup, Item, Service};
pub use self::repository::{Listing, Repository};
pub use self::target::Target;
pub use self::write::{ContentWriter, Draft, PackSetWriter};

type Result<T, E = Error> = std::result::Result<T, E>;

// Aliases for compatibility with earlier releases.
#[doc(hidden)]
pub use self::{PackSet as Shelf, PackSetWriter as ShelfWriter};
