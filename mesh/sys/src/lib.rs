//! The Linux facilities that all processes of Hedgerow use: clocks, durable files, safe paths, addresses and
//! randomness.
//!
//! Applications use the crate `hedgerow`.

pub mod addresses;
pub mod beneath;
pub mod clock;
pub mod files;
#[doc(hidden)]
pub mod frame;
#[doc(hidden)]
pub mod text;

use zeroize::Zeroizing;

/// 32 bytes of the operating system's randomness.
pub fn random_seed() -> Zeroizing<[u8; 32]> {
    let mut seed = Zeroizing::new([0; 32]);
    getrandom::fill(&mut seed[..]).expect("Linux has had getrandom since 3.17");
    seed
}
