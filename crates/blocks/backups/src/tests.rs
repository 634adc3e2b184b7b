//! Archives in a folder.

use crate::{Archive, Client, Keys, payloads, transfer::pause_after};
use outrigger_kernel::Wall;
use outrigger_sim::SimWorld;
use std::{fs, iter, path::Path, time::Duration};

async fn in_folder(test: fn(&Path, &dyn Fn(Keys) -> Archive)) {
    let client = Client::new(iter::empty(), SimWorld::new(1), Default::default());
    let folder = tempfile::tempdir().unwrap();
    let location = folder.path().join("archive");
    let open = move |keys| Archive::open(location.to_str().unwrap(), client.clone(), keys).unwrap();
    tokio::task::spawn_blocking(move || test(folder.path(), &open)).await.unwrap();
}

#[tokio::test]
async fn an_archive_belongs_to_one_store() {
    in_folder(|_, open| {
        let archive = open(Keys::default());
        archive.begin(1, 1, Wall(1)).unwrap();
        assert!(archive.begin(2, 1, Wall(1)).unwrap_err().to_string().contains("another store"));
        archive.begin(1, 2, Wall(2)).unwrap();
    })
    .await;
}

#[test]
fn the_pause_after_a_slow_part_does_not_outlast_the_snapshot() {
    assert_eq!(pause_after(Duration::from_millis(50)), Duration::from_secs(1));
    assert!(pause_after(Duration::from_secs(4)) < Duration::from_secs(30));
}

#[cfg(feature = "age")]
#[tokio::test]
async fn a_file_of_any_length_needs_its_key() {
    use crate::transfer::PART_BYTES;
    use age::{pq::Identity, secrecy::ExposeSecret};
    use outrigger_kernel::disk::Disk;
    in_folder(|folder, open| {
        let key = Identity::generate();
        let generation = open(Keys::to_recipients(&[key.to_public().to_string()]).unwrap())
            .begin(1, 1, Wall(1))
            .unwrap();
        let read_with = |key: &Identity| {
            fs::write(
                folder.join("key"),
                format!("\u{feff}# ours\r\n {} \r\n", key.to_string().expose_secret()),
            )
            .unwrap();
            open(Keys::from_identity_file(&folder.join("key")).unwrap()).generations().unwrap()[0]
                .open("rows")
        };

        for length in [0, 1, 1 << 16, PART_BYTES, 3 * PART_BYTES + 1] {
            let data = Vec::from_iter((0..length).map(|it| (it % 251) as u8));
            let file = generation.create("rows").unwrap();
            file.write_at(&data, 0).unwrap();
            assert!(generation.has_write_of_unknown_outcome());
            file.sync().unwrap();
            let file = read_with(&key).unwrap();
            let mut read = vec![0; file.length().unwrap() as usize];
            file.read_at(&mut read, 0).unwrap();
            assert!(read == data && !generation.has_write_of_unknown_outcome(), "{length}");
        }
        assert!(read_with(&Identity::generate()).unwrap_err().to_string().contains("another key"));
        assert!(generation.open("rows").unwrap_err().to_string().contains("--key-file"));
    })
    .await;
}

#[tokio::test]
async fn payloads_are_copied_once_they_can_be_read_and_are_put_back() {
    in_folder(|folder, open| {
        let archive = open(Keys::default());
        let backup = &*archive.begin(1, 1, Wall(1)).unwrap();
        let source = folder.join("blobs");
        let wanted = [("0a".to_owned(), source.to_str().unwrap().to_owned())].into();
        assert!(payloads::copy(archive.client(), &wanted, backup).unwrap().is_some());
        assert!(payloads::verify(backup).is_err());

        fs::create_dir(&source).unwrap();
        fs::write(source.join("0a"), "scan").unwrap();
        assert_eq!(payloads::copy(archive.client(), &wanted, backup).unwrap(), None);
        assert_eq!(payloads::verify(backup).unwrap(), 1);
        fs::remove_dir_all(&source).unwrap();
        assert_eq!(payloads::restore(archive.client(), &wanted, backup).unwrap(), None);
        assert_eq!(fs::read(source.join("0a")).unwrap(), b"scan");
        fs::write(format!("{backup}/rows-payload-0a"), "scam").unwrap();
        assert!(payloads::verify(backup).unwrap_err().to_string().contains("damaged"));
    })
    .await;
}
