//! Queues: messages stay in the outbox of their sender until a receiver has acknowledged them.

mod ids;
mod outbox;

pub use self::ids::reserve_ids;
pub use self::outbox::{LINE_OVERHEAD_BYTES, Outbox, Position, Record, SEGMENT_BYTES, Step};
