//! What only released paths and the data of earlier releases need. The root of the crate re-exports each part.
//!
//! | part | who needs it |
//! |---|---|
//! | [`transfer`], [`receive`] | boards of 0.1.0 and 0.2.0, which send and receive states only in this format |
//! | [`btrfs`] | data that a release up to 0.3.1 has put into a subvolume or an image |

pub mod btrfs;
pub mod receive;
pub mod transfer;
