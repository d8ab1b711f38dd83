//! The Linux facilities that all processes of Hedgerow use: clocks, durable files, safe paths, addresses and
//! randomness.
//!
//! Applications use the crate `hedgerow`.

// The check is here because this crate is compiled before those that would fail with many errors.
#[cfg(all(not(target_os = "linux"), any(feature = "linux-only", not(target_os = "macos"))))]
compile_error!(
    "Hedgerow needs Linux. On macOS, use `default-features = false, features = [\"membership\"]`."
);

#[cfg(target_os = "linux")]
pub mod addresses;
#[cfg(target_os = "linux")]
pub mod beneath;
pub mod clock;
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub mod database;
pub mod files;
#[doc(hidden)]
pub mod frame;
#[doc(hidden)]
pub mod layout;
#[doc(hidden)]
pub mod mounts;
#[doc(hidden)]
#[cfg_attr(target_os = "macos", path = "os/macos.rs")]
pub mod os;
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub mod overlay;
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub mod page_cache;
#[doc(hidden)]
pub mod places;
#[doc(hidden)]
pub mod probe;
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub mod sync_calls;
#[cfg(feature = "tasks")]
#[doc(hidden)]
pub mod tasks;
#[doc(hidden)]
pub mod text;
#[doc(hidden)]
pub mod threads;
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub mod write_behind;

use zeroize::Zeroizing;

/// 32 bytes of the operating system's randomness.
pub fn random_seed() -> Zeroizing<[u8; 32]> {
    let mut seed = Zeroizing::new([0; 32]);
    getrandom::fill(&mut seed[..]).expect("Linux has had getrandom since 3.17");
    seed
}
