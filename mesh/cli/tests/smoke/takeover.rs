//! The core feature: a board dies while clients write, and its standby continues with all acknowledged writes.

use hedgerow_testkit::{form_mesh, until, until_formed};
use rustix::process::Signal;

use crate::harness::program::HEDGEROW;
use crate::harness::writers::Writers;

const KV: &str = r#"
name = "kv"
command = ['PROGRAM', "kv", "--data", "state", "--port", "${PORT_HTTP}", "--commit", "standby"]
state = "state"
port = [{ name = "http" }]
replicate = { commit = "standby" }
"#;

#[test]
fn the_standby_continues_with_every_acknowledged_write() {
    let mut boards = form_mesh(HEDGEROW, 3, |board, number| board.up(&format!("pi-{number}")));
    until_formed(&boards);
    boards[0].run("kv.toml", &KV.replace("PROGRAM", HEDGEROW));
    until("the standby is ready", || boards[0].ps()[0]["ready"] == true);
    let writers = Writers::start(boards.iter().map(|board| board.home.clone()).collect());
    writers.until_progress();

    let before = boards[0].ps()[0].take();
    let active = (0..3).find(|number| before["active"] == format!("pi-{number}")).unwrap();
    let dead = boards.remove(active);
    dead.signal(Signal::KILL);
    until("the standby runs the service", || {
        let now = boards[0].ps()[0].take();
        now["state"] == "running" && now["active"] == before["standby"]
    });
    writers.until_progress();
    writers.audit();
}
