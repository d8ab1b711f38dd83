//! The clients on one board: the hidden command `experiment-clients`.
//!
//! The worker sends each request when it is due, even if earlier requests are still open, and counts its latency from
//! that time. So the wait for a connection, or for a busy processor, is a part of the latency.
//!
//! The worker exits when its input ends, and after [`READ_TIMEOUT`] without an order. So it also exits if the agent is
//! killed, or the network fails.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io::{self, Write as _};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use hedgerow_sys::tasks::SpawnTask as _;
use reqwest::Url;
use reqwest::redirect::Policy;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, sleep_until, timeout, timeout_at};

use super::protocol::{self, HEARTBEAT, Job, ORDER_BYTES_MAX, Order, READ_TIMEOUT, Report};
use super::rate::{Arrivals, Rate, Tick};
use super::tally::{Ending, Tally};
use crate::base::exit::{Failure, Outcome};

/// Runs the orders on standard input.
///
/// # Errors
/// The port does not answer, or the experiment is gone.
pub(crate) async fn serve() -> Outcome {
    let mut orders = Orders(protocol::input_lines(ORDER_BYTES_MAX));
    let Order::Prepare(job) = orders.next_soon().await? else { return Err(not_understood()) };
    let sender = Arc::new(Sender::new(&job, reach(&job).await?)?);
    report(&Report::Ready)?;
    let Order::Clock(now) = orders.next_soon().await? else { return Err(not_understood()) };
    let mut load = Load::new(job, sender, now);
    let (mut last_order_at, mut reports, mut is_finishing) =
        (Instant::now(), interval(HEARTBEAT), false);
    while !(is_finishing && load.open.is_empty()) {
        if last_order_at.elapsed() > READ_TIMEOUT {
            return Err(timed_out());
        }
        load.send_due();
        tokio::select! {
            () = sleep_until(load.wakes_at()) => {}
            Some(Ok(done)) = load.open.join_next() => load.count(done),
            _ = reports.tick() => load.report()?,
            order = orders.next() => {
                last_order_at = Instant::now();
                match order? {
                    Some(Order::Rate(rate)) => load.set(rate),
                    Some(Order::Finish) => {
                        load.set(Rate::constant(0.0));
                        is_finishing = true;
                    }
                    Some(_) => {}
                    None => break,
                }
            }
        }
    }
    load.sender.is_cancelled.send_replace(true);
    while let Some(Ok(done)) = load.open.join_next().await {
        load.count(done);
    }
    load.report()
}

struct Orders(mpsc::Receiver<io::Result<Vec<u8>>>);

impl Orders {
    /// None: the input has ended, perhaps within a line.
    async fn next(&mut self) -> Outcome<Option<Order>> {
        let line = self.0.recv().await.transpose().map_err(|_| not_understood())?;
        let complete = line.filter(|it| it.ends_with(b"\n"));
        complete.map(|it| serde_json::from_slice(&it).map_err(|_| not_understood())).transpose()
    }

    async fn next_soon(&mut self) -> Outcome<Order> {
        timeout(READ_TIMEOUT, self.next()).await.map_err(|_| timed_out())??.ok_or_else(timed_out)
    }
}

/// The schedule, the open requests, and what is not reported yet.
struct Load {
    job: Job,
    sender: Arc<Sender>,
    /// An instant, and the elapsed time of the experiment at that instant.
    clock: (Instant, Duration),
    rates_set: u64,
    /// When the present rate was set.
    since: Instant,
    arrivals: Arrivals,
    next: Tick,
    open: JoinSet<Done>,
    seconds: BTreeMap<u32, Tally>,
    error_messages: Vec<String>,
    reported: BTreeSet<Ending>,
}

struct Done {
    due: Instant,
    waited: Duration,
    latency: Duration,
    ending: Ending,
    why: Option<String>,
}

impl Load {
    fn new(job: Job, sender: Arc<Sender>, now: Duration) -> Self {
        let mut arrivals = Arrivals::new(Rate::constant(0.0), job.requests.spacing, job.share, "");
        Self {
            job,
            sender,
            clock: (Instant::now(), now),
            rates_set: 0,
            since: Instant::now(),
            next: arrivals.next(),
            arrivals,
            open: JoinSet::new(),
            seconds: BTreeMap::new(),
            error_messages: Vec::new(),
            reported: BTreeSet::new(),
        }
    }

    fn set(&mut self, rate: Rate) {
        self.send_due();
        self.rates_set += 1;
        let seed = format!("{} {}", self.job.name, self.rates_set);
        self.arrivals = Arrivals::new(rate, self.job.requests.spacing, self.job.share, &seed);
        (self.since, self.next) = (Instant::now(), self.arrivals.next());
    }

    fn wakes_at(&self) -> Instant {
        self.since + Duration::from_secs_f64(self.next.second)
    }

    fn send_due(&mut self) {
        let now = Instant::now();
        while let Some(Ok(done)) = self.open.try_join_next() {
            self.count(done);
        }
        while self.wakes_at() <= now {
            let due = self.wakes_at();
            if self.next.is_due && self.open.len() < OPEN_MAX {
                self.open.spawn_boxed(self.sender.clone().ask(due));
            } else if self.next.is_due {
                let (waited, why) = (now - due, Some(format!("{OPEN_MAX} requests are open")));
                self.count(Done { due, waited, latency: waited, ending: Ending::Dropped, why });
            }
            self.next = self.arrivals.next();
        }
    }

    fn count(&mut self, Done { due, waited, latency, ending, why }: Done) {
        // Otherwise a service that fails fast would have the best latency.
        let latency = if ending.is_failure() { self.job.requests.timeout } else { latency };
        let second = (self.clock.1 + (due - self.clock.0)).as_secs() as u32;
        self.seconds.entry(second).or_default().count(ending, latency, waited);
        self.error_messages.extend(why.filter(|_| self.reported.insert(ending)));
    }

    fn report(&mut self) -> Outcome {
        for (second, tally) in std::mem::take(&mut self.seconds) {
            report(&Report::Second(second, tally))?;
        }
        self.error_messages.drain(..).try_for_each(|why| report(&Report::Trouble(why)))?;
        report(&Report::Alive)
    }
}

/// What all requests share.
struct Sender {
    http: reqwest::Client,
    url: Url,
    timeout: Duration,
    connections: Semaphore,
    is_cancelled: watch::Sender<bool>,
}

impl Sender {
    fn new(job: &Job, address: SocketAddr) -> Outcome<Self> {
        let setup_error =
            |error: &dyn Error| Failure::failed(format!("cannot make a client: {error}"));
        // reqwest needs a TLS configuration even for plain HTTP.
        let tls = ClientConfig::builder_with_provider(Arc::new(
            rustls::crypto::aws_lc_rs::default_provider(),
        ))
        .with_safe_default_protocol_versions()
        .map_err(|error| setup_error(&error))?
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
        // A redirect or a proxy would bring the load to another host.
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .redirect(Policy::none())
            .no_proxy()
            .user_agent("hedgerow-experiment");
        let path = job.requests.path.strip_prefix('/').ok_or_else(not_understood)?;
        Ok(Self {
            http: http.build().map_err(|error| setup_error(&error))?,
            url: Url::parse(&format!("http://{address}/{path}"))
                .map_err(|error| setup_error(&error))?,
            timeout: job.requests.timeout,
            connections: Semaphore::new(job.requests.connections.into()),
            is_cancelled: watch::Sender::new(false),
        })
    }

    async fn ask(self: Arc<Self>, due: Instant) -> Done {
        let (mut waited, mut is_cancelled) = (None, self.is_cancelled.subscribe());
        let answer = async {
            let _connection = self.connections.acquire().await;
            waited = Some(due.elapsed());
            let mut answer = self.http.get(self.url.clone()).send().await?;
            while answer.chunk().await?.is_some() {}
            Ok::<_, reqwest::Error>(answer.status())
        };
        let (ending, why) = tokio::select! {
            answer = timeout_at(due + self.timeout, answer) => match answer {
                Ok(Ok(status)) if status.as_u16() < 400 => (Ending::Ok, None),
                Ok(Ok(status)) => (Ending::BadStatus, Some(format!("status {status}"))),
                Ok(Err(error)) => (Ending::Broken, Some(cause(&error))),
                Err(_) => (Ending::TimedOut, Some(format!("no answer within {:?}", self.timeout))),
            },
            _ = is_cancelled.wait_for(|it| *it) => (Ending::Cut, None),
        };
        let latency = due.elapsed();
        Done { due, waited: waited.unwrap_or(latency), latency, ending, why }
    }
}

/// The published port on this board. A board may announce the address of its router, which must get no load.
async fn reach(job: &Job) -> Outcome<SocketAddr> {
    let is_own = |host: &&IpAddr| UdpSocket::bind((**host, 0)).is_ok();
    let host = job.hosts.iter().find(is_own).ok_or_else(|| {
        Failure::failed(format!("port {} is published on no address of this board", job.port))
    })?;
    let address = SocketAddr::new(*host, job.port);
    // A board that has just woken up opens its ports a moment later.
    let opened = async {
        while TcpStream::connect(address).await.is_err() {
            sleep(PORT_WAIT / 20).await;
        }
    };
    let refused = |_| Failure::failed(format!("nothing answers on {address}"));
    timeout(PORT_WAIT, opened).await.map(|()| address).map_err(refused)
}

fn report(report: &Report) -> Outcome {
    io::stdout().write_all(&protocol::encode(report)).map_err(|_| Failure::reader_gone())
}

/// The innermost cause is the most specific.
fn cause(error: &(dyn Error + 'static)) -> String {
    std::iter::successors(Some(error), |it| (*it).source()).last().unwrap_or(error).to_string()
}

fn not_understood() -> Failure {
    Failure::failed("an order is not understood: run the same release here as for the experiment")
}

fn timed_out() -> Failure {
    Failure::failed("the experiment was silent for too long")
}

/// The maximum number of requests of one board that are in flight or wait for a connection.
const OPEN_MAX: usize = 10_000;
const PORT_WAIT: Duration = Duration::from_secs(4);
