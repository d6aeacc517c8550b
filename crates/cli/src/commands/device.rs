//! `holdfast device …`

mod supervise;

use super::{duration, show, unless_gone};
use crate::{
    args::{DataSource, DeviceAttachArgs, DeviceCommand, Output, TokenArg},
    endpoint::Endpoint,
    failure::Failure,
    print::remark,
    table::Table,
};
use holdfast_api::{
    client::{Client, ClientError},
    types::{AttachVolume, Attachment, ErrorCode, Expect, Reason, Status, VolumeStatus},
};
use holdfast_device::{
    DeviceSpec, Error, Fs, LinkState, ListedDevice, Mount, attach, detach, find, list, now,
    withdraw,
};
use holdfast_types::advice;
use std::{path::absolute, process::ExitCode, slice};

/// Attaches, detaches or shows devices.
pub(crate) async fn run(command: &DeviceCommand) -> Result<ExitCode, Failure> {
    match command {
        DeviceCommand::Attach(args) if args.supervise => return supervise::run(args).await,
        DeviceCommand::Attach(args) => attach_and_show(args, Output::Table).await?,
        DeviceCommand::Detach { name, force, keep_attached, only, token } => {
            if let Some(device) = find(name.as_str()) {
                only.check(name.as_str(), &device.record.order.volume_id)?;
            }
            let Some(gone) = detach(name.as_str(), *force)? else {
                remark(&format!("volume {name} has no device on this machine"));
                return Ok(ExitCode::SUCCESS);
            };
            if !keep_attached {
                release_attachment(&gone, token).await?;
            }
        }
        DeviceCommand::List(output) => show(&list(), output.output, |found| devices(found))?,
        DeviceCommand::Keep { check: true, .. } => holdfast_device::supervisor::check_handover()?,
        DeviceCommand::Keep { hand_over, .. } => run_supervisor(*hand_over).await?,
        DeviceCommand::Serve { .. } => {
            unreachable!("`device serve` is handled before the runtime starts")
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Attaches a device, mounts it if that was requested, and prints it.
pub(super) async fn attach_and_show(
    args: &DeviceAttachArgs,
    output: Output,
) -> Result<(), Failure> {
    let device = try_attach(args).await.map_err(
        |(AttachFailure::Retry(why) | AttachFailure::InUse(why) | AttachFailure::Fatal(why))| why,
    )?;
    if args.mount.is_some() && matches!(args.name, DataSource::Snapshot(_)) {
        remark(
            "a read-only mount does not replay the journal, so the latest changes are visible only \
             if the snapshot was taken with --freeze; a clone always has them",
        );
    }
    show(&device, output, |device| devices(slice::from_ref(device)))
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        error.to_string().into()
    }
}

/// The reason why a device could not be attached.
enum AttachFailure {
    /// A failure that may be temporary, for example while the nodes are starting.
    Retry(Failure),
    /// The volume has a client on this node: another machine, or a stale connection from before
    /// this machine lost power.
    InUse(Failure),
    /// A failure that needs an operator.
    Fatal(Failure),
}

impl From<Error> for AttachFailure {
    fn from(error: Error) -> Self {
        Self::Fatal(error.into())
    }
}

impl From<ClientError> for AttachFailure {
    fn from(error: ClientError) -> Self {
        match &error {
            ClientError::Refused(body)
                if matches!(
                    body.code,
                    ErrorCode::Invalid | ErrorCode::NotFound | ErrorCode::Forbidden
                ) =>
            {
                Self::Fatal(error.into())
            }
            _ => Self::Retry(error.into()),
        }
    }
}

/// Runs the device supervisor until SIGTERM or Ctrl-C. PID 1 of a container receives these signals
/// only if it installs handlers.
async fn run_supervisor(hand_over: bool) -> Result<(), Failure> {
    let mut stop = crate::stop::StopSignals::new()?;
    let supervisor = holdfast_device::supervisor::Supervisor::start()?;
    stop.next().await;
    if hand_over {
        supervisor.hand_over();
    }
    Ok(())
}

async fn try_attach(args: &DeviceAttachArgs) -> Result<ListedDevice, AttachFailure> {
    // These checks come first, so that a command that cannot succeed changes nothing.
    if args.atomic_pages && args.fs != Fs::Ext4 {
        let why = "--atomic-pages needs ext4; leave out --fs".to_owned();
        return Err(AttachFailure::Fatal(why.into()));
    }
    holdfast_device::needs_root()?;
    let name = args.name.as_str();
    let client = args.api.client().await.map_err(AttachFailure::Retry)?;
    let claim = holdfast_device::Claim::take(name)?;
    let status = client.status().await?;
    DeviceSpec::check_listener(client.target(), &status).await?;
    if let Some(volume) = status.volumes.iter().find(|volume| volume.name == name) {
        args.only.check(name, &volume.id).map_err(AttachFailure::Fatal)?;
    }
    let is_snapshot = matches!(args.name, DataSource::Snapshot(_));
    let read_only = args.read_only || is_snapshot;
    let volume = if status.is_restricted() {
        given_volume(&client, name, read_only).await
    } else if is_snapshot {
        // A snapshot is read-only, so any number of machines may use its export.
        let attach = AttachVolume { node: None, read_only };
        let attached = client.expecting(args.only.expect()).attach_snapshot(name, &attach).await;
        attached.map(|it| it.volume).map_err(Into::into)
    } else {
        claim_volume(&client, &status, args).await
    };
    let volume = volume.map_err(|not| match not {
        AttachFailure::Fatal(why) if status.cluster.stale.is_some() => AttachFailure::Retry(why),
        not => not,
    })?;
    let order = DeviceSpec::of(client.target(), &status, &volume, number(&volume))?;
    let mut order = DeviceSpec { wait_s: args.fail_after.0, ..order.with(args.kind.into()) };
    let certificates = args.certificates.as_ref().map(absolute).transpose();
    order.source.certificates =
        certificates.map_err(|error| AttachFailure::Fatal(error.to_string().into()))?;
    let had_device =
        find(name).is_some_and(|it| it.record.order.source.attachment == order.source.attachment);
    let device = attach(&order)?;
    if !read_only && !status.volumes.iter().any(|before| before.attachment == volume.attachment) {
        back_off_if_contended(&client, name).await?;
    }
    // A mount can wait for the volume, while another attach must be able to recover the device.
    drop(claim);
    if let Some(dir) = &args.mount {
        let dir = absolute(dir).map_err(|error| AttachFailure::Fatal(error.to_string().into()))?;
        let options = args.mount_options.clone();
        let (fs, atomic_pages) = (args.fs, args.atomic_pages);
        let mount = Mount { dir, fs, make_options: Vec::new(), atomic_pages, options, read_only };
        let mounted = holdfast_device::mount(&device, &mount).await;
        // Other errors keep the device, because their remedy is to inspect or repair it.
        if let Err(refusal @ Error::TearsPages { .. }) = &mounted
            && !had_device
        {
            let before = status.volumes.iter().find(|it| it.name == name);
            undo_attach(&client, args, read_only, before.and_then(|it| it.attached.as_ref()))
                .await
                .map_err(|left| AttachFailure::Fatal(format!("{refusal}; {left}").into()))?;
        }
        mounted?;
    }
    Ok(find(name).unwrap_or(device))
}

/// Removes the device of a refused mount, and returns the volume to its attachment from `before`.
async fn undo_attach(
    client: &Client,
    args: &DeviceAttachArgs,
    read_only: bool,
    before: Option<&Attachment>,
) -> Result<(), Failure> {
    let (name, token) = (args.name.as_str(), &args.api.token);
    let Some(gone) = withdraw(name)? else { return Ok(()) };
    let order = &gone.record.order;
    let undo = Undo::of(before, order.reader.as_ref(), read_only);
    if undo != Undo::Nothing {
        release_attachment(&gone, token).await?;
    }
    if let Undo::Reattach { read_only } = undo {
        let free =
            Expect { if_id: Some(order.volume_id.clone()), if_free: true, ..Expect::default() };
        client.expecting(free).attach_volume(name, &AttachVolume { node: None, read_only }).await?;
    }
    Ok(())
}

/// What returns a volume to the attachment that it had before a device was attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Undo {
    Nothing,
    Release,
    Reattach { read_only: bool },
}

impl Undo {
    /// `reader` is the node that serves the device beside the attachment, if any.
    fn of(before: Option<&Attachment>, reader: Option<&String>, read_only: bool) -> Self {
        match (before, reader) {
            (Some(before), Some(node)) if before.readers.contains_key(node) => Self::Nothing,
            (Some(before), None) if before.read_only == read_only => Self::Nothing,
            (Some(before), None) => Self::Reattach { read_only: before.read_only },
            _ => Self::Release,
        }
    }
}

/// Returns a volume that an operator has attached to a restricted node.
async fn given_volume(
    client: &Client,
    name: &str,
    read_only: bool,
) -> Result<VolumeStatus, AttachFailure> {
    let volume = client.volume(name).await?;
    if volume.attached.as_ref().is_some_and(|it| it.read_only != read_only) {
        let why = format!("--read-only must match the mode in which volume {name} is attached");
        return Err(AttachFailure::Fatal(why.into()));
    }
    Ok(volume)
}

/// The attachment number that a device presents. A reader of a shared volume uses the number of one
/// of the sharing nodes.
pub(super) fn number(volume: &VolumeStatus) -> u64 {
    let shared = volume.attached.as_ref().filter(|attached| attached.shared);
    shared.and_then(|it| it.users.values().next().copied()).unwrap_or(volume.attachment)
}

/// Detaches the new device if the volume has another client. Two machines that request a free
/// volume from one node at once get the same attachment, because the second request looks like a
/// retry. Each checks after connecting, so the later one sees the earlier one and backs off before
/// it writes.
async fn back_off_if_contended(client: &Client, name: &str) -> Result<(), AttachFailure> {
    let why = match client.volume(name).await {
        Ok(volume) if volume.clients.len() <= 1 => return Ok(()),
        Ok(_) => {
            AttachFailure::InUse(format!("another machine has just requested volume {name}").into())
        }
        Err(error) => error.into(),
    };
    detach(name, true)?;
    Err(why)
}

/// Returns the volume under an attachment that no other device uses. Only the attachment number
/// fences one machine from another.
async fn claim_volume(
    client: &Client,
    status: &Status,
    args: &DeviceAttachArgs,
) -> Result<VolumeStatus, AttachFailure> {
    let name = args.name.as_str();
    let Some(volume) = status.volumes.iter().find(|volume| volume.name == name) else {
        // The API's error reports the missing volume, with a remedy.
        return Ok(client.volume(name).await?);
    };
    let attach = AttachVolume { node: None, read_only: args.read_only };
    // Preconditions guard against a concurrent request from another machine.
    let same = || Expect { if_id: Some(volume.id.clone()), ..Expect::default() };
    if let Some(attached) = &volume.attached {
        let is_own = |device: &ListedDevice| {
            let order = &device.record.order;
            order.volume_id == volume.id && order.source.attachment == number(volume)
        };
        if let Some(device) = find(name).filter(is_own) {
            let is_reader = device.record.order.reader.is_some();
            if (args.read_only && !attached.read_only && !is_reader)
                || (is_reader && !args.read_only)
            {
                let why = format!(
                    "volume {name} has a device on this machine in the other mode; run \
                     `{detach_device}` first",
                    detach_device = advice::detach_device(&name, &volume.id)
                );
                return Err(AttachFailure::Fatal(why.into()));
            }
            // A reader may have been ended, and is then attached again below.
            if !is_reader {
                return Ok(volume.clone());
            }
        }
        // This is the node to which the volume was attached. Its engine may have moved since.
        let home = if attached.home.is_empty() { &attached.node } else { &attached.home };
        let is_here = *home == status.name;
        // Fetch the volume to see its clients, which the cluster status omits. The session count
        // cannot replace them, because it includes idle relays.
        let is_used = attached.shared || !client.volume(name).await?.clients.is_empty();
        if args.read_only && !is_here {
            return Ok(client.expecting(same()).attach_volume(name, &attach).await?.volume);
        }
        if args.read_only && is_used {
            let why = format!(
                "volume {name} is in use on {home}; ask another node for a read-only device (--api)"
            );
            return Err(AttachFailure::InUse(why.into()));
        }
        if !args.take_over && (!is_here || is_used) {
            let used = if is_used { ", and in use" } else { "" };
            let why = format!(
                "volume {name} is attached to {home}{used}; pass --take-over to attach it here, which cuts off its clients there"
            );
            return Err(if is_here {
                AttachFailure::InUse(why.into())
            } else {
                AttachFailure::Fatal(why.into())
            });
        }
        let seen = client.expecting(Expect { if_attachment: Some(volume.attachment), ..same() });
        if !is_here {
            return Ok(seen.attach_volume(name, &attach).await?.volume);
        }
        // Attaching to the same node would keep the attachment number, so this detaches first.
        seen.detach_volume(name).await?;
    }
    let free = client.expecting(Expect { if_free: true, ..same() });
    Ok(free.attach_volume(name, &attach).await?.volume)
}

/// Detaches the volume, unless it has a newer attachment.
async fn release_attachment(device: &ListedDevice, token: &TokenArg) -> Result<(), Failure> {
    const GONE: &[Reason] = &[Reason::NoVolume, Reason::NoSnapshot];
    let order = &device.record.order;
    let name = &order.source.volume;
    let freeing = async {
        let client = order.api.parse::<Endpoint>()?.client(token)?;
        let client = client.ok_or_else(|| "no node is known".to_owned())?;
        if client.status().await.is_ok_and(|status| status.is_restricted()) {
            remark("a restricted node keeps its attachments until an operator ends them");
            return Ok(());
        }
        let volume = unless_gone(client.volume(name).await, GONE)?;
        if let Some(volume) = volume
            && volume.attached.is_some()
            && volume.id == order.volume_id
            && number(&volume) == order.source.attachment
        {
            // The preconditions guard against a concurrent takeover.
            let (if_id, if_attachment) = (Some(volume.id), Some(volume.attachment));
            let own = client.expecting(Expect { if_id, if_attachment, ..Expect::default() });
            // A reader's device names the writer's attachment, and must leave that in place.
            let freed = match &order.reader {
                Some(node) => own.release_volume(name, node).await,
                None => own.detach_volume(name).await,
            };
            unless_gone(freed, GONE)?;
        }
        Ok::<_, Failure>(())
    };
    freeing.await.map_err(|error| {
        let why = "the device is gone, but its attachment may remain";
        let (id, own) = (&order.volume_id, &Some(order.source.attachment));
        let detach = match &order.reader {
            Some(node) => advice::detach_from(&name, node, id, own),
            None => advice::detach(&name, id, own),
        };
        format!("{why}: {error}; `{detach}` ends it, and leaves any later one").into()
    })
}

/// A row for each device.
fn devices(devices: &[ListedDevice]) -> String {
    Table::of(devices)
        .text("DEVICE", |it| it.name.display())
        .text("IS", |it| it.record.device.display())
        .text("KIND", |it| it.record.kind.as_str())
        .text("MOUNTED ON", |it| {
            Vec::from_iter(it.mounted.iter().map(|dir| dir.to_string_lossy())).join(", ")
        })
        .text("STATE", state)
        .to_string()
}

fn state(device: &ListedDevice) -> String {
    match &device.record.link {
        _ if !device.helper_lives => {
            let name = &device.record.order.source.volume;
            format!(
                "dead: its process was killed; `{attach_device}` recovers it",
                attach_device = advice::attach_device(&name, &device.record.order.volume_id)
            )
        }
        LinkState::Connected => "connected".to_owned(),
        LinkState::Waiting { since, why } => {
            format!("waiting for {}: {why}", duration(now().saturating_sub(*since)))
        }
        LinkState::Over { why } => format!("failed: {why}"),
    }
}
