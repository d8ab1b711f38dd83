//! Three processes of the application in `board`.

use std::process::Stdio;

use anyhow::{Context as _, Result};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use crate::load::Load;

pub struct Boards {
    /// The active of the maps, its standby, and the third board.
    pub all: Vec<Board>,
    _folder: TempDir,
}

pub struct Board {
    name: String,
    child: Child,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Boards {
    pub async fn start() -> Result<Self> {
        let folder = TempDir::new()?;
        let mut all = vec![Board::start("b1", &folder, None)?];
        let ticket = all[0].ask("ticket").await?;
        for name in ["b2", "b3"] {
            all.push(Board::start(name, &folder, Some(&ticket))?);
        }

        let roles = all[0].ask("roles").await?;
        all.sort_by_key(|board| roles.find(&board.name).unwrap_or(usize::MAX));
        Ok(Self { all, _folder: folder })
    }

    /// The board without a role, so that each request crosses the network.
    pub fn client(&mut self) -> &mut Board {
        &mut self.all[2]
    }

    pub async fn put(&mut self, load: Load) -> Result<u64> {
        let Load { writers, puts_max, millis, pause_ms, keys } = load;
        let command = format!("put {writers} {puts_max} {millis} {pause_ms} {keys}");
        Ok(self.client().ask(&command).await?.parse()?)
    }

    pub fn pids(&self) -> Vec<u32> {
        self.all.iter().filter_map(|board| board.child.id()).collect()
    }
}

impl Board {
    fn start(name: &str, folder: &TempDir, ticket: Option<&str>) -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["board", name]).arg(folder.path().join(name)).args(ticket);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;

        let answers = BufReader::new(child.stdout.take().context("a pipe")?).lines();
        Ok(Self { name: name.to_owned(), child, answers })
    }

    pub async fn ask(&mut self, command: &str) -> Result<String> {
        self.tell(command).await?;
        self.answer().await
    }

    pub async fn tell(&mut self, command: &str) -> Result<()> {
        let input = self.child.stdin.as_mut().context("a pipe")?;
        Ok(input.write_all(format!("{command}\n").as_bytes()).await?)
    }

    pub async fn answer(&mut self) -> Result<String> {
        self.answers.next_line().await?.with_context(|| format!("{} has ended", self.name))
    }

    pub async fn kill(&mut self) -> Result<()> {
        Ok(self.child.kill().await?)
    }
}
