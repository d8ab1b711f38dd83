//! Containers on a board whose devices and name servers change.

use std::fs;

use hedgerow_testkit::until;

use super::shells::Shells;

#[test]
fn devices_are_found_in_subfolders_and_again_at_each_start() {
    let Some(shells) = Shells::new(1, "") else { return };
    shells.on_board("mkdir -p usb/001 empty; mknod usb/001/004 c 1 3");
    let radio = ("radio", "", "devices: ['HERE/usb:/dev/bus/usb']");
    shells.try_run("home", &[radio, ("broker", "", "")], &[]).json();
    let read = "busybox head -qc 4 /dev/bus/usb/*/* | busybox wc -c";
    assert_eq!(shells.inside("radio", read), "0\n");

    shells.on_board("rm usb/001/004; mknod usb/001/005 c 1 5");
    shells.inside("radio", "again");
    assert_eq!(shells.inside("radio", read), "4\n");

    shells.write("unplugged", &[("app", "", "devices: ['HERE/empty:/dev/radio']")]);
    shells.fails_to_run("unplugged", &[], "has no device");
}

#[test]
fn a_container_in_the_network_of_the_board_follows_its_name_servers() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let boot = format!("mount --bind {} /etc/resolv.conf", file.path().display());
    let Some(shells) = Shells::new(1, &boot) else { return };
    shells.try_run("home", &[("app", "", "network_mode: host")], &[]).json();
    assert_eq!(shells.inside("app", "cat /etc/resolv.conf"), "");
    fs::write(&file, "nameserver 192.0.2.53\n").unwrap();
    until("it has the server", || shells.inside("app", "cat /etc/resolv.conf").contains(".53"));
}
