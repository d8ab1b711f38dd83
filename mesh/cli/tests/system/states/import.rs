//! `run --import` unpacks what `export` wrote, here for a real PostgreSQL, and brings large data without an archive.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown, symlink};
use std::path::Path;
use std::process::{Command, Stdio};

use hedgerow_testkit::{
    Board, TIMEOUT, finish, finish_within, skip, until, until_some, until_within,
};

use crate::harness::loopback::{FIRST, mesh_of, own_network, save_image_with, up};
use crate::harness::program::FailsWith as _;

const START: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/proxy/start-postgres");
/// The container runs the PostgreSQL programs of this computer.
const COMPOSE: &str = r#"
name: ${NAME}
volumes: { data: {} }
services:
  postgres:
    image: ./image.tar
    command: [/bin/sh, -c, "/usr/bin/stat -c %F /kept.tar; exec /start"]
    environment: { PATH: "${POSTGRES}:/usr/bin" }
    ports: ["5432:5432"]
    stop_grace_period: 0s
    volumes: [data:/data, ./kept.tar:/kept.tar:ro, "${START}:/start:ro", /usr:/usr:ro, /lib:/lib:ro, "${LOADER}:${LOADER}:ro"]
"#;

#[test]
fn postgres_runs_on_with_the_volume_out_of_an_exported_state() {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let Some(postgres) =
        versions.map(|it| it.path().join("bin")).find(|it| it.join("psql").exists())
    else {
        return skip("postgresql is not installed");
    };
    let Some(_network) = own_network() else { return };
    let board = mesh_of(1).remove(0);
    let folder = board.home.parent().unwrap();
    save_image_with(folder, &folder.join("image.tar"), "");
    fs::copy(folder.join("layer.tar"), folder.join("kept.tar")).unwrap();
    fs::write(folder.join("compose.yaml"), COMPOSE).unwrap();
    let loader = ["/lib64", "/sbin"].into_iter().find(|it| Path::new(it).exists()).unwrap();
    let run = |name: &str, options: &[&str]| {
        let mut run = board.command(&["run", "compose.yaml", "-o", "json"]);
        run.current_dir(folder).args(options).env("POSTGRES", &postgres);
        run.args(["/usr", "/lib", loader, START].iter().flat_map(|path| ["--local", path]));
        run.envs([("NAME", name), ("START", START), ("LOADER", loader)]);
        finish(run, "")
    };
    let sql = |text: &str| {
        until_some("the database answers", || {
            let mut psql = Command::new(postgres.join("psql"));
            psql.args(["-At", "-U", "postgres", "-h", &format!("127.0.0.{FIRST}"), "-c", text]);
            let outcome = finish(psql, "");
            (outcome.code == Some(0)).then_some(outcome.out)
        })
    };
    run("old", &[]).json();
    sql("UPDATE words SET word = 'blackthorn'");
    board.json(&["export", "old", folder.join("old.tar").to_str().unwrap()]);
    board.json(&["rm", "old"]);

    run("new", &["--import", "data=old.tar:db"]).fails_with(1, "image", "Its folders: data");
    run("new", &["--import", "data=old.tar"]).json();
    assert_eq!(sql("SELECT word FROM words"), "blackthorn\n");
    assert!(board.text(&["logs", "new"]).out.contains("regular file"));
    board.json(&["rm", "new"]);
}

/// The container counts its files at each start.
const LIBRARY: &str = r#"
name: library
volumes: { albums: {} }
services:
  web:
    image: ./image.tar
    stop_grace_period: 0s
    volumes: [./photos:/photos, albums:/albums:ro, ./small:/small]
x-hedgerow: { drill: "off", place: { constraints: ["node.hostname == pi-1"] } }
"#;
const COUNT: &str = "echo $(busybox find /photos /albums /small -type f | busybox wc -l) >> /small/starts; exec busybox sleep 600";
/// More than an import needs to be large.
const PHOTOS: usize = 15_100;

/// Writes the photos, their archive and the image of [`LIBRARY`].
fn make_library(folder: &Path) {
    let photos = folder.join("photos");
    [&photos, &folder.join("small")].iter().for_each(|it| fs::create_dir_all(it).unwrap());
    (0..PHOTOS).for_each(|it| fs::write(photos.join(it.to_string()), it.to_string()).unwrap());
    chown(photos.join("7"), Some(70), Some(71)).unwrap();
    fs::hard_link(photos.join("7"), photos.join("twin")).unwrap();
    symlink("7", photos.join("link")).unwrap();
    fs::write(folder.join("small/starts"), "").unwrap();
    save_image_with(folder, &folder.join("image.tar"), COUNT);
    let mut tar = Command::new("tar");
    assert!(
        tar.args(["-czf", "albums.tgz", "photos"]).current_dir(folder).status().unwrap().success()
    );
}

#[test]
fn a_large_import_arrives_whole_or_not_at_all_and_leaves_no_copy() {
    let Some(_network) = own_network() else { return };
    if let Err(why) = hedgerow_files::check() {
        return skip(&why);
    }
    let mut boards = mesh_of(2);
    let folder = boards[0].home.parent().unwrap().join("project");
    make_library(&folder);
    let command = |board: &Board, text: &str| {
        fs::write(folder.join("compose.yaml"), text).unwrap();
        let mut run = board.command(&["run", "compose.yaml", "-o", "json"]);
        run.current_dir(&folder);
        run
    };
    let uploads = |board: &Board| {
        let all = fs::read_dir(board.home.join(".hedgerow-uploads")).into_iter().flatten();
        Vec::from_iter(all.flatten().map(|it| it.path()))
    };
    // The files of a read-only volume travel as an archive, up to its limit.
    let library = LIBRARY.replace("albums:ro", "albums");
    let run = |board: &Board| {
        let mut run = command(board, &library);
        run.args(["--import", "albums=albums.tgz"]);
        run
    };

    for cuts_power in [false, true] {
        let mut child =
            run(&boards[0]).stderr(Stdio::null()).stdout(Stdio::null()).spawn().unwrap();
        until_within("the files arrive", 3 * TIMEOUT, || {
            uploads(&boards[0]).iter().any(|it| it.join(".in-place/folder/photos").exists())
        });
        match cuts_power {
            true => boards[0].kill(),
            false => child.kill().unwrap(),
        }
        assert!(!child.wait().unwrap().success());
        match cuts_power {
            true => up(&mut boards[0], 0),
            false => until("the half upload is gone", || uploads(&boards[0]).is_empty()),
        }
        assert!(boards[0].ps().as_array().unwrap().is_empty());
    }

    // The second run finds the service as it is.
    let epochs =
        [(); 2].map(|()| finish_within(run(&boards[0]), "", 10 * TIMEOUT).json()["epoch"].clone());
    assert_eq!(epochs[0], epochs[1]);
    let volumes = boards[1].home.join("services/library/volumes");
    let starts =
        || boards[0].text(&["exec", "library", "--", "busybox", "cat", "/small/starts"]).out;
    until("it has started once, with all files", || starts() == format!("{}\n", 2 * PHOTOS + 3));
    for volume in ["photos", "albums"].map(|it| volumes.join(it)) {
        let found = fs::metadata(volume.join("twin")).unwrap();
        assert_eq!((found.uid(), found.gid(), found.nlink()), (70, 71, 2));
        assert_eq!(fs::read_to_string(volume.join("link")).unwrap(), "7");
    }
    // A busy disk needs more than a minute to delete so many files.
    until_within("no board has an upload", 10 * TIMEOUT, || {
        boards.iter().all(|it| uploads(it).is_empty())
    });

    // A volume with such files keeps them when it becomes read-only.
    let mut changed = command(&boards[0], LIBRARY);
    changed.args(["--import", "albums=albums.tgz"]);
    finish_within(changed, "", 10 * TIMEOUT).json();
    until("it has started again", || starts() == format!("{}\n", 2 * PHOTOS + 3).repeat(2));

    // A second instance could never start without these files.
    let mut second = command(&boards[0], &LIBRARY.replace("{ drill:", "{ shards: 2, drill:"));
    second.args(["--import", "albums=albums.tgz"]);
    finish_within(second, "", 3 * TIMEOUT).fails_with(1, "too-large", "only one instance");

    // A service that exists gets a new volume only as an archive.
    fs::File::create(folder.join("film")).unwrap().set_len(17_000_000_000).unwrap();
    let mut refused = command(&boards[0], &LIBRARY.replace("./small:", "./film:/film, ./small:"));
    refused.args(["--import", "albums=albums.tgz"]);
    finish_within(refused, "", 3 * TIMEOUT).fails_with(1, "too-large", "cp -a");
    boards[0].json(&["rm", "library"]);
}
