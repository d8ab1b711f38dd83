//! Fuzzes lines of text: tables of mounts, settings, units, the hiding of values, and experiments.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a finding")]

use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use hedgerow::orders::{Bytes, Millis, Statement, decode};
use hedgerow_compose::units::{bytes, duration};
use hedgerow_sys::mounts::{Entry, Mount};

use crate::group::{Parser, texts};

pub(crate) const PARSERS: &[Parser] = &[
    ("mounts", mounts, || {
        texts(&[
            "2 1 8:1 / /a\\040b ro shared:1 master:2 - ext4 /dev/a rw",
            "# c\nUUID=1\t/a ext4 ro,b 0 2",
        ])
    }),
    ("settings", settings, || {
        texts(&["a = [\n1]\n# c\n[[alert]]\nb = '''\n[d]\n'''\n['e'.f]\ng = 1"])
    }),
    ("utf-16", utf16, || vec![b"\xff\xfea\0\x3d\xd8\0\xde".to_vec()]),
    ("hidden", hidden, || {
        texts(&["x-a: &a\n B: 1\nb:\n args: {C: 2}\n environment:\n - D=3\n # e"])
    }),
    #[cfg(not(test))]
    crate::program::SCRIPT,
    #[cfg(not(test))]
    crate::program::TRACE,
    ("units", units, || texts(&["1h 30.5min", "1.5 GiB", "+7d", "0"])),
];

/// A path with any bytes comes back from both tables, even behind malformed lines.
fn mounts(data: &[u8]) {
    let path = [b"/", data].concat();
    // The kernel escapes only these bytes in a mount point.
    let escaped = Vec::from_iter(path.iter().flat_map(|it| match it {
        b' ' | b'\t' | b'\n' | b'\\' => format!("\\{it:03o}").into_bytes(),
        _ => vec![*it],
    }));
    let mount = Mount::parse_all([data, b"\n2 1 8:1 / ", &escaped, b" rw - ext4 a rw"].concat())
        .pop()
        .unwrap();
    assert_eq!((mount.point.as_os_str().as_bytes(), &*mount.kind), (&*path, "ext4"));
    let entry =
        Entry::parse_all([data, b"\na ", &escaped, b" ext4 rw 0 0"].concat()).pop().unwrap();
    assert_eq!((entry.point.as_os_str().as_bytes(), &*entry.kind), (&*path, "ext4"));
}

/// The statements of `hedgerow.toml` lose no text. Those of a valid file are valid.
fn settings(data: &[u8]) {
    // No value of so short a text has too many lines.
    let text = String::from_utf8_lossy(&data[..data.len().min(255)]);
    let all = Statement::split(&text);
    assert_eq!(Statement::join(&all, |_| true), text);
    assert_eq!(Statement::join(&all, |_| false).len(), text.matches('\n').count());
    let is_valid = |text: &str| text.parse::<toml::Table>().is_ok();
    assert!(!is_valid(&text) || all.iter().all(|it| is_valid(it.text)));
}

/// A text means the same in each encoding.
fn utf16(data: &[u8]) {
    let Ok(text) = decode("file", data) else { return };
    let marked = format!("\u{feff}{text}");
    for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
        let bytes = Vec::from_iter(marked.encode_utf16().flat_map(bytes_of));
        assert_eq!(decode("file", &bytes).ok(), decode("file", marked.as_bytes()).ok());
    }
}

/// An amount comes back from its smallest unit, durations add up, and a service file reads the same as a compose file.
fn units(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Some(time) = duration(&text) {
        assert_eq!(duration(&format!("{}ns", time.as_nanos())), Some(time));
        if text.trim().ends_with(char::is_alphabetic) {
            assert_eq!(duration(&format!("{text} 1s")), time.checked_add(Duration::from_secs(1)));
        }
    }
    if let Some(size) = bytes(&text) {
        assert_eq!(bytes(&format!("{size} B")), Some(size));
    }
    if let Ok(Bytes(size)) = text.parse() {
        assert_eq!(bytes(&text), Some(size));
    }
    if let Ok(Millis(millis)) = text.parse() {
        let (exact, rounded) = (duration(&text).unwrap(), Duration::from_millis(millis.into()));
        assert!(exact <= rounded && rounded < exact + Duration::from_millis(1));
    }
}

/// No text before a variable or in its value makes that value visible. Lines keep their numbers.
fn hidden(data: &[u8]) {
    let (text, secret) = (String::from_utf8_lossy(data), blake3::hash(data).to_string());
    let file = format!("{text}\nenvironment:\n A: {}{secret}", text.replace('\n', "\n  "));
    let shown = hedgerow::fuzz::without_values(&file);
    assert!(!shown.contains(&secret), "{shown}");
    assert_eq!(shown.lines().count(), file.lines().count());
}
