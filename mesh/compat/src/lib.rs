//! Names every public path of each release. If this crate compiles, and `cargo doc` finds no broken link in it, no path
//! was removed or renamed.

#![expect(unused_imports, reason = "naming a path is the test")]

/// Names a method or an associated constant.
macro_rules! value {
    ($path:path) => {
        const _: () = {
            let _ = || {
                let _ = $path;
            };
        };
    };
}

/// Names a public field.
macro_rules! field {
    ($of:ty, $name:ident) => {
        const _: fn(&$of) = |it| {
            let _ = it.$name;
        };
    };
}

#[rustfmt::skip]
pub mod release_0_3;
