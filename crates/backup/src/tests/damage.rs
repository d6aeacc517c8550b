//! A missing, truncated or altered object gives an error that names it, and never wrong data.

use super::{
    golden::{self, LAST_LSN},
    rig::{TestStore, restore},
};
use crate::{Error, Point, Result};
use std::{fs, path::Path};

/// Copies a directory, and returns the names of its files in order.
pub(super) fn copy(from: &Path, to: &Path, prefix: &str) -> Vec<String> {
    fs::create_dir_all(to.join(prefix)).unwrap();
    let mut names = Vec::new();
    for entry in fs::read_dir(from.join(prefix)).unwrap() {
        let name = format!("{prefix}{}", entry.unwrap().file_name().display());
        if from.join(&name).is_dir() {
            names.extend(copy(from, to, &format!("{name}/")));
        } else {
            fs::copy(from.join(&name), to.join(&name)).unwrap();
            names.push(name);
        }
    }
    names.sort();
    names
}

/// Restores everything that is listed, and asserts that what succeeds is right. Returns the errors.
pub(super) async fn restore_everything(directory: &Path) -> Result<Vec<Error>> {
    let rig = TestStore::new(directory);
    rig.target(1).check().await?;
    let repository = rig.repository();
    let timeline = repository.timeline().await?;
    let mut points: Vec<_> = timeline.root.live().map(|it| Ok(Point::from(it))).collect();
    points.push(timeline.latest().await);
    for time_ms in (1..=LAST_LSN).map(|lsn| lsn * 1000) {
        if timeline.spans().iter().any(|span| span.contains(&time_ms)) {
            points.push(timeline.at(time_ms).await);
        }
    }
    let mut errors = Vec::from_iter(timeline.uncertainty());
    for point in points {
        let restored = async {
            let point = point?;
            let expected = golden::state_of(&point);
            assert!(restore(&repository, point).await? == expected, "the data is wrong");
            Ok(())
        };
        errors.extend(restored.await.err());
    }
    Ok(errors)
}

#[tokio::test]
async fn each_damaged_object_is_named_and_no_wrong_data_is_returned() {
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path();
    let names = copy(&golden::directory(), directory, "");
    assert_eq!(restore_everything(directory).await, Ok(Vec::new()));
    let last = |kind: &str| names.iter().rfind(|name| name.contains(kind)).unwrap();
    for name in names.iter().filter(|name| !name.contains("/roots/") || *name == last("/roots/")) {
        let path = directory.join(name);
        let intact = fs::read(&path).unwrap();
        let mut versions = vec![None];
        versions
            .extend([0, intact.len() / 2, intact.len() - 1].map(|it| Some(intact[..it].into())));
        for at in [0, 5, 9, 40, intact.len() / 2, intact.len() - 1] {
            let mut altered = intact.clone();
            altered[at] ^= 1;
            versions.push(Some(altered));
        }
        for (number, version) in versions.into_iter().enumerate() {
            match &version {
                Some(bytes) => fs::write(&path, bytes).unwrap(),
                None => fs::remove_file(&path).unwrap(),
            }
            let errors = restore_everything(directory).await.unwrap_or_else(|error| vec![error]);
            for error in &errors {
                assert!(error.to_string().contains(name), "{name}, damage {number}: {error}");
            }
            // No object refers to the newest root or log object. Losing that root, or that log
            // object's summary, therefore only removes backups or times from the listing.
            let lists_less = match name == last("/log/") {
                true => {
                    let timeline = TestStore::new(directory).repository().timeline().await;
                    timeline.is_ok_and(|timeline| timeline.spans() == [2000..=4000])
                }
                false => name == last("/roots/") && version.is_none(),
            };
            assert!(lists_less || !errors.is_empty(), "{name}, damage {number} is not noticed");
        }
        fs::write(&path, intact).unwrap();
    }
}
