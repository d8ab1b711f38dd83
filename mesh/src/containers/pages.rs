//! Memory images of CRIU in a form that changes little from one checkpoint to the next.
//!
//! CRIU writes all pages of a process in a row. A single new page shifts all later ones, and then no part of the file is like
//! the one before. Here each page has its place in a block of [`BLOCK`] bytes by its address. So a block changes only if the
//! memory in it does, whatever else the process does, and copies to the standby are small.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::param::page_size;

/// As large as the chunks in which states are copied.
const BLOCK: u64 = 16 * 1024;
/// Images are read and written in pieces of this size.
const BUFFER: usize = 256 * 1024;
/// Pages that are in the image, and not only mentioned.
const PRESENT: u64 = 1 << 2;
/// An entry of an index is a few numbers.
const ENTRY_BYTES_MAX: u32 = 1024;

/// Copies the images in `from` to `to`, and writes only blocks that have changed there. `skips` names files that are no images.
pub(super) fn pack(from: &Path, to: &Path, skips: &[&str]) -> io::Result<()> {
    fs::create_dir_all(to)?;
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if !name.starts_with("pages-") && !skips.contains(&&*name) {
            rewrite(&to.join(&name), &mut File::open(from.join(&name))?)?;
            names.insert(name);
        }
    }
    for index in
        names.iter().filter(|name| name.starts_with("pagemap")).cloned().collect::<Vec<_>>()
    {
        let (pages, runs) = read_index(&from.join(index))?;
        let name = format!("pages-{pages}.img");
        let mut pages = BufReader::with_capacity(BUFFER, File::open(from.join(&name))?);
        let mut blocks = Blocks::create(&to.join(&name))?;
        let mut page = vec![0; piece() as usize];
        for address in addresses(&runs) {
            pages.read_exact(&mut page)?;
            blocks.put(address, &page)?;
        }
        blocks.finish()?;
        names.insert(name);
    }
    for entry in fs::read_dir(to)? {
        let entry = entry?;
        if !names.contains(&*entry.file_name().to_string_lossy()) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// The reverse of [`pack`].
pub(super) fn unpack(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if !name.starts_with("pages-") {
            fs::copy(from.join(&name), to.join(&name))?;
        }
        if name.starts_with("pagemap") {
            let (pages, runs) = read_index(&from.join(&name))?;
            let name = format!("pages-{pages}.img");
            let packed = File::open(from.join(&name))?;
            let mut out = BufWriter::with_capacity(BUFFER, File::create(to.join(&name))?);
            let mut page = vec![0; piece() as usize];
            let (mut block, mut number) = (None, 0);
            for address in addresses(&runs) {
                let own = address / BLOCK;
                if block != Some(own) {
                    number += u64::from(block.is_some());
                    block = Some(own);
                }
                packed.read_exact_at(&mut page, number * BLOCK + address % BLOCK)?;
                out.write_all(&page)?;
            }
            out.flush()?;
        }
    }
    Ok(())
}

/// Pages in a row: the address of the first one, and their number.
type Run = (u64, u64);

/// The bytes that are moved at once: a page, or a block on a board with larger pages.
fn piece() -> u64 {
    BLOCK.min(page_size() as u64)
}

/// The address of each piece.
fn addresses(runs: &[Run]) -> impl Iterator<Item = u64> + '_ {
    runs.iter().flat_map(|(first, count)| {
        let end = first.saturating_add(count.saturating_mul(page_size() as u64));
        (*first..end).step_by(piece() as usize)
    })
}

/// The number of the file with the pages, and what it holds.
fn read_index(path: &Path) -> io::Result<(u64, Vec<Run>)> {
    let mut file = BufReader::new(File::open(path)?);
    // Two words name the kind of the file.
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
    let length = u32::from_le_bytes(length);
    if length > ENTRY_BYTES_MAX {
        return Err(io::Error::other("an index of memory pages is damaged"));
    }
    let mut bytes = vec![0; length as usize];
    file.read_exact(&mut bytes)?;
    let (mut rest, mut fields) = (&bytes[..], Vec::new());
    while !rest.is_empty() {
        let key = number(&mut rest)?;
        // All fields of these entries are plain numbers.
        fields.push((key >> 3, number(&mut rest)?));
    }
    Ok(Some(fields))
}

fn number(rest: &mut &[u8]) -> io::Result<u64> {
    let mut value = 0;
    for place in 0..10 {
        let (byte, tail) = rest.split_first().ok_or(io::ErrorKind::UnexpectedEof)?;
        *rest = tail;
        value |= u64::from(byte & 0x7f) << (7 * place).min(63);
        if byte & 0x80 == 0 {
            break;
        }
    }
    Ok(value)
}

/// Writes a file block by block, and leaves equal blocks alone.
struct Blocks {
    file: File,
    number: u64,
    block: Option<u64>,
    bytes: Vec<u8>,
    old: Vec<u8>,
}

impl Blocks {
    fn create(path: &Path) -> io::Result<Self> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let empty = || vec![0; BLOCK as usize];
        Ok(Self { file, number: 0, block: None, bytes: empty(), old: empty() })
    }

    fn put(&mut self, address: u64, page: &[u8]) -> io::Result<()> {
        let own = address / BLOCK;
        if self.block != Some(own) {
            self.write()?;
            self.block = Some(own);
        }
        let start = (address % BLOCK) as usize;
        self.bytes[start..start + page.len()].copy_from_slice(page);
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        if self.block.take().is_none() {
            return Ok(());
        }
        let place = self.number * BLOCK;
        let known = self.file.read_exact_at(&mut self.old, place).is_ok() && self.old == self.bytes;
        if !known {
            self.file.write_all_at(&self.bytes, place)?;
        }
        self.number += 1;
        self.bytes.fill(0);
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        self.write()?;
        self.file.set_len(self.number * BLOCK)
    }
}

/// Makes the file at `path` equal to `from`, without writing if it is.
fn rewrite(path: &Path, from: &mut File) -> io::Result<()> {
    let mut text = Vec::new();
    from.read_to_end(&mut text)?;
    match fs::read(path) {
        Ok(known) if known == text => Ok(()),
        _ => fs::write(path, text),
    }
}

#[cfg(test)]
mod tests {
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
            .flat_map(|at| vec![(at / page_size() as u64 % 251) as u8; piece() as usize]);
        fs::write(folder.join("pages-7.img"), pages.collect::<Vec<_>>()).unwrap();
        fs::write(folder.join("core-1.img"), "core").unwrap();
    }

    #[test]
    fn images_come_back_and_a_new_page_changes_only_its_own_block() {
        let home = std::env::temp_dir().join(format!("hedgerow-pages-{}", std::process::id()));
        let [from, packed, back] = ["from", "packed", "back"].map(|name| home.join(name));
        let base = 0x7000_0000;
        let page = page_size() as u64;
        image(&from, &[(base + page, 2), (base + 40 * page, 100)]);
        pack(&from, &packed, &[]).unwrap();
        unpack(&packed, &back).unwrap();
        for name in ["pagemap-1.img", "pages-7.img", "core-1.img"] {
            assert_eq!(
                fs::read(from.join(name)).unwrap(),
                fs::read(back.join(name)).unwrap(),
                "{name}"
            );
        }
        let before = fs::read(packed.join("pages-7.img")).unwrap();
        image(&from, &[(base + page, 3), (base + 40 * page, 100)]);
        pack(&from, &packed, &[]).unwrap();
        let after = fs::read(packed.join("pages-7.img")).unwrap();
        let blocks = before.chunks(BLOCK as usize).zip(after.chunks(BLOCK as usize));
        assert_eq!(blocks.filter(|(one, other)| one != other).count(), 1);
        fs::remove_dir_all(home).unwrap();
    }
}
