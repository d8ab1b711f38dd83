//! `demo --update`: good and bad releases of a service, and then of the program, while clients ask.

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
use super::session::Play;
use super::{processes, script, service, steps};
use crate::base::exit::{Failure, Outcome};
use crate::commands::update::progress;

const PATIENCE: Duration = Duration::from_secs(300);
const LOOK_AGAIN: Duration = Duration::from_millis(100);
const WAVES: [&str; 6] = ["--wave", "ring=canary", "--wave", "60%", "--soak", "2s"];
const CANARY: usize = 1;

/// With `size_mb`, it only measures how a file of that size spreads.
pub(super) async fn play(play: &mut Play, size_mb: Option<u32>) -> Outcome {
    // Each board has an address of its own, so that all can answer on one port.
    let [.., a, b] = std::process::id().to_be_bytes();
    play.stage
        .boards
        .iter_mut()
        .zip(2..)
        .for_each(|(board, c)| board.host = Ipv4Addr::new(127, a, b, c));
    play.stage.boards[CANARY].label = Some("ring=canary");
    play.stage.published = None;
    if !script::gather(play).await? {
        return Ok(());
    }
    update(play, &["init"]).await?;
    let held = match size_mb {
        Some(size_mb) => spread(play, u64::from(size_mb) * 1_000_000).await?,
        None => steps::voters_again(play).await? && story(play).await?,
    };
    if held {
        play.timeline.complete(LOOK_AGAIN);
    }
    Ok(())
}

async fn story(play: &mut Play) -> Outcome<bool> {
    let port = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))
        .and_then(|it| it.local_addr())
        .map_err(fault)?
        .port();
    let first = release(play, port, Some("version 1"), &["--soak", "0s"]).await?;
    let visitors =
        Visitors::start(play.stage.boards.iter().map(|board| (board.host, port).into()).collect());
    let held = first.rollout_state() == RolloutState::Done && visitors.all_show("version 1").await;
    if !play.timeline.fact("everywhere", None, held, "every board serves version 1")? {
        return Ok(false);
    }

    let canary = play.stage.boards[CANARY].name.clone();
    play.timeline.now(&format!("version 2: first the canary {canary}, then 60%, then all"))?;
    let second = release(play, port, Some("version 2"), &WAVES).await?;
    let held = second.rollout_state() == RolloutState::Done
        && visitors.all_show("version 2").await
        && visitors.first_with("version 2") == Some(CANARY);
    play.timeline.fact(
        "waves",
        None,
        held,
        "every board serves version 2, and the canary did so first",
    )?;

    play.timeline
        .sum_up("Released version 2 in waves", "The canary got it first, then all boards.");

    play.timeline.now("version 3 is broken: it has no page")?;
    let third = release(play, port, None, &WAVES).await?;
    let why = third.boards.first().map(|it| it.why.clone()).unwrap_or_default();
    play.timeline.fact(
        "rollback",
        Some(&canary),
        third.rollout_state() == RolloutState::Halted,
        &format!("{canary} rolls version 3 back: {why}"),
    )?;
    play.timeline
        .sum_up("Released a broken version 3", "The canary rolled it back. No other board got it.");
    tally(play, &visitors, "so far")?;

    if !service::run(play).await? {
        return Ok(false);
    }
    program(play).await?;
    play.timeline
        .sum_up("Updated Hedgerow itself", "All boards got the new program. No service restarted.");
    let third = follow(play, "web").await?.0;
    let held = third.boards.iter().skip(1).all(|it| it.phase == Phase::Waiting)
        && visitors.all_show("version 2").await;
    play.timeline.fact(
        "halt",
        None,
        held,
        "version 3 reached no other board, and every board serves version 2",
    )?;
    let counts = visitors.counts().0;
    let result = format!("{} of {} requests failed.", counts.failed, counts.requests);
    play.timeline.sum_up("Sent requests all the time", &result);
    tally(play, &visitors, "in all")
}

/// Releases the service `web` with this page.
async fn release(
    play: &mut Play,
    port: u16,
    page: Option<&str>,
    plan: &[&str],
) -> Outcome<ReleaseStatus> {
    let (folder, program) =
        (play.stage.folder().join("web"), std::env::current_exe().map_err(fault)?);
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
    add(play, &folder, plan).await?;
    update(play, &["push"]).await?;
    Ok(follow(play, "web").await?.0)
}

async fn program(play: &mut Play) -> Outcome<bool> {
    play.timeline.now("the program updates itself, board by board")?;
    let next = play.stage.folder().join("hedgerow");
    std::env::current_exe().and_then(|this| fs::copy(this, &next)).map_err(fault)?;
    fs::File::options()
        .append(true)
        .open(&next)
        .and_then(|mut it| it.write_all(b"another version"))
        .map_err(fault)?;
    add(play, &next, &["--program", "--soak", "4s"]).await?;
    let before = processes::with_services(play.stage.folder());
    update(play, &["push"]).await?;
    let is_done = follow(play, "hedgerow").await?.0.rollout_state() == RolloutState::Done;
    let is_new = play
        .stage
        .boards
        .iter()
        .all(|board| processes::is_run(&board.home.join("program/hedgerow")));
    play.timeline.fact("program", None, is_done && is_new, "every board runs the new program")?;
    let held = !before.is_empty() && processes::with_services(play.stage.folder()) == before;
    play.timeline.fact(
        "no-restart",
        None,
        held,
        &format!("all {} processes of web and kv have kept their ids", before.len()),
    )
}

async fn spread(play: &mut Play, bytes: u64) -> Outcome<bool> {
    let (file, mut noise) =
        (play.stage.folder().join("large"), blake3::Hasher::new().finalize_xof().take(bytes));
    fs::File::create(&file).and_then(|mut to| io::copy(&mut noise, &mut to)).map_err(fault)?;
    add(play, &file, &["--to", "large", "--soak", "0s"]).await?;
    let began = Instant::now();
    update(play, &["push"]).await?;
    let (last, half) = follow(play, "large").await?;
    let (half, all) = (seconds(half - began), seconds(began.elapsed()));
    let sent = play.stage.boards[0].client().get::<Status>("/v1/updates").await?.sent_bytes;
    let what = format!(
        "installed on 50% after {half}, on 100% after {all}; the publisher sent {:.2} times the size, a server would send {} times",
        sent as f64 / bytes as f64,
        play.stage.boards.len() - 1
    );
    play.timeline.sum_up("Released a large file", &format!("All boards had it after {all}."));
    play.timeline.fact(
        "spread",
        None,
        last.rollout_state() == RolloutState::Done && sent <= 3 * bytes,
        &what,
    )
}

/// Shows a rollout until it ends. Returns its end, and when half of the boards had committed.
async fn follow(play: &mut Play, name: &str) -> Outcome<(ReleaseStatus, Instant)> {
    let (began, mut shown, mut half) = (Instant::now(), String::new(), None);
    while began.elapsed() < PATIENCE {
        // The board does not answer while its program restarts.
        let status: Status =
            play.stage.boards[0].client().get("/v1/updates").await.unwrap_or_default();
        if let Some(it) = status.releases.into_iter().find(|it| it.release.name == name) {
            if std::mem::replace(&mut shown, progress(&it)) != shown {
                play.timeline.now(&shown)?;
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
        sleep(LOOK_AGAIN).await;
    }
    Err(play.stage.boards[0].broken(&format!("the rollout does not end: {shown}")))
}

fn tally(play: &mut Play, visitors: &Visitors, when: &str) -> Outcome<bool> {
    let (counts, per_second) = visitors.counts();
    let what = format!(
        "{when} {} requests, {per_second} a second: {} failed, {} needed a second board",
        counts.requests, counts.failed, counts.repeated
    );
    play.timeline.fact("requests", None, counts.failed == 0 && per_second >= 50, &what)
}

async fn add(play: &Play, source: &Path, options: &[&str]) -> Outcome {
    update(play, &[&["add", &source.to_string_lossy()], options].concat()).await
}

async fn update(play: &Play, words: &[&str]) -> Outcome {
    let repo = play.stage.folder().join("updates").display().to_string();
    play.stage.boards[0]
        .command::<Value>(&[&["update"], words, &["--repo", &repo]].concat(), "")
        .await
        .map(drop)
}

fn fault(error: io::Error) -> Failure {
    Failure::failed(format!("the demo cannot prepare a release: {error}"))
}
