//! Backups in a folder that is then tampered with.

use std::path::Path;

use z4_proto::v1::{BackupShard, BeginBackupResponse, ReadBackupResponse};

use super::*;
use crate::manifest::MANIFEST;

fn place(folder: &Path) -> Place {
    Place::open(folder.to_str().unwrap(), true).unwrap()
}

async fn create(
    place: &Place,
    key: Option<&Key>,
    cluster: &str,
    at_ms: u64,
    fails: bool,
) -> Result<Backup, Failure> {
    let shards = vec![BackupShard { id: 1, ..BackupShard::default() }];
    let frozen =
        BeginBackupResponse { backup: 1, at_ms, cluster: cluster.into(), registry: "users".into(), shards };
    let read = |_| async move {
        if fails {
            Err(invalid("gone"))
        } else {
            Ok(ReadBackupResponse { rows: "secret rows".into(), last: true })
        }
    };
    Backup::create(place, key, RATE_DEFAULT, &frozen, read, drop).await
}

async fn verify(place: &Place, key: Option<&Key>) -> Result<Vec<u8>, String> {
    let (backup, mut all) =
        (Backup::open(place.clone(), key).await.map_err(|error| error.to_string())?, Vec::new());
    for part in backup.manifest.parts() {
        all.extend(backup.read(part).await.map_err(|error| error.to_string())?);
    }
    Ok(all)
}

#[tokio::test]
async fn every_flipped_byte_and_missing_file_is_noticed() {
    let folder = tempfile::tempdir().unwrap();
    let keys = ["a", "b"].map(|name| {
        std::fs::write(folder.path().join(name), name.repeat(32)).unwrap();
        Key::read(&folder.path().join(name)).unwrap()
    });
    for (at, key) in [(1, None), (2, Some(&keys[0]))] {
        let own = create(&place(folder.path()), key, "c", at, false).await.unwrap().place;
        for name in [MANIFEST, "0-0.part", "1-0.part"] {
            let file = format!("{own}/{name}");
            let good = std::fs::read(&file).unwrap();
            assert!(key.is_none() || !good.windows(6).any(|bytes| bytes == b"secret"));
            for at in 0..good.len() {
                std::fs::write(&file, [&good[..at], &[good[at] ^ 1], &good[at + 1..]].concat()).unwrap();
                assert!(verify(&own, key).await.is_err(), "byte {at} of {name}");
            }
            std::fs::remove_file(&file).unwrap();
            assert!(verify(&own, key).await.is_err());
            std::fs::write(&file, good).unwrap();
        }
        assert_eq!(verify(&own, key).await.unwrap(), b"userssecret rows");
        assert!(verify(&own, Some(&keys[1])).await.is_err());
    }
}

#[tokio::test]
async fn a_name_cannot_lead_out_of_the_backup() {
    let folder = tempfile::tempdir().unwrap();
    let mut backup = create(&place(folder.path()), None, "c", 1, false).await.unwrap();
    backup.manifest.registry.name = "../0-0.part".into();
    backup.place.put(MANIFEST, backup.manifest.encode(None)).await.unwrap();
    assert!(verify(&backup.place, None).await.unwrap_err().contains("cannot have written"));
}

#[tokio::test]
async fn only_complete_backups_of_the_same_cluster_count_for_the_retention() {
    let folder = tempfile::tempdir().unwrap();
    let place = place(folder.path());
    for (at, (cluster, fails)) in
        (0..).zip([("other", false), ("c", true), ("c", false), ("c", false), ("c", true)])
    {
        assert_eq!(create(&place, None, cluster, at, fails).await.is_err(), fails);
    }
    assert_eq!(
        place.prune("c", 1.try_into().unwrap()).await.unwrap(),
        ["19700101T000000.002Z-c", "19700101T000000.001Z-c"]
    );
    assert_eq!(place.list().await.unwrap().len(), 3);
    assert!(verify(&place, None).await.unwrap_err().contains("several clusters"));
}
