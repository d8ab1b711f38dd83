//! What the stores need to know about their board.

use std::fmt::Debug;

use hedgerow_core::base::id::Digest16;

/// The most revisions that a board keeps of one service.
pub const REVISIONS_MAX: usize = 20;

/// The agent answers these questions. All methods may block.
pub trait Board: Debug + Send + Sync {
    /// Whether a new version of the program is on trial. The stores keep their format meanwhile, because the release
    /// before it may return.
    fn is_program_on_trial(&self) -> bool;

    /// Whether release 0.4.0 may take the place of this program unasked.
    fn may_return_to_0_4(&self) -> bool {
        self.is_program_on_trial()
    }

    /// The number of the last revision of a service with this digest.
    fn revision_of(&self, service: &str, digest: Digest16) -> Option<u32>;

    /// Whether the newest revision of a service is a rollback, and has this digest.
    fn is_rollback(&self, service: &str, digest: Digest16) -> bool;
}
