//! An application with one board. It answers each line of its input with one line.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::StreamExt as _;
use hedgerow::mesh::FsyncState;
use hedgerow::{Mesh, Ticket};
use tokio::io::{AsyncBufReadExt as _, BufReader, stdin};

use crate::load::Load;

/// The arguments are its name, its folder, and a ticket unless it founds the mesh.
pub async fn serve(arguments: &[String]) -> Result<()> {
    let [name, folder, ticket @ ..] = arguments else { bail!("a board needs a name and a folder") };
    let builder = Mesh::builder().name(name).data_dir(folder).auto_leases();
    let builder = builder.listen("/ip4/127.0.0.1/udp/0/quic-v1");
    let mesh = match ticket.first() {
        Some(ticket) => builder.ticket(Ticket::parse(ticket)?).start().await?,
        None => builder.found("bench").start().await?,
    };

    let map = mesh.map::<String>("bench")?.timeout(Duration::from_secs(60));
    let (mut lines, mut watches, mut leaders) =
        (BufReader::new(stdin()).lines(), Vec::new(), Vec::new());
    while let Some(line) = lines.next_line().await? {
        let mut words = line.split(' ');
        let command = words.next().context("a command")?;
        let numbers = words.map(str::parse).collect::<Result<Vec<u64>, _>>()?;

        match (command, &numbers[..]) {
            ("ticket", []) => println!("{}", mesh.invite(None)?),
            ("roles", []) => println!("{}", roles(&mesh).await?),
            ("put", &[writers, puts_max, millis, pause_ms, keys]) => {
                let load = Load { writers, puts_max, millis, pause_ms, keys };
                println!(
                    "{}",
                    load.run(async |key, value| Ok(map.put(&key, &value).await?)).await?
                );
            }
            ("list", []) => println!("{}", map.list("").await?.len()),
            ("watch", &[count]) => {
                watches.extend((0..count).map(|key| map.watch(&format!("watched/{key}"))));
                for watch in &mut watches {
                    watch.next().await.context("the watch has ended")??;
                }
                println!("watching");
            }
            ("lead", []) => {
                leaders.push(mesh.lead("bench").await?);
                println!("leading");
            }
            ("shutdown", []) => break,
            _ => bail!("unknown command `{line}`"),
        }
    }
    mesh.shutdown().await;
    Ok(())
}

/// Waits until the maps would survive a death. Returns the names of their active and their standby.
async fn roles(mesh: &Mesh) -> Result<String> {
    mesh.until(|members| members.up() == 3).await?;
    mesh.map::<String>("bench")?.timeout(Duration::from_secs(60)).get("").await?;
    loop {
        let (status, maps) = (mesh.status().await?, mesh.services().await?.remove(0));
        let is_protected = maps.fsync_state() == Some(FsyncState::Protected);
        if let Some(standby) =
            maps.standby.filter(|_| is_protected && status.seen.survives == Some(true))
        {
            return Ok(format!("{} {standby}", maps.active));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
