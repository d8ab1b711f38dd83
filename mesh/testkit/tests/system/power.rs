//! Power cuts, and the boots after them.

use std::collections::BTreeSet;
use std::fs;
use std::time::Instant;

use hedgerow_testkit::{Running, Unflushed, WeakMesh, is_alive, temp_dir, until};

use crate::{one_board, small, succeeds};

/// Overwrites 64 synced blocks of zeros without a sync, and cuts the power. Returns the numbers of new bytes in the blocks.
fn new_bytes_after_cut(mesh: &mut WeakMesh, flags: &str, unflushed: Unflushed) -> BTreeSet<usize> {
    // The periodic commit of the journal would flush the card.
    succeeds(mesh, "mount --options-mode ignore -o remount,commit=600 ..");
    succeeds(mesh, "dd if=/dev/zero of=file bs=4k count=64 conv=fsync");
    succeeds(
        mesh,
        &format!("yes | dd of=file bs=4k count=64 iflag=fullblock conv=notrunc {flags}"),
    );
    mesh.cut_power(&[0], unflushed);
    mesh.power_on(0);
    let bytes = fs::read(mesh.card(0).path().join("file")).unwrap();
    assert_eq!(bytes.len(), 64 * 4096);
    bytes.chunks(4096).map(|block| block.iter().filter(|byte| **byte != 0).count()).collect()
}

#[test]
fn a_power_cut_drops_the_page_cache_and_the_cache_of_the_card() {
    let Some(mut mesh) = one_board(small()) else { return };
    assert_eq!(new_bytes_after_cut(&mut mesh, "", Unflushed::Lost), [0].into());
    assert_eq!(new_bytes_after_cut(&mut mesh, "oflag=direct", Unflushed::Lost), [0].into());
    assert_eq!(new_bytes_after_cut(&mut mesh, "conv=fdatasync", Unflushed::Lost), [4096].into());
}

#[test]
fn a_power_cut_keeps_loses_and_tears_unflushed_writes() {
    let Some(mut mesh) = one_board(small()) else { return };
    let counts = new_bytes_after_cut(&mut mesh, "oflag=direct", Unflushed::Torn { seed: 1 });
    assert!(counts.contains(&0) && counts.contains(&4096) && counts.len() > 2, "{counts:?}");
}

#[test]
fn torn_writes_damage_no_synced_file() {
    let Some(mut mesh) = one_board(small()) else { return };
    let script = r#"cd "$0"; for n in $(seq 100000); do echo $n >new; sync new; mv new $2-$n; sync .; echo $n >>"$1"; done"#;
    for seed in 0..5 {
        let outside = temp_dir();
        let log = outside.path().join("synced");
        let synced = || fs::read_to_string(&log).unwrap_or_default();
        let mut command = mesh.boards[0].enter("sh");
        command.args(["-ec", script]).arg(mesh.card(0).path()).arg(&log).arg(seed.to_string());
        let _writer = Running(command.spawn().unwrap());
        until("some files are synced", || synced().lines().count() > 3);
        mesh.cut_power(&[0], Unflushed::Torn { seed });
        mesh.power_on(0);
        for number in synced().lines() {
            let file = mesh.card(0).path().join(format!("{seed}-{number}"));
            assert_eq!(fs::read_to_string(file).unwrap().trim(), number);
        }
    }
}

#[test]
fn nothing_but_the_card_outlasts_a_power_cut() {
    let Some(mut mesh) = one_board(small()) else { return };
    let boot_id = |mesh: &WeakMesh| succeeds(mesh, "cat /proc/sys/kernel/random/boot_id");
    let first_id = boot_id(&mesh);
    succeeds(&mesh, "touch /run/mark; ip addr add 192.0.2.99/24 dev cable");
    let process = succeeds(&mesh, "setsid sleep 600 >/dev/null 2>&1 & echo $!");
    mesh.cut_power(&[0], Unflushed::Lost);
    until("the process is gone", || !is_alive(process.trim().parse().unwrap()));
    assert_ne!(mesh.shell(0, "true").code, Some(0));

    let start = Instant::now();
    mesh.power_on(0);
    assert_ne!(boot_id(&mesh), first_id);
    assert!(!succeeds(&mesh, "test ! -e /run/mark; ip addr").contains("192.0.2.99"));
    let uptime: u64 = succeeds(&mesh, "cut -d. -f1 /proc/uptime").trim().parse().unwrap();
    assert!(uptime <= 11 + start.elapsed().as_secs(), "{uptime}");
}

#[test]
fn a_card_can_return_to_an_old_image() {
    let Some(mut mesh) = one_board(small()) else { return };
    let (image, saved) = (mesh.card(0).image(), mesh.card(0).image().with_extension("old"));
    for (text, copy) in [("old", [&image, &saved]), ("new", [&saved, &image])] {
        succeeds(&mesh, &format!("echo {text} >file; sync file"));
        mesh.cut_power(&[0], Unflushed::Lost);
        assert!(std::process::Command::new("cp").args(copy).status().unwrap().success());
        mesh.power_on(0);
    }
    assert_eq!(succeeds(&mesh, "cat file"), "old\n");
}
