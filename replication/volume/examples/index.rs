//! `cargo run --release -p hedgerow-volume --features measure --example index -- GB FILES` measures the index of a synthetic volume.
//!
//! It prints one line for each step. One file has half of the data, and one folder has half of the files. Only the index
//! is written, in `TMPDIR`. The kernel's page cache stays warm.

use std::error::Error;
use std::sync::Arc;
use std::time::Instant;

use hedgerow_replication::ChunkId;
use hedgerow_replication::log::Stamp;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_volume::fs::Status;
use hedgerow_volume::scan::Inodes;
use hedgerow_volume::state::{self, CHUNK, Editor, Kind, Link, ROOT, View};
use hedgerow_volume::tree::{Commit, Trees};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    let numbers: Vec<_> = std::env::args().skip(1).map(|it| it.parse::<u32>()).collect();
    let [Ok(gigabytes @ 1..), Ok(files @ 2..)] = numbers[..] else {
        return Err("usage: index GB FILES, with at least 1 GB and 2 files".into());
    };
    let folder = tempfile::tempdir()?;
    let open = || -> Result<_> { Ok(Trees::open(Arc::new(OsVfs::new(folder.path())?))?) };
    measure("build", || build(&open()?, u64::from(gigabytes) * 1_000_000_000, files.into()))?;
    let trees = measure("open", open)?;
    let old = trees.committed().root("state");
    println!("{:.1} MB on disk for {:?}", trees.file_bytes() as f64 / 1e6, old.totals()?);
    measure("small change", || change(&trees))?;
    let new = trees.committed().root("state");
    trees.clear_cache();
    measure("its diff", || Ok(state::diff(&old, &new).try_for_each(|it| it.map(drop))?))?;
    trees.clear_cache();
    measure("its check", || Ok(state::check(&old, &new)?))?;
    measure("check of all", || Ok(state::check(&state::empty(&trees)?, &new)?))
}

fn build(trees: &Trees, bytes: u64, files: u64) -> Result<()> {
    let mut editor = Editor::new(trees, &state::empty(trees)?)?;
    let mut inodes = Inodes::new(trees, &Default::default());
    let (mut folder, mut status) = (ROOT, Status::default());
    for file in 0..files {
        if file > files / 2 && file % 100 == 0 {
            let link = Link::new(ROOT, format!("album-{file:08}").as_bytes());
            folder = editor.create(&link, Kind::Folder, Stamp::default())?;
        }
        let number =
            editor.create(&Link::new(folder, &name(file)), Kind::File, Stamp::default())?;
        let size = if file == 0 { bytes / 2 } else { bytes / 2 / (files - 1) };
        let id = |index| ChunkId::of([file, index].map(u64::to_be_bytes).as_flattened());
        let indexes = 0..size.div_ceil(CHUNK);
        editor.resize(number, size)?;
        editor.set_chunks(number, indexes.clone(), indexes.map(|index| Ok((index, id(index)))))?;
        status.inode = number;
        inodes.record(number, &status)?;
    }
    let roots = [("state".into(), editor.finish()?), ("inodes".into(), inodes.finish()?)];
    Ok(trees.commit(Commit { roots: roots.into(), blob: Vec::new() })?)
}

/// Overwrites a chunk of the large file, creates a file in the large folder, and commits.
fn change(trees: &Trees) -> Result<()> {
    let mut commit = trees.committed();
    let mut editor = Editor::new(trees, &commit.root("state"))?;
    let large = editor.resolve(&name(0))?.ok_or("the large file is missing")?;
    editor.set_chunk(large, 20_000, state::chunk_id(b"new"))?;
    editor.set_stamp(large, Stamp { mtime_ns: 1, ..Stamp::default() })?;
    editor.create(&Link::new(ROOT, b"new"), Kind::File, Stamp::default())?;
    commit.roots.insert("state".into(), editor.finish()?);
    Ok(trees.commit(commit)?)
}

fn name(file: u64) -> Vec<u8> {
    format!("IMG_20260101_{file:08}.jpg").into_bytes()
}

fn measure<T>(what: &str, step: impl FnOnce() -> Result<T>) -> Result<T> {
    let (read, written, start) = (counter("io", "rchar")?, counter("io", "wchar")?, Instant::now());
    let result = step()?;
    println!(
        "{what:12} {:10.1} ms, read {:8} kB, written {:8} kB, peak RSS {:.1} MB",
        start.elapsed().as_secs_f64() * 1e3,
        (counter("io", "rchar")? - read) / 1000,
        (counter("io", "wchar")? - written) / 1000,
        counter("status", "VmHWM")? as f64 * 1024.0 / 1e6,
    );
    Ok(result)
}

fn counter(file: &str, name: &str) -> Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/self/{file}"))?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().nth(1));
    Ok(value.ok_or_else(|| format!("/proc/self/{file} lacks {name}"))?.parse()?)
}
