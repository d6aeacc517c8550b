//! `holdfast snapshot create`: the hook before, the freeze, the snapshot, the thaw, and the hook
//! after. Each step that has started is undone, whatever fails or interrupts the later ones.

use super::{hook::hook, tables};
use crate::{
    args::SnapshotCreateArgs,
    commands::{labels::remark_doubtful, show},
    failure::Failure,
    print::remark,
    stop::Interrupts,
};
use holdfast_api::{
    client::{Client, ClientError},
    types::{
        CreateSnapshot, CreateSnapshotGroup, SnapshotGroupStatus, SnapshotState, SnapshotStatus,
        VolumeStatus,
    },
};
use holdfast_device::Frozen;
use holdfast_io::mountinfo;
use serde::Serialize;
use std::{collections::BTreeMap, path::PathBuf, slice};

/// The API's response, which `-o json` prints unchanged.
#[derive(Serialize)]
#[serde(untagged)]
enum Created {
    One(Box<SnapshotStatus>),
    Group(SnapshotGroupStatus),
}

impl Created {
    fn snapshots(&self) -> &[SnapshotStatus] {
        match self {
            Self::One(snapshot) => slice::from_ref(&**snapshot),
            Self::Group(group) => &group.snapshots,
        }
    }
}

pub(super) async fn run(args: &SnapshotCreateArgs) -> Result<(), Failure> {
    for (key, value) in &args.labels {
        remark_doubtful(key, value);
    }
    let client = args.call.client().await?;
    for volume in &args.volumes {
        // Refuse a name that exists. The API would return the old snapshot, which a user could
        // mistake for the current data.
        let known = client.volume_snapshots(volume.as_str()).await?;
        if let Some(old) = known.iter().find(|it| it.name == args.name) {
            let name = old.full_name();
            let since = match old.state {
                SnapshotState::Ready => format!("from {}", old.created),
                // Such a snapshot may hold data from before the hook and the freeze.
                SnapshotState::Creating => "and is still being created".to_owned(),
            };
            return Err(format!(
                "snapshot {name} already exists, {since}; delete it or choose another name"
            )
            .into());
        }
    }
    let dirs = mount_points(&client, args).await?;
    let mut interrupts = Interrupts::new()?;
    let created = async {
        if let Some(command) = &args.before {
            hook("--before", command, args, None, &mut interrupts).await?;
        }
        create_frozen(&client, args, &dirs, &mut interrupts).await
    };
    let created = created.await;
    let after = match &args.after {
        Some(command) => {
            hook("--after", command, args, Some(created.is_ok()), &mut interrupts).await
        }
        None => Ok(()),
    };
    match created {
        Ok(created) => {
            show(&created, args.call.output, |it| tables::snapshots(it.snapshots(), false))?;
            after.map_err(|error| format!("the snapshot was created, but {error}").into())
        }
        Err(failure) => {
            after.err().iter().for_each(|error| remark(&error.to_string()));
            Err(failure)
        }
    }
}

/// Freezes `dirs`, takes the snapshot and thaws them. Nothing is printed during the freeze, because
/// the output may go to a frozen file system.
async fn create_frozen(
    client: &Client,
    args: &SnapshotCreateArgs,
    dirs: &[PathBuf],
    interrupts: &mut Interrupts,
) -> Result<Created, Failure> {
    let frozen = dirs.iter().map(|dir| Frozen::new(dir, args.freeze_timeout));
    let frozen = frozen.collect::<Result<Vec<_>, _>>()?;
    // Stop before the request if a signal arrived while freezing.
    interrupts.run(async { Ok(()) }).await?;
    let created = interrupts.run(async { Ok(request(client, args).await) }).await;
    let thawed = frozen.into_iter().rev().try_for_each(Frozen::thaw);
    let uncertain = |cause: Failure| {
        let caveat = if dirs.is_empty() { "" } else { " after the thaw" };
        format!("{cause}; the snapshot may still be created{caveat}, see `holdfast snapshot list`")
    };
    let created = match created.map_err(uncertain)? {
        Err(error @ ClientError::NoAnswer { .. }) => return Err(uncertain(error.into()).into()),
        created => created?,
    };
    if let Err(error) = thawed {
        for snapshot in created.snapshots() {
            if let Err(error) = client.delete_snapshot(&snapshot.id).await {
                let name = snapshot.full_name();
                remark(&format!("cannot delete {name}, which is only crash-consistent: {error}"));
            }
        }
        return Err(format!("{error}, so the snapshot was discarded").into());
    }
    Ok(created)
}

async fn request(client: &Client, args: &SnapshotCreateArgs) -> Result<Created, ClientError> {
    let (name, labels) = (args.name.clone(), args.labels.iter().cloned().collect());
    if let [volume] = &args.volumes[..] {
        let snapshot =
            client.create_snapshot(volume.as_str(), &CreateSnapshot { name, labels }).await?;
        return Ok(Created::One(Box::new(snapshot)));
    }
    let volumes = args.volumes.iter().map(ToString::to_string).collect();
    let group = CreateSnapshotGroup { name, volumes, labels };
    client.create_snapshot_group(&group).await.map(Created::Group)
}

/// Returns one mount point for each file system that is to be frozen.
async fn mount_points(client: &Client, args: &SnapshotCreateArgs) -> Result<Vec<PathBuf>, Failure> {
    let mut dirs = args.freeze_dir.clone();
    for volume in args.volumes.iter().filter(|_| args.freeze) {
        dirs.push(mount_point(&client.volume(volume.as_str()).await?)?);
    }
    let mut by_device = BTreeMap::new();
    for dir in dirs {
        // Freezing any other directory would freeze the file system around it, often the root.
        let mount = mountinfo::on(&dir)
            .ok_or_else(|| format!("cannot freeze {}: it is not a mount point", dir.display()))?;
        by_device.insert(mount.numbers, mount.dir);
    }
    Ok(by_device.into_values().collect())
}

fn mount_point(volume: &VolumeStatus) -> Result<PathBuf, Failure> {
    let device = holdfast_device::find(&volume.name)
        .filter(|device| device.record.order.volume_id == volume.id && device.works());
    let mounts = device.map(|device| mountinfo::of_device(device.top())).unwrap_or_default();
    let mut visible = mounts.into_iter().filter(|it| mountinfo::on(&it.dir).as_ref() == Some(it));
    visible.next().map(|mount| mount.dir).ok_or_else(|| {
        format!(
            "cannot freeze volume {}: it is not mounted from a Holdfast device on this machine; run \
             the command where it is mounted, or name the mount point with --freeze-dir",
            volume.name
        ).into()
    })
}
