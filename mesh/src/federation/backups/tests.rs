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

fn backup_server(remote: &TempDir, bytes_max: u64) -> Box<dyn Stream> {
    let ((near, far), path) = (tokio::io::duplex(1024), remote.path().to_owned());
    tokio::spawn(async move { server::serve(Box::new(far), &path, bytes_max).await });
    Box::new(near)
}

async fn names(folder: &TempDir) -> Vec<String> {
    Folder::new(folder.path()).list().await.unwrap().into_keys().collect()
}

#[tokio::test]
async fn a_copy_gets_what_it_lacks_and_loses_backups_only_with_a_prune() {
    let local =
        folder(&[("keys/a.1", 9), ("data/s/2", 99_000), ("backups/2", 5), ("running/x", 0)]);
    let remote = folder(&[("keys/a.1", 9), ("data/s/1", 3), ("backups/1", 5), ("inventory/1", 1)]);
    let copied = push(backup_server(&remote, NO_LIMIT), local.path(), false).await.unwrap();
    assert_eq!(copied, Copied { files: 2, bytes: 99_005, removed: 1 });
    assert!(names(&remote).await.contains(&"backups/1".to_owned()));
    let copied = push(backup_server(&remote, NO_LIMIT), local.path(), true).await.unwrap();
    assert_eq!(copied, Copied { files: 0, bytes: 0, removed: 2 });

    let new = folder(&[]);
    fetch(backup_server(&remote, NO_LIMIT), new.path()).await.unwrap();
    assert_eq!(names(&new).await, ["backups/2", "data/s/2", "keys/a.1"]);
    assert_eq!(fs::read(new.path().join("data/s/2")).unwrap(), [7; 99_000]);
}

#[tokio::test]
async fn other_backups_do_not_replace_a_copy() {
    let (local, remote) =
        (folder(&[("keys/new.1", 9)]), folder(&[("keys/a.1", 9), ("backups/1", 5)]));
    let error = push(backup_server(&remote, NO_LIMIT), local.path(), true).await.unwrap_err();
    assert!(error.to_string().contains("different backups"), "{error}");
    assert_eq!(names(&remote).await, ["backups/1", "keys/a.1"]);
}

#[tokio::test]
async fn a_copy_that_does_not_fit_has_no_backup_without_its_packs() {
    let (local, remote) =
        (folder(&[("keys/a.1", 9), ("data/s/1", 90_000), ("backups/1", 5)]), folder(&[]));
    let error = push(backup_server(&remote, 50_000), local.path(), false).await.unwrap_err();
    assert!(error.to_string().contains("limit"), "{error}");
    assert_eq!(names(&remote).await, ["keys/a.1"]);
}

#[tokio::test]
async fn no_name_leads_out_of_the_folder() {
    let remote = folder(&[("secret", 1)]);
    for name in
        ["secret", "keys/../secret", "data/../secret", "/etc/passwd", "data//x", "keys/", ""]
    {
        let put = Request::Put { name: name.to_owned(), bytes: 1 };
        for request in [Request::Get(name.to_owned()), Request::Remove(name.to_owned()), put] {
            let mut wire = Wire(BufReader::new(backup_server(&remote, NO_LIMIT)));
            let error = wire.ask::<serde_json::Value>(&request).await.unwrap_err();
            assert!(error.to_string().contains("not a file of a backup"), "{request:?}: {error}");
        }
    }
}

#[tokio::test]
async fn a_damaged_or_incomplete_folder_takes_nothing_from_the_copy() {
    let intact = [("keys/a.1", 9), ("data/s/1", 500), ("backups/1", 5)];
    let (truncated, fetching) =
        ([("keys/a.1", 9), ("data/s/1", 100)], [("keys/a.1", 9), (FETCHING, 0)]);
    for (local, why) in [(folder(&truncated), "another size"), (folder(&fetching), "incomplete")] {
        let remote = folder(&intact);
        let error = push(backup_server(&remote, NO_LIMIT), local.path(), true).await.unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
        let files = Folder::new(remote.path()).list().await.unwrap();
        assert_eq!(files, intact.map(|(name, bytes)| (name.to_owned(), bytes as u64)).into());
    }
}

#[tokio::test]
async fn damage_on_either_side_is_repaired_from_the_other_and_never_spreads() {
    let is_intact = |_: &str, path: &Path| Ok(fs::metadata(path)?.len() == 9);
    let local = folder(&[
        ("keys/a.1", 9),
        ("data/s/1.retired", 1),
        ("data/s/2", 9),
        ("data/s/3", 9),
        ("data/s/4", 1),
    ]);
    let remote = folder(&[
        ("keys/a.1", 9),
        ("data/s/1", 9),
        ("data/s/2", 1),
        ("data/s/3.retired", 1),
        ("data/s/4", 2),
        ("data/t/1", 9),
    ]);
    let server = || backup_server(&remote, NO_LIMIT);
    let sent = push_verified(server(), local.path(), true, &is_intact).await.unwrap();
    assert_eq!(sent, Copied { files: 2, bytes: 18, removed: 0 });

    let faulty = ["data/s/1.retired", "data/s/4", "data/t/*"];
    assert_eq!(repair(server(), local.path(), &faulty, &is_intact).await.unwrap().files, 2);
    let size = |name| fs::metadata(local.path().join(name)).unwrap().len();
    assert_eq!(["data/s/1.retired", "data/s/4", "data/t/1"].map(size), [9, 1, 9]);

    fs::remove_file(local.path().join("data/s/4")).unwrap();
    push_verified(server(), local.path(), true, &is_intact).await.unwrap();
    assert_eq!(names(&remote).await, ["data/s/1", "data/s/2", "data/s/3", "data/t/1", "keys/a.1"]);
}
