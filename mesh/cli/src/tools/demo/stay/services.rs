//! The services of `demo --stay`: kv with data, web with replicas, and the job report.

use std::convert::Infallible;
use std::time::Duration;

use hedgerow::control::schema::{ServiceState, Status};
use hyper::Method;
use hyper::body::Bytes;
use tokio::time::{Instant, sleep};

use crate::base::exit::Outcome;
use crate::tools::demo::board::this_program;
use crate::tools::demo::caller::call::Connection;
use crate::tools::demo::session::Session;
use crate::tools::demo::testbed::Timer;
use crate::tools::demo::{service, steps};

/// A service works in `BOARD/services/NAME`.
const BOARD: &str = r#"board=$(basename "$(dirname "$(dirname "$PWD")")")"#;
const REPLICAS: usize = 3;
/// The request rate of web rises and falls with this period, so that the charts move.
const WAVE: Duration = Duration::from_secs(120);
const VISIT_WAIT: Duration = Duration::from_secs(2);

/// Runs all services, and waits until kv is protected. Returns false if that takes too long.
///
/// # Errors
/// An order was refused.
pub(super) async fn run(session: &mut Session, web_port: u16) -> Outcome<bool> {
    if !service::run(session).await? {
        return Ok(false);
    }
    let (web, report) = (web(web_port)?, report());
    let since = Timer::now(session.testbed.timeouts.work());
    service::order_run(&session.testbed, "web", &web).await?;
    service::order_run(&session.testbed, "report", &report).await?;
    let all_run = |status: &Status| {
        let is_web = |name: &str| name.starts_with("web");
        let running =
            status.workloads.iter().filter(|it| it.service_state() == ServiceState::Running);
        running.filter(|it| is_web(&it.instance)).count() == REPLICAS
    };
    let since = Timer { timeout: since.start.elapsed() + since.timeout, ..since };
    let times = session.testbed.watch(since, None, all_run).await?;
    Ok(session.timeline.step("run", None, &times, "web and report are started")?
        && steps::standby(session, "ready").await?)
}

fn web(port: u16) -> Outcome<String> {
    let script = format!(
        r#"{BOARD}; echo "Hello from web.$HEDGEROW_ORDINAL on $board" | tee page.txt; exec "$@""#
    );
    let program = this_program()?.display().to_string();
    Ok(format!(
        r#"name = "web"
about = "A page that names the replica that answers"
command = ["sh", "-c", {script:?}, "sh", {program:?}, "demo-page", "${{PORT_HTTP}}"]
replicas = {REPLICAS}
port = [{{ name = "http", publish = {port}, protocol = "http" }}]
route = {{ policy = "equal" }}
"#
    ))
}

fn report() -> String {
    let script = format!(
        r#"{BOARD}; echo "$board" >> state/runs; echo "Report $(wc -l < state/runs), written on $board""#
    );
    format!(
        r#"name = "report"
about = "A job that counts its runs in its data"
command = ["sh", "-c", {script:?}]
state = "state"
schedule = "*/20 * * * * *"
time_zone = "UTC"
"#
    )
}

/// Asks web for its page, between 2 and 10 times a second.
pub(super) async fn visit(port: u16) -> Infallible {
    let (begun, mut connection) = (Instant::now(), None);
    loop {
        let phase = begun.elapsed().as_secs_f64() / WAVE.as_secs_f64() * std::f64::consts::TAU;
        sleep(Duration::from_secs_f64(1.0 / (6.0 + 4.0 * phase.sin()))).await;
        if connection.is_none() {
            connection = Connection::open(format!("127.0.0.1:{port}")).await;
        }
        if let Some(open) = &mut connection
            && open.call(Method::GET, "/", Bytes::new(), VISIT_WAIT).await.is_none()
        {
            connection = None;
        }
    }
}
