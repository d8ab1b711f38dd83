//! `federation init`, `join` and `leave`.
//!
//! The agent of a gateway runs two nodes. The first node is a member of the cluster, and the second node is a member of
//! the federation.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use hedgerow::client::{self, Profile};
use hedgerow::control::schema::{Status, ViewState};
use hedgerow::federation::{FAULT, FOLDER};
use hedgerow::net::{Home, outlives_power_cut, write_durably};
use hedgerow_core::base::id::MeshId;
use hedgerow_core::trust::ticket::{Role, Ticket};
use hedgerow_sys::clock::unix_now;
use serde::Serialize;
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep};

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome, fault};
use crate::base::names::{PresetName, ShortName};
use crate::base::output::Done;
use crate::base::settings::{self, announce};
use crate::base::{folder, meshes, text};
use crate::commands::{self, init};
use crate::operations::clusters::{self, required};
use crate::operations::join;

/// The port of the second node. 4711 is that of the board, and 4712 the usual one of its API.
const PORT: u16 = 4713;
/// How long a command waits for the second node to join the federation.
const JOIN_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Where the second node listens.
#[derive(clap::Args, Debug)]
pub(crate) struct Addresses {
    /// An address to listen on, as a multiaddr; may be repeated [default: port 4713 on IPv4 and IPv6, QUIC and TCP].
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
    listen: Vec<String>,
    /// A DNS name or an address that other gateways use instead [default: for `init`, the names that the board announces].
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
    announce: Vec<String>,
}

/// The answer of `init` and `join`.
#[derive(Serialize)]
struct Joined {
    federation: String,
    mesh: MeshId,
    home: PathBuf,
    warnings: Vec<String>,
}

pub(super) async fn init(context: &Context, name: &ShortName, addresses: &Addresses) -> Outcome {
    let settings = addresses.settings()?;
    running_board(context).await?;
    let folder = context.meshes.base.join(FOLDER);
    if mesh_in(&Home::at(&folder))?.is_some() {
        return Err(already_member());
    }
    let home = prepare(folder, settings)?;
    let mesh = init::create_mesh(&home, name, PresetName::Wan)?;
    let warnings = await_node(context, 1).await?;
    let joined = Joined { federation: name.to_string(), mesh, home: home.path().into(), warnings };
    context.show(&joined, |it| {
        let founded = format!(
            "This board has created the federation {name}. Other gateways must reach it on the port of its \
             second node, over UDP and TCP: by default {PORT}."
        );
        let root_key = format!("Root key: {}\n  Back it up now.", it.home.join("root.key").display());
        let next = format!("Next:\n  {}", context.command("federation ticket"));
        it.to_text([text::wrap(&founded, 0), root_key].join("\n"), next)
    })
}

pub(super) async fn join(context: &Context, ticket_arg: &str, addresses: &Addresses) -> Outcome {
    let (ticket, settings) = (commands::join::read(ticket_arg)?, addresses.settings()?);
    let board = running_board(context).await?;
    let folder = context.meshes.base.join(FOLDER);
    check_ticket(context, &ticket, false)?;
    let expires = ticket.body().expires;
    if (1..=unix_now()).contains(&expires) {
        let message = format!(
            "by the clock of this board, the ticket expired on {} UTC: make a new one with `hedgerow federation ticket`",
            text::date(expires)
        );
        return Err(Failure::new(Exit::Ticket, "expired", message));
    }
    let home = prepare(folder, settings)?;
    join::keep(&home, &ticket)?;
    let mut warnings = await_node(context, 2).await?;
    warnings.extend((!outlives_power_cut(home.path())).then(|| {
        "this board loses its data folder at a reboot, and would then stop being a gateway. Choose a board with a disk".to_owned()
    }));
    let joined = Joined::of(&ticket, &home, warnings);
    context.show(&joined, |it| {
        let (cluster, name) = (&board.mesh_name, &it.federation);
        let sentence = format!("This board is a gateway of {cluster} in the federation {name}.");
        it.to_text(text::wrap(&sentence, 0), format!("Next:\n  {}", context.command("clusters")))
    })
}

pub(super) async fn join_as_client(context: &Context, ticket_arg: &str) -> Outcome {
    let ticket = commands::join::read(ticket_arg)?;
    if ticket.body().role != Role::Operator {
        let message = "this ticket lets only gateways in. A client needs the ticket of an operator: \
                       `hedgerow federation ticket --role operator`";
        return Err(Failure::new(Exit::Ticket, "not-an-operator", message));
    }
    check_ticket(context, &ticket, true)?;
    let home = Home::at(&context.meshes.base.join(FOLDER));
    let joined = match client::join(home.path(), &ticket, &meshes::connect_options()).await {
        Err(error @ client::Error::Refused { .. }) => {
            return Err(Failure::new(Exit::Ticket, "refused", error.to_string()));
        }
        joined => joined?,
    };
    let mut warnings = Vec::from_iter(joined.gateway.err().map(|why| format!("at present {why}")));
    let expires = ticket.body().expires;
    warnings.extend((expires != 0).then(|| {
        let date = text::date(expires);
        format!("its ticket expires on {date} UTC. Then repeat this command with a new one")
    }));
    context.show(&Joined::of(&ticket, &home, warnings), |it| {
        let sentence = format!(
            "This computer is a client of the federation {}. To give orders to a cluster, it also needs the \
             ticket of an operator of that cluster: `hedgerow join --client TICKET`.",
            it.federation
        );
        it.to_text(text::wrap(&sentence, 0), format!("Next:\n  {}", context.command("clusters")))
    })
}

pub(super) async fn leave(context: &Context, force: bool) -> Outcome {
    let federation = required(context)?;
    let folder = &federation.home;
    if folder.join("root.key").exists() && !force {
        let message = format!(
            "{} may be the only root key of the federation: copy it to a safe place, and repeat the command \
             with --force",
            folder.join("root.key").display()
        );
        return Err(Failure::new(Exit::Usage, "not-forced", message));
    }
    if !federation.is_client() && folder::not_ready(folder).is_none() {
        // Nothing runs in a federation, so nothing must move first.
        match federation.client().post_long("/v1/leave?force=true", Vec::new()).await {
            Err(failure) if !force => {
                let why = fs::read_to_string(folder.join(FAULT)).unwrap_or(failure.message);
                let message = format!(
                    "the gateway cannot tell the others: {why}. With --force, it leaves anyway"
                );
                return Err(Failure { message, ..failure });
            }
            Err(_) => {}
            Ok(()) => {
                let runs =
                    async || context.client().get::<IgnoredAny>("/v1/clusters").await.is_ok();
                let until = Instant::now() + JOIN_WAIT;
                while runs().await && Instant::now() < until {
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
    }
    // The second node may still write, so the folder is renamed first.
    let renamed = folder.with_extension("left");
    let _ = fs::remove_dir_all(&renamed);
    fs::rename(folder, &renamed).map_err(|error| fault("remove", folder, &error))?;
    fs::remove_dir_all(&renamed).map_err(|error| fault("remove", &renamed, &error))?;
    let done = Done { done: "left".to_owned(), object: meshes::MESH.to_owned() };
    context.show(&done, |_| "This computer has left the federation.".to_owned())
}

impl Addresses {
    /// The text of the settings file, and whether the user has given an address.
    fn settings(&self) -> Outcome<(String, bool)> {
        let usual = || settings::LISTEN.map(|it| it.replace("4711", &PORT.to_string())).to_vec();
        let listen = if self.listen.is_empty() { usual() } else { self.listen.clone() };
        let announce = self.announce.iter().map(|it| announce::on_port(it, PORT));
        let announce: Vec<_> = announce
            .collect::<Result<_, _>>()
            .map_err(|why| Failure::new(Exit::Usage, "usage", why))?;
        let text = format!(
            "# The addresses of the second node of this gateway. A change needs a restart of the board.\n\
             listen = {}\nannounce = {}\n",
            toml::Value::from(listen),
            toml::Value::from(announce.concat())
        );
        Ok((text, !self.listen.is_empty() || !self.announce.is_empty()))
    }
}

impl Joined {
    fn of(ticket: &Ticket, home: &Home, warnings: Vec<String>) -> Self {
        let body = ticket.body();
        let federation = text::clean(&body.mesh_name);
        Self { federation, mesh: body.mesh, home: home.path().into(), warnings }
    }

    fn to_text(&self, first: String, last: String) -> String {
        let warnings = self.warnings.iter().map(|it| text::wrap(&format!("Warning: {it}"), 2));
        [first].into_iter().chain(warnings).chain([last]).collect::<Vec<_>>().join("\n")
    }
}

async fn running_board(context: &Context) -> Outcome<Status> {
    context.client().get("/v1/status").await.map_err(|failure| {
        let why = &failure.message;
        let message = format!(
            "a gateway is a board that runs, but {why}. A computer without a board joins with \
             `hedgerow federation join --client TICKET`"
        );
        Failure { message, ..failure }
    })
}

/// Makes the folder. An earlier settings file stays unless an address is given.
fn prepare(folder: PathBuf, (settings, is_given): (String, bool)) -> Outcome<Home> {
    let home = Home::open(folder)?;
    let file = home.path().join(settings::FILE);
    if is_given || !file.exists() {
        write_durably(&file, settings.as_bytes()).map_err(|error| fault("write", &file, &error))?;
    }
    let _ = fs::remove_file(home.path().join(FAULT));
    Ok(home)
}

/// The federation that this folder is in, or is about to join.
fn mesh_in(home: &Home) -> Outcome<Option<MeshId>> {
    let of_client = Profile::read(home.path()).ok().map(|it| it.mesh());
    let pending = folder::pending_ticket(home)?.map(|it| it.body().mesh);
    Ok(folder::membership(home)?.map(|it| it.mesh).or(pending).or(of_client))
}

fn check_ticket(context: &Context, ticket: &Ticket, as_client: bool) -> Outcome {
    let (base, mesh) = (&context.meshes.base, ticket.body().mesh);
    let home = Home::at(&base.join(FOLDER));
    let of_clients = context.meshes.all().into_iter().filter_map(|it| Profile::read(&it.1).ok());
    let own = folder::membership(&Home::at(base))?.map(|it| it.mesh);
    if of_clients.map(|it| it.mesh()).chain(own).any(|it| it == mesh) {
        let message = "this is the ticket of a cluster: `hedgerow federation ticket` makes one of the federation";
        return Err(Failure::new(Exit::Ticket, "other-mesh", message));
    }
    match mesh_in(&home)? {
        Some(known) if known != mesh || Profile::is_in(home.path()) != as_client => {
            Err(already_member())
        }
        _ => Ok(()),
    }
}

fn already_member() -> Failure {
    let message = "this computer is in a federation already, and can be in only one: `hedgerow clusters` shows it";
    Failure::new(Exit::Folder, "belongs-already", message)
}

/// Waits until the agent has started the second node, and that node has the reports of this many gateways. Returns warnings.
async fn await_node(context: &Context, gateways: usize) -> Outcome<Vec<String>> {
    let (federation, until) = (required(context)?, Instant::now() + JOIN_WAIT);
    loop {
        sleep(POLL_INTERVAL).await;
        if let Ok(why) = fs::read_to_string(federation.home.join(FAULT)) {
            let file = federation.home.join(settings::FILE);
            let message = format!(
                "the gateway does not start: {why}. The board keeps trying with the addresses in {}. \
                 To begin again, run `hedgerow federation leave --force`",
                file.display()
            );
            return Err(Failure::new(Exit::Listen, "gateway", message));
        }
        let has_ticket = folder::pending_ticket(&Home::at(&federation.home))?.is_some();
        let status =
            federation.client().get::<Status>("/v1/status").await.ok().filter(|_| !has_ticket);
        let is_listed = clusters::all(context)
            .await
            .is_ok_and(|all| all.iter().map(|it| it.gateways.len()).sum::<usize>() >= gateways);
        match status {
            Some(_) if is_listed => return Ok(Vec::new()),
            _ if Instant::now() < until => {}
            Some(status) if status.view != ViewState::Joining => {
                return Ok(vec!["no other gateway has reported yet".to_owned()]);
            }
            Some(status) => {
                let message = format!(
                    "the federation has not let this gateway in: {}. The board keeps trying. Repeat this command \
                     with a new ticket, or end that with `hedgerow federation leave --force`",
                    // The rest of the text suggests commands that apply only to a cluster.
                    status.view_why.split(". ").next().unwrap_or_default()
                );
                return Err(Failure::new(Exit::Ticket, "not-admitted", message));
            }
            None => {
                return Ok(vec![
                    "the agent has not started the gateway. If it runs an earlier version, restart it".to_owned(),
                ]);
            }
        }
    }
}
