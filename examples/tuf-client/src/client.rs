//! Fetches the documents that the verifier asks for, and stores those that it accepts.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anyhow::{Result, bail};
use hedgerow_tuf::{
    DOCUMENT_BYTES_MAX, Error, Lookup, ROOTS_MAX, Request, TIMESTAMP_BYTES_MAX, Verifier, file_name,
};

use crate::io::{self, Server};

pub(crate) struct Client {
    verifier: Verifier,
    folder: PathBuf,
    server: Server,
    now: Option<u64>,
}

impl Client {
    pub(crate) fn refresh(folder: PathBuf, server: Server) -> Result<Self> {
        let verifier = Verifier::new(&io::read(&folder.join("root.json"))?)?;
        let mut client =
            Self { verifier, folder, server, now: Some(UNIX_EPOCH.elapsed()?.as_secs()) };
        client.update_roots()?;
        client.verifier.remember(&client.stored("timestamp"), &client.stored("snapshot"));
        let raw = client.server.require("timestamp.json", TIMESTAMP_BYTES_MAX as u64)?;
        match client.verifier.update_timestamp(&raw, client.now) {
            Ok(true) => io::store(&client.path("timestamp"), &raw)?,
            Ok(false) => {}
            Err(error @ Error::Equivocation { .. }) => eprintln!("Warning: {error}"),
            Err(error) => return Err(error.into()),
        }
        while let Some(request) = client.verifier.wanted(client.now)? {
            client.fetch(&request)?;
        }
        Ok(client)
    }

    pub(crate) fn download(&mut self, path: &str, server: &Server, folder: &Path) -> Result<()> {
        let target = loop {
            match self.verifier.find(path, self.now)? {
                Lookup::Found(target) => break target,
                Lookup::Needs(request) => self.fetch(&request)?,
                Lookup::Absent => bail!("no trusted role has signed {path:?}"),
            }
        };
        let file = folder.join(io::quote(path));
        if File::open(&file).is_ok_and(|stored| target.verify(stored).is_ok()) {
            return Ok(());
        }
        let name = if self.verifier.consistent_snapshot() { &target.location(path) } else { path };
        let name = name.split('/').map(io::quote).collect::<Vec<_>>().join("/");
        let content = server.require(&name, target.length)?;
        target.verify(&content[..])?;
        io::store(&file, &content)
    }

    fn update_roots(&mut self) -> Result<()> {
        for _ in 0..ROOTS_MAX {
            let name = file_name("root", self.verifier.root_version().checked_add(1));
            let Some(raw) = self.server.get(&name, DOCUMENT_BYTES_MAX as u64)? else {
                return Ok(());
            };
            if self.verifier.update_root(&raw)? {
                let outdated = [self.path("timestamp"), self.path("snapshot")];
                outdated.iter().filter(|path| path.exists()).try_for_each(fs::remove_file)?;
            }
            io::store(&self.path("root"), &raw)?;
        }
        bail!("the limit is {ROOTS_MAX} new roots in one run; run the command again")
    }

    fn fetch(&mut self, request: &Request) -> Result<()> {
        if self.verifier.update(request, &self.stored(&request.role), self.now).is_ok() {
            return Ok(());
        }
        let version = self.verifier.consistent_snapshot().then_some(request.version);
        let raw = self.server.require(&file_name(&request.role, version), request.bytes_max)?;
        self.verifier.update(request, &raw, self.now)?;
        io::store(&self.path(&request.role), &raw)
    }

    fn stored(&self, role: &str) -> Vec<u8> {
        fs::read(self.path(role)).unwrap_or_default()
    }

    fn path(&self, role: &str) -> PathBuf {
        self.folder.join(file_name(role, None))
    }
}
