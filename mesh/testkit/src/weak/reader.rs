//! A card without a board. The test process itself uses its files, so a power cut is cheap.

use std::fs;
use std::process::Command;

use super::{Card, Unflushed, machine};
use crate::{Guard, has_programs, has_root, skip, temp_dir};

/// Holds one mounted card.
pub struct CardReader {
    /// The card, at unlimited speed.
    pub card: Card,
    namespace: Option<Guard>,
    _folder: Guard,
}

impl CardReader {
    /// An empty card, made by `mkfs.FILE_SYSTEM`. Calls [`skip`] and returns None if this computer cannot mount it.
    pub fn new(file_system: &str, bytes: u64) -> Option<Self> {
        let programs = [&format!("mkfs.{file_system}"), "e2fsck", "findmnt", "unshare", "nsenter"];
        (has_root() && has_programs(&programs)).then_some(())?;
        machine::check_kernel().inspect_err(|error| skip(&format!("{error:#}"))).ok()?;
        let known = fs::read_to_string("/proc/filesystems").unwrap();
        if !known.split_whitespace().any(|it| it == file_system) {
            skip(&format!("the kernel has not loaded {file_system}"));
            return None;
        }
        let folder = temp_dir().keep();
        let mut reader = Self {
            _folder: Guard::remove_folder(&folder).unwrap(),
            card: Card::new(&folder, file_system, bytes),
            namespace: None,
        };
        reader.mount(&[]);
        Some(reader)
    }

    /// Cuts the power, and mounts the card again with these options. The test must have no open file on it.
    pub fn power_cycle(&mut self, unflushed: Unflushed, mount_options: &[&str]) {
        self.card.power_off(unflushed);
        self.namespace = None;
        self.card.until_unmounted();
        self.mount(mount_options);
    }

    fn mount(&mut self, options: &[&str]) {
        let guard =
            Guard::spawn(Command::new("unshare").args(["--mount", "sh", "-c", "echo; read -r _"]));
        self.card.mount(self.namespace.insert(guard.unwrap()), options);
    }
}

impl Drop for CardReader {
    fn drop(&mut self) {
        self.card.power_off(Unflushed::Lost);
    }
}
