//! Services: `run`, `stop`, `rm`, `failover`, `ps`, `resolve` and `logs`.
//!
//! A change is an order. This command signs it with the operator's key, and the daemon only passes it on, so
//! an attacker who controls a board cannot run anything on other boards. Questions go only to the local
//! daemon, so they also work on an isolated board.
//!
//! ```text
//! file (TOML) ─▶ spec ─▶ operator (sign) ─▶ /v1/order ─▶ the master, wherever it is
//! see, logs   ◀──────────────────────────── /v1/instances, /v1/resolve, the log file
//! ```

pub(crate) mod amount;
mod choices;
mod containers;
pub(crate) mod everywhere;
mod file;
mod images;
mod imports;
pub(crate) mod logs;
pub(crate) mod operator;
mod progress;
mod secrets;
pub(crate) mod see;
mod trial;

use std::fs;
use std::io::{self, Read as _};
use std::path::Path;
use std::time::{Duration, Instant};

pub(crate) use hedgerow_compose::Options;
use hedgerow_core::service::order::Action;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::wire::WIRE_VERSION_MIN;
use tokio::time::sleep;

pub(crate) use self::choices::Choices;
use self::secrets::Secrets;
use crate::args::ImageArgs;
use crate::context::Context;
use crate::encoding::decode;
use crate::exit::{Exit, Failure, Outcome};
use crate::names::ShortName;
use crate::schema::{Done, Instance, Moved, Node, Version};
use crate::{folder, text};

/// How long `failover` waits until this board knows the new active.
const MOVE_WAIT: Duration = Duration::from_secs(3);
/// How long `rm` waits until the service is gone. After that it says what the mesh waits for.
const REMOVE_WAIT: Duration = Duration::from_secs(15);
/// The same while the board of the service is up. Each container that ignores `SIGTERM` takes 10 s.
const REMOVE_WAIT_UP: Duration = Duration::from_secs(60);
/// How long `run` waits until the service runs. After that it says what the mesh waits for.
const RUN_WAIT: Duration = Duration::from_secs(5);
/// How much longer it waits at most for the first health check that the service passes.
const GRACE_WAIT: Duration = Duration::from_secs(60);
/// The same for a service whose images may have to be fetched.
const IMAGES_WAIT: Duration = Duration::from_secs(600);
/// How long `stop` waits until the service has stopped.
const STOP_WAIT: Duration = Duration::from_secs(5);
/// How many checks in a row must find the service running.
const STEADY_LOOKS: u32 = 10;
/// The time between two checks.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// Runs the service of a file and prints its board.
///
/// # Errors
/// The file is wrong, this folder has no operator's key, the master refuses, or the service does not run in
/// time.
pub(crate) async fn run(
    context: &Context,
    path: Option<&Path>,
    (options, choices): (&Options, &Choices),
    image: &ImageArgs,
) -> Outcome {
    let memory = choices.keep_memory();
    let mut secrets = Secrets::default();
    let spec = match path {
        None => containers::from_image(context, image, memory).await?,
        Some(path) if containers::is_compose(path) => {
            containers::from_compose(context, path, (options, &image.imports), memory).await?
        }
        Some(path) if images::is_archive(path) => {
            let message = format!(
                "{0} looks like an image: write `--image {0}`",
                Path::new(".").join(path).display()
            );
            return Err(Failure::new(Exit::Usage, "usage", message));
        }
        Some(path) => {
            let (shown, text) = read(path)?;
            let spec = file::parse(&shown, &text)?;
            let is_everywhere = file::is_everywhere(&text);
            if is_everywhere {
                choices.refuse_for_everywhere(&image.imports)?;
            }
            let spec = containers::with_images(context, spec, path, &image.imports).await?;
            if is_everywhere {
                return everywhere::run(context, spec).await;
            }
            secrets = Secrets::of(&text);
            spec
        }
    };
    let spec = secrets.encrypt(context, choices.apply(spec)?, path).await?;
    order_and_show(context, spec).await
}

/// Orders a service, waits until it runs, and prints its board.
async fn order_and_show(context: &Context, spec: ServiceSpec) -> Outcome {
    let health = &spec.later.health;
    // Its ports are told once it has passed its first health check.
    let is_checked = health.is_given() && !spec.ports.is_empty();
    let longest = match spec.later.containers.is_empty() {
        true => RUN_WAIT + Duration::from_millis(health.grace_ms.into()).min(GRACE_WAIT),
        false => IMAGES_WAIT,
    };
    let name = spec.name.to_string();
    let digest = spec.digest();
    daemon_can_read(context, &spec).await?;
    everywhere::refuse_conflicts(context, &spec, false).await?;
    trial::order(context, spec).await?;
    let (begun, mut looks) = (Instant::now(), 0);
    let spinner = progress::spinner(context, &format!("{name} is ordered"));
    let instance = wait(context, &name, longest, move |it| {
        spinner.set_message(format!("{} is {} on {}", it.instance, it.state, it.active));
        let runs = it.state == "running" && it.current && it.spec.is_none_or(|it| it == digest);
        let runs = runs && !(is_checked && it.endpoints.is_empty());
        // A service that ends at once does not count as running.
        looks = if runs { looks + 1 } else { 0 };
        looks >= STEADY_LOOKS || it.failing && begun.elapsed() > RUN_WAIT
    });
    match instance.await? {
        (Some(instance), true) if !instance.failing => context.show(&instance, for_people),
        (Some(instance), _) => {
            context.show(&instance, for_people)?;
            let message = format!(
                "the order for {name} was accepted, but the service does not run as ordered after {} s; \
                 `{}` shows its state",
                begun.elapsed().as_secs(),
                context.command("ps")
            );
            Err(Failure::new(Exit::Failed, "not-running", message))
        }
        (None, _) => {
            let done = Done { done: "ordered".to_owned(), object: name };
            context.show(&done, |done| {
                let sentence = format!(
                    "The order for {} was accepted, but has not reached this board yet: `{}` will show it.",
                    done.object,
                    context.command("ps")
                );
                text::wrap(&sentence, 2)
            })
        }
    }
}

/// After an update, the old program may still run here. It would call an order that it cannot read forged.
async fn daemon_can_read(context: &Context, spec: &ServiceSpec) -> Outcome {
    let needed = spec.wire_version();
    if needed > WIRE_VERSION_MIN
        && context.client().get::<Version>("/v1/version").await?.wire_max < needed
    {
        let message = "the board that runs here is still the older program, which cannot read this file: \
                       restart `hedgerow up`";
        return Err(Failure::new(Exit::Failed, "update-first", message));
    }
    Ok(())
}

/// Stops a service.
///
/// # Errors
/// There is no such service, this folder has no operator's key, or the master refuses.
pub(crate) async fn stop(context: &Context, name: &ShortName) -> Outcome {
    if everywhere::stop(context, &name.to_string(), "stopping").await? {
        return Ok(());
    }
    operator::order(context, Action::Stop(name.to_name())).await?;
    // Its board may not be reachable. The service then ends there together with its lease.
    let (_, stopped) =
        wait(context, &name.to_string(), STOP_WAIT, |it| it.state == "stopped").await?;
    let done = if stopped { "stopped" } else { "stopping" };
    let done = Done { done: done.to_owned(), object: name.to_string() };
    context.show(&done, |done| {
        let is = if done.done == "stopped" { "is stopped" } else { "is being stopped" };
        let sentence =
            format!(
                "{} {is}. Its state is kept. To start it, repeat its `run`; if an application hosts it, the application calls `Service::start`.",
                done.object
            );
        text::wrap(&sentence, 2)
    })
}

/// Stops a service and removes it from the mesh. Returns when it is gone.
///
/// # Errors
/// As for [`stop`]; or the service is not gone after some seconds, with the reason.
pub(crate) async fn remove(context: &Context, name: &ShortName, force: bool) -> Outcome {
    if everywhere::stop(context, &name.to_string(), "removed").await? {
        return Ok(());
    }
    operator::order(context, Action::Remove { service: name.to_name(), force }).await?;
    let begun = Instant::now();
    let (done, why) = loop {
        match find(context, &name.to_string()).await? {
            Some(it) if it.state == "removing" && begun.elapsed() > REMOVE_WAIT => {
                let nodes: Vec<Node> = context.client().get("/v1/nodes").await?;
                let is_up = nodes.iter().any(|node| node.name == it.active && node.state == "up");
                if !is_up || begun.elapsed() > REMOVE_WAIT_UP {
                    break ("removing", it.why);
                }
                sleep(LOOK_AGAIN).await;
            }
            // The order may not have reached this board yet.
            Some(_) if begun.elapsed() <= REMOVE_WAIT => sleep(LOOK_AGAIN).await,
            _ => break ("removed", String::new()),
        }
    };
    if done == "removing" {
        return Err(Failure::new(Exit::Failed, done, format!("{name} is being removed: {why}")));
    }
    let done = Done { done: done.to_owned(), object: name.to_string() };
    context.show(&done, |done| {
        let sentence = format!(
            "{0} is removed. Its files stay in services/{0} in the data folders of its boards, but a new service of this name begins empty.",
            done.object
        );
        text::wrap(&sentence, 2)
    })
}

/// Moves a service to its standby. Returns when the standby has become the active.
///
/// # Errors
/// As for [`stop`]; or no standby is ready to take over.
pub(crate) async fn failover(context: &Context, name: &ShortName) -> Outcome {
    let to = move_to_standby(context, name).await?;
    let moved = Moved { done: "moved".to_owned(), object: name.to_string(), to };
    context.show(&moved, |moved| {
        let to = moved.to.as_deref().unwrap_or("its standby");
        let sentence = format!(
            "{} has moved to {to} with all its data; `{}` shows its new standby.",
            moved.object,
            context.command("ps")
        );
        text::wrap(&sentence, 2)
    })
}

/// Moves a service to its standby. Returns the name of that board, if this board learns it in time.
///
/// # Errors
/// As for [`failover`].
pub(crate) async fn move_to_standby(
    context: &Context,
    name: &ShortName,
) -> Outcome<Option<String>> {
    let before = active_of(context, name).await?;
    operator::order(context, Action::Move(name.to_name())).await?;
    let begun = Instant::now();
    let mut to = active_of(context, name).await?;
    // Another board has decided, so this board may know the result a moment later.
    while to == before && begun.elapsed() < MOVE_WAIT {
        sleep(LOOK_AGAIN).await;
        to = active_of(context, name).await?;
    }
    Ok(if to == before { None } else { to })
}

/// The board that runs a service, as this board knows it.
async fn active_of(context: &Context, name: &ShortName) -> Outcome<Option<String>> {
    Ok(find(context, &name.to_string()).await?.map(|it| it.active))
}

fn read(path: &Path) -> Outcome<(String, String)> {
    let shown = path.display().to_string();
    if shown == "-" {
        let (shown, mut bytes) = ("standard input".to_owned(), Vec::new());
        let read = io::stdin().read_to_end(&mut bytes);
        read.map_err(|error| folder::fault("read", Path::new(&shown), &error))?;
        let text = decode(&shown, &bytes)?;
        return Ok((shown, text));
    }
    let bytes = fs::read(path).map_err(|error| folder::fault("read", path, &error))?;
    let text = decode(&shown, &bytes)?;
    Ok((shown, text))
}

/// Waits until the instance is as wanted, or until the time is over. Returns the instance and whether it is
/// as wanted.
async fn wait(
    context: &Context,
    name: &str,
    most: Duration,
    mut is_as_it_should: impl FnMut(&Instance) -> bool,
) -> Outcome<(Option<Instance>, bool)> {
    let begun = Instant::now();
    loop {
        let found = find(context, name).await?;
        let is_so = found.as_ref().is_some_and(&mut is_as_it_should);
        if is_so || begun.elapsed() > most {
            return Ok((found, is_so));
        }
        sleep(LOOK_AGAIN).await;
    }
}

/// An instance, as this board knows it.
async fn find(context: &Context, name: &str) -> Outcome<Option<Instance>> {
    let all: Vec<Instance> = context.client().get("/v1/instances").await?;
    Ok(all.into_iter().find(|it| it.instance == name))
}

fn for_people(instance: &Instance) -> String {
    let Instance { instance: name, state, active, epoch, .. } = instance;
    let head = match *state {
        "running" => format!("{name} runs on {active}, epoch {epoch}."),
        state => format!("{name} was placed on {active}, epoch {epoch}; it is {state}."),
    };
    let mut lines = vec![text::wrap(&head, 2)];
    // A port of its own changes with each start, so it is no address for clients.
    let reach = see::reach(instance);
    let lasting = if reach.is_empty() { &instance.endpoints } else { &reach };
    lines.extend(lasting.iter().map(|endpoint| format!("  {endpoint}")));
    if !instance.why.is_empty() {
        lines.push(text::wrap(&format!("  {}", instance.why), 2));
    }
    lines.join("\n")
}
