//! Services inside the program.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use hedgerow::Mesh;
use hedgerow::mesh::{
    Active, BoxFuture, Checkpoint, CommitError, Event, Events, Fault, Heard, Hosted, Meshes,
    Observed, Restored, Service, Topic,
};
use tracing::Level;
use tracing::instrument::WithSubscriber as _;

use super::{in_memory, until_standby_is_ready};
use crate::host::until;

/// The instructions of a test for its services, and what the services report. Services are restored from bytes, so they
/// find this value by its index in `ALL`.
#[derive(Default, Debug)]
struct Shared {
    /// The newest value that a commit confirmed.
    committed: AtomicU64,
    /// The newest value of any service.
    value: AtomicU64,
    /// The value with which the newest run began.
    start_value: AtomicU64,
    /// How many services run now.
    running: AtomicU64,
    /// The most services that ran at once.
    max_running: AtomicU64,
    /// Tells the service to block within one poll of its future.
    blocks: AtomicBool,
    /// The service blocks.
    blocked: AtomicBool,
    /// Tells the service to panic.
    panics: AtomicBool,
    outcome: std::sync::Mutex<Option<CommitError>>,
}

impl Shared {
    fn block(&self) {
        while self.blocks.load(Ordering::SeqCst) {
            self.blocked.store(true, Ordering::SeqCst);
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// Ends the blocking when a test fails.
struct Unblock(Arc<Shared>);

impl Drop for Unblock {
    fn drop(&mut self) {
        self.0.blocks.store(false, Ordering::SeqCst);
    }
}

static ALL: std::sync::Mutex<Vec<Arc<Shared>>> = std::sync::Mutex::new(Vec::new());

struct Counter {
    number: usize,
    shared: Arc<Shared>,
    value: AtomicU64,
}

fn counter() -> (usize, Arc<Shared>) {
    let mut all = ALL.lock().unwrap();
    all.push(Arc::default());
    (all.len() - 1, all[all.len() - 1].clone())
}

impl Counter {
    fn new(number: usize, value: u64) -> Self {
        let shared = ALL.lock().unwrap()[number].clone();
        Self { number, shared, value: AtomicU64::new(value) }
    }
}

/// Counts the running services: its drop shows that a future was dropped.
struct RunGuard(Arc<Shared>);

impl Drop for RunGuard {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Hosted for Counter {
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
        out.put("number", self.number.to_string().as_bytes())?;
        Ok(out.put_value("value", &self.value.load(Ordering::SeqCst))?)
    }

    fn restore(from: &Restored) -> Result<Self, Fault> {
        let number = String::from_utf8(from.read("number")?)?.parse()?;
        Ok(Self::new(number, from.value("value")?))
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            let shared = self.shared.clone();
            let now = shared.running.fetch_add(1, Ordering::SeqCst) + 1;
            shared.max_running.fetch_max(now, Ordering::SeqCst);
            let _runs = RunGuard(shared.clone());
            shared.start_value.store(self.value.load(Ordering::SeqCst), Ordering::SeqCst);
            assert!(!ctx.lease().left.is_zero());
            loop {
                tokio::select! {
                    () = ctx.fenced() => return Ok(()),
                    () = tokio::time::sleep(Duration::from_millis(20)) => {}
                }
                if shared.panics.swap(false, Ordering::SeqCst) {
                    // `panic!` may print a backtrace. On a busy computer, that takes longer than the lease.
                    std::panic::resume_unwind(Box::new("as the test wanted"));
                }
                // The runtime continues, but this is still one poll of the future.
                tokio::task::block_in_place(|| shared.block());
                let value = self.value.fetch_add(1, Ordering::SeqCst) + 1;
                shared.value.fetch_max(value, Ordering::SeqCst);
                match ctx.commit().await {
                    Ok(_) => drop(shared.committed.fetch_max(value, Ordering::SeqCst)),
                    Err(error) => *shared.outcome.lock().unwrap() = Some(error),
                }
            }
        })
    }
}

async fn host(mesh: &Mesh, number: usize) -> Service {
    let builder = mesh.service("counter").every(Duration::from_millis(200)).port("tcp", 0);
    builder.commit_within(Duration::from_secs(1)).host(Counter::new(number, 0)).await.unwrap()
}

async fn host_on_all(meshes: &Meshes, number: usize) -> Vec<Service> {
    let mut services = Vec::new();
    for mesh in meshes.iter() {
        services.push(host(mesh, number).await);
    }
    services
}

/// The board that runs the service, according to that board itself.
async fn runs_on(meshes: &Meshes) -> Option<usize> {
    for (i, mesh) in meshes.iter().enumerate() {
        let all = mesh.services().await.unwrap_or_default();
        if all.iter().any(|one| one.lease_ms.is_some() && one.state == "running") {
            return Some(i);
        }
    }
    None
}

async fn until_committed_above(shared: &Shared, value: u64) {
    let what = format!("more than {value} is held");
    until(&what, || async { shared.committed.load(Ordering::SeqCst) > value }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_committed_survives_the_crash_of_its_board_and_one_runs_at_a_time() {
    let (number, shared) = counter();
    let mut meshes = in_memory(3).await;
    let services = host_on_all(&meshes, number).await;
    until_committed_above(&shared, 3).await;
    let first = runs_on(&meshes).await.unwrap();
    let other = &meshes[(first + 1) % 3];
    until("another board knows where", || async { other.resolve("counter").await.is_ok() }).await;
    let resolved = other.resolve("counter").await.unwrap();
    assert_eq!(resolved.board, meshes[first].name());
    assert!(resolved.to_string().starts_with("127.0.0.1:"), "{resolved}");

    meshes.crash(first);
    // The current poll of the service may still be running on another thread.
    until("it has stopped", || async { shared.running.load(Ordering::SeqCst) == 0 }).await;
    let committed = shared.committed.load(Ordering::SeqCst);
    until_committed_above(&shared, committed).await;
    let second = runs_on(&meshes).await.unwrap();
    assert_ne!(first, second);
    // The service continued from at least the committed value. From 0 it would need a long time to get there.
    assert_eq!(shared.max_running.load(Ordering::SeqCst), 1);
    until("its new place is known", || async {
        let now = meshes[second].resolve("counter").await;
        now.is_ok_and(|now| now.epoch > resolved.epoch && now.board == meshes[second].name())
    })
    .await;

    services[second].remove().await.unwrap();
    until("it has ended", || async { shared.running.load(Ordering::SeqCst) == 0 }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_move_and_a_shutdown_lose_nothing() {
    let (number, shared) = counter();
    let mut meshes = in_memory(3).await;
    let services = host_on_all(&meshes, number).await;
    until_committed_above(&shared, 3).await;
    let first = runs_on(&meshes).await.unwrap();
    services[0].hand_over().await.unwrap();
    until("it runs elsewhere", || async { runs_on(&meshes).await.is_some_and(|i| i != first) })
        .await;
    until_committed_above(&shared, shared.committed.load(Ordering::SeqCst)).await;

    let second = runs_on(&meshes).await.unwrap();
    until("it has a standby again", || async {
        let view = services[second].view().await.unwrap();
        view.is_some_and(|view| view.ready)
    })
    .await;
    let warnings = tempfile::NamedTempFile::new().unwrap();
    let log = tracing_subscriber::fmt().with_max_level(Level::WARN);
    let log = log.with_writer(warnings.reopen().unwrap()).finish();
    meshes.shutdown(second).with_subscriber(log).await;
    // A shutdown warns if a service has not moved before the timeout.
    assert_eq!(std::fs::read_to_string(warnings.path()).unwrap(), "");
    let value = shared.value.load(Ordering::SeqCst);
    until_committed_above(&shared, value).await;
    assert_eq!(shared.max_running.load(Ordering::SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_board_continues_from_its_state_and_a_panic_counts_as_an_error() {
    let (number, shared) = counter();
    let mut meshes = in_memory(1).await;
    host(&meshes[0], number).await;
    until("it counts", || async { shared.value.load(Ordering::SeqCst) > 0 }).await;
    let unprotected =
        || async { *shared.outcome.lock().unwrap() == Some(CommitError::Unprotected) };
    until("nobody else holds it", unprotected).await;

    let mut events = meshes[0].events();
    shared.panics.store(true, Ordering::SeqCst);
    let why = next_end_reason(&mut events).await;
    assert!(why.contains("panicked"), "{why}");
    // A panic may lose the count.
    shared.value.store(0, Ordering::SeqCst);
    until("it counts again", || async { shared.value.load(Ordering::SeqCst) > 1 }).await;

    meshes.shutdown(0).await;
    assert_eq!(shared.running.load(Ordering::SeqCst), 0);
    let value = shared.value.swap(0, Ordering::SeqCst);
    meshes.restart(0).await.unwrap();
    host(&meshes[0], number).await;
    // The state from the last clean shutdown is restored.
    until("it counts on", || async { shared.value.load(Ordering::SeqCst) > 0 }).await;
    assert!(shared.value.load(Ordering::SeqCst) >= value, "after {value}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_board_reports_that_its_program_does_not_host_the_service() {
    let (number, shared) = counter();
    let meshes = in_memory(2).await;
    let mut events = meshes[1].events();
    // The mesh chooses the master's own board last, so the service is placed on the other one.
    host(&meshes[0], number).await;
    let why = next_end_reason(&mut events).await;
    assert!(why.contains("hosts no service called `counter`"), "{why}");
    host(&meshes[1], number).await;
    until("it runs", || async { shared.running.load(Ordering::SeqCst) == 1 }).await;
    until("board 1 runs it", || async { runs_on(&meshes).await == Some(1) }).await;
}

/// Waits until an instance ends, and returns the reason.
async fn next_end_reason(events: &mut Events) -> String {
    loop {
        if let Observed::Event(happened) = events.next().await.unwrap()
            && let Event::Ended { why, .. } = happened.event
        {
            return why;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn with_danger_a_program_outlives_a_service_that_blocks_beyond_its_lease() {
    let (number, shared) = counter();
    let mut meshes = in_memory(3).await;
    host_on_all(&meshes, number).await;
    until_committed_above(&shared, 1).await;
    let first = runs_on(&meshes).await.unwrap();
    let unblock = Unblock(shared.clone());
    shared.blocks.store(true, Ordering::SeqCst);
    until("it blocks", || async { shared.blocked.load(Ordering::SeqCst) }).await;
    // The future is being polled, so it cannot be dropped. The program stays alive.
    meshes.crash(first);
    assert_eq!(shared.running.load(Ordering::SeqCst), 1);
    until("another board runs it", || async { runs_on(&meshes).await.is_some() }).await;
    drop(unblock);
    until("the old one is gone", || async { shared.running.load(Ordering::SeqCst) == 1 }).await;
}

/// The program that gets aborted.
async fn blocks_for_ever() {
    let (number, shared) = counter();
    let folder =
        hedgerow_testkit::temp_root().join(format!("hedgerow-blocks-{}", std::process::id()));
    let builder = Mesh::builder().name("alone").data_dir(&folder).found("m");
    let builder = builder.leases(hedgerow::mesh::LeasePreset::Sd);
    let mesh = builder.listen("/ip4/127.0.0.1/tcp/0").start().await.unwrap();
    host(&mesh, number).await;
    until("it counts", || async { shared.value.load(Ordering::SeqCst) > 0 }).await;
    shared.blocks.store(true, Ordering::SeqCst);
    until("it blocks", || async { shared.blocked.load(Ordering::SeqCst) }).await;
    std::fs::remove_dir_all(&folder).unwrap();
    drop(mesh);
    tokio::time::sleep(Duration::from_secs(20)).await;
    println!("still here");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_blocks_beyond_its_lease_aborts_its_program() {
    const IS_CHILD: &str = "MESH_TEST_IS_CHILD";
    if std::env::var_os(IS_CHILD).is_some() {
        return blocks_for_ever().await;
    }
    let name = "embedders::hosted::a_service_that_blocks_beyond_its_lease_aborts_its_program";
    let child = Command::new(std::env::current_exe().unwrap())
        .args([name, "--exact", "--nocapture"])
        .env(IS_CHILD, "yes")
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&child.stderr);
    assert!(printed.contains("has not stopped although its lease is over"), "{printed}");
    assert!(!child.status.success() && child.status.code().is_none(), "{}", child.status);
}

/// The names of the ports that the service has now.
async fn ports(mesh: &Mesh) -> Vec<String> {
    let found = mesh.resolve("counter").await;
    found.map(|found| found.endpoints.into_keys().collect()).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "exhaustive"]
async fn a_new_release_changes_its_service_and_an_old_one_does_not_change_it_back() {
    let mut meshes = in_memory(3).await;
    let (number, shared) = counter();
    for board in [0, 1] {
        host(&meshes[board], number).await;
    }
    until("something is confirmed", async || shared.committed.load(Ordering::SeqCst) > 5).await;

    meshes.shutdown(1).await;
    let before = shared.committed.load(Ordering::SeqCst);
    meshes.restart(1).await.unwrap();
    let release = meshes[1].service("counter").port("http", 0);
    release.host(Counter::new(number, 0)).await.unwrap();
    until("it has the port of the new release", async || ports(&meshes[0]).await == ["http"]).await;

    // One board has the old release still, and one hosts the service for the first time.
    meshes.shutdown(0).await;
    meshes.restart(0).await.unwrap();
    for board in [0, 2] {
        host(&meshes[board], number).await.declared().await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    until("it serves", async || !ports(&meshes[0]).await.is_empty()).await;
    assert_eq!(ports(&meshes[0]).await, ["http"]);
    until_committed_above(&shared, before).await;
    assert!(shared.start_value.load(Ordering::SeqCst) >= before, "it kept its state");
}

/// A service that publishes the name of its board. The name and the topic cannot come from the replicated state.
struct Announcer(Topic<String>, String);

impl Hosted for Announcer {
    fn checkpoint(&self, _: &mut Checkpoint) -> Result<(), Fault> {
        Ok(())
    }

    fn restore(_: &Restored) -> Result<Self, Fault> {
        Err("it has a topic, which comes from its board".into())
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            loop {
                // A message on a topic may be lost.
                self.0.publish(&self.1).await?;
                tokio::select! {
                    () = ctx.fenced() => return Ok(()),
                    () = tokio::time::sleep(Duration::from_millis(50)) => {}
                }
            }
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_board_passes_its_own_handles_to_its_service() {
    let mut meshes = in_memory(3).await;
    // A board does not receive its own messages.
    let all = meshes.iter().map(|mesh| mesh.topic::<String>("runs").unwrap().subscribe());
    let mut messages = futures::stream::select_all(all);
    for mesh in meshes.iter() {
        let make = |mesh: Mesh| Ok(Announcer(mesh.topic("runs")?, mesh.name().to_owned()));
        let first = make(mesh.share()).unwrap();
        mesh.service("herald").host_with(first, move |_, mesh| make(mesh)).await.unwrap();
    }
    let Some(Heard::Message(_, first)) = messages.next().await else { panic!("nothing heard") };
    let active = meshes.position(&first).unwrap();
    until_standby_is_ready(&meshes[active]).await;
    meshes.shutdown(active).await;
    loop {
        let message = messages.next().await.unwrap();
        if matches!(&message, Heard::Message(_, name) if *name != first) {
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "exhaustive"]
async fn a_program_starts_although_the_other_boards_are_off() {
    let mut meshes = in_memory(3).await;
    let (number, shared) = counter();
    // At first, the founder is the only voter.
    let master = async || meshes[0].status().await.unwrap().master.clone();
    until("three boards decide", async || master().await.is_some_and(|it| it.voters_up == 3)).await;
    (0..3).for_each(|board| meshes.crash(board));
    meshes.restart(0).await.unwrap();
    let service = host(&meshes[0], number).await;
    // Long enough for a single voter to end its waiting period after a restart, and to elect itself.
    let waits = tokio::time::timeout(Duration::from_secs(8), service.declared()).await;
    assert!(waits.is_err(), "one of three boards decides nothing: {waits:?}");
    for board in [1, 2] {
        meshes.restart(board).await.unwrap();
        host(&meshes[board], number).await;
    }
    service.declared().await.unwrap();
    until("the service runs", async || shared.committed.load(Ordering::SeqCst) > 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_was_stopped_stays_so_when_the_site_is_switched_on_again() {
    let mut meshes = in_memory(3).await;
    let (number, shared) = counter();
    let services = host_on_all(&meshes, number).await;
    until("something is confirmed", async || shared.committed.load(Ordering::SeqCst) > 0).await;
    services[0].stop().await.unwrap();
    until("it has stopped", async || shared.running.load(Ordering::SeqCst) == 0).await;
    (0..3).for_each(|board| meshes.crash(board));
    for board in 0..3 {
        meshes.restart(board).await.unwrap();
    }
    let services = host_on_all(&meshes, number).await;
    for service in &services {
        service.declared().await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(shared.running.load(Ordering::SeqCst), 0);
    services[0].start().await.unwrap();
    until("it runs again", async || shared.running.load(Ordering::SeqCst) == 1).await;
}
