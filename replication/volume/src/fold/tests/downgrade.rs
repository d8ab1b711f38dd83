//! The decompression of the packs for release 0.4.0, with faults of the disk.

use super::*;

const OLD_CHUNKS: &str = "abc";
const OLD_BYTES: u64 = OLD_CHUNKS.len() as u64 * CHUNK;

/// A volume whose older state is only in compressed packs.
fn with_compressed_state(seed: u64) -> Board {
    let mut board = Board::new(seed, None);
    board.volume.set_compression(true);
    let old = board.with_file(&board.head(), "a", OLD_CHUNKS);
    board.fold(&old).unwrap();
    board.volume.keep(id(0)).unwrap();
    let new = board.with_file(&old, "a", "xyz");
    board.fold(&new).unwrap();
    assert!(board.volume.packs.file_bytes() < CHUNK);
    board
}

fn decompress(board: &Board) -> Result<()> {
    Volume::decompress(Arc::new(board.vfs.clone()))
}

#[test]
fn a_power_cut_at_any_step_loses_no_state() {
    for loss in Loss::ALL {
        for step in 0.. {
            let mut board = with_compressed_state(step);
            board.vfs.crash_before_step(board.vfs.steps() + step);
            let has_ended = decompress(&board).is_ok();
            board.cut(loss);
            board.reopen().unwrap();
            board.check();

            if has_ended {
                assert!(board.volume.packs.file_bytes() >= OLD_BYTES);
                break;
            }
        }
    }
}

#[test]
fn a_full_disk_gets_its_space_back() {
    let mut board = with_compressed_state(1);
    let used_bytes = board.vfs.used_bytes();
    board.vfs.set_capacity_bytes(used_bytes + OLD_BYTES - CHUNK);
    decompress(&board).unwrap_err();
    assert_eq!(board.vfs.used_bytes(), used_bytes);
    board.reopen().unwrap();
    board.check();
}
