//! `demo --update`: good and bad releases of a service, and then of the program, while clients send requests.

mod page;
mod visitors;

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};

use hedgerow_updates::{Phase, ReleaseStatus, RolloutState, Status};
use serde_json::Value;
use tokio::time::sleep;

pub(crate) use self::page::serve_page;
use self::visitors::Visitors;
use super::report::seconds;
use super::session::Session;
use super::{processes, script, service, steps};
use crate::base::exit::{Failure, Outcome};
use crate::commands::update::progress;

const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const WAVES: [&str; 6] = ["--wave", "ring=canary", "--wave", "60%", "--soak", "2s"];
const CANARY: usize = 1;

/// With `size_mb`, it only measures how a file of that size spreads.
pub(super) async fn run_steps(session: &mut Session, size_mb: Option<u32>) -> Outcome {
    // Each board has an address of its own, so that all can answer on one port.
    let [.., a, b] = std::process::id().to_be_bytes();
    session
        .testbed
        .boards
        .iter_mut()
        .zip(2..)
        .for_each(|(board, c)| board.host = Ipv4Addr::new(127, a, b, c));
    session.testbed.boards[CANARY].label = Some("ring=canary");
    session.testbed.published = None;
    if !script::form_mesh(session).await? {
        return Ok(());
    }
    update(session, &["init"]).await?;
    let passed = match size_mb {
        Some(size_mb) => spread(session, u64::from(size_mb) * 1_000_000).await?,
        None => steps::voters_again(session).await? && run_releases(session).await?,
    };
    if passed {
        session.timeline.complete(POLL_INTERVAL);
    }
    Ok(())
}

async fn run_releases(session: &mut Session) -> Outcome<bool> {
    let port = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))
        .and_then(|it| it.local_addr())
        .map_err(fault)?
        .port();
    let first = release(session, port, Some("version 1"), &["--soak", "0s"]).await?;
    let visitors = Visitors::start(
        session.testbed.boards.iter().map(|board| (board.host, port).into()).collect(),
    );
    let passed =
        first.rollout_state() == RolloutState::Done && visitors.all_show("version 1").await;
    if !session.timeline.check("everywhere", None, passed, "every board serves version 1")? {
        return Ok(false);
    }

    let canary = session.testbed.boards[CANARY].name.clone();
    session.timeline.log(&format!("version 2: first the canary {canary}, then 60%, then all"))?;
    let second = release(session, port, Some("version 2"), &WAVES).await?;
    let passed = second.rollout_state() == RolloutState::Done
        && visitors.all_show("version 2").await
        && visitors.first_with("version 2") == Some(CANARY);
    session.timeline.check(
        "waves",
        None,
        passed,
        "every board serves version 2, and the canary did so first",
    )?;

    session
        .timeline
        .sum_up("Released version 2 in waves", "The canary got it first, then all boards.");

    session.timeline.log("version 3 is broken: it has no page")?;
    let third = release(session, port, None, &WAVES).await?;
    let why = third.boards.first().map(|it| it.why.clone()).unwrap_or_default();
    session.timeline.check(
        "rollback",
        Some(&canary),
        third.rollout_state() == RolloutState::Halted,
        &format!("{canary} rolls version 3 back: {why}"),
    )?;
    session
        .timeline
        .sum_up("Released a broken version 3", "The canary rolled it back. No other board got it.");
    check_requests(session, &visitors, "so far")?;

    if !service::run(session).await? {
        return Ok(false);
    }
    program(session).await?;
    session
        .timeline
        .sum_up("Updated Hedgerow itself", "All boards got the new program. No service restarted.");
    let third = follow(session, "web").await?.0;
    let passed = third.boards.iter().skip(1).all(|it| it.phase == Phase::Waiting)
        && visitors.all_show("version 2").await;
    session.timeline.check(
        "halt",
        None,
        passed,
        "version 3 reached no other board, and every board serves version 2",
    )?;
    let counts = visitors.counts().0;
    let result = format!("{} of {} requests failed.", counts.failed, counts.requests);
    session.timeline.sum_up("Sent requests all the time", &result);
    check_requests(session, &visitors, "in all")
}

/// Releases the service `web` with this page.
async fn release(
    session: &mut Session,
    port: u16,
    page: Option<&str>,
    plan: &[&str],
) -> Outcome<ReleaseStatus> {
    let (folder, program) =
        (session.testbed.folder().join("web"), std::env::current_exe().map_err(fault)?);
    let file = format!(
        "name = \"web\"\neverywhere = true\ncommand = [{program:?}, \"demo-page\", \"${{PORT_HTTP}}\"]\n\
         port = [{{ name = \"http\", publish = {port} }}]\n\
         health = {{ http = \"http://127.0.0.1:${{PORT_HTTP}}/\", every = \"500ms\", grace = \"3s\" }}\n"
    );
    fs::create_dir_all(&folder)
        .and_then(|()| fs::write(folder.join("service.toml"), file))
        .map_err(fault)?;
    let path = folder.join(page::FILE);
    page.map_or_else(|| fs::remove_file(&path), |page| fs::write(&path, page)).map_err(fault)?;
    add(session, &folder, plan).await?;
    update(session, &["push"]).await?;
    Ok(follow(session, "web").await?.0)
}

async fn program(session: &mut Session) -> Outcome<bool> {
    session.timeline.log("the program updates itself, board by board")?;
    let next = session.testbed.folder().join("hedgerow");
    std::env::current_exe().and_then(|this| fs::copy(this, &next)).map_err(fault)?;
    fs::File::options()
        .append(true)
        .open(&next)
        .and_then(|mut it| it.write_all(b"another version"))
        .map_err(fault)?;
    add(session, &next, &["--program", "--soak", "4s"]).await?;
    let before = processes::with_services(session.testbed.folder());
    update(session, &["push"]).await?;
    let is_done = follow(session, "hedgerow").await?.0.rollout_state() == RolloutState::Done;
    let is_new = session
        .testbed
        .boards
        .iter()
        .all(|board| processes::is_run(&board.home.join("program/hedgerow")));
    session.timeline.check(
        "program",
        None,
        is_done && is_new,
        "every board runs the new program",
    )?;
    let passed = !before.is_empty() && processes::with_services(session.testbed.folder()) == before;
    session.timeline.check(
        "no-restart",
        None,
        passed,
        &format!("all {} processes of web and kv have kept their ids", before.len()),
    )
}

async fn spread(session: &mut Session, bytes: u64) -> Outcome<bool> {
    let (file, mut noise) =
        (session.testbed.folder().join("large"), blake3::Hasher::new().finalize_xof().take(bytes));
    fs::File::create(&file).and_then(|mut to| io::copy(&mut noise, &mut to)).map_err(fault)?;
    add(session, &file, &["--to", "large", "--soak", "0s"]).await?;
    let began = Instant::now();
    update(session, &["push"]).await?;
    let (last, half) = follow(session, "large").await?;
    let (half, all) = (seconds(half - began), seconds(began.elapsed()));
    let sent = session.testbed.boards[0].client().get::<Status>("/v1/updates").await?.sent_bytes;
    let what = format!(
        "installed on 50% after {half}, on 100% after {all}; the publisher sent {:.2} times the size, a server would send {} times",
        sent as f64 / bytes as f64,
        session.testbed.boards.len() - 1
    );
    session.timeline.sum_up("Released a large file", &format!("All boards had it after {all}."));
    session.timeline.check(
        "spread",
        None,
        last.rollout_state() == RolloutState::Done && sent <= 3 * bytes,
        &what,
    )
}

/// Shows a rollout until it ends. Returns its final status, and when half of the boards had committed.
async fn follow(session: &mut Session, name: &str) -> Outcome<(ReleaseStatus, Instant)> {
    let (began, mut shown, mut half) = (Instant::now(), String::new(), None);
    while began.elapsed() < TIMEOUT {
        // The board does not answer while its program restarts.
        let status: Status =
            session.testbed.boards[0].client().get("/v1/updates").await.unwrap_or_default();
        if let Some(it) = status.releases.into_iter().find(|it| it.release.name == name) {
            if std::mem::replace(&mut shown, progress(&it)) != shown {
                session.timeline.log(&shown)?;
            }
            if 2 * it.boards.iter().filter(|board| board.phase == Phase::Committed).count()
                >= it.boards.len()
            {
                half.get_or_insert_with(Instant::now);
            }
            if it.rollout_state() != RolloutState::Spreading {
                return Ok((it, half.unwrap_or_else(Instant::now)));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(session.testbed.boards[0].failure(&format!("the rollout does not end: {shown}")))
}

fn check_requests(session: &mut Session, visitors: &Visitors, when: &str) -> Outcome<bool> {
    let (counts, per_second) = visitors.counts();
    let what = format!(
        "{when} {} requests, {per_second} a second: {} failed, {} needed a second board",
        counts.requests, counts.failed, counts.repeated
    );
    session.timeline.check("requests", None, counts.failed == 0 && per_second >= 50, &what)
}

async fn add(session: &Session, source: &Path, options: &[&str]) -> Outcome {
    update(session, &[&["add", &source.to_string_lossy()], options].concat()).await
}

async fn update(session: &Session, words: &[&str]) -> Outcome {
    let repo = session.testbed.folder().join("updates").display().to_string();
    session.testbed.boards[0]
        .command::<Value>(&[&["update"], words, &["--repo", &repo]].concat(), "")
        .await
        .map(drop)
}

fn fault(error: io::Error) -> Failure {
    Failure::failed(format!("the demo cannot prepare a release: {error}"))
}
