//! A sensor gateway. Each board measures, one board keeps the totals, and one drives a fan.
//!
//! ```text
//! cargo build -p hedgerow-examples --bin gateway
//! gateway /tmp/barn --found    # the first board; it prints a ticket for the others
//! gateway /tmp/shed hedge1…    # one more board; later starts need only the folder
//! ```
//!
//! On any board, type `totals`, `boards` or `limit 15`. `RUST_LOG=gateway=debug` logs each reading.
//! To release a new program, and a file with the degrees to add to each reading:
//!
//! ```text
//! hedgerow update init
//! hedgerow update add ./gateway --name gateway --to gateway --at-once 1
//! hedgerow update add ./offset --name offset --to offset
//! hedgerow --home /tmp/barn update push --wait
//! ```

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};
use std::{env, fs, io, thread};

use anyhow::{Context, Result, bail};
use futures::StreamExt;
use hedgerow::mesh::{Batch, BoxFuture, Fault, Heard};
use hedgerow::{Active, Checkpoint, Hosted, Mesh, Restored, Ticket};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{interval, sleep};

const SENSOR: &str = "/sys/class/thermal/thermal_zone0/temp";
const SECOND: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> Result<()> {
    let filter = env::var("RUST_LOG").unwrap_or_else(|_| "hedgerow=warn".to_owned());
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr).init();
    let folder = env::args().nth(1).context("usage: gateway FOLDER [--found | TICKET]")?;
    let name = Path::new(&folder).file_name().context("give a folder with a name")?;
    let board = Mesh::builder().name(&name.to_string_lossy()).data_dir(&folder);
    let board = board.label("app", "gateway").self_update("gateway");
    let mut mesh = match env::args().nth(2).as_deref() {
        Some("--found") => {
            let mesh = board.found("farm").start().await?;
            println!("{}", mesh.invite(Some(3600 * SECOND))?);
            mesh
        }
        Some(ticket) => board.ticket(Ticket::parse(ticket)?).start().await?,
        None => board.start().await?,
    };
    let mut terminate = signal(SignalKind::terminate())?;
    mesh.set_meta("release", env!("CARGO_PKG_VERSION"))?;
    mesh.set_meta("sensor", if Path::new(SENSOR).exists() { "thermal" } else { "simulated" })?;

    let first = Collector { mesh: mesh.share(), totals: Mutex::default() };
    mesh.service("collector")
        .only_where("app", "gateway")
        .host_with(first, Collector::load)
        .await?;

    let it = mesh.share();
    let work = async { tokio::try_join!(measure(&it), cool(&it), update(&it), console(&it)) };
    tokio::select! {
        Err(error) = work => return Err(error),
        why = mesh.stopped() => return Err(why.into()),
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    // The collector moves to another board first.
    mesh.shutdown().await;
    Ok(())
}

#[derive(Serialize, Deserialize)]
struct Reading {
    board: String,
    unix_us: u128,
    celsius: f64,
}

/// Sends a reading each second, and an alarm if it is above the limit.
async fn measure(mesh: &Mesh) -> Result<()> {
    let (readings, alarms) = (mesh.queue("readings")?, mesh.topic("alarms")?);
    let mut limits = mesh.map::<i32>("settings")?.watch("limit");
    let (mut limit, mut seconds) = (None, interval(SECOND));
    loop {
        tokio::select! {
            // A board that is cut off keeps the last limit that it knows.
            Some(entry) = limits.next() => limit = entry?.value,
            _ = seconds.tick() => {
                let reading = read_sensor(mesh)?;
                match readings.send(&reading).await {
                    // From here on, the reading survives outages and power cuts.
                    Ok(()) => tracing::debug!("sent {} {}", reading.board, reading.unix_us),
                    // The program must stay up, so that a full outbox can drain.
                    Err(error) => eprintln!("a reading is lost: {error}"),
                }
                if limit.is_some_and(|limit| reading.celsius > f64::from(limit)) {
                    // An alarm may be lost: the next one comes in a second.
                    let _ = alarms.try_publish(&reading);
                }
            }
        }
    }
}

fn read_sensor(mesh: &Mesh) -> Result<Reading> {
    let offset = read_number(&mesh.data_dir().join("files/offset")).unwrap_or(0.0);
    let celsius = read_number(Path::new(SENSOR)).map_or(20.0, |milli| milli / 1000.0) + offset;
    Ok(Reading { board: mesh.name().into(), unix_us: UNIX_EPOCH.elapsed()?.as_micros(), celsius })
}

fn read_number(path: &Path) -> Result<f64> {
    let number = fs::read_to_string(path)?.trim().parse::<f64>().ok();
    number.filter(|it| it.is_finite()).context("the file holds no number")
}

/// By the id of the sender, since two boards can have the same name.
type Totals = BTreeMap<String, Total>;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Total {
    board: String,
    count: u32,
    sum: f64,
    /// It is in the same checkpoint as the sum, so each reading counts once, also after a takeover.
    last_id: Option<u64>,
}

/// The service that receives all readings. It runs on one board at a time.
struct Collector {
    mesh: Mesh,
    totals: Mutex<Totals>,
}

impl Collector {
    fn load(from: &Restored, mesh: Mesh) -> Result<Self, Fault> {
        Ok(Self { mesh, totals: Mutex::new(from.value("totals")?) })
    }

    fn totals(&self) -> MutexGuard<'_, Totals> {
        self.totals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, batch: &Batch<Reading>) {
        let mut totals = self.totals();
        let total = totals.entry(batch.sender().to_string()).or_default();
        for message in batch.messages() {
            match &message.value {
                _ if Some(message.id) <= total.last_id => {}
                Ok(Reading { board, unix_us, celsius }) => {
                    let (count, sum) = (total.count + 1, total.sum + celsius);
                    *total = Total { board: board.clone(), count, sum, last_id: Some(message.id) };
                    tracing::debug!("counted {board} {unix_us} as {count}");
                }
                // The acknowledgement deletes the only other copy.
                Err(why) => tracing::error!("cannot read the reading {:?}: {why}", message.json),
            }
        }
    }
}

impl Hosted for Collector {
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
        let totals = self.totals().clone();
        Ok(out.put_value("totals", &totals)?)
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            let receive = self.mesh.queue("readings")?.receive()?.for_each(async |batch| {
                self.add(&batch);
                // The sender deletes its readings only when a second board has the totals.
                if ctx.commit().await.is_ok() {
                    batch.ack();
                }
            });
            let requests = self.mesh.serve::<(), Totals>("totals")?;
            let answer = requests.for_each(async |((), caller)| drop(caller.send(&self.totals())));
            tokio::select! {
                () = ctx.fenced() => Ok(()),
                () = receive => Ok(()),
                () = answer => Ok(()),
            }
        })
    }
}

async fn ask_totals(mesh: &Mesh) -> Result<Totals> {
    Ok(mesh.client("collector").call("totals", &()).await?)
}

/// The leader drives the fan. A real fan would refuse an epoch below the highest that it has seen.
async fn cool(mesh: &Mesh) -> Result<()> {
    loop {
        let leader = mesh.lead("fan").await?;
        let alarms = mesh.topic::<Reading>("alarms")?.subscribe_all();
        let mut alarms = std::pin::pin!(alarms.take_until(leader.fenced()));
        while let Some(alarm) = alarms.next().await {
            if let Heard::Message(_, Reading { board, celsius, .. }) = alarm {
                println!("fan on, epoch {}: {board} has {celsius:.1} °C", leader.epoch());
            }
        }
    }
}

/// Judges each release. One that is not confirmed before its deadline is rolled back.
async fn update(mesh: &Mesh) -> Result<()> {
    let mut updates = mesh.updates()?;
    while let Some(update) = updates.next().await {
        match update.name() {
            _ if !update.is_trial() => {}
            // This is the new program already. It is healthy if it reaches the collector.
            "gateway" => {
                while ask_totals(mesh).await.is_err() {
                    sleep(SECOND).await;
                }
                update.confirm();
            }
            _ => match read_number(update.path()) {
                Ok(_) => update.confirm(),
                Err(error) => update.reject(error),
            },
        }
    }
    Ok(())
}

async fn console(mesh: &Mesh) -> Result<()> {
    // With the `stdin` of tokio, the program could not end before the next line.
    let (sender, mut lines) = tokio::sync::mpsc::channel(1);
    thread::spawn(move || {
        io::stdin().lines().map_while(Result::ok).try_for_each(|it| sender.blocking_send(it))
    });
    while let Some(line) = lines.recv().await {
        execute(mesh, &line).await.unwrap_or_else(|error| eprintln!("{error}"));
    }
    Ok(())
}

async fn execute(mesh: &Mesh, line: &str) -> Result<()> {
    match Vec::from_iter(line.split_whitespace())[..] {
        ["totals"] => {
            for Total { board, count, sum, .. } in ask_totals(mesh).await?.into_values() {
                println!("{board}: {count} readings, mean {:.1} °C", sum / f64::from(count));
            }
        }
        ["boards"] => {
            for member in mesh.members().iter() {
                println!("{} is {:?}: {:?}", member.name, member.standing, member.meta());
            }
        }
        ["limit", degrees] => mesh.map::<i32>("settings")?.put("limit", &degrees.parse()?).await?,
        _ => bail!("type `totals`, `boards` or `limit DEGREES`"),
    }
    Ok(())
}
