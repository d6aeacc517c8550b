//! The arguments, reports and errors of `qemu-img`.

use crate::{Format, refuse};
use serde_json::{Value, json};
use std::{
    fs::File,
    io,
    os::unix::fs::FileTypeExt as _,
    process::{Command, ExitStatus},
};

/// The program's name in `PATH`.
pub const PROGRAM: &str = "qemu-img";
/// The path of an image that is the program's standard input.
pub const STDIN: &str = "/proc/self/fd/0";
pub(crate) const REPAIR: &str =
    "download or copy it again, or repair a copy with `qemu-img check -r all`";

/// Fails with a remedy if the program is missing. Call it before anything is changed.
pub fn check_installed() -> io::Result<()> {
    Command::new(PROGRAM).arg("--version").output().map(drop).map_err(cannot_run)
}

/// Explains why the program did not start.
#[must_use]
pub fn cannot_run(error: io::Error) -> io::Error {
    io::Error::other(match error.kind() {
        io::ErrorKind::NotFound => format!(
            "importing and exporting need {PROGRAM}, which is not installed; it is in the package \
             qemu-utils on Debian and Ubuntu, and qemu-img on Fedora and RHEL"
        ),
        _ => format!("cannot run {PROGRAM}: {error}"),
    })
}

/// Summarises the program's errors, without the `Could not open 'json:{…}': ` before them.
#[must_use]
pub fn failure(status: ExitStatus, stderr: &[u8]) -> io::Error {
    let stderr = String::from_utf8_lossy(stderr);
    let lines = stderr.lines().take(2).map(|line| {
        line.rsplit_once("}': ").map_or(line.trim_start_matches("qemu-img: "), |(_, cause)| cause)
    });
    let cause = lines.collect::<Vec<_>>().join("; ");
    io::Error::other(format!("{PROGRAM} failed ({status}): {cause}"))
}

/// The argument with which the program reads `image` from its standard input.
pub fn source(image: &File, format: Format) -> io::Result<String> {
    let is_device = image.metadata()?.file_type().is_block_device();
    let file =
        json!({ "driver": if is_device { "host_device" } else { "file" }, "filename": STDIN });
    let driver = format.to_string();
    let source = match format {
        Format::Qcow2 | Format::Qcow | Format::Qed | Format::Vmdk => {
            json!({ "driver": driver, "file": file, "backing": null })
        }
        // By default QEMU may take the size from the geometry, which cuts off the disk's end.
        Format::Vhd => json!({ "driver": "vpc", "file": file, "force_size_calc": "current_size" }),
        _ => json!({ "driver": driver, "file": file }),
    };
    Ok(format!("json:{source}"))
}

/// The options with which `convert` writes `format`.
///
/// # Errors
/// QEMU only reads this format.
pub fn target_options(format: Format) -> io::Result<Vec<String>> {
    let options = match format {
        // The other subformats record the file's name, which qemu-img does not know.
        Format::Vmdk => "-O vmdk -o subformat=streamOptimized",
        Format::Vhd => "-O vpc -o force_size=on",
        Format::Dmg | Format::Bochs | Format::Cloop => {
            return refuse(format!("{format} images can only be imported; use raw or qcow2"));
        }
        _ => &format!("-O {format}"),
    };
    Ok(options.split(' ').map(str::to_owned).collect())
}

/// What `info` and `check` report about a consistent image.
pub(crate) struct Report {
    pub(crate) size_bytes: u64,
    /// The clusters that are allocated but unused.
    pub(crate) leaks: u64,
    /// The end of the last allocated cluster, or 0 if the driver does not report it.
    pub(crate) end: u64,
}

pub(crate) fn inspect(image: &File, format: Format) -> io::Result<Report> {
    let run = |verb: &str, good: &[i32], problem: &str, remedy: &str| {
        let mut command = Command::new(PROGRAM);
        command.args([verb, "--output=json", &source(image, format)?]).stdin(image.try_clone()?);
        let output = command.output().map_err(cannot_run)?;
        if !output.status.code().is_some_and(|code| good.contains(&code)) {
            let failure = failure(output.status, &output.stderr);
            return refuse(format!("{problem}: {failure}; {remedy}"));
        }
        Ok(serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default())
    };
    let remedy = "make sure that it is complete and has no parent image";
    let info = run("info", &[0], "it is damaged, in use or unsupported", remedy)?;
    // qemu-img(1): 3 means only leaked clusters, and 63 that the format has no check.
    let check = run("check", &[0, 3, 63], "it is damaged", REPAIR)?;
    let [size_bytes, leaks, end] =
        [&info["virtual-size"], &check["leaks"], &check["image-end-offset"]]
            .map(|number| number.as_u64().unwrap_or(0));
    Ok(Report { size_bytes, leaks, end })
}
