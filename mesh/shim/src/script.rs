//! Detects scripts that cannot run, although they exist and are executable.
//!
//! The kernel looks for the interpreter that the first line names. If the interpreter is missing, the kernel reports
//! "No such file" for the script. `env` reports a missing interpreter only in the service's output.

#![warn(clippy::disallowed_methods)]

use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use hedgerow_core::words::shell;
use hedgerow_sys::beneath::{Folder, Resolution};

/// The number of bytes that the kernel reads to find the interpreter of a script.
const HEAD_BYTES: u64 = 256;

/// A message for users about the missing interpreter of the script at `path`. `None` if the interpreter exists, or if
/// the file is not a script.
///
/// `is_program` returns whether the `PATH` of the service has a program of that name.
pub(super) fn fault(path: &Path, is_program: impl Fn(&Path) -> bool) -> Option<String> {
    let mut head = Vec::new();
    let root = Folder::open_root("/").ok()?;
    // The service may have put a pipe in the place of its program.
    root.file(std::path::absolute(path).ok()?)
        .ok()?
        .take(HEAD_BYTES)
        .read_to_end(&mut head)
        .ok()?;
    let line = head.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    // A carriage return is a part of the last word for the system.
    let mut words = line.split(|byte| matches!(byte, b' ' | b'\t')).filter(|word| !word.is_empty());
    let interpreter = Path::new(OsStr::from_bytes(words.next()?));
    let named = match (words.next(), words.next()) {
        _ if !Resolution::of(interpreter).is_ok_and(|resolution| root.has(resolution.real)) => {
            interpreter
        }
        // `env` looks for the program itself. With an option or a variable, it may do something else.
        (Some(word), None) if interpreter.ends_with("env") && !word.contains(&b'=') => {
            let program = Path::new(OsStr::from_bytes(word));
            if word.starts_with(b"-") || is_program(program) {
                return None;
            }
            program
        }
        _ => return None,
    };
    let named = named.to_string_lossy();
    Some(match named.strip_suffix('\r') {
        Some(named) => format!(
            "its lines end as on Windows (CR LF), so the system looks for an interpreter called \
             `{named}\\r`. Convert the file: sed -i 's/\\r$//' {}",
            shell::quoted(path)
        ),
        None => format!(
            "its first line names the interpreter `{named}`, which is not on this board: install \
             it, or name another one there"
        ),
    })
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests own their folders")]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_script_without_its_interpreter_is_detected() {
        let folder = hedgerow_testkit::temp_dir();
        let path = folder.path().join("it's a script");
        let message = |text: &str| {
            fs::write(&path, text).unwrap();
            fault(&path, |program| program == Path::new("python3")).unwrap_or_default()
        };
        for fine in [
            "#!/bin/sh\n",
            "#! /bin/sh -e\r\n",
            "#!/usr/bin/env python3\n",
            "#!/usr/bin/env -S python9 -u\n",
            "#!/usr/bin/env A=b\n",
            "\u{7f}ELF",
            "",
            "#!",
        ] {
            assert_eq!(message(fine), "", "{fine:?}");
        }
        for windows in ["#!/bin/sh\r\necho\r\n", "#!/usr/bin/env python3\r\n"] {
            let message = message(windows);
            assert!(
                message.contains("Windows") && message.contains(r"it'\''s a script"),
                "{message}"
            );
        }
        for missing in ["#!/opt/none/python\n", "#!/usr/bin/env python\n"] {
            assert!(message(missing).contains("python`, which is not on this board"), "{missing}");
        }
    }
}
