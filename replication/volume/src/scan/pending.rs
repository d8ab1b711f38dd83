//! The work that one scan leaves to the next. It is part of the table of inodes, so it needs no memory.
//!
//! | key | meaning |
//! |---|---|
//! | `p`, number | Look at this entry, or remove it if it has no name. The value is a [`Pending`] |
//! | `q`, parent, name | Visit this name and all below it |
//! | `u`, number | The recorded times of this file are proof only if the next scan has the log |

use std::ops::Range;

use super::inodes::{BY_NUMBER, key};
use super::{Scan, Scanner};
use crate::Result;
use crate::state::{Kind, Link, Number, Value, View, count, join};
use crate::tree::Keys;

/// What is not known of the content of a file.
#[derive(Default)]
pub(super) struct Pending {
    /// No log covers the time since it was last seen. Only its times can save reading it.
    pub(super) needs_proof: bool,
    /// The bytes to read in any case.
    pub(super) ranges: Vec<Range<u64>>,
}

impl Scanner<'_> {
    /// Clears the work of the previous scan from the new table.
    pub(super) fn take_pending(&mut self) -> Result<()> {
        if self.options.touched.is_none() {
            for number in self.previous_keys(UNCONFIRMED) {
                let number = number?;
                if let Some(inode) = self.inodes.inode(number)? {
                    self.inodes.record_inode(number, inode)?;
                }
            }
        }
        let mut tags = [ENTRY, NAME, UNCONFIRMED].into_iter();
        tags.try_for_each(|tag| self.inodes.0.remove_range(Keys::prefix(&[tag])))
    }

    /// What the previous scan and the options say about a file.
    pub(super) fn pending(&self, number: Number, inode: u64) -> Result<Pending> {
        let Scan { hot, full, touched, .. } = self.options;
        let Pending { needs_proof, mut ranges } =
            Pending::decode_any(&self.previous.get(&key(ENTRY, number))?)?.unwrap_or_default();
        let hot = hot[hot.partition_point(|it| it.0 < number)..].iter();
        ranges.extend(hot.take_while(|it| it.0 == number).map(|it| it.1.clone()));
        ranges.extend(touched.into_iter().flat_map(|it| it.ranges(inode)));
        ranges.extend(full.then_some(WHOLE));
        Ok(Pending { needs_proof: needs_proof || touched.is_none(), ranges })
    }

    pub(super) fn pass_on(&mut self, number: Number, pending: &Pending) -> Result<()> {
        self.inodes.0.put(&key(ENTRY, number), &pending.encode())
    }

    pub(super) fn postpone(&mut self, link: &Link) -> Result<()> {
        self.has_postponed = true;
        self.inodes.0.put(&[&[NAME][..], &link.encode()].concat(), b"")
    }

    pub(super) fn mark_unconfirmed(&mut self, number: Number) -> Result<()> {
        self.inodes.0.put(&key(UNCONFIRMED, number), b"")
    }

    /// Does or passes on all that the walk has not reached.
    pub(super) fn finish_pending(&mut self) -> Result<()> {
        let Scan { hot, touched, is_open, .. } = self.options;
        for link in self.previous_keys(NAME) {
            self.visit_link(&link?, true)?;
        }
        for inode in touched.into_iter().flat_map(|it| it.inodes()) {
            if let Some(number) = self.inodes.number(inode)? {
                self.find(number)?;
            }
        }
        hot.chunk_by(|a, b| a.0 == b.0).try_for_each(|it| self.find(it[0].0))?;
        self.previous_keys(ENTRY).try_for_each(|number| self.rebuild.unlinked.push(&number?))?;
        let mut may_have_missed = false;
        while let Some(number) = self.rebuild.unlinked.pop()? {
            may_have_missed = true;
            // A change under the lost name applies to the other names.
            self.find(number)?;
            if !is_open && self.rebuild.remove_if_nameless(number)? {
                self.inodes.forget(number)?;
            } else if is_open
                && self.rebuild.is_claimed(number)?
                && self.rebuild.editor.first_link(number)?.is_none()
            {
                self.pass_on(number, &Pending::default())?;
            }
        }
        if is_open && touched.is_none() && (may_have_missed || self.has_postponed) {
            self.previous_keys(BY_NUMBER).try_for_each(|number| self.pass_on_if_missed(number?))?;
        }
        // The log may name a file by a name that no scan ever sees.
        while let Some((number, links)) = self.linked.pop()? {
            if count(self.rebuild.editor.links(number))? as u64 != links {
                self.pass_on(number, &Pending::default())?;
            }
        }
        Ok(())
    }

    /// Visits the names of a file until one of them leads to it.
    fn find(&mut self, number: Number) -> Result<()> {
        self.options.proceed()?;
        if self.rebuild.is_available(number, &Kind::File)? {
            for link in self.rebuild.editor.links(number) {
                self.visit_link(&link?, false)?;
                if self.rebuild.is_claimed(number)? {
                    break;
                }
            }
        }
        if self.options.is_open { self.pass_on_if_missed(number) } else { Ok(()) }
    }

    /// A folder without a path is listed when it is found again.
    fn visit_link(&mut self, link: &Link, is_replaced: bool) -> Result<()> {
        let Some(folder) = self.rebuild.editor.path(link.parent)? else { return Ok(()) };
        self.visit_path(&join(&folder, &link.name), is_replaced)
    }

    fn pass_on_if_missed(&mut self, number: Number) -> Result<()> {
        if self.rebuild.is_claimed(number)? {
            return Ok(());
        }
        let pending = self.inodes.inode(number)?.map(|inode| self.pending(number, inode));
        self.pass_on(number, &pending.transpose()?.unwrap_or_default())
    }

    fn previous_keys<T: Value>(&self, tag: u8) -> impl Iterator<Item = Result<T>> + use<T> {
        self.previous.range(Keys::prefix(&[tag])).map(|row| T::decode(&row?.0[1..]))
    }
}

impl Value for Pending {
    fn encode(&self) -> Vec<u8> {
        let ranges = if self.ranges.len() > RANGES_MAX { &[WHOLE] } else { &self.ranges[..] };
        let bytes = ranges.iter().flat_map(|it| (it.start, it.end).encode());
        bytes.chain([self.needs_proof.into()]).collect()
    }

    fn decode(bytes: &[u8]) -> Result<Self> {
        let range = |bytes: &[u8; _]| <(u64, u64)>::decode(bytes).map(|(start, end)| start..end);
        let (ranges, remainder) = bytes.as_chunks::<{ size_of::<Range<u64>>() }>();
        Ok(Self {
            needs_proof: remainder != [0],
            ranges: ranges.iter().map(range).collect::<Result<_>>()?,
        })
    }
}

pub(super) const WHOLE: Range<u64> = 0..u64::MAX;
const ENTRY: u8 = b'p';
const NAME: u8 = b'q';
const UNCONFIRMED: u8 = b'u';
/// This many ranges fit into one row.
const RANGES_MAX: usize = 4096;
