//! `holdfast wal dump`: every frame and record of a stopped node's log.

use crate::{
    args::{OfflineDisk, Output},
    failure::Failure,
    offline,
    print::print,
};
use holdfast_replica::{EntryMeta, inspect::read_log};
use holdfast_wal::{Dump, DumpEntry, DumpFrame};
use serde_json::json;
use std::{
    io::{self, Write},
    process::ExitCode,
};

pub(crate) fn dump(which: &OfflineDisk, output: Output) -> Result<ExitCode, Failure> {
    let mut stopped = offline::open(which)?;
    let (mut ends, mut unread) = (Vec::new(), Vec::new());
    for (index, log) in stopped.read_parts(read_log).enumerate() {
        let Ok(log) = log.map_err(|cause| unread.push(cause)) else { continue };
        print(|out| match output {
            Output::Table => print_table(out, &log),
            Output::Json => print_json(out, index, &log),
        })?;
        ends.push(json!({
            "end": log.end.to_string(),
            "finding": log.finding.to_string(),
            "mark": log.mark.to_string(),
            "damaged": log.mark > log.end,
        }));
    }
    if !unread.is_empty() {
        return Err(unread.join("; ").into());
    }
    // Scripts take the last record as the verdict on the disk, so it describes a damaged part if there is one.
    let worst = ends.iter().find(|end| end["damaged"] == true).or(ends.last());
    if let (Output::Json, Some(mut end)) = (output, worst.cloned()) {
        end["parts"] = ends.into();
        print(|out| writeln!(out, "{end}"))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn describe(entry: &DumpEntry) -> String {
    match EntryMeta::decode(&entry.meta) {
        Ok(meta) => meta.to_string(),
        Err(error) => format!("cannot decode: {error}"),
    }
}

fn print_table(out: &mut dyn Write, log: &Dump) -> io::Result<()> {
    let show = |out: &mut dyn Write, frame: &DumpFrame| {
        writeln!(out, "{frame}")?;
        frame.entries.iter().try_for_each(|entry| {
            writeln!(out, "    {} (payload {} bytes)", describe(entry), entry.payload_bytes)
        })
    };
    writeln!(out, "log {} from {}", log.stream, log.start.position)?;
    log.frames.iter().try_for_each(|frame| show(out, frame))?;
    writeln!(out, "ends at {}: {}; greatest durable mark {}", log.end, log.finding, log.mark)?;
    if log.mark > log.end {
        writeln!(
            out,
            "DAMAGED: durable records are missing (the log ends before the durable mark)"
        )?;
    }
    if !log.behind.is_empty() {
        writeln!(out, "intact frames after the end, not part of the log:")?;
        log.behind.iter().try_for_each(|frame| show(out, frame))?;
    }
    Ok(())
}

fn print_json(out: &mut dyn Write, part: usize, log: &Dump) -> io::Result<()> {
    let entry = |it: &DumpEntry| json!({ "what": describe(it), "payload_bytes": it.payload_bytes });
    for (frames, in_log) in [(&log.frames, true), (&log.behind, false)] {
        for frame in frames {
            let object = json!({
                "part": part,
                "position": frame.position.to_string(),
                "kind": frame.kind.to_string(),
                "incarnation": frame.incarnation,
                "mark": frame.mark.to_string(),
                "in_log": in_log,
                "entries": frame.entries.iter().map(entry).collect::<Vec<_>>(),
            });
            writeln!(out, "{object}")?;
        }
    }
    Ok(())
}
