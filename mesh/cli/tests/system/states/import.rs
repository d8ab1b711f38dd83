//! `run --import` unpacks what `export` wrote, here for a real PostgreSQL.

use std::fs;
use std::path::Path;
use std::process::Command;

use hedgerow_testkit::{finish, skip, until};

use crate::harness::loopback::{FIRST, mesh_of, own_network, save_image_with};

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
        let mut answer = String::new();
        until("the database answers", || {
            let mut psql = Command::new(postgres.join("psql"));
            psql.args(["-At", "-U", "postgres", "-h", &format!("127.0.0.{FIRST}"), "-c", text]);
            let outcome = finish(psql, "");
            answer = outcome.out;
            outcome.code == Some(0)
        });
        answer
    };
    run("old", &[]).json();
    sql("UPDATE words SET word = 'blackthorn'");
    board.json(&["export", "old", folder.join("old.tar").to_str().unwrap()]);
    board.json(&["rm", "old"]);

    let message = run("new", &["--import", "data=old.tar:db"]).failure(1, "image");
    assert!(message.contains("Its folders: data"), "{message}");
    run("new", &["--import", "data=old.tar"]).json();
    assert_eq!(sql("SELECT word FROM words"), "blackthorn\n");
    assert!(board.text(&["logs", "new"]).out.contains("regular file"));
    board.json(&["rm", "new"]);
}
