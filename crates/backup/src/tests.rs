//! Backups in a folder that is then tampered with.

use std::path::Path;

use z4_proto::v1::{BackupShard, BeginBackupResponse, ReadBackupResponse};
use z4_types::{ClusterIncarnation, Millis};

use super::*;
use crate::manifest::MANIFEST;

const CLUSTER: &str = "0123456789abcdef0123456789abcdef";
const LIFE: ClusterIncarnation = ClusterIncarnation(1);
const NOW: Millis = Millis(10_000);

fn place(folder: &Path) -> BackupLocation {
    BackupLocation::open(folder.to_str().unwrap(), true).unwrap()
}

fn frozen(life: ClusterIncarnation, at_ms: u64) -> BeginBackupResponse {
    BeginBackupResponse {
        backup: 1,
        at_ms,
        cluster: CLUSTER.into(),
        life: life.to_string(),
        registry: "users".into(),
        shards: vec![BackupShard { id: 1, ..BackupShard::default() }],
    }
}

async fn create(
    place: &BackupLocation,
    key: Option<&EncryptionKey>,
    life: ClusterIncarnation,
    at_ms: u64,
    fails: bool,
) -> Result<Backup, Failure> {
    let read = |_| async move {
        if fails {
            Err(invalid("gone"))
        } else {
            Ok(ReadBackupResponse { rows: "secret rows".into(), last: true })
        }
    };
    Backup::create(place, key, RATE_DEFAULT, &frozen(life, at_ms), read, drop).await
}

async fn verify(place: &BackupLocation, key: Option<&EncryptionKey>) -> Result<Vec<u8>, String> {
    let (backup, mut all) =
        (Backup::find(place.clone(), key, None, NOW).await.map_err(|error| error.to_string())?, Vec::new());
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
        EncryptionKey::read(&folder.path().join(name)).unwrap()
    });
    for (at, key) in [(1, None), (2, Some(&keys[0]))] {
        let own = create(&place(folder.path()), key, LIFE, at, false).await.unwrap().place;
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
    let mut backup = create(&place(folder.path()), None, LIFE, 1, false).await.unwrap();
    backup.manifest.registry.name = "../0-0.part".into();
    backup.place.put(MANIFEST, backup.manifest.encode(None)).await.unwrap();
    assert!(verify(&backup.place, None).await.unwrap_err().contains("not a name that z4 uses"));
}

#[tokio::test]
async fn only_older_complete_backups_of_the_same_life_count_for_the_retention() {
    let folder = tempfile::tempdir().unwrap();
    let place = place(folder.path());
    for (at, life, is_interrupted) in [
        (1, ClusterIncarnation(2), false),
        (2, LIFE, true),
        (3, LIFE, false),
        (4, LIFE, false),
        (5, LIFE, true),
    ] {
        let backup = create(&place, None, life, at, false).await.unwrap();
        if is_interrupted {
            std::fs::remove_file(backup.place.child(MANIFEST).to_string()).unwrap();
        }
    }
    for wrong_time in [8_000, 9_000] {
        create(&place, None, LIFE, wrong_time, false).await.unwrap();
    }
    let of_first_release = create(&place, None, LIFE, 0, false).await.unwrap().place;
    std::fs::rename(of_first_release.to_string(), format!("{place}/19700101T000000.000Z-{CLUSTER:.12}"))
        .unwrap();

    let newest = create(&place, None, LIFE, 6, false).await.unwrap();
    let removed = newest.prune(&place, 2.try_into().unwrap(), |_| true).await.unwrap();
    assert_eq!(removed, [3, 2].map(|at| format!("19700101T000000.00{at}Z-{LIFE}")));
    assert_eq!(place.list().await.unwrap().len(), 7);
}

#[tokio::test]
async fn somebody_has_to_choose_between_lives() {
    let folder = tempfile::tempdir().unwrap();
    let place = place(folder.path());
    for (at, life) in [(1, LIFE), (2, LIFE), (3, ClusterIncarnation(2))] {
        create(&place, None, life, at, false).await.unwrap();
    }

    let time_of =
        async |life| Backup::find(place.clone(), None, life, NOW).await.map(|backup| backup.manifest.at.0);
    assert!(time_of(None).await.unwrap_err().to_string().contains("several life IDs"));
    assert_eq!(time_of(Some(LIFE)).await.unwrap(), 2);
    assert!(
        time_of(Some(ClusterIncarnation(3))).await.unwrap_err().to_string().contains("no backup of life")
    );
}

#[tokio::test]
async fn a_backup_that_lacks_a_part_does_not_count_for_the_retention() {
    let folder = tempfile::tempdir().unwrap();
    let place = place(folder.path());
    create(&place, None, LIFE, 1, false).await.unwrap();
    let damaged = create(&place, None, LIFE, 2, false).await.unwrap();
    std::fs::write(format!("{}/1-0.part", damaged.place), "").unwrap();

    let newest = create(&place, None, LIFE, 3, false).await.unwrap();
    assert_eq!(newest.prune(&place, 2.try_into().unwrap(), |_| true).await.unwrap(), [""; 0]);
}

#[tokio::test]
async fn a_backup_fails_if_it_is_pruned_while_it_runs() {
    let folder = tempfile::tempdir().unwrap();
    let place = &place(folder.path());
    let read = |_| async move {
        create(place, None, LIFE, 2, false).await?.prune(place, 1.try_into().unwrap(), |_| true).await?;
        Ok::<_, Failure>(ReadBackupResponse { rows: "rows".into(), last: true })
    };
    assert!(Backup::create(place, None, RATE_DEFAULT, &frozen(LIFE, 1), read, drop).await.is_err());
}

#[tokio::test]
async fn a_failed_backup_leaves_nothing_behind() {
    let folder = tempfile::tempdir().unwrap();
    let place = place(folder.path());
    assert!(create(&place, None, LIFE, 1, true).await.is_err());
    assert!(place.list().await.unwrap().is_empty());
}

#[tokio::test]
async fn an_oversized_manifest_spoils_only_its_own_backup() {
    let folder = tempfile::tempdir().unwrap();
    let place = place(folder.path());
    let spoilt = create(&place, None, LIFE, 1, false).await.unwrap().place.child(MANIFEST);
    std::fs::File::create(spoilt.to_string()).unwrap().set_len(crate::manifest::FILE_BYTES_MAX + 1).unwrap();
    create(&place, None, LIFE, 2, false).await.unwrap();
    assert_eq!(verify(&place, None).await.unwrap(), b"userssecret rows");
}

#[tokio::test]
async fn a_backup_from_the_future_is_not_taken_for_the_newest() {
    let folder = tempfile::tempdir().unwrap();
    let place = place(folder.path());
    let future = create(&place, None, LIFE, NOW.0 + 3_600_000, false).await.unwrap();
    verify(&place, None).await.expect("there is no other one");

    create(&place, None, LIFE, NOW.0, false).await.unwrap();
    assert!(verify(&place, None).await.unwrap_err().contains("is dated in the future"));
    verify(&future.place, None).await.expect("it can be named");
}

#[tokio::test]
async fn backups_of_the_same_millisecond_leave_each_other_alone() {
    let folder = tempfile::tempdir().unwrap();
    let place = &place(folder.path());
    let read = |_| async move {
        assert!(create(place, None, LIFE, 1, true).await.is_err());
        create(place, None, LIFE, 1, false).await?;
        Ok::<_, Failure>(ReadBackupResponse { rows: " of the first".into(), last: true })
    };
    let first = Backup::create(place, None, RATE_DEFAULT, &frozen(LIFE, 1), read, drop).await.unwrap();
    assert_eq!(verify(&first.place, None).await.unwrap(), b"users of the first");
    assert_eq!(verify(place, None).await.unwrap(), b"userssecret rows");
}
