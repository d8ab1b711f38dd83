//! Takes the files of one volume out of a tar archive: an exported state, or an archive of a volume of Docker.
//!
//! The result is a blob like that of [`files`](crate::files). Nothing is unpacked here, so owners need no privilege.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use tar::{Builder, EntryType, Header};

use crate::entries::{BLOCK, Entries, Entry};
use crate::files::too_large;
use crate::{ImageError, Packed, VolumeSize, compression};

/// The maximum number of folders that are remembered as candidates, and named in an error.
const CANDIDATES_MAX: usize = 256;
/// The maximum number of data ranges in a sparse file: one for every second chunk of the largest state.
const RUNS_MAX: u64 = 1 << 20;
/// The prefixes of Hedgerow's own files and attributes in a state.
const OWN_NAME: &[u8] = b".hedgerow";
const OWN_ATTRIBUTE: &[u8] = b"user.hedgerow";

/// The folder of one volume in an archive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VolumeArchive {
    path: PathBuf,
    /// Empty: the whole archive.
    folder: PathBuf,
    pub(crate) size: VolumeSize,
}

/// The top-level structure of an archive.
#[derive(Default)]
struct Outline {
    /// Whether the first entry is `./`.
    has_root: bool,
    /// Whether the archive is an exported state of a service, with one folder for each volume.
    is_state: bool,
    has_files: bool,
    /// The folders that are in no other folder of the archive.
    folders: Vec<PathBuf>,
    /// Whether the archive contains the folder that the user has named.
    has_named: bool,
    /// The sizes of the whole archive, of `folders` and of the named folder.
    sizes: BTreeMap<PathBuf, VolumeSize>,
}

type Archive = Entries<Box<dyn Read>>;

impl VolumeArchive {
    /// Finds a volume in the archive at `path`, which may be compressed with gzip or zstd. `targets` are the paths at
    /// which containers mount the volume. `folder` is the volume's folder in the archive, if the user has named one.
    /// None: the file is not an archive.
    ///
    /// # Errors
    /// The archive is damaged, or it lacks the volume.
    pub fn find(
        path: &Path,
        volume: &str,
        targets: &[&str],
        folder: Option<&str>,
    ) -> Result<Option<Self>, ImageError> {
        let damaged = || ImageError::damaged_file(path);
        let mut archive = open(path)?;
        let Ok(Some(first)) = archive.next() else {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let ends = [".tar", ".tgz", ".tar.gz", ".tar.zst", ".tar.xz", ".tar.bz2"];
            if folder.is_none() && !ends.iter().any(|end| name.ends_with(end)) {
                return Ok(None);
            }
            let cause = "it is not a tar archive, or it is compressed with neither gzip nor zstd";
            return Err(damaged()(io::Error::other(cause)));
        };
        let named = folder.map(|it| relative(it.as_bytes())).transpose().map_err(damaged())?;
        let outline = Outline::read(first, archive, named.as_deref()).map_err(damaged())?;
        let found = match named {
            Some(named) => outline.has_named.then_some(named),
            None => outline.choose(volume, targets),
        };
        let not_found = || ImageError::NoVolume {
            path: path.to_owned(),
            volume: folder.unwrap_or(volume).to_owned(),
            folders: outline.folders.iter().map(|it| it.display().to_string()).collect(),
        };
        let folder = found.ok_or_else(not_found)?;
        let size = outline.sizes.get(&folder).copied().unwrap_or_default();
        Ok(Some(Self { path: path.to_owned(), folder, size }))
    }

    /// The folder of the volume in the archive. Empty: the whole archive.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The digest and the size of what [`VolumeArchive::write`] writes.
    ///
    /// # Errors
    /// As for `write`.
    pub fn packed(&self) -> Result<Packed, ImageError> {
        Packed::of_written(&self.path, |to| self.write(to))
    }

    /// Writes the blob with the initial files of the volume. The same archive gives the same bytes.
    ///
    /// # Errors
    /// The archive is damaged, or too large for a volume.
    pub fn write(&self, to: impl Write) -> Result<(), ImageError> {
        let damaged = || ImageError::damaged_file(&self.path);
        if !self.size.fits_blob() {
            return Err(too_large(&self.path));
        }
        let mut output = zstd::Encoder::new(to, 1).map_err(damaged())?;
        self.write_tar(&mut output)?;
        output.finish().map(drop).map_err(damaged())
    }

    /// Writes the files of the volume as a plain archive.
    pub(crate) fn write_tar(&self, to: impl Write) -> Result<(), ImageError> {
        let damaged = || ImageError::damaged_file(&self.path);
        let (mut output, mut archive) = (Builder::new(to), open(&self.path)?);
        let mut size = VolumeSize::default();
        while let Some(entry) = archive.next().map_err(damaged())? {
            let Some(name) = self.inside(&entry.name).map_err(damaged())? else { continue };
            size.add(entry.sparse_size.unwrap_or(entry.size));
            // An archive may list files before their folder, so the first pass may have counted less.
            if self.size.fits_blob() && !size.fits_blob() {
                return Err(too_large(&self.path));
            }
            self.append(&mut output, &name, &entry, &mut archive).map_err(damaged())?;
        }
        if size.entries < self.size.entries {
            return Err(ImageError::Changing(self.path.clone()));
        }
        output.into_inner().map(drop).map_err(damaged())
    }

    /// The path of an entry relative to the volume. None: the entry is outside of the volume.
    fn inside(&self, name: &[u8]) -> io::Result<Option<PathBuf>> {
        Ok(relative(name)?.strip_prefix(&self.folder).ok().map(|it| Path::new(".").join(it)))
    }

    fn append(
        &self,
        output: &mut Builder<impl Write>,
        name: &Path,
        entry: &Entry,
        content: &mut impl Read,
    ) -> io::Result<()> {
        let kind = match entry.kind {
            EntryType::Continuous => EntryType::Regular,
            kind @ (EntryType::Regular | EntryType::Directory) => kind,
            kind @ (EntryType::Symlink | EntryType::Link) => kind,
            // Sockets, pipes and devices hold no data.
            _ => return Ok(()),
        };
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(entry.sparse_size.filter(|_| kind.is_file()).unwrap_or(entry.size));
        header.set_mode(entry.mode);
        header.set_uid(entry.owner.into());
        header.set_gid(entry.group.into());
        header.set_mtime(entry.time.0.cast_unsigned());
        let time = format!("{}.{:09}", entry.time.0, entry.time.1).into_bytes();
        let kept = entry.xattrs.iter().filter(|(key, _)| !key.starts_with(OWN_ATTRIBUTE));
        let mut pax = vec![("mtime".to_owned(), &time)];
        pax.extend(kept.filter_map(|(key, value)| {
            Some((format!("SCHILY.xattr.{}", str::from_utf8(key).ok()?), value))
        }));
        output.append_pax_extensions(pax.iter().map(|(key, value)| (&**key, &value[..])))?;
        match (kind, entry.sparse_size) {
            (EntryType::Symlink, _) => {
                output.append_link(&mut header, name, OsStr::from_bytes(&entry.link))
            }
            (EntryType::Link, _) => {
                let outside = || format!("{} is a hard link out of the volume", name.display());
                let first = self.inside(&entry.link)?.ok_or_else(|| io::Error::other(outside()))?;
                output.append_link(&mut header, name, first)
            }
            (EntryType::Regular, Some(size)) => {
                output.append_data(&mut header, name, Sparse::new(content, size)?)
            }
            _ => output.append_data(&mut header, name, content),
        }
    }
}

impl Outline {
    fn read(first: Entry, mut archive: Archive, named: Option<&Path>) -> io::Result<Self> {
        let has_root = relative(&first.name)?.as_os_str().is_empty();
        let sizes =
            named.into_iter().chain([Path::new("")]).map(|it| (it.into(), VolumeSize::default()));
        let mut outline = Self { has_root, sizes: sizes.collect(), ..Self::default() };
        // `hedgerow export` writes `./` as the first entry, and omits the `./` in later names. Other programs do not.
        let (is_export, mut next) = (first.name == b"./", Some(first));
        while let Some(entry) = next {
            let (name, is_folder) = (relative(&entry.name)?, entry.kind == EntryType::Directory);
            let is_in = |named: &Path| name.starts_with(named) && (is_folder || name != named);
            outline.has_named |= named.is_some_and(is_in);
            let is_own = name.as_os_str().as_bytes().starts_with(OWN_NAME);
            outline.is_state |= is_own || is_export && !entry.name.starts_with(b"./");
            let is_known = outline.folders.iter().rev().any(|folder| name.starts_with(folder));
            if !is_own && !is_known && !name.as_os_str().is_empty() {
                match is_folder && outline.folders.len() < CANDIDATES_MAX {
                    true => {
                        outline.sizes.entry(name.clone()).or_default();
                        outline.folders.push(name.clone());
                    }
                    false => outline.has_files = true,
                }
            }
            for folder in name.ancestors() {
                if let Some(size) = outline.sizes.get_mut(folder) {
                    size.add(entry.sparse_size.unwrap_or(entry.size));
                }
            }
            next = archive.next()?;
        }
        // An archive ends with two empty blocks, and a compressed one with its checksum.
        match io::copy(&mut archive.into_inner(), &mut io::sink())? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(outline),
        }
    }

    fn choose(&self, volume: &str, targets: &[&str]) -> Option<PathBuf> {
        let find = |test: &dyn Fn(&Path) -> bool| self.folders.iter().find(|it| test(it)).cloned();
        if self.is_state {
            return find(&|it| it == Path::new(volume));
        }
        if self.has_root {
            return Some(PathBuf::new());
        }
        let is_target =
            |it: &Path| targets.iter().any(|at| Path::new("/").join(it) == Path::new(at));
        match &self.folders[..] {
            _ if self.has_files => Some(PathBuf::new()),
            [only] => Some(only.clone()),
            _ => find(&is_target).or_else(|| find(&|it| it.ends_with(volume))),
        }
    }
}

/// Reads a sparse file in GNU tar's format 1.0, with zeros in its holes. In that format, a list of the data ranges
/// precedes the data.
struct Sparse<R> {
    data: BufReader<R>,
    /// The end offset of each hole and of each data range, in reverse order.
    ends: Vec<u64>,
    at: u64,
}

impl<R: Read> Sparse<R> {
    fn new(content: R, size: u64) -> io::Result<Self> {
        let broken = || io::Error::other("the list of a sparse file is broken");
        let (mut data, mut listed) = (BufReader::new(content), 0);
        let mut number = || {
            let mut line = String::new();
            listed += (&mut data).take(BLOCK).read_line(&mut line)? as u64;
            line.trim_end().parse::<u64>().map_err(|_| broken())
        };
        let runs = Some(number()?).filter(|runs| *runs <= RUNS_MAX).ok_or_else(broken)?;
        let mut ends = Vec::new();
        for _ in 0..runs {
            let (at, length) = (number()?, number()?);
            ends.extend([at, at.checked_add(length).ok_or_else(broken)?]);
        }
        ends.extend([size, size]);
        ends.is_sorted().then_some(()).ok_or_else(broken)?;
        ends.reverse();
        io::copy(&mut (&mut data).take(listed.next_multiple_of(BLOCK) - listed), &mut io::sink())?;
        Ok(Self { data, ends, at: 0 })
    }
}

impl<R: Read> Read for Sparse<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.ends.pop_if(|end| *end == self.at).is_some() {}
        let Some(end) = self.ends.last() else { return Ok(0) };
        let length = usize::try_from(end - self.at).unwrap_or(usize::MAX).min(into.len());
        match self.ends.len() % 2 {
            0 => into[..length].fill(0),
            _ => self.data.read_exact(&mut into[..length])?,
        }
        self.at += length as u64;
        Ok(length)
    }
}

fn open(path: &Path) -> Result<Archive, ImageError> {
    let plain = File::open(path).and_then(compression::plain);
    Ok(Entries::new(plain.map_err(ImageError::disk("read", path))?).with_sparse_files())
}

/// A name without `/` and `.` at its start.
fn relative(name: &[u8]) -> io::Result<PathBuf> {
    let parts = Path::new(OsStr::from_bytes(name)).components().filter_map(|part| match part {
        Component::Normal(part) => Some(Ok(part)),
        Component::ParentDir => Some(Err(io::Error::other("a name has `..`"))),
        _ => None,
    });
    parts.collect()
}
