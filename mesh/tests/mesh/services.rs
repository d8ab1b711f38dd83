//! Services: from a signed order to a running process, and what survives the crash of the agent.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hedgerow::proto::bounded::{List, Text};
use hedgerow::proto::id::{CellId, Digest16, Keypair, MeshId};
use hedgerow::proto::io::{Command, Event, InstanceView, Reply};
use hedgerow::proto::order::{Action, Order, SignedOrder};
use hedgerow::proto::record::Name;
use hedgerow::proto::spec::{
    Commit, Limits, OnIsolation, Port, Replicate, Restart, ServiceSpec, Word,
};
use hedgerow::proto::ticket::{Role, Ticket, TicketRequest};

use hedgerow::workload::instance::{Files, Instance};

use crate::host::{Host, Mesh, until};

/// The action that runs a shell script as a service.
pub(crate) fn spec(name: &str, script: &str) -> Action {
    let words = ["/bin/sh", "-c", script];
    Action::Run(Box::new(ServiceSpec {
        name: Name::capped(name),
        command: List::capped(words.map(Word::capped)),
        state: Some(Text::capped("state")),
        on_isolation: OnIsolation::Fence,
        ports: List::capped([Port { name: Name::capped("http"), port: 0 }]),
        replicate: Replicate { every_ms: 1000, commit: Commit::Async, commit_timeout_ms: 0 },
        classes: List::new(),
        labels: List::new(),
        restart: Restart { max: 3, within_ms: 60_000 },
        limits: Limits::default(),
        env: List::new(),
        later: Default::default(),
    }))
}

fn removal(name: &str) -> Action {
    Action::Remove { service: Name::capped(name), force: false }
}

const SLEEPS: &str = "echo $$ >> state/starts; while :; do sleep 0.1; done";

pub(crate) fn unix_now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// An order by an operator of `mesh`.
fn order(mesh: &Mesh, role: Role, action: Action) -> SignedOrder {
    let operator = Keypair::from_seed(&hedgerow::net::random_seed());
    let request = TicketRequest {
        mesh_name: Name::capped("test"),
        role,
        issued: unix_now(),
        expires: 0,
        bootstrap: List::new(),
    };
    let ticket = Ticket::issue(&mesh.root, request, hedgerow::net::random_seed()).unwrap();
    let order = Order {
        mesh: MeshId::of_root(&mesh.root.public()),
        cell: CellId::default(),
        operator: operator.public(),
        nonce: hedgerow::net::random_seed()[..16].try_into().unwrap(),
        issued: unix_now(),
        expires: unix_now() + 60,
        action,
    };
    SignedOrder::seal(&order, &operator, ticket.bind_operator(&operator.public())).unwrap()
}

async fn submit(host: &Host, order: SignedOrder) -> Reply {
    host.client().ask(Command::Order(Box::new(order))).await.unwrap()
}

/// Submits an operator's order to `host`, and asserts that it is executed.
pub(crate) async fn execute(mesh: &Mesh, host: &Host, action: Action) {
    let what = format!("{action:?}");
    assert_eq!(submit(host, order(mesh, Role::Operator, action)).await, Reply::Done, "{what}");
}

pub(crate) async fn instances(host: &Host) -> Vec<InstanceView> {
    match host.client().ask(Command::Instances).await.unwrap() {
        Reply::Instances(list) => list,
        other => panic!("{other:?}"),
    }
}

async fn state(host: &Host, name: &str) -> Option<&'static str> {
    instances(host).await.into_iter().find(|i| i.instance == name).map(|i| i.state)
}

pub(crate) fn starts(host: &Host, name: &str) -> Vec<String> {
    let file = host.home.join("services").join(name).join("state/starts");
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_runs_where_the_table_says_and_any_board_knows_where_it_serves() {
    let mesh = Mesh::new();
    let (founder, [guest]) = mesh.found_with(["guest"]).await;
    founder.until_master_is_elected().await;
    // This board is not the master.
    until("the guest knows the master", || async { guest.status().await.master.is_some() }).await;
    execute(&mesh, &guest, spec("api", SLEEPS)).await;
    for host in [&founder, &guest] {
        until("it runs", || async { state(host, "api").await == Some("running") }).await;
        let resolved = host.client().ask(Command::Resolve(Name::capped("api"))).await.unwrap();
        let Reply::Resolved(resolved) = resolved else { panic!("{resolved:?}") };
        assert!(resolved.endpoints["http"].starts_with("127.0.0.1:"), "{resolved:?}");
    }
    until("its start is recorded", || async { !starts(&guest, "api").is_empty() }).await;
    // The mesh chooses the master's own board last.
    assert_eq!(starts(&guest, "api").len(), 1);

    execute(&mesh, &founder, Action::Stop(Name::capped("api"))).await;
    until("it is stopped", || async {
        state(&guest, "api").await == Some("stopped")
            && guest.past().iter().any(|e| matches!(e, Event::Ended { .. }))
    })
    .await;
    execute(&mesh, &founder, removal("api")).await;
    until("it is gone", || async { instances(&guest).await.is_empty() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_survives_its_agent_and_is_started_again_when_it_ends() {
    let mesh = Mesh::new();
    let mut host = mesh.found().await;
    host.until_master_is_elected().await;
    execute(&mesh, &host, spec("stays", SLEEPS)).await;
    let dies = "echo $$ >> state/starts; sleep 0.2; exit 3";
    execute(&mesh, &host, spec("dies", dies)).await;
    until("it runs", || async { state(&host, "stays").await == Some("running") }).await;
    until("it was started again", || async { starts(&host, "dies").len() >= 2 }).await;
    let code = |event: &Event| matches!(event, Event::Ended { why, .. } if why.contains("code 3"));
    assert!(host.past().iter().any(code), "the event has the exit code");

    // For the shims, dropping the node is the same as `kill -9` of the agent.
    drop(host.node.take());
    host.start(None).await;
    until("it is adopted", || async {
        let stays = |e: &Event| matches!(e, Event::Adopted { instance, .. } if instance == "stays");
        host.past().iter().any(stays)
    })
    .await;
    assert_eq!(starts(&host, "stays").len(), 1, "the service was not restarted");
    for name in ["stays", "dies"] {
        let stop = order(&mesh, Role::Operator, removal(name));
        until("the master is elected again", || async {
            submit(&host, stop.clone()).await == Reply::Done
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_ignores_the_request_to_end_stays_stopping_until_it_is_killed() {
    let mesh = Mesh::new();
    let host = mesh.found().await;
    host.until_master_is_elected().await;
    execute(&mesh, &host, spec("deaf", &format!("trap '' TERM; {SLEEPS}"))).await;
    // The service writes its first line after it has begun to ignore signals.
    until("it runs", || async { starts(&host, "deaf").len() == 1 }).await;
    until("it is reported", || async { state(&host, "deaf").await == Some("running") }).await;
    execute(&mesh, &host, Action::Stop(Name::capped("deaf"))).await;
    assert_eq!(state(&host, "deaf").await, Some("stopping"));
    until("it has stopped", || async { state(&host, "deaf").await == Some("stopped") }).await;
    let killed =
        |event: &Event| matches!(event, Event::Ended { instance, .. } if instance == "deaf");
    assert!(host.past().iter().any(killed));
}

#[tokio::test(flavor = "multi_thread")]
async fn orders_wait_while_another_board_becomes_master() {
    let mesh = Mesh::new();
    let (founder, [second, third]) = mesh.found_with(["second", "third"]).await;
    let voters = || async { founder.status().await.master.map_or(0, |master| master.voters.len()) };
    until("three boards decide", || async { voters().await == 3 }).await;
    let master = founder.status().await.master.unwrap().node;
    execute(&mesh, &second, Action::Drain { node: master, drained: true }).await;
    // Submits one order after the other until another board answers as master.
    for number in 0.. {
        let now = third.status().await.master.unwrap().node;
        let run = order(&mesh, Role::Operator, spec("same", SLEEPS));
        match submit(&third, run).await {
            Reply::Done => {}
            // On a busy computer, the master may lose its lease while it executes the order.
            Reply::Error(error) if error.code == "unknown" => {}
            reply => panic!("order {number}: {reply:?}"),
        }
        if now != master {
            break;
        }
        // Each order changes the placement table, and the master steps down only while the table does not change.
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

/// The agent died after it had recorded a new specification and before the shim got it.
#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_runs_with_an_older_specification_is_restarted() {
    let mesh = Mesh::new();
    let mut host = mesh.found().await;
    host.until_master_is_elected().await;
    execute(&mesh, &host, spec("stays", SLEEPS)).await;
    until("it runs", || async { state(&host, "stays").await == Some("running") }).await;
    until("its start is recorded", || async { !starts(&host, "stays").is_empty() }).await;

    drop(host.node.take());
    let files = Files::new(&host.home.join("run/live/stays.0")).unwrap();
    let mut instance = Instance::load(&files).unwrap();
    instance.spec = Digest16::of(b"an older one").to_string();
    instance.save(&files).unwrap();
    host.start(None).await;
    until("it is started again", || async { starts(&host, "stays").len() == 2 }).await;
    until("it runs", || async { state(&host, "stays").await == Some("running") }).await;
    assert!(!host.past().iter().any(|event| matches!(event, Event::Adopted { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_order_without_an_operators_signature_and_a_repeated_order_change_nothing() {
    let mesh = Mesh::new();
    let host = mesh.found().await;
    host.until_master_is_elected().await;
    let refused = |reply: Reply| match reply {
        Reply::Error(error) => error.code,
        other => panic!("{other:?}"),
    };
    let member = order(&mesh, Role::Member, spec("api", SLEEPS));
    assert_eq!(refused(submit(&host, member).await), "refused", "a member's ticket");
    let stranger = order(&Mesh::new(), Role::Operator, spec("api", SLEEPS));
    assert_eq!(refused(submit(&host, stranger).await), "refused", "another mesh's operator");
    let traversal = order(&mesh, Role::Operator, spec("../api", SLEEPS));
    assert_eq!(refused(submit(&host, traversal).await), "refused", "a name that is a path");
    assert!(instances(&host).await.is_empty());

    let stop = Action::Stop(Name::capped("api"));
    assert_eq!(refused(submit(&host, order(&mesh, Role::Operator, stop)).await), "not-found");
    let run = order(&mesh, Role::Operator, spec("api", SLEEPS));
    assert_eq!(submit(&host, run.clone()).await, Reply::Done);
    execute(&mesh, &host, removal("api")).await;
    until("it is gone", || async { instances(&host).await.is_empty() }).await;
    // If somebody records the first order and sends it again, the answer is that it was executed,
    assert_eq!(submit(&host, run).await, Reply::Done);
    // but nothing happens.
    assert!(instances(&host).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_waits_for_no_board_that_is_off() {
    let mesh = Mesh::new();
    let (mut founder, [guest]) = mesh.found_with(["guest"]).await;
    founder.until_master_is_elected().await;
    execute(&mesh, &founder, spec("api", SLEEPS)).await;
    until("the standby is ready", async || instances(&guest).await.iter().any(|it| it.ready)).await;
    until("its start is recorded", || async { !starts(&guest, "api").is_empty() }).await;
    assert_eq!(starts(&guest, "api").len(), 1, "the guest is the active");

    let standby = founder.node.take().unwrap().id();
    until("the standby is not up", async || guest.sees(&standby).await != Some("up")).await;
    let (client, forever) = (guest.client(), Duration::from_secs(86_400));
    let ended = tokio::time::timeout(hedgerow_testkit::TIMEOUT, client.hand_over(forever)).await;
    assert!(ended.is_ok(), "the board waits for its standby");
}
