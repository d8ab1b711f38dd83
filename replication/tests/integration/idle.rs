//! An idle folder is checked while its service runs. That check must detect every kind of write.

#![expect(unsafe_code, reason = "mappings are what this tests")]

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use hedgerow_replication::Layer;
use hedgerow_replication::capture::{
    OpenFiles, RACY_NS, RACY_OPEN_NS, Scan, TrackedFolder, shared_mappings,
};
use hedgerow_replication::chunk::MemChunks;
use hedgerow_testkit::{TempDir, temp_dir};
use memmap2::MmapMut;

use crate::common::ckpt;
use crate::common::writes::now_ns;

/// This process as a service. It holds the file `inner/open` open, and has closed `closed`.
struct Service {
    root: PathBuf,
    open: File,
    folder: TrackedFolder,
    chunks: MemChunks,
    _temp: TempDir,
}

impl Service {
    fn new() -> Self {
        let temp = temp_dir();
        let root = temp.path().join("state");
        fs::create_dir_all(root.join("inner")).unwrap();
        for name in ["inner/open", "closed"] {
            fs::write(root.join(name), [1; 4096]).unwrap();
        }
        let folder = TrackedFolder::new(&root, 4096, true).unwrap();
        Self {
            open: writable(&root.join("inner/open")),
            root,
            folder,
            chunks: MemChunks::default(),
            _temp: temp,
        }
    }

    /// Captures with a clock that is `ahead_ns` ahead. Returns whether the capture has found a change.
    fn capture(&mut self, ahead_ns: i64) -> bool {
        let me = [i32::try_from(std::process::id()).unwrap()];
        let now_ns = now_ns() + ahead_ns;
        for paused in [false, true] {
            let scan = Scan { now_ns, open: &OpenFiles::of(me), still: paused, full: false };
            self.folder.scan(scan, &mut self.chunks).unwrap();
        }
        self.folder.rest(now_ns, || shared_mappings(me));
        let has_changed = self.folder.has_changed();
        self.folder.seal(ckpt(1), Layer::Instance, None).unwrap();
        has_changed
    }

    /// Whether the folder counts as idle after some seconds without writes.
    fn becomes_idle(&mut self) -> bool {
        self.capture(0);
        std::thread::sleep(Duration::from_nanos(RACY_NS.unsigned_abs()));
        assert!(!self.capture(RACY_OPEN_NS) && !self.capture(RACY_OPEN_NS));
        self.folder.is_unchanged()
    }

    fn assert_detects(&mut self, change: &str) {
        assert!(!self.folder.is_unchanged(), "{change} has left no trace");
        assert!(self.capture(0), "{change} is in no state");
    }
}

/// Whether the test has its own process. If not, runs it again in one: a capture inspects all open files of the process.
fn in_own_process() -> bool {
    const INSIDE: &str = "HEDGEROW_TEST_OWN_PROCESS";
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", std::thread::current().name().unwrap()]).env(INSIDE, "1");
    assert!(command.status().unwrap().success());
    false
}

fn writable(path: &Path) -> File {
    File::options().read(true).write(true).open(path).unwrap()
}

fn map(file: &File) -> MmapMut {
    // SAFETY: no test cuts a file short.
    unsafe { MmapMut::map_mut(file) }.unwrap()
}

#[test]
fn each_write_ends_the_idle_state_and_no_read_does() {
    if !in_own_process() {
        return;
    }
    type Write = fn(&Service);
    let writes: [(&str, Write); 7] = [
        ("a write", |it| it.open.write_all_at(&[2], 0).unwrap()),
        ("a mapping that came and went", |it| map(&it.open)[0] = 3),
        ("a new file", |it| fs::write(it.root.join("inner/new"), "").unwrap()),
        ("a new name", |it| fs::rename(it.root.join("inner/new"), it.root.join("new")).unwrap()),
        ("a removal", |it| fs::remove_file(it.root.join("new")).unwrap()),
        ("a mode", |it| fs::set_permissions(&it.root, Permissions::from_mode(0o711)).unwrap()),
        ("another folder", |it| {
            fs::remove_dir_all(&it.root).unwrap();
            fs::create_dir(&it.root).unwrap();
        }),
    ];
    let mut service = Service::new();
    for (change, write) in writes {
        assert!(service.becomes_idle(), "before {change}");
        fs::read(service.root.join("closed")).unwrap();
        assert!(service.folder.is_unchanged());
        write(&service);
        service.assert_detects(change);
    }
}

#[test]
fn a_folder_with_a_mapped_file_is_not_idle() {
    if !in_own_process() {
        return;
    }
    let mut service = Service::new();
    assert!(service.becomes_idle());
    let mut mapped = map(&writable(&service.root.join("closed")));
    mapped[0] = 2;
    service.assert_detects("the first store");
    assert!(!service.becomes_idle());
    mapped[0] = 3;
    service.assert_detects("the second store");

    let mapped = mapped.make_read_only().unwrap();
    assert!(!service.becomes_idle());
    let mut mapped = mapped.make_mut().unwrap();
    mapped[0] = 4;
    service.assert_detects("a store after mprotect");
    drop(mapped);
    assert!(service.becomes_idle());
}
