//! `holdfast replica inspect`: lists the contents of a stopped node's disk, and checks their
//! consistency. The exit code is 1 if they are inconsistent.

use crate::{
    args::{OfflineDisk, Output},
    failure::Failure,
    offline,
    print::print,
};
use holdfast_replica::inspect::{Inspection, inspect};
use serde_json::{Value, json};
use std::{
    io::{self, Write},
    process::ExitCode,
};

pub(crate) fn run(which: &OfflineDisk, deep: bool, output: Output) -> Result<ExitCode, Failure> {
    let mut stopped = offline::open(which)?;
    let (mut parts, mut unread) = (Vec::new(), Vec::new());
    for part in stopped.read_parts(|part| inspect(part, deep)) {
        parts.extend(part.map_err(|cause| unread.push(cause)));
    }
    print(|out| match output {
        _ if parts.is_empty() => Ok(()),
        Output::Table => parts.iter().try_for_each(|part| table(out, part)),
        Output::Json => writeln!(out, "{:#}", as_json(&parts, &unread)),
    })?;
    let is_reported = matches!(output, Output::Json) && !parts.is_empty();
    if !unread.is_empty() && !is_reported {
        return Err(unread.join("; ").into());
    }
    let is_sound = unread.is_empty() && parts.iter().all(Inspection::is_sound);
    Ok(if is_sound { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn table(out: &mut dyn Write, found: &Inspection) -> io::Result<()> {
    write!(out, "{}", found.store)?;
    let (entries, frames) = (found.log_entries, found.log_frames);
    writeln!(out, "log: {entries} entries in {frames} frames; {}", found.log_end)?;
    if found.suspect {
        writeln!(
            out,
            "SUSPECT: the log ends before its durable mark, so acknowledged writes may be missing"
        )?;
    }
    Ok(())
}

/// Describes the parts of a divided drive as one disk.
fn as_json(parts: &[Inspection], unread: &[String]) -> Value {
    let (store, sum) =
        (&parts[0].store, |of: fn(&Inspection) -> u64| parts.iter().map(of).sum::<u64>());
    let worst = parts.iter().find(|it| it.suspect).unwrap_or(&parts[0]);
    let volumes = parts.iter().flat_map(|it| &it.store.volumes).map(|volume| {
        json!({
            "volume": volume.stripe,
            "replica": volume.replica,
            "history": volume.history,
            "blocks": volume.blocks,
            "applied_lsn": volume.applied,
            "promised_epoch": volume.promised,
            "suspect": volume.suspect,
            "removing": volume.removing,
            "mapped_slots": volume.mapped_slots,
            "mapped_blocks": volume.mapped_blocks,
            "tombstones": volume.tombstones,
            "snapshots": volume.snapshots.iter().map(|it| it.id).collect::<Vec<_>>(),
        })
    });
    json!({
        "disk": store.disk.drive(),
        "checkpoint": store.generation,
        "slots": sum(|it| it.store.slots),
        "free_slots": sum(|it| it.store.free_slots),
        "data_slots": sum(|it| it.store.data_slots),
        "redirected_blocks": sum(|it| it.store.pool_blocks),
        "metadata_slots": sum(|it| it.store.meta_slots),
        "frozen_maps": sum(|it| it.store.frozen_maps),
        "blocks_checked": sum(|it| it.store.blocks_checked),
        "volumes": volumes.collect::<Vec<_>>(),
        "faults": parts.iter().flat_map(|it| &it.store.faults).map(ToString::to_string).chain(unread.to_vec()).collect::<Vec<_>>(),
        "log": {
            "frames": sum(|it| it.log_frames),
            "entries": sum(|it| it.log_entries),
            "end": worst.log_end,
            "suspect": worst.suspect,
        },
    })
}
