//! Single files of a state in many parts.

use std::sync::Arc;

use hedgerow_backup::Service;
use hedgerow_replication::CkptId;
use hedgerow_replication::vfs::MemVfs;
use hedgerow_volume::parts::{Part, Parts, Source, Whole};
use hedgerow_volume::state::{View as _, empty, random::Edits};
use hedgerow_volume::tree::Trees;

use super::*;
use crate::operations::backup::contents::StateWriter;

/// Counts the parts after the first one.
struct Counted<'a>(SavedState, &'a mut usize);

impl Seekable for Counted<'_> {
    fn source(&mut self) -> &mut dyn Source {
        &mut self.0
    }

    fn seek(&mut self, path: &[u8]) -> io::Result<Option<Part>> {
        *self.1 += 1;
        self.0.seek(path)
    }
}

type Work<'a> = &'a mut dyn FnMut(&mut dyn Seekable);

/// Both listings of a path, and its archives.
fn output(path: &Path, mut with_state: impl FnMut(Work<'_>)) -> Vec<u8> {
    let (mut bytes, mut selection) = (Vec::new(), Selection::new(path.into(), "".into()));
    for is_recursive in [false, true] {
        with_state(&mut |state| {
            let files = list(state, (path, ""), is_recursive, usize::MAX).unwrap();
            let paths = files.map(|all| Vec::from_iter(all.into_iter().map(|it| it.path)));
            bytes.extend(format!("{paths:?}").bytes());
        });
    }
    while selection.needs_pass() {
        let mut archive = Vec::new();
        with_state(&mut |state| selection.write(state, &mut archive).unwrap());
        for entry in tar::Archive::new(&archive[..]).entries().unwrap() {
            let mut entry = entry.unwrap();
            bytes.extend_from_slice(&entry.path_bytes());
            bytes.extend_from_slice(&entry.link_name_bytes().unwrap_or_default());
            if !entry.header().entry_type().is_hard_link() {
                bytes.extend_from_slice(entry.header().as_bytes());
            }
            io::copy(&mut entry, &mut bytes).unwrap();
        }
    }
    bytes
}

#[test]
fn hints_skip_parts_and_never_change_the_result() {
    let folder = hedgerow_testkit::temp_dir();
    let repository = Repository::create(folder.path(), "a passphrase").unwrap();
    let (mut foreign_hints, mut counts) = (None, [0; 3]);
    for seed in 0..4 {
        let (trees, mut edits) = (Trees::open(Arc::new(MemVfs::new(0))).unwrap(), Edits::new(seed));
        let mut root = empty(&trees).unwrap();
        while root.totals().unwrap().entries < 20 {
            // Left to chance, a state stays tiny.
            let next = edits.edit(&trees, &root, 1).unwrap();
            if next.totals().unwrap().entries >= root.totals().unwrap().entries {
                root = next;
            }
        }
        let parts = || Parts::new(&root, CkptId::default(), b"").unwrap();
        let (draft, mut writer) = (repository.begin().unwrap(), StateWriter::default());
        let mut packs = draft.pack_set(&format!("state {seed}")).unwrap();
        let mut small = parts().with_memory(seed as usize * 400);
        while let Ok((part, slots)) = small.next_part() {
            slots.keys().for_each(|id| packs.put_chunk(&edits.chunks[id]).unwrap());
            writer.add(&mut packs, "state 0", &part).unwrap();
        }
        packs.finish().unwrap();
        let mut items = writer.finish(&draft).unwrap().0;
        let (hints, item) = (items.pop(), items.last().unwrap());
        let wrong = std::mem::replace(&mut foreign_hints, hints.clone());
        let services = [hints, wrong, None].map(|hints| {
            let mut service = Service::new("db");
            service.items.extend(items.iter().cloned().chain(hints));
            service
        });
        let open = |service| SavedState::open_with_hints(&repository, service, item).unwrap();
        let (whole, chunks) = (parts().into_manifest().unwrap().unwrap().0, open(&services[2]));
        let paths = whole.entries.iter().map(|it| path_of(&it.path));
        for path in paths.chain(["", "a/none", "b/"].map(Path::new)) {
            let mut whole: &mut dyn Source = &mut Whole::new(&whole, &chunks);
            let wanted = output(path, |work| work(&mut whole));
            for (service, count) in services.iter().zip(&mut counts) {
                let found = output(path, |work| work(&mut Counted(open(service), count)));
                assert!(found == wanted, "seed {seed}: {path:?}");
            }
        }
    }
    assert!(counts[0] < counts[2] * 2 / 3, "{counts:?}");
}
