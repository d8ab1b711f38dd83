//! Uses the public interface of the last release: paths, shapes, signatures and traits. A change that
//! breaks a program of that release makes this crate fail to compile. See `docs/develop/compatibility.md`.
//!
//! Everything here is private and never called, so the compiler generates no machine code.

#![allow(dead_code, reason = "compiling is the test")]

#[rustfmt::skip]
#[allow(warnings, unsafe_code, clippy::all, reason = "generated")]
mod baseline;

/// Implements each public trait, with only the members that the release requires.
struct Probe<T>(T);

/// `value.is::<T>()` compiles only if the value has the type `T`. A `let` would also accept a coercion.
trait Is: Sized {
    fn is<T: Same<Self>>(self) {}
}

impl<T> Is for T {}

#[diagnostic::on_unimplemented(message = "the released type `{Self}` has become `{T}`")]
trait Same<T> {}

impl<T> Same<T> for T {}

/// Requires a future that a program can spawn.
fn send<F: Future + Send>(future: F) -> F {
    future
}
