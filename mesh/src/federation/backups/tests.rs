use std::fs;

use tempfile::TempDir;

use super::*;

const NO_LIMIT: u64 = 1 << 40;

fn folder(files: &[(&str, usize)]) -> TempDir {
    let folder = hedgerow_testkit::temp_dir();
    for (name, bytes) in files {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, vec![7; *bytes]).unwrap();
    }
    folder
}

fn backup_server(kept: &TempDir, bytes_max: u64) -> Box<dyn Stream> {
    let ((near, far), path) = (tokio::io::duplex(1024), kept.path().to_owned());
    tokio::spawn(async move { server::serve(Box::new(far), &path, bytes_max).await });
    Box::new(near)
}

async fn names(folder: &TempDir) -> Vec<String> {
    Folder::new(folder.path()).list().await.unwrap().into_keys().collect()
}

#[tokio::test]
async fn a_copy_gets_what_it_lacks_and_loses_backups_only_with_a_prune() {
    let here = folder(&[("keys/a.1", 9), ("data/s/2", 99_000), ("backups/2", 5), ("running/x", 0)]);
    let kept = folder(&[("keys/a.1", 9), ("data/s/1", 3), ("backups/1", 5), ("inventory/1", 1)]);
    let copied = push(backup_server(&kept, NO_LIMIT), here.path(), false).await.unwrap();
    assert_eq!(copied, Copied { files: 2, bytes: 99_005, removed: 1 });
    assert!(names(&kept).await.contains(&"backups/1".to_owned()));
    let copied = push(backup_server(&kept, NO_LIMIT), here.path(), true).await.unwrap();
    assert_eq!(copied, Copied { files: 0, bytes: 0, removed: 2 });

    let new = folder(&[]);
    fetch(backup_server(&kept, NO_LIMIT), new.path()).await.unwrap();
    assert_eq!(names(&new).await, ["backups/2", "data/s/2", "keys/a.1"]);
    assert_eq!(fs::read(new.path().join("data/s/2")).unwrap(), [7; 99_000]);
}

#[tokio::test]
async fn other_backups_do_not_replace_a_copy() {
    let (here, kept) = (folder(&[("keys/new.1", 9)]), folder(&[("keys/a.1", 9), ("backups/1", 5)]));
    let error = push(backup_server(&kept, NO_LIMIT), here.path(), true).await.unwrap_err();
    assert!(error.to_string().contains("different backups"), "{error}");
    assert_eq!(names(&kept).await, ["backups/1", "keys/a.1"]);
}

#[tokio::test]
async fn a_copy_that_does_not_fit_has_no_backup_without_its_packs() {
    let (here, kept) =
        (folder(&[("keys/a.1", 9), ("data/s/1", 90_000), ("backups/1", 5)]), folder(&[]));
    let error = push(backup_server(&kept, 50_000), here.path(), false).await.unwrap_err();
    assert!(error.to_string().contains("limit"), "{error}");
    assert_eq!(names(&kept).await, ["keys/a.1"]);
}

#[tokio::test]
async fn no_name_leads_out_of_the_folder() {
    let kept = folder(&[("secret", 1)]);
    for name in
        ["secret", "keys/../secret", "data/../secret", "/etc/passwd", "data//x", "keys/", ""]
    {
        let put = Request::Put { name: name.to_owned(), bytes: 1 };
        for request in [Request::Get(name.to_owned()), Request::Remove(name.to_owned()), put] {
            let mut wire = Wire(BufReader::new(backup_server(&kept, NO_LIMIT)));
            let error = wire.ask::<serde_json::Value>(&request).await.unwrap_err();
            assert!(error.to_string().contains("not a file of a backup"), "{request:?}: {error}");
        }
    }
}

#[tokio::test]
async fn a_damaged_or_incomplete_folder_takes_nothing_from_the_copy() {
    let whole = [("keys/a.1", 9), ("data/s/1", 500), ("backups/1", 5)];
    let (cut, fetching) = ([("keys/a.1", 9), ("data/s/1", 100)], [("keys/a.1", 9), (FETCHING, 0)]);
    for (here, why) in [(folder(&cut), "another size"), (folder(&fetching), "incomplete")] {
        let kept = folder(&whole);
        let error = push(backup_server(&kept, NO_LIMIT), here.path(), true).await.unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
        let files = Folder::new(kept.path()).list().await.unwrap();
        assert_eq!(files, whole.map(|(name, bytes)| (name.to_owned(), bytes as u64)).into());
    }
}
