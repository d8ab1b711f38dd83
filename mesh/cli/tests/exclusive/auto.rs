//! The preset `auto`, with default settings and real shims.

use std::fs;

use hedgerow_testkit::{Board, form_mesh, skip, until, until_formed};

use crate::harness::program::HEDGEROW;

#[test]
fn a_new_mesh_shortens_the_leases_of_services_that_it_can_pause() {
    let boards = form_mesh(HEDGEROW, 3, |board, number| {
        let mut command = board.up_command(&number.to_string());
        command.env_remove("HEDGEROW_PRESET");
        board.up_as(command);
    });
    until_formed(&boards);
    for (name, keys) in [("calm", ""), ("wild", "on_isolation = 'keep-running'")] {
        let file = boards[0].home.with_file_name("service.toml");
        // The founder has not got its preset from a ticket of another board.
        let text = format!(
            "name = '{name}'\ncommand = ['sleep', '999']\nstate = 'state'\n{keys}\nplace.constraints = ['node.hostname != 0']"
        );
        fs::write(&file, text).unwrap();
        boards[0].json(&["run", file.to_str().unwrap()]);
    }
    let active = |row: usize| -> &Board {
        &boards[boards[0].ps()[row]["active"].as_str().unwrap().parse::<usize>().unwrap()]
    };
    until("a service that is not paused keeps the longest lease", || {
        let why = active(1).text(&["why", "wild"]).prose();
        why.contains("5000 ms (preset `auto`): this run cannot be paused")
    });
    // It would outlive its agent.
    boards[0].json(&["stop", "wild"]);
    if !active(0).home.join("run/live/calm.0/cgroup").exists() {
        return skip("no cgroup here");
    }
    until("the other lease is shorter", || {
        let why = active(0).text(&["why", "calm"]).prose();
        why.contains("(preset `auto`)") && !why.contains("5000 ms")
    });
}
