//! Memory images of CRIU in a form that changes little from one checkpoint to the next.
//!
//! CRIU writes all pages of a process contiguously. A single new page shifts all later pages, and then the file no
//! longer matches its previous version. In this format, a page's address determines its offset in a block of [`BLOCK`]
//! bytes, and each block keeps its [slot](slots) in the file. So only changed memory is written, and copies to the
//! standby are small.

#![warn(clippy::disallowed_methods)]

mod slots;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;

use hedgerow_sys::beneath::{Access, Folder};
use hedgerow_sys::frame;
use rustix::param::page_size;

use self::slots::Slots;

/// As large as the chunks in which states are copied.
const BLOCK: u64 = 16 * 1024;
/// Images are read in pieces of this size.
const BUFFER: usize = 256 * 1024;
/// The flag of pages whose content is in the image.
const PRESENT: u64 = 1 << 2;
/// An entry of an index is a few numbers.
const ENTRY_BYTES_MAX: usize = 1024;
/// A table has a number for each block. This is enough for a process with 128 GiB.
const TABLE_BYTES_MAX: u64 = 64 << 20;

/// Copies the images in `from` to `to`, and writes only the blocks that have changed. `skips` names the files that are
/// not images.
pub(super) fn pack(from: &Folder, to: &Folder, skips: &[&str]) -> io::Result<()> {
    let mut names = BTreeSet::new();
    for name in from.list()? {
        let name = name?.to_string_lossy().into_owned();
        if !name.starts_with("pages-") && !skips.contains(&&*name) {
            rewrite(to, &name, &from.read(&name, u64::MAX)?)?;
            names.insert(name);
        }
    }
    for index in
        names.iter().filter(|name| name.starts_with("pagemap")).cloned().collect::<Vec<_>>()
    {
        let (pages, runs) = read_index(from.file(index)?)?;
        let [name, table] = names_of(pages);
        let slots = Slots::assign(&read_table(to, &table)?, addresses(&runs));
        write_blocks(from.file(&name)?, &open_to_write(to, &name)?, &runs, &slots)?;
        rewrite(to, &table, &slots.to_table())?;
        names.extend([name, table]);
    }
    for name in to.list()? {
        let name = name?;
        if !names.contains(&*name.to_string_lossy()) {
            to.remove_tree(name)?;
        }
    }
    Ok(())
}

/// The reverse of [`pack`]. It accepts only plain files.
pub(super) fn unpack(from: &Folder, to: &Folder) -> io::Result<()> {
    for name in from.list()? {
        let name = name?.to_string_lossy().into_owned();
        if !name.starts_with("pages-") {
            io::copy(&mut from.file(&name)?, &mut create(to, &name)?)?;
        }
        if name.starts_with("pagemap") {
            let (pages, runs) = read_index(from.file(&name)?)?;
            let [name, table] = names_of(pages);
            let packed = from.file(&name)?;
            // The index determines how much memory the slots need, so the index must not declare more pages than the
            // file has.
            let declared = runs.iter().fold(0, |sum: u64, (_, count)| sum.saturating_add(*count));
            if declared > packed.metadata()?.len() / page_size() as u64 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let slots = Slots::assign(&read_table(from, &table)?, addresses(&runs));
            read_blocks(packed, create(to, &name)?, &runs, &slots)?;
        }
    }
    Ok(())
}

/// Opens the plain file of this name, or makes one.
fn open_to_write(folder: &Folder, name: &str) -> io::Result<File> {
    match folder.pin(name) {
        Ok(found) if found.status().is_file() => found.open(Access::ReadWrite),
        _ => create(folder, name),
    }
}

fn create(folder: &Folder, name: &str) -> io::Result<File> {
    folder.remove_tree(name)?;
    folder.create(name, 0o644)
}

/// The file with the pages of a process, and the table of its slots.
fn names_of(pages: u64) -> [String; 2] {
    ["img", "slots"].map(|end| format!("pages-{pages}.{end}"))
}

/// Without a table, the blocks are in the order of their addresses.
fn read_table(folder: &Folder, name: &str) -> io::Result<Vec<u8>> {
    let exists = folder.status(name).is_ok_and(|it| it.is_file());
    if exists { folder.read(name, TABLE_BYTES_MAX) } else { Ok(Vec::new()) }
}

/// Writes only the blocks that differ from the file's content.
fn write_blocks(from: File, file: &File, runs: &[Run], slots: &Slots) -> io::Result<()> {
    let mut pages = BufReader::with_capacity(BUFFER, from);
    let (mut new, mut old) = (vec![0; BLOCK as usize], vec![0; BLOCK as usize]);
    let mut offsets = addresses(runs).map(|address| slots.offset(address)).peekable();
    while let Some(start) = offsets.peek().map(|offset| offset - offset % BLOCK) {
        new.fill(0);
        while let Some(offset) = offsets.next_if(|offset| offset / BLOCK == start / BLOCK) {
            pages.read_exact(&mut new[(offset - start) as usize..][..unit_bytes() as usize])?;
        }
        if file.read_exact_at(&mut old, start).is_err() || old != new {
            file.write_all_at(&new, start)?;
        }
    }
    file.set_len(slots.bytes())
}

fn read_blocks(mut packed: File, mut pages: File, runs: &[Run], slots: &Slots) -> io::Result<()> {
    let mut offsets = addresses(runs).map(|address| slots.offset(address)).peekable();
    while let Some(start) = offsets.next() {
        let mut bytes = unit_bytes();
        while offsets.next_if_eq(&(start + bytes)).is_some() {
            bytes += unit_bytes();
        }
        packed.seek(SeekFrom::Start(start))?;
        if io::copy(&mut (&packed).take(bytes), &mut pages)? < bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

/// Contiguous pages: the address of the first one, and their number.
type Run = (u64, u64);

/// The bytes that are moved at once: a page, or a block on a board with larger pages.
fn unit_bytes() -> u64 {
    BLOCK.min(page_size() as u64)
}

/// The address of each unit of `unit_bytes`.
fn addresses(runs: &[Run]) -> impl Iterator<Item = u64> + '_ {
    runs.iter().flat_map(|(first, count)| {
        let end = first.saturating_add(count.saturating_mul(page_size() as u64));
        (*first..end).step_by(unit_bytes() as usize)
    })
}

/// Parses a pagemap image. Returns the id of the pages file, and the runs of pages in that file.
fn read_index(file: File) -> io::Result<(u64, Vec<Run>)> {
    let mut file = BufReader::new(file);
    // Skips the two magic numbers.
    file.read_exact(&mut [0; 8])?;
    let head = entry(&mut file)?.ok_or(io::ErrorKind::UnexpectedEof)?;
    let (pages, mut runs) = (field(&head, 1).unwrap_or(0), Vec::new());
    while let Some(fields) = entry(&mut file)? {
        if field(&fields, 4).unwrap_or(PRESENT) & PRESENT != 0 {
            let count = field(&fields, 5).or(field(&fields, 2)).unwrap_or(0);
            runs.push((field(&fields, 1).unwrap_or(0), count));
        }
    }
    Ok((pages, runs))
}

/// The numbers of one entry (protocol buffers), each with the number of its field.
type Fields = Vec<(u64, u64)>;

fn field(fields: &Fields, wanted: u64) -> Option<u64> {
    fields.iter().find(|(number, _)| *number == wanted).map(|(_, value)| *value)
}

fn entry(file: &mut impl Read) -> io::Result<Option<Fields>> {
    let mut length = [0; 4];
    match file.read_exact(&mut length) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        other => other?,
    }
    let length = frame::body_len(length, ENTRY_BYTES_MAX)
        .map_err(|_| io::Error::other("an index of memory pages is damaged"))?;
    let mut bytes = vec![0; length];
    file.read_exact(&mut bytes)?;
    let (mut rest, mut fields) = (&bytes[..], Vec::new());
    while !rest.is_empty() {
        let key = number(&mut rest)?;
        // All fields of these entries are varints.
        fields.push((key >> 3, number(&mut rest)?));
    }
    Ok(Some(fields))
}

fn number(rest: &mut &[u8]) -> io::Result<u64> {
    let mut value = 0;
    for index in 0..10 {
        let (byte, tail) = rest.split_first().ok_or(io::ErrorKind::UnexpectedEof)?;
        *rest = tail;
        value |= u64::from(byte & 0x7f) << (7 * index).min(63);
        if byte & 0x80 == 0 {
            break;
        }
    }
    Ok(value)
}

/// Writes a file, unless it has this content.
fn rewrite(folder: &Folder, name: &str, text: &[u8]) -> io::Result<()> {
    if folder.read(name, text.len() as u64).is_ok_and(|current| current == text) {
        return Ok(());
    }
    let mut file = open_to_write(folder, name)?;
    file.set_len(0)?;
    file.write_all(text)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the folders of the test")]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    fn varint(mut value: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        while value > 0x7f {
            bytes.push((value & 0x7f) as u8 | 0x80);
            value >>= 7;
        }
        bytes.push(value as u8);
        bytes
    }

    fn image(folder: &Path, runs: &[Run]) {
        let mut index = vec![0; 8];
        let mut add = |fields: &[(u64, u64)]| {
            let bytes: Vec<u8> =
                fields.iter().flat_map(|(n, v)| [varint(n << 3), varint(*v)].concat()).collect();
            index.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
            index.extend_from_slice(&bytes);
        };
        add(&[(1, 7)]);
        for (first, count) in runs {
            add(&[(1, *first), (2, 0), (4, PRESENT), (5, *count)]);
            add(&[(1, first + (1 << 30)), (2, 3), (4, 0)]);
        }
        fs::create_dir_all(folder).unwrap();
        fs::write(folder.join("pagemap-1.img"), index).unwrap();
        // The content of each page depends only on its address.
        let pages = addresses(runs)
            .flat_map(|at| vec![(at / page_size() as u64 % 251) as u8; unit_bytes() as usize]);
        fs::write(folder.join("pages-7.img"), pages.collect::<Vec<_>>()).unwrap();
        fs::write(folder.join("core-1.img"), "core").unwrap();
    }

    #[test]
    fn images_come_back_and_a_new_page_changes_only_its_own_block() {
        let scratch = hedgerow_testkit::temp_dir();
        let home = scratch.path().join("home");
        let [from, packed, back] = ["from", "packed", "back"].map(|name| home.join(name));
        let base = 0x7000_0000;
        let page = page_size() as u64;
        let open =
            |path: &Path| fs::create_dir_all(path).and_then(|()| Folder::open(path)).unwrap();
        let round = |runs: &[Run]| {
            image(&from, runs);
            pack(&open(&from), &open(&packed), &[]).unwrap();
            unpack(&open(&packed), &open(&back)).unwrap();
            for name in ["pagemap-1.img", "pages-7.img", "core-1.img"] {
                let [one, other] = [&from, &back].map(|it| fs::read(it.join(name)).unwrap());
                assert!(one == other, "{name} of {runs:?}");
            }
            fs::read(packed.join("pages-7.img")).unwrap()
        };
        let heap = (base + 40 * page, 100);
        let before = round(&[(base + page, 2), heap]);
        let after = round(&[(base + page, 3), (base + 20 * page, 1), heap]);
        let blocks = before.chunks(BLOCK as usize).zip(after.chunks(BLOCK as usize));
        assert!(blocks.filter(|(one, other)| one != other).count() <= 1);
        assert_eq!(
            round(&[heap, (base + 200 * page, 1)]).len(),
            before.len(),
            "a slot is used again"
        );
        assert!(round(&[(base + 139 * page, 1)]).len() < before.len() / 10);
    }
}
