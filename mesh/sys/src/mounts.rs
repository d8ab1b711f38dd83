//! Reads the tables of mounts: `mountinfo` (proc_pid_mountinfo(5)), and the format of `fstab`, which `/proc/self/mounts` has too.
//!
//! A path in a table may have any bytes. No function here touches a mounted file system, whose disk or server may hang.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// A line of `mountinfo`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Mount {
    /// The `mnt_id` of its open files.
    pub id: u32,
    /// The id of the mount that it lies on.
    pub parent: u32,
    /// The major and the minor number. All mounts of one file system have the same.
    pub device: (u32, u32),
    /// The mount point.
    pub point: PathBuf,
    /// Whether this mount refuses writes. Other mounts of the file system may accept them.
    pub is_read_only: bool,
    /// Whether later mounts propagate in both directions.
    pub is_shared: bool,
    /// Whether it gets the later mounts of another mount.
    pub is_slave: bool,
    /// The type of the file system, such as `ext4` or `fuse.sshfs`.
    pub kind: String,
    /// Usually the path of a device.
    pub source: PathBuf,
}

/// A line in the format of `fstab`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Entry {
    /// Usually the path of a device.
    pub source: PathBuf,
    /// The mount point.
    pub point: PathBuf,
    /// The type of the file system.
    pub kind: String,
    /// The mount options.
    pub options: Vec<String>,
}

impl Mount {
    /// The mounts that this thread sees. Each thread may have its own.
    pub fn all() -> io::Result<Vec<Self>> {
        fs::read("/proc/thread-self/mountinfo").map(Self::parse_all)
    }

    /// Skips the lines that are malformed.
    pub fn parse_all(table: impl AsRef<[u8]>) -> Vec<Self> {
        table.as_ref().split(|it| *it == b'\n').filter_map(Self::parse).collect()
    }

    fn parse(line: &[u8]) -> Option<Self> {
        let number = |field: &[u8]| str::from_utf8(field).ok()?.parse().ok();
        let mut fields = line.split(|it| *it == b' ');
        let (id, parent) = (number(fields.next()?)?, number(fields.next()?)?);
        let mut device = fields.next()?.split(|it| *it == b':').map(number);
        let (point, options) = (path(fields.nth(1)?), fields.next()?);
        let tags = Vec::from_iter(fields.by_ref().take_while(|it| *it != b"-"));
        Some(Self {
            id,
            parent,
            device: (device.next()??, device.next()??),
            point,
            is_read_only: options.starts_with(b"ro"),
            is_shared: tags.iter().any(|it| it.starts_with(b"shared:")),
            is_slave: tags.iter().any(|it| it.starts_with(b"master:")),
            kind: text(fields.next()?),
            source: path(fields.next()?),
        })
    }
}

impl Entry {
    /// The entries of a file. A file that cannot be read has none.
    pub fn read(file: impl AsRef<Path>) -> Vec<Self> {
        fs::read(file).map(Self::parse_all).unwrap_or_default()
    }

    /// Skips comments, malformed lines, and entries without a mount point, such as swap space.
    pub fn parse_all(table: impl AsRef<[u8]>) -> Vec<Self> {
        table.as_ref().split(|it| *it == b'\n').filter_map(Self::parse).collect()
    }

    /// The topmost entry of the kernel's table `file` that holds `path`, which must have no links.
    pub fn holding(file: impl AsRef<Path>, path: &Path) -> Option<Self> {
        Self::holding_in(&fs::read(file).ok()?, path)
    }

    fn holding_in(table: &[u8], path: &Path) -> Option<Self> {
        // The kernel indents no line, so a blank at the start follows an empty source.
        let all = table.split(|it| *it == b'\n').filter_map(|line| match line {
            [b' ', ..] => Self::parse(&[b"none", line].concat()),
            _ => Self::parse(line),
        });
        let above = all.filter(|it| path.starts_with(&it.point));
        above.max_by_key(|it| it.point.as_os_str().len())
    }

    fn parse(line: &[u8]) -> Option<Self> {
        // The kernel escapes no other white space in a path.
        let fields = line.trim_ascii_end().split(|it| matches!(it, b' ' | b'\t'));
        let fields = fields.filter(|it| !it.is_empty());
        let mut fields = fields.take_while(|it| !it.starts_with(b"#"));
        Some(Self {
            source: path(fields.next()?),
            point: Some(path(fields.next()?)).filter(|it| it.is_absolute())?,
            kind: fields.next().map(text).unwrap_or_default(),
            options: fields.take(1).flat_map(|all| all.split(|it| *it == b',')).map(text).collect(),
        })
    }
}

fn text(field: &[u8]) -> String {
    path(field).to_string_lossy().into_owned()
}

/// A table has blanks and backslashes as `\` and three octal digits.
fn path(mut field: &[u8]) -> PathBuf {
    let mut plain = Vec::with_capacity(field.len());
    loop {
        field = match field {
            [b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', rest @ ..] => {
                plain.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'));
                rest
            }
            [byte, rest @ ..] => {
                plain.push(*byte);
                rest
            }
            [] => return OsString::from_vec(plain).into(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_may_have_any_name_and_no_source() {
        let table =
            b"91 30 0:57 / /a\\040b\\134c ro,noatime shared:4 - fuse.hedgerow /dev/loop3 rw\n\
                      cut\n9 3 0:5 / /caf\xe9 rw master:1 - tmpfs  rw\n";
        let [first, second] = &Mount::parse_all(table)[..] else { panic!("not two mounts") };
        let expected = Mount {
            id: 91,
            parent: 30,
            device: (0, 57),
            point: r"/a b\c".into(),
            is_read_only: true,
            is_shared: true,
            is_slave: false,
            kind: "fuse.hedgerow".to_owned(),
            source: "/dev/loop3".into(),
        };
        assert_eq!(*first, expected);
        assert_eq!(second.point.as_os_str().as_encoded_bytes(), b"/caf\xe9");
        assert!(second.is_slave && !second.is_shared && second.kind == "tmpfs");
    }

    #[test]
    fn an_entry_needs_no_source_and_no_type() {
        let table = b"/dev/sda / ext4 rw\n /data overlay rw\n";
        assert_eq!(Entry::holding_in(table, Path::new("/data/a")).unwrap().kind, "overlay");
        assert_eq!(Entry::parse_all("LABEL=usb /mnt/usb").len(), 1);
    }

    #[test]
    fn a_carriage_return_does_not_end_a_mount_point() {
        let table = b"/dev/sda / ext4 rw\nnone /data\rold tmpfs rw\n";
        assert_eq!(Entry::holding_in(table, Path::new("/data/a")).unwrap().kind, "ext4");
    }

    #[test]
    fn an_fstab_is_read_as_people_write_it() {
        let table = b" #/dev/f\xfcr /old ext4\r\n/swap none swap sw\nsshfs#me@nas:\t/my\\040nas  fuse ro,nofail\r\n";
        let [entry] = &Entry::parse_all(table)[..] else { panic!("not one entry") };
        assert_eq!((entry.point.to_str(), &*entry.kind), (Some("/my nas"), "fuse"));
        assert_eq!(entry.options, ["ro", "nofail"]);
    }
}
