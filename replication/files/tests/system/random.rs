//! Random system calls have the same results in the mount as in a plain folder, and a replay of the log reproduces that
//! folder.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, lchown, symlink};
use std::path::{Path, PathBuf};

use hedgerow_replication::CkptId;
use hedgerow_testkit::Rng;
use rustix::fs::{AtFlags, CWD, FallocateFlags, FileType, RenameFlags, Timespec, XattrFlags};

use crate::harness::{FIRST, Fixture, as_user, copy, map, open};
use crate::snapshot::{access_list, assert_same};

#[test]
fn random_calls_do_what_they_do_in_a_plain_folder() {
    let seeds = std::env::var("HEDGEROW_SEEDS").map_or(6, |count| count.parse().unwrap());
    (0..seeds).for_each(run);
}

fn run(seed: u64) {
    let Some(mut fixture) = Fixture::new() else { return };
    fixture.settings.waits = false;
    let (state, plain) = (fixture.settings.state.clone(), fixture.folder.path().join("plain"));
    rustix::fs::chmod(&state, 0o777.into()).unwrap();
    // Create entries and hard links before the server starts.
    let mut before = Actor::new(&state, !seed);
    (0..STEPS / 2).for_each(|_| drop(before.step()));
    drop(before);
    copy(&state, &plain);
    let served = fixture.serve();
    let mut actors = [&state, &plain].map(|root| Actor::new(root, seed));
    for step in 1..=STEPS {
        let [mounted, expected] = actors.each_mut().map(Actor::step);
        assert_eq!(mounted, expected, "seed {seed}, step {step}");
        // Half of the runs go on without the requests for opens. Some files are open at that moment.
        if step == STEPS / 4 && seed % 2 == 1 {
            served.leave_opens_to_kernel();
        }
        if step % 500 == 0 {
            served.cut(CkptId { seq: FIRST.seq + step, ..FIRST });
        }
    }
    println!("seed {seed}");
    served.assert_replays();
    assert_same(&state, &plain, |entry| {
        entry.mtime = (0, 0);
        true
    });
}

struct Actor {
    root: PathBuf,
    rng: Rng,
    /// These files stay open while they are renamed and removed.
    files: [Option<File>; 4],
}

impl Actor {
    fn new(root: &Path, seed: u64) -> Actor {
        Actor { root: root.into(), rng: Rng::new(seed), files: Default::default() }
    }

    /// Makes one random call. Returns the number of the call and its result.
    fn step(&mut self) -> (u64, Result<String, Option<i32>>) {
        let (call, by_user) = (self.below(30), self.below(5) == 0);
        let mut act = || match call {
            0..12 => self.on_names(call).map(|()| Vec::new()),
            12..19 => self.on_attributes(call - 12),
            _ => self.on_content(call - 19),
        };
        let result = if by_user { as_user(USER, act) } else { act() };
        (
            call,
            result
                .map(|bytes| bytes.escape_ascii().to_string())
                .map_err(|error| error.raw_os_error()),
        )
    }

    fn on_names(&mut self, call: u64) -> io::Result<()> {
        let (path, other) = (self.path(), self.path());
        let rename = |flags| Ok(rustix::fs::renameat_with(CWD, &path, CWD, &other, flags)?);
        match call {
            0 | 1 => fs::create_dir(path),
            2 => fs::remove_dir(path),
            3 | 4 => fs::remove_file(path),
            5 => rename(RenameFlags::empty()),
            6 => rename(RenameFlags::EXCHANGE),
            7 if self.below(4) == 0 && !by_user() => rename(RenameFlags::WHITEOUT),
            7 => rename(RenameFlags::NOREPLACE),
            8 | 9 if path.symlink_metadata()?.is_file() => fs::hard_link(path, other),
            10 => symlink("no/where", path),
            11 => Ok(rustix::fs::mknodat(CWD, path, FileType::Fifo, 0o666.into(), 0)?),
            _ => Ok(()),
        }
    }

    fn on_attributes(&mut self, call: u64) -> io::Result<Vec<u8>> {
        let (path, number) = (self.path(), self.below(1 << 32) as u32);
        let name = ["user.a", "user.b", "system.posix_acl_access", "system.posix_acl_default"];
        let name = name[self.below(4) as usize];
        let id = |bits: u32| [None, Some(0), Some(USER), Some(USER)][bits as usize % 4];
        match call {
            0 => rustix::fs::chmod(path, (number & 0o7777 | 0o220).into())?,
            1 => lchown(path, id(number), id(number >> 2))?,
            2 => {
                let time = Timespec { tv_sec: i64::from(number / 2) - 1000, tv_nsec: 7 };
                let times = rustix::fs::Timestamps { last_access: time, last_modification: time };
                rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
            }
            3 => rustix::fs::lsetxattr(path, name, &access_list(USER), XattrFlags::empty())?,
            4 => rustix::fs::lremovexattr(path, name)?,
            _ => {
                let it = path.symlink_metadata()?;
                let size = if it.is_file() { it.len() } else { 0 };
                let attributes = (it.uid(), it.gid(), it.nlink(), size);
                return Ok(format!("{:o} {attributes:?}", it.mode()).into_bytes());
            }
        }
        Ok(Vec::new())
    }

    fn on_content(&mut self, call: u64) -> io::Result<Vec<u8>> {
        let (path, slot) = (self.path(), self.below(4) as usize);
        let longest = if self.below(20) == 0 { 600_000 } else { 9000 };
        let (offset, length) = (self.below(30_000), 1 + self.below(longest));
        let (number, offsets) = (self.below(256), [(); 3].map(|()| self.below(length) as usize));
        if call < 2 {
            if !path.symlink_metadata().is_ok_and(|status| !status.is_file()) {
                self.files[slot] = Some(open(path)?);
            }
            return Ok(Vec::new());
        }
        let Some(file) = &self.files[slot] else { return Ok(Vec::new()) };
        let mut bytes = vec![0; length as usize];
        let (keep, hole) = (FallocateFlags::KEEP_SIZE, FallocateFlags::PUNCH_HOLE);
        let modes = [FallocateFlags::empty(), keep, keep | hole, FallocateFlags::ZERO_RANGE];
        match call {
            2 => file.write_all_at(&bytes, offset)?,
            3 => file.write_all_at(&vec![number as u8; bytes.len()], offset)?,
            4 => {
                file.read_at(&mut bytes, offset)?;
                offsets.iter().take(number as usize % 4).for_each(|&at| bytes[at] ^= 1);
                file.write_all_at(&bytes, offset)?;
            }
            5 => file.set_len(offset)?,
            6 => rustix::fs::fallocate(file, modes[number as usize % 4], offset, length)?,
            7 if offset < file.metadata()?.len() => map(file)[offset as usize] = number as u8,
            8 if number < 20 => file.sync_data()?,
            _ => {
                let length = file.read_at(&mut bytes, offset)?;
                return Ok(bytes[..length].to_vec());
            }
        }
        Ok(Vec::new())
    }

    fn path(&mut self) -> PathBuf {
        let depth = [1, 1, 2, 2, 2, 3][self.below(6) as usize];
        let root = self.root.clone();
        (0..depth)
            .fold(root, |path, _| path.join(["a", "b", "c", "d", "e"][self.below(5) as usize]))
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.rng.below(limit)
    }
}

fn by_user() -> bool {
    !rustix::process::geteuid().is_root()
}

const STEPS: u64 = 2000;
const USER: u32 = 1234;
