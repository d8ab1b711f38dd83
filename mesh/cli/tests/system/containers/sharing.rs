//! Stacks that share a volume are one project. Two projects never get two copies of it without a word.

use std::fs;

use hedgerow_testkit::{Outcome, finish};

use super::shells::Shells;

/// Writes the project `service`. Its only container has that name, and its volume `named` has these keys.
fn write(shells: &Shells, service: &str, mounts: &str, keys: &str) {
    shells.write(service, &[(service, mounts, "")]);
    let file = shells.path(service).join("compose.yaml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(file, text.replacen("named: ,", &format!("named: {keys},"), 1)).unwrap();
}

fn run(shells: &Shells, folder: &str, options: &[&str]) -> Outcome {
    finish(shells.command_run(folder, options), "")
}

#[test]
fn a_second_project_cannot_have_the_named_volume_of_the_first() {
    let Some(shells) = Shells::new(1, "") else { return };
    let deploy = |service: &str, keys: &str| {
        write(&shells, service, "'named:/data', 'plain:/own'", keys);
        run(&shells, service, &[])
    };
    deploy("first", "{name: media}").json();

    for keys in ["external: true, name: media", "name: media", "external: true, name: first_plain"]
    {
        let message = deploy("second", &format!("{{{keys}}}")).failure(1, "shared-volume");
        assert!(message.contains("belongs to first") && message.contains("`include`"), "{message}");
    }
    deploy("second", "{external: true, name: plain}").json();

    // As under 0.4.0, the second one has data of its own in a volume of that name.
    shells.inside("second", "echo own > /data/file");
    let kept = deploy("second", "{external: true, name: media}").success();
    assert!(kept.err.contains("belongs to first"), "{kept:?}");
    shells.boards[0].json(&["rm", "second"]);
    run(&shells, "second", &[]).failure(1, "shared-volume");
    run(&shells, "second", &["--resume"]).json();
    assert_eq!(shells.inside("second", "cat /data/file").trim(), "own");
}

#[test]
fn a_second_project_cannot_have_a_folder_that_the_first_has_imported() {
    let Some(shells) = Shells::new(1, "") else { return };
    let outside = shells.folder("srv/files");
    let state = ["--state", outside.to_str().unwrap()];
    fs::write(shells.folder("first/there").join("file"), "").unwrap();
    write(&shells, "first", "./there:/a, ./missing:/b, 'HERE/srv/files:/c'", "");
    run(&shells, "first", &state).json();

    for path in ["first/there", "first/missing/part", "srv/files"] {
        write(&shells, "second", &format!("'HERE/{path}:/data'"), "");
        let refused = run(&shells, "second", &["--state", shells.path(path).to_str().unwrap()]);
        assert!(refused.failure(1, "shared-volume").contains("first has its own copy"), "{path}");
    }

    // As on another computer, this is another folder with the same path.
    shells.on_board("mv srv/files srv/moved; mkdir srv/files");
    run(&shells, "second", &state).json();
}

#[test]
fn a_removed_project_finds_the_key_that_has_the_data_of_its_shared_volume() {
    let Some(shells) = Shells::new(1, "") else { return };
    write(&shells, "app", "'plain:/first'", "");
    run(&shells, "app", &[]).json();
    shells.inside("app", "echo kept > /first/file");

    // Without the data, this key would get the volume, because it is first in the alphabet.
    write(&shells, "app", "'plain:/first', 'named:/second'", "{name: app_plain}");
    run(&shells, "app", &[]).json();
    assert_eq!(shells.inside("app", "cat /second/file"), "kept\n");
    shells.boards[0].json(&["rm", "app"]);
    run(&shells, "app", &["--resume"]).json();
    assert_eq!(shells.inside("app", "cat /first/file /second/file"), "kept\nkept\n");
}

/// The steps are those of the guide.
#[test]
fn two_stacks_become_one_project_with_the_data_of_both() {
    let Some(shells) = Shells::new(2, "") else { return };
    let (board, photos) = (&shells.boards[0], shells.folder("photos"));
    write(&shells, "photos", "'named:/media'", "{name: media}");
    fs::write(shells.folder("samba/config").join("smb.conf"), "written\n").unwrap();
    fs::write(shells.path("samba/.env"), "GROUP=family\n").unwrap();
    let keys = "environment: [GROUP=$GROUP]";
    shells.write("samba", &[("samba", "'plain:/users', ./config:/config", keys)]);
    for stack in ["photos", "samba"] {
        run(&shells, stack, &[]).json();
    }
    shells.inside("photos", "echo photo > /media/first");
    shells.inside("samba", "echo anna > /users/list; echo generated > /config/made");

    board.json(&["stop", "samba"]);
    board.json(&["show", "samba", "--to", photos.to_str().unwrap()]);
    let archive = shells.path("samba.tar").display().to_string();
    board.json(&["export", "samba", &archive]);

    let edit = |file: &str, from: &str, to: &str| {
        let text = fs::read_to_string(photos.join(file)).unwrap();
        fs::write(photos.join(file), text.replacen(from, to, 1)).unwrap();
    };
    edit("compose.yaml", "services:", "include: [samba/compose.yaml]\nservices:");
    let message = run(&shells, "photos", &[]).failure(1, "shared-volume");
    assert!(message.contains("includes the file of the service samba"), "{message}");

    board.json(&["rm", "samba"]);
    edit("samba/compose.yaml", "volumes: {", "volumes: {media: {external: true}, ");
    edit("samba/compose.yaml", "'plain:/users'", "'plain:/users', 'media:/share'");
    run(&shells, "photos", &["--import", &format!("plain={archive}:plain")]).json();
    let read = "echo $GROUP; cat /share/first /users/list /config/made /config/smb.conf";
    let all = "family\nphoto\nanna\ngenerated\nwritten\n";
    assert_eq!(shells.inside("samba", read), all);

    // A new project would first be asked about the local path of the test.
    edit("samba/compose.yaml", &format!("'{}:/talk', ", shells.path("talk").display()), "");
    let mut up = board.command(&["-o", "json", "compose", "up", "-d"]);
    up.current_dir(photos.join("samba"));
    let message = finish(up, "").failure(1, "shared-volume");
    assert!(message.contains("the project photos includes"), "{message}");

    // A volume of the archive is added to the shared one.
    shells.on_board("tar -xf samba.tar plain");
    board
        .text(&[
            "cp",
            "-a",
            &format!("{}/.", shells.path("plain").display()),
            "photos/samba:/share",
        ])
        .success();
    assert_eq!(shells.inside("photos", "cat /media/list"), "anna\n");

    shells.inside("samba", "echo saved > /share/second");
    shells.fail_over("photos");
    assert_eq!(shells.inside("photos", "cat /media/second"), "saved\n");
    assert_eq!(shells.inside("samba", read), all);
}
