//! Simulated SD cards that are slow, stall, fail, become full or turn read-only.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::time::{Duration, Instant};

use hedgerow_testkit::{Health, SmallDisk, Speed, Unflushed, until};

use crate::{fails, one_board, small, succeeds};

const WRITE: &str = "dd if=/dev/zero of=file bs=1M count=2 conv=fsync,notrunc";
const READ: &str = "dd if=file of=/dev/null bs=1M iflag=direct";

#[test]
fn a_slow_card_delays_and_counts_requests() {
    let Some(mesh) = one_board(small()) else { return };
    mesh.card(0).set_speed(Speed { read_bytes_per_second: 2_000_000, ..Speed::WORN });
    let before = mesh.card(0).metrics();
    for script in [WRITE, READ, "dd if=/dev/zero of=file bs=4k count=13 oflag=dsync conv=notrunc"] {
        let start = Instant::now();
        succeeds(&mesh, script);
        assert!(start.elapsed() >= Duration::from_secs(1), "{script}");
    }
    let after = mesh.card(0).metrics();
    assert!(after.written_bytes - before.written_bytes >= 2 << 20, "{after:?}");
    assert!(after.read_bytes - before.read_bytes >= 2 << 20, "{after:?}");
    assert!(after.flushes - before.flushes >= 14, "{after:?}");
}

#[test]
fn a_stalled_card_blocks_only_its_own_board_and_recovers() {
    let Some(mesh) = one_board(small()) else { return };
    succeeds(&mesh, WRITE);
    mesh.card(0).set_health(Health::Stalled);
    let mut command = mesh.boards[0].enter("sh");
    command.args(["-ec", r#"echo text >"$0"; sync "$0""#]).arg(mesh.card(0).path().join("new"));
    let mut writer = command.spawn().unwrap();
    until("a request waits", || mesh.card(0).metrics().is_blocking);

    let mut other = one_board(small()).unwrap();
    succeeds(&other, &format!("{WRITE}; losetup --all"));
    other.cut_power(&[0], Unflushed::Lost);

    assert_eq!(writer.try_wait().unwrap(), None);
    mesh.card(0).set_health(Health::Good);
    assert!(writer.wait().unwrap().success());
}

#[test]
fn a_failing_card_returns_io_errors() {
    let Some(mut mesh) = one_board(small()) else { return };
    succeeds(&mesh, WRITE);
    mesh.card(0).set_health(Health::WritesFail);
    succeeds(&mesh, READ);
    fails(&mesh, &format!("{WRITE} oflag=direct"), "Input/output error");
    mesh.card(0).set_health(Health::Dead);
    fails(&mesh, READ, "Input/output error");
    mesh.cut_power(&[0], Unflushed::Lost);
    mesh.power_on(0);
    succeeds(&mesh, &format!("{READ}; {WRITE}"));
}

#[test]
fn a_full_card_refuses_writes_until_space_is_freed() {
    let Some(mesh) = one_board(small()) else { return };
    mesh.card(0).fill();
    fails(&mesh, "head -c 1 /dev/zero >byte", "No space left");
    mesh.card(0).free();
    succeeds(&mesh, WRITE);
}

#[test]
fn a_read_only_card_refuses_writes_also_to_open_files() {
    let Some(mut mesh) = one_board(small()) else { return };
    succeeds(&mesh, WRITE);
    let mut file = File::create(mesh.card(0).path().join("open")).unwrap();
    mesh.card(0).turn_read_only();
    assert_eq!(file.write(b"x").unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);
    drop(file);
    fails(&mesh, "touch new", "Read-only file system");
    succeeds(&mesh, READ);
    mesh.cut_power(&[0], Unflushed::Lost);
    mesh.power_on(0);
    succeeds(&mesh, WRITE);
}

#[test]
fn small_disks_fill_and_turn_read_only() {
    let write = |disk: &SmallDisk| fs::write(disk.mount.join("file"), "x").map_err(|it| it.kind());
    for disk in [SmallDisk::tmpfs(512), SmallDisk::ext4(16)].into_iter().flatten() {
        disk.fill();
        assert_eq!(write(&disk), Err(ErrorKind::StorageFull));
        disk.free();
        assert_eq!(write(&disk), Ok(()));
    }
    let Some(mut disk) = SmallDisk::tmpfs(512) else { return };
    disk.read_only(true);
    assert_eq!(write(&disk), Err(ErrorKind::ReadOnlyFilesystem));
    disk.read_only(false);
    assert_eq!(write(&disk), Ok(()));
}
