//! Tests of some faults need a small disk or a wrong clock. If the machine does not allow that, the test
//! prints that it was skipped. In CI (`CI=true`), everything that can be installed must be installed.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use super::board::{Board, Place};

/// A file system in its own mount namespace. It disappears together with the process that holds the
/// namespace, which ends with this process.
pub(crate) struct SmallDisk {
    holder: Child,
    orders: Option<ChildStdin>,
    answers: BufReader<ChildStdout>,
    pub(crate) mount: PathBuf,
    _place: Place,
}

/// Reports that a test was skipped, and why.
pub(crate) fn skip(why: &str) {
    assert!(std::env::var_os("CI").is_none_or(|ci| ci != "true"), "in CI this must work: {why}");
    report_skip(why);
}

/// The same for a reason that no installation can remove, and that is no error in CI.
pub(crate) fn report_skip(why: &str) {
    // The test runner would hide the output of `eprintln!`, since the test passes.
    let _ = writeln!(std::io::stderr(), "SKIPPED: {why}; nothing was tested");
}

/// A file or folder that a script in `.ci` has put into the cache of the checks. None if it is not there.
pub(crate) fn cached(path: &str) -> Option<PathBuf> {
    let home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache"));
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(home)?;
    Some(cache.join("hedgerow").join(path)).filter(|it| it.exists())
}

/// Whether all these programs are on the `PATH`. If not, with a message.
pub(crate) fn has_programs(programs: &[&str]) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has = |program: &str| std::env::split_paths(&path).any(|it| it.join(program).exists());
    let missing = programs.iter().find(|program| !has(program));
    missing.inspect(|program| skip(&format!("{program} is not installed"))).is_none()
}

/// A process that is killed when this value is dropped.
pub(crate) struct Running(pub(crate) Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// An ext4 file system in a file. Unlike on a [`SmallDisk`], a board votes and runs services there.
pub(crate) struct DiskImage {
    pub(crate) mount: PathBuf,
    _place: Place,
}

impl DiskImage {
    /// None if that is not possible, with a message.
    pub(crate) fn new(mib: u32) -> Option<Self> {
        let place = Place::new();
        let script = format!(
            "PATH=$PATH:/usr/sbin:/sbin; mkfs.ext4 -q -m 0 image {mib}M && mkdir disk && mount -o loop image disk"
        );
        let made = Command::new("sh").args(["-c", &script]).current_dir(&place.0).output().unwrap();
        if !made.status.success() {
            report_skip("a disk image needs root, `mkfs.ext4` and a loop device");
            return None;
        }
        Some(Self { mount: place.0.join("disk"), _place: place })
    }
}

impl Drop for DiskImage {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.mount).status();
    }
}

impl SmallDisk {
    /// Creates a disk of that size. None if this user may not mount one, with a message.
    pub(crate) fn new(kib: u32) -> Option<Self> {
        let place = Place::new();
        // The process runs each line of its input in the namespace, and ends with its input.
        let script = format!(
            "mount -t tmpfs -o size={kib}k,mode=700 none {0} && echo mounted || exit 1
             while read -r line; do sh -c \"$line\" && echo done || echo failed; done",
            place.0.display()
        );
        let mut unshare = Command::new("unshare");
        if !rustix::process::geteuid().is_root() {
            unshare.args(["--user", "--map-root-user"]);
        }
        unshare.args(["--mount", "sh", "-c", &script]);
        unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let Ok(mut holder) = unshare.spawn() else {
            skip("`unshare` is not installed");
            return None;
        };
        let orders = holder.stdin.take();
        let mut answers = BufReader::new(holder.stdout.take().unwrap());
        let mut line = String::new();
        answers.read_line(&mut line).unwrap();
        // From here, the files of the namespace are under the root of that process.
        let inside = place.0.strip_prefix("/").unwrap();
        let mount = Path::new("/proc").join(holder.id().to_string()).join("root").join(inside);
        let disk = Self { holder, orders, answers, mount, _place: place };
        if line.trim() != "mounted" || fs::read_dir(&disk.mount).is_err() {
            // A container that forbids mounts cannot be fixed by installing something, so this is no error in
            // CI.
            eprintln!("SKIPPED: mounting is not allowed here, not even in a namespace of its own");
            return None;
        }
        Some(disk)
    }

    /// A board whose data folder is on this disk.
    pub(crate) fn board(&self) -> Board {
        Board::at(self.mount.join("board"))
    }

    /// Fills the disk completely.
    pub(crate) fn fill(&self) {
        let mut file =
            fs::OpenOptions::new().create(true).append(true).open(self.filler()).unwrap();
        let full = [4096, 1].map(|bytes| {
            let block = vec![7; bytes];
            (0..1 << 20).find_map(|_| file.write_all(&block).err()).map(|error| error.kind())
        });
        assert_eq!(full, [Some(std::io::ErrorKind::StorageFull); 2]);
    }

    /// Frees the space that [`SmallDisk::fill`] used.
    pub(crate) fn free(&self) {
        fs::remove_file(self.filler()).unwrap();
    }

    /// Makes the disk read-only, or writable again.
    pub(crate) fn read_only(&mut self, yes: bool) {
        let how = if yes { "ro" } else { "rw" };
        let mount = self._place.0.display();
        let orders = self.orders.as_mut().unwrap();
        // Without `ignore`, `mount` repeats the owner of the disk, whom a user's namespace does not know.
        writeln!(orders, "mount --options-mode ignore -o remount,{how} {mount}").unwrap();
        let mut line = String::new();
        self.answers.read_line(&mut line).unwrap();
        assert_eq!(line.trim(), "done");
    }

    fn filler(&self) -> PathBuf {
        self.mount.join("filler")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(self.orders.take());
        let _ = self.holder.wait();
    }
}

/// The library that gives a process a false time. None if it is not installed, with a message.
pub(crate) fn libfaketime() -> Option<PathBuf> {
    let multiarch = fs::read_dir("/usr/lib").into_iter().flatten().flatten().map(|e| e.path());
    let folders = multiarch.chain(["/usr/lib", "/usr/local/lib"].map(PathBuf::from));
    let found = folders
        .map(|folder| folder.join("faketime/libfaketimeMT.so.1"))
        .find(|library| library.exists());
    if found.is_none() {
        skip("libfaketime is not installed (Debian: apt-get install libfaketime)");
    }
    found
}

/// Runs a command in the first days of 1970, like a board without a clock battery. Durations stay true.
pub(crate) fn in_1970(command: &mut Command, library: &Path) {
    command.env("LD_PRELOAD", library).env("FAKETIME", "@1970-01-02 00:00:00");
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("TZ", "UTC");
}
