//! Visits names, and finds the number for each.
//!
//! A folder is claimed before any name in it is visited, and a claimed folder never moves. So no cycle can form.

use std::collections::BinaryHeap;
use std::io::{self, ErrorKind};

use hedgerow_replication::log::is_lost_and_found;
use hedgerow_replication::path::PATH_BYTES_MAX;

use super::{Scanner, unsettled};
use crate::fs::{Spot, Status, Type};
use crate::state::{Kind, Link, Number, ROOT, TOO_LONG, View, refusal};
use crate::{Error, Result};

/// How the scan has come to a name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Via {
    Listing,
    Deferral,
    /// The name may not exist.
    Path,
}

impl Scanner<'_> {
    /// Visits the touched names, or all.
    pub(super) fn walk(&mut self, root: &Status) -> Result<()> {
        self.rebuild.editor.set_meta(ROOT, &root.meta(self.fs.xattrs(&Spot::live(""))?))?;
        self.inodes.record_inode(ROOT, root.inode)?;
        let names = self.options.touched.and_then(|it| it.replaced().zip(it.changed()));
        let Some((replaced, changed)) = names else {
            self.list_later(ROOT)?;
            return self.list_all();
        };
        replaced.iter().try_for_each(|path| self.visit_path(path.as_bytes(), true))?;
        changed.iter().try_for_each(|path| self.visit_path(path.as_bytes(), false))
    }

    /// Visits each name of a path, and with `is_replaced` all names below it.
    pub(super) fn visit_path(&mut self, path: &[u8], is_replaced: bool) -> Result<()> {
        if is_lost_and_found(path) {
            return Ok(());
        }
        let (mut parent, mut spot) = (ROOT, Spot::live(""));
        for name in path.split(|byte| *byte == b'/') {
            if self.listed.contains(parent)? {
                return self.list_all();
            }
            spot = spot.join(name);
            let folder = match self.rebuild.claimed_folder(parent, name)? {
                None => self.visit(&Link::new(parent, name), &spot, Via::Path)?,
                folder => folder,
            };
            let Some(folder) = folder else { return Ok(()) };
            parent = folder;
        }
        if is_replaced {
            self.list_later(parent)?;
        }
        self.list_all()
    }

    fn list_later(&mut self, folder: Number) -> Result<()> {
        if self.listed.insert(folder)? { self.folders.push(&folder) } else { Ok(()) }
    }

    fn list_all(&mut self) -> Result<()> {
        loop {
            if let Some(folder) = self.folders.pop()? {
                self.list(folder)?;
            } else if let Some(link) = self.deferred.pop()? {
                self.visit(&link, &Spot::live(self.rebuild.editor.path_of(&link)?), Via::Deferral)?;
            } else {
                return Ok(());
            }
        }
    }

    /// Merges the names in a folder with those that the state has there.
    fn list(&mut self, parent: Number) -> Result<()> {
        let path = self.rebuild.editor.path(parent)?;
        let spot = Spot::live(path.ok_or_else(|| Error::damaged("a folder has no path"))?);
        let mut known = self.rebuild.editor.children(parent).map(|it| it.map(|(name, _)| name));
        let mut next = known.next().transpose()?;
        let mut after = Some(Vec::new());
        while let Some(last) = after {
            let mut names = match self.names_after(&spot, &last) {
                Ok(names) => names,
                Err(error) => match self.rebuild.editor.first_link(parent)? {
                    Some(link) => return self.fail(&link, error),
                    None => return Err(error.into()),
                },
            };
            after = names.get(BATCH_NAMES - 1).cloned();
            // A folder that changes may list a name twice.
            names.dedup();
            for name in names {
                while let Some(old) = next.take_if(|old| *old <= name) {
                    if old != name {
                        self.unlink(&Link { parent, name: old })?;
                    }
                    next = known.next().transpose()?;
                }
                self.visit(&Link::new(parent, &name), &spot.join(&name), Via::Listing)?;
            }
        }
        let mut gone = next.map(Ok).into_iter().chain(known);
        gone.try_for_each(|name| self.unlink(&Link { parent, name: name? }))
    }

    /// The next batch of names, ascending. A large folder is listed once for each batch.
    fn names_after(&self, folder: &Spot, after: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let mut names = BinaryHeap::new();
        for name in self.fs.list(folder)? {
            self.options.proceed()?;
            let name = name?;
            if *name > *after && (names.len() < BATCH_NAMES || Some(&name) < names.peek()) {
                names.push(name);
            }
            if names.len() > BATCH_NAMES {
                names.pop();
            }
        }
        Ok(names.into_sorted_vec())
    }

    fn unlink(&mut self, link: &Link) -> Result<()> {
        self.options.proceed()?;
        self.rebuild.unlink(link)
    }

    /// Brings the rows of a name and its entry up to date. Returns the number if it is a folder.
    fn visit(&mut self, link: &Link, spot: &Spot, via: Via) -> Result<Option<Number>> {
        self.options.proceed()?;
        let (status, kind) = match self.identify(spot, via) {
            Ok(Some(found)) => found,
            Ok(None) => return self.unlink(link).map(|()| None),
            Err(error) => return self.fail(link, error).map(|()| None),
        };
        let named = self.rebuild.editor.child(link.parent, &link.name)?;
        let mut kept = self.recognize(named, &status, &kind)?;
        if let Some(number) = kept
            && self.rebuild.is_claimed(number)?
        {
            match kind {
                Kind::File => return self.rebuild.place(link, &kind, kept).map(|_| None),
                _ if kept == named => {}
                // The folder has moved since this scan saw it.
                _ if self.options.is_open => return self.postpone(link).map(|()| None),
                _ => kept = None,
            }
        }
        if let Some(number) = named.filter(|_| kept.is_none() && self.options.by_name)
            && self.rebuild.is_available(number, &kind)?
        {
            if via == Via::Listing && self.inodes.inode(number)?.is_some() {
                return self.deferred.push(link).map(|()| None);
            }
            kept = named;
        }
        let plan = self.plan(kept, &status)?;
        let (file, xattrs) = match self.open(spot, &status, &plan) {
            Ok(opened) => opened,
            Err(error) => return self.fail(link, error).map(|()| None),
        };
        let number = self.rebuild.place(link, &kind, kept)?;
        self.rebuild.editor.set_meta(number, &status.meta(xattrs))?;
        if let Some(file) = file {
            self.update_file(number, spot, &*file, &status, &plan)?;
        }
        if kind == Kind::File && status.links > 1 && self.options.is_open {
            self.linked.push(&(number, status.links))?;
        }
        if kind != Kind::Folder {
            return Ok(None);
        }
        self.inodes.record_inode(number, status.inode)?;
        if via != Via::Path || named != Some(number) {
            self.list_later(number)?;
        }
        Ok(Some(number))
    }

    /// `None` if nothing is there that a state can hold.
    fn identify(&mut self, spot: &Spot, via: Via) -> io::Result<Option<(Status, Kind)>> {
        if spot.path().len() > PATH_BYTES_MAX {
            return Err(refusal(spot.path(), TOO_LONG).into());
        }
        let status = match self.fs.status(spot)? {
            Some(status) => status,
            None if via == Via::Path => return Ok(None),
            None => return Err(unsettled(spot)),
        };
        let kind = match status.kind {
            Type::File => Kind::File,
            Type::Folder => Kind::Folder,
            Type::Symlink => Kind::Symlink(self.fs.link_text(spot)?),
            Type::Whiteout => Kind::Whiteout,
            Type::Other => {
                self.special += 1;
                return Ok(None);
            }
        };
        Ok(Some((status, kind)))
    }

    /// The number that an entry has already. Links and whiteouts are known only by their names.
    fn recognize(
        &self,
        named: Option<Number>,
        status: &Status,
        kind: &Kind,
    ) -> Result<Option<Number>> {
        let number = match named {
            _ if !matches!(kind, Kind::File | Kind::Folder) => named,
            // A walk meets numbers in their order, but inodes in any order. So this look-up is the cheaper one.
            Some(number) if self.inodes.inode(number)? == Some(status.inode) => named,
            _ => self.inodes.number(status.inode)?,
        };
        let Some(number) = number else { return Ok(None) };
        Ok(self.rebuild.editor.node(number)?.filter(|it| it.kind == *kind).map(|_| number))
    }

    /// In an open scan, the service may have replaced the entry between two calls.
    fn fail(&mut self, link: &Link, error: io::Error) -> Result<()> {
        match self.options.is_open && error.kind() != ErrorKind::Interrupted {
            true => self.postpone(link),
            false => Err(error.into()),
        }
    }
}

/// The most names in memory: 4 MB as a rule, and 19 MB with the longest names.
const BATCH_NAMES: usize = if cfg!(test) { 3 } else { 1 << 16 };
