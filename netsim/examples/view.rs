//! Prints what the first board of a scenario sees at given times, in the forms of `GET /v1/status` and `GET /v1/events`.
//!
//! ```text
//! $ cargo run -p hedgerow-netsim --features measure --example view -- netsim/scenarios/large/fifty-boards.toml 149s 165s
//! {"at_ms":…,"events":[…],"status":{…}}
//! {"at_ms":…,"events":[…],"status":{…}}
//! ```
//!
//! The screenshots of the dashboard use it. The simulator runs the node without the agent around it. So every path is
//! `lan`, the only problem is `board-down`, and the events are those of members and masters.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;

use anyhow::{Context, Result};
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, Effect, Event, InstanceView, Reply, StatusView};
use hedgerow_core::words;
use hedgerow_netsim::observe::{Observation, SimEvent, Watcher};
use hedgerow_netsim::queue::BoardIndex;
use hedgerow_netsim::replay::Replay;
use hedgerow_netsim::scenario;
use hedgerow_netsim::time::MILLI;
use hedgerow_netsim::world::World;
use serde_json::{Value, json};

const USAGE: &str = "give a scenario file, and one or more rising times such as 60s";
const BOARD: BoardIndex = 0;

#[derive(Default)]
struct View {
    names: BTreeMap<NodeId, String>,
    status: Option<StatusView>,
    workloads: Vec<InstanceView>,
    /// `at_ms` counts from the start of the run.
    events: Vec<Value>,
}

struct Viewer(Rc<RefCell<View>>);

impl Watcher for Viewer {
    fn see(&mut self, seen: &Observation<'_>) {
        let (BOARD, SimEvent::Effect(effect)) = (seen.board, seen.what) else { return };
        let mut view = self.0.borrow_mut();
        match effect {
            Effect::Reply { reply, .. } => match words::reply(reply.clone()) {
                Reply::Status(status) => view.status = Some(status),
                Reply::Instances(workloads) => view.workloads = workloads,
                _ => {}
            },
            Effect::Event(
                event
                @ (Event::MemberUp { .. } | Event::MemberDown { .. } | Event::MasterIs { .. }),
            ) => {
                let name = |node: &NodeId| view.names.get(node).cloned().unwrap_or_default();
                let mut line = json!(event);
                line["text"] = words::sentence(event, &name).into();
                line["at_ms"] = (seen.at / MILLI).into();
                view.events.push(line);
            }
            _ => {}
        }
    }

    fn name(&mut self, board: BoardIndex, node: NodeId) {
        self.0.borrow_mut().names.insert(node, format!("n{board}"));
    }
}

impl View {
    fn take_status(&mut self) -> Option<Value> {
        let seen = self.status.take()?;
        let mut status = json!(seen);
        let down = seen.nodes.iter().filter(|it| it.state == "down");
        status["problems"] = down
            .map(|it| json!({"code": "board-down", "subject": it.name, "text": it.why, "next": "", "instances": []}))
            .collect();
        let linked = seen.nodes.iter().filter(|it| it.path == "linked");
        let paths: BTreeMap<NodeId, Value> = linked
            .map(|it| (it.node, json!({"name": it.name, "path": "lan", "address": ""})))
            .collect();
        status["paths"] = json!(paths);
        status["reachability"] = "unknown".into();
        status["relays"] = json!([]);
        status["reachable"] = json!([]);
        status["workloads"] = json!(self.workloads);
        Some(status)
    }
}

fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let plan = Replay::scenario(PathBuf::from(arguments.next().context(USAGE)?), None).plan()?;
    let view = Rc::new(RefCell::new(View::default()));
    let mut world = World::measured(plan, Box::new(Viewer(view.clone())));
    for time in arguments {
        let at = scenario::nanos(&time).context(USAGE)?;
        world.run_until(at);
        world.ask(BOARD, Command::Status);
        world.ask(BOARD, Command::Instances);
        let mut view = view.borrow_mut();
        let status = view.take_status().with_context(|| {
            format!("the first board does not answer at {time}: is it off, or has an expectation failed?")
        })?;
        println!("{}", json!({"at_ms": at / MILLI, "status": status, "events": view.events}));
    }
    Ok(())
}
