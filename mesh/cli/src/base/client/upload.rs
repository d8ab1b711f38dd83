//! Uploads files from a client to its entry board. A command that runs on a board passes only their path.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use futures::stream;
use hedgerow::client::Packed;
use hedgerow::control::schema::Imported;
use hedgerow::net::updates;
use hedgerow::orders::Error;
use hedgerow_core::service::containers::Seed;
use hedgerow_sys::tasks::spawn_blocking;
use hedgerow_updates::{Id, Status};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::Request;
use hyper::body::{Bytes, Frame};
use serde::de::DeserializeOwned;
use tokio::io::AsyncReadExt as _;

use super::{Client, parse, read_all};
use crate::base::exit::{Failure, Outcome, fault};

/// The bytes that are read at once.
const CHUNK_BYTES: usize = 256 * 1024;

impl Client {
    /// Returns the digest of the image in an archive or folder.
    pub(super) async fn upload_image(&self, path: PathBuf) -> Outcome<String> {
        let shown = path.display().to_string();
        let file = match path.is_dir() {
            true => self.pack(move |to| archive(&path, to).map_err(read_failure(&path))).await?,
            false => File::open(&path).map_err(read_failure(&path))?,
        };
        match self.upload::<Imported>("image", file).await {
            Ok(imported) => Ok(imported.digest),
            Err(it) => Err(Failure { message: format!("{shown}: {}", it.message), ..it }),
        }
    }

    pub(super) async fn upload_files(&self, path: PathBuf) -> Outcome<Seed> {
        let keys = self.home.clone();
        let write = move |to: &File| Ok(Packed::write(&path, &keys, to).map_err(Error::Image)?);
        self.upload("files", self.pack(write).await?).await
    }

    pub(super) async fn upload_update(
        &self,
        files: &BTreeMap<String, String>,
        contents: &BTreeMap<Id, (PathBuf, u64)>,
    ) -> Outcome<Status> {
        let (files, mut contents) = (files.clone(), contents.clone());
        let write = move |mut to: &File| {
            // An exported archive has all contents in one file.
            let (mut starts, mut sources, mut end) = (BTreeMap::new(), Vec::new(), 0);
            for (path, offset) in contents.values_mut() {
                *offset += *match starts.entry(std::mem::take(path)) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => {
                        let bytes = new.key().metadata().map_err(read_failure(new.key()))?.len();
                        sources.push(new.key().clone());
                        end += bytes;
                        new.insert(end - bytes)
                    }
                };
            }
            let line = serde_json::json!(updates::Request::Import { files, contents });
            to.write_all(format!("{line}\n").as_bytes())
                .map_err(read_failure(Path::new("metadata")))?;
            sources.iter().try_for_each(|path| {
                let copied = File::open(path).and_then(|mut from| io::copy(&mut from, &mut to));
                copied.map(drop).map_err(read_failure(path))
            })
        };
        self.upload("update", self.pack(write).await?).await
    }

    /// Writes an anonymous temporary file, because the board needs the length before the first byte.
    async fn pack(&self, write: impl FnOnce(&File) -> Outcome + Send + 'static) -> Outcome<File> {
        let home = self.home.clone();
        let packed = spawn_blocking(move || {
            let write_error = |error| fault("write into", &home, &error);
            let mut file = tempfile::tempfile_in(&home).map_err(write_error)?;
            write(&file)?;
            file.rewind().map_err(write_error)?;
            Ok(file)
        });
        packed.await.map_err(|error| Failure::failed(error.to_string()))?
    }

    /// Needs no timeout: the entry board ends a stalled upload, and the client disconnects from an unresponsive board.
    async fn upload<T: DeserializeOwned>(&self, kind: &str, file: File) -> Outcome<T> {
        let bytes = file.metadata().map_err(|error| Failure::failed(error.to_string()))?.len();
        let source = tokio::fs::File::from_std(file).take(bytes);
        let chunks = stream::try_unfold(source, |mut source| async {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let count = source.read_buf(&mut chunk).await?;
            io::Result::Ok((count > 0).then(|| (Frame::data(Bytes::from(chunk)), source)))
        });
        let head = Request::post(format!("/v1/upload/{kind}")).header("content-length", bytes);
        parse(&read_all(self.send(head, StreamBody::new(chunks).boxed_unsync()).await?).await?)
    }
}

fn archive(folder: &Path, to: &File) -> io::Result<()> {
    let mut archive = tar::Builder::new(to);
    archive.follow_symlinks(false);
    archive.sparse(false);
    archive.append_dir_all(".", folder)?;
    archive.finish()
}

fn read_failure(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::failed(format!("cannot pack {} for the upload: {error}", path.display()))
}
