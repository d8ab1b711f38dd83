//! The trees against a `BTreeMap`, and what their operations cost.

mod faults;

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use hedgerow_replication::vfs::{Listed, MemVfs, VfsFile};
use hedgerow_testkit::seeds;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::page::Draft;
use super::*;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

#[test]
fn edits_diffs_and_imports_agree_with_a_model_whatever_the_history() {
    for seed in seeds(3) {
        let (mut random, trees, peer) = (Random::new(seed), fresh(), fresh());
        let (mut model, mut root, mut copy) = (Model::new(), Root::default(), Root::default());
        for _ in 0..30 {
            let (before, mut editor) = (model.clone(), trees.edit(&root));
            let count = [1, 3, 30, 900][random.below(4)];
            (0..count).for_each(|_| random.edit(&mut editor, &mut model));
            let (start, end) = (random.key(), random.key());
            let end = if random.below(3) == 0 { vec![255] } else { end };
            let start = if random.below(3) == 0 { vec![] } else { start };
            let (keys, inside) =
                (Keys::between(&start, &end), |key: &Vec<u8>| (&start..&end).contains(&key));
            let expected: Vec<_> = model.clone().into_iter().filter(|row| inside(&row.0)).collect();
            assert!(editor.first(keys.clone()).unwrap().as_ref() == expected.first());
            let snapshot = editor.range(keys.clone());
            if random.below(3) == 0 {
                editor.remove_range(keys.clone()).unwrap();
                model.retain(|key, _| !inside(key));
            }
            let new = editor.root().unwrap();
            assert!(snapshot.map(Result::unwrap).eq(expected));
            assert!(rows(&new).unwrap() == model, "seed {seed}");
            assert_eq!(new, put(&fresh(), &Root::default(), model.clone()).unwrap(), "seed {seed}");
            let expected = differences(&before, &model).filter(|it| inside(&it.key));
            assert!(root.diff(&new, keys).map(Result::unwrap).eq(expected), "seed {seed}");
            copy = fetch(&peer, &copy, &new).0;
            root = new;
        }
    }
}

#[test]
fn a_tree_that_shrinks_to_nothing_keeps_its_shape() {
    let trees = fresh();
    let wide = |numbers: Range<u32>| numbers.map(|n| (n.to_be_bytes().repeat(256), vec![0; 1024]));
    // Each row is a page, and the last page of each level has one child.
    for count in 1..24 {
        let all = put(&trees, &Root::default(), wide(0..count)).unwrap();
        for first in [count - 1, count] {
            let rest = trees.apply(&all, wide(0..first).map(|row| Ok((row.0, None)))).unwrap();
            assert_eq!(rest, put(&trees, &Root::default(), wide(first..count)).unwrap());
            fetch(&trees, &all, &rest);
        }
    }
}

#[test]
fn a_prefix_may_end_with_the_highest_byte() {
    let keys: [&[u8]; 6] = [&[], &[1], &[1, 255], &[1, 255, 0], &[2], &[255, 255]];
    let root = put(&fresh(), &Root::default(), keys.map(|key| (key.to_vec(), vec![]))).unwrap();
    assert_eq!(keys.map(|key| root.range(Keys::prefix(key)).count()), [6, 3, 2, 1, 1, 1]);
    assert_eq!(keys.map(|key| root.range(Keys::all().after(key)).count()), [5, 4, 3, 2, 1, 0]);
}

#[test]
fn a_small_change_costs_few_bytes() {
    let (vfs, peer) = (Counted(MemVfs::new(0), Arc::default()), fresh());
    let trees = open(&vfs).unwrap();
    let (old, [_, bulk, _]) =
        vfs.cost(|| put(&trees, &Root::default(), numbered(0..30_000)).unwrap());
    trees.commit(commit_of(&old)).unwrap();
    let copy = fetch(&peer, &Root::default(), &old).0;
    let (trees, [opening, ..]) = vfs.cost(|| open(&vfs).unwrap());
    let old = trees.committed().root("a");
    let (new, [_, written, syncs]) = vfs.cost(|| {
        let new = put(&trees, &old, [(vec![0, 0, 50], vec![1; 40])]).unwrap();
        (0..2).for_each(|_| trees.commit(commit_of(&new)).unwrap());
        new
    });
    trees.clear_cache();
    let (count, [diff, ..]) = vfs.cost(|| old.diff(&new, Keys::all()).count());
    let (_, link, trips) = fetch(&peer, &copy, &new);
    println!("bulk {bulk}, opening {opening}, change {written}, diff {diff}, link {link}");
    assert_eq!((count, syncs, trips), (1, 2, 3));
    assert!(
        bulk < 2_000_000 && opening < 500 && written < 20_000 && diff < 40_000 && link < 20_000
    );
}

#[test]
#[ignore = "exhaustive"]
fn a_huge_scattered_edit_has_bounded_garbage_and_writes() {
    let vfs = Counted(MemVfs::new(0), Arc::default());
    let trees = open(&vfs).unwrap();
    let mut peak = 0;
    let scattered = numbered((0..40_000).map(|n: u32| n.wrapping_mul(0x9e37_79b9)));
    let scattered = scattered.inspect(|_| peak = peak.max(trees.file_bytes()));
    let (root, [_, written, _]) = vfs.cost(|| put(&trees, &Root::default(), scattered).unwrap());
    peak = peak.max(trees.file_bytes());
    trees.compact().unwrap();
    let used = vfs.0.used_bytes();
    println!("used {used}, peak {peak}, written {written}");
    assert_eq!(root.range(Keys::all()).count(), 40_000);
    assert!(peak < 5 * used && written < 20 * used);
}

#[test]
fn compaction_keeps_sharing_and_all_that_is_held() {
    let trees = fresh();
    let base = put(&trees, &Root::default(), numbered(0..5000)).unwrap();
    let versions = [6000, 7000, 8000].map(|n| put(&trees, &base, numbered(n..n + 1)).unwrap());
    let only_iterated =
        put(&trees, &Root::default(), numbered(9000..12_000)).unwrap().range(Keys::all());
    trees.compact().unwrap();
    assert!(trees.file_bytes() < 320_000);
    assert!(only_iterated.map(Result::unwrap).eq(numbered(9000..12_000)));
    for root in versions {
        assert_eq!(rows(&root).unwrap().len(), 5001);
        trees.commit(commit_of(&root)).unwrap();
    }
    assert!(matches!(fresh().commit(commit_of(&base)), Err(Error::Invalid(_))));
}

#[test]
fn limits_hold_for_keys_that_avoid_boundaries() {
    let (trees, empty, mut draft) = (fresh(), Root::default(), Draft::default());
    draft.push(b"", &[0; 2000]);
    let hostile = numbered(0..3000).filter(|(key, value)| !draft.ends_with(0, key, value));
    let largest = (vec![9; KEY_BYTES_MAX], vec![0; VALUE_BYTES_MAX]);
    fetch(&fresh(), &empty, &put(&trees, &empty, hostile.chain([largest])).unwrap());
    for row in [(vec![0; KEY_BYTES_MAX + 1], vec![]), (vec![], vec![0; VALUE_BYTES_MAX + 1])] {
        assert!(matches!(put(&trees, &empty, [row]), Err(Error::Invalid(_))));
    }
    let commit = Commit { blob: vec![0; COMMIT_BYTES_MAX], ..Commit::default() };
    assert!(matches!(trees.commit(commit), Err(Error::Invalid(_))));
}

#[test]
fn the_root_hash_is_part_of_the_format() {
    let root = put(&fresh(), &Root::default(), numbered(0..8000)).unwrap();
    assert_eq!(format!("{root:?}"), "Root(10a1e1073e541ba3)");
}

fn open(vfs: &(impl Vfs + Clone + 'static)) -> Result<Trees> {
    Trees::open(Arc::new(vfs.clone()))
}

fn fresh() -> Trees {
    open(&MemVfs::new(0)).unwrap()
}

fn numbered(numbers: impl Iterator<Item = u32>) -> impl Iterator<Item = Row> {
    numbers.map(|n| (n.to_be_bytes().to_vec(), vec![n as u8; 40]))
}

fn put(trees: &Trees, root: &Root, rows: impl IntoIterator<Item = Row>) -> Result<Root> {
    trees.apply(root, rows.into_iter().map(|(key, value)| Ok((key, Some(value)))))
}

fn rows(root: &Root) -> Result<Model> {
    root.range(Keys::all()).collect()
}

fn commit_of(root: &Root) -> Commit {
    let roots = [("a".into(), root.clone()), ("empty".into(), Root::default())];
    Commit { roots: roots.into(), blob: root.hash().to_vec() }
}

fn differences(old: &Model, new: &Model) -> impl Iterator<Item = Difference> {
    let keys: std::collections::BTreeSet<_> = old.keys().chain(new.keys()).cloned().collect();
    keys.into_iter()
        .map(|key| Difference { old: old.get(&key).cloned(), new: new.get(&key).cloned(), key })
        .filter(|it| it.old != it.new)
}

/// Returns the copy, the bytes on the link, and the round trips.
fn fetch(trees: &Trees, base: &Root, target: &Root) -> (Root, usize, usize) {
    let (mut import, mut bytes, mut trips) = (trees.import(base, target.hash(), u64::MAX), 0, 0);
    while !import.wanted().is_empty() {
        trips += 1;
        for request in import.wanted() {
            let page = target.export(&request).unwrap();
            bytes += request.len() + page.len();
            import = import.receive(&request, &page).unwrap();
        }
    }
    let copy = import.finish().unwrap();
    assert_eq!(&copy, target);
    (copy, bytes, trips)
}

struct Random(ChaCha8Rng);

impl Random {
    fn new(seed: u64) -> Self {
        Self(ChaCha8Rng::seed_from_u64(seed))
    }

    fn below(&mut self, end: usize) -> usize {
        self.0.next_u32() as usize % end
    }

    /// Long keys give deep trees with few rows.
    fn key(&mut self) -> Vec<u8> {
        let n = self.below(1000);
        (n as u16).to_be_bytes().repeat(n * 7 % 400)
    }

    fn edit(&mut self, editor: &mut Editor, model: &mut Model) {
        let key = self.key();
        assert!(editor.get(&key).unwrap().as_ref() == model.get(&key));
        if let Some(length) = [0, 1, 40, 900].get(self.below(6)) {
            let value = vec![self.below(2) as u8; *length];
            editor.put(&key, &value).unwrap();
            model.insert(key, value);
        } else {
            editor.remove(&key).unwrap();
            model.remove(&key);
        }
    }
}

/// A disk or file that counts read bytes, written bytes and syncs.
#[derive(Clone, Debug)]
struct Counted<T>(T, Arc<[AtomicU64; 3]>);

impl Counted<MemVfs> {
    fn cost<T>(&self, act: impl FnOnce() -> T) -> (T, [u64; 3]) {
        self.1.iter().for_each(|count| count.store(0, Relaxed));
        (act(), self.1.each_ref().map(|count| count.load(Relaxed)))
    }
}

impl Vfs for Counted<MemVfs> {
    fn create(&self, path: &str) -> io::Result<Box<dyn VfsFile>> {
        Ok(Box::new(Counted(self.0.create(path)?, self.1.clone())))
    }
    fn open(&self, path: &str) -> io::Result<Box<dyn VfsFile>> {
        Ok(Box::new(Counted(self.0.open(path)?, self.1.clone())))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.0.remove(path)
    }
    fn create_folder(&self, path: &str) -> io::Result<()> {
        self.0.create_folder(path)
    }
    fn remove_folder(&self, path: &str) -> io::Result<()> {
        self.0.remove_folder(path)
    }
    fn sync_folder(&self, path: &str) -> io::Result<()> {
        self.1[2].fetch_add(1, Relaxed);
        self.0.sync_folder(path)
    }
    fn list(&self, path: &str) -> io::Result<Vec<Listed>> {
        self.0.list(path)
    }
}

impl VfsFile for Counted<Box<dyn VfsFile>> {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.1[0].fetch_add(into.len() as u64, Relaxed);
        self.0.read_at(offset, into)
    }
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.1[1].fetch_add(bytes.len() as u64, Relaxed);
        self.0.write_at(offset, bytes)
    }
    fn sync(&mut self) -> io::Result<()> {
        self.1[2].fetch_add(1, Relaxed);
        self.0.sync()
    }
    fn len_bytes(&self) -> io::Result<u64> {
        self.0.len_bytes()
    }
}
