//! Runs a test under callgrind and reads its profiles. Their format is described in the chapter
//! "Callgrind Format Specification" of the Valgrind manual.

use std::{env, fs, hint::black_box, path::Path, process::Command};

/// The totals of one profile.
#[derive(Default)]
pub(crate) struct Counts {
    /// Excludes the C library and the CRC library, which choose their code by the CPU model.
    pub(crate) instructions: u64,
    /// The instructions of `block_crc` without its callees, which are the same for every block.
    pub(crate) in_block_crc: u64,
}

/// Runs `work`. Callgrind counts only inside this function, which it finds by name.
#[inline(never)]
pub(crate) fn counted_region(work: &mut dyn FnMut()) {
    work();
    black_box("prevents a tail call");
}

/// Makes callgrind write a profile and reset its counts.
#[inline(never)]
pub(crate) fn end_of_row() {
    black_box("prevents the removal of the call");
}

/// Runs an ignored test of this executable, which calls [`end_of_row`] `rows` times. The profiles
/// stay in `target/tmp/instructions` for `callgrind_annotate`.
pub(crate) fn run(test: &str, rows: usize) -> Vec<Counts> {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("instructions");
    if dir.exists() {
        fs::remove_dir_all(&dir).unwrap();
    }
    fs::create_dir_all(&dir).unwrap();
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--compress-strings=no", "--callgrind-out-file=row"])
        .args(["--toggle-collect=*counted_region*", "--dump-after=*end_of_row*"])
        .arg(env::current_exe().unwrap())
        .args(["--ignored", "--exact", test])
        .current_dir(&dir)
        .output()
        .expect("valgrind is missing; tests/setup installs it");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert!(output.status.success(), "the load failed:\n{stdout}\n{stderr}");
    let profile = |row| fs::read_to_string(dir.join(format!("row.{row}"))).unwrap();
    (1..=rows).map(|row| parse(&profile(row))).collect()
}

fn parse(profile: &str) -> Counts {
    let (mut counts, mut lines) = (Counts::default(), profile.lines());
    let (mut object, mut function) = ("", "");
    while let Some(line) = lines.next() {
        if let Some(name) = line.strip_prefix("ob=") {
            object = name;
        } else if let Some(name) = line.strip_prefix("fn=") {
            function = name;
        } else if line.starts_with("calls=") {
            // The next line is the call's inclusive cost, which the callee's own lines repeat.
            lines.next();
        } else if line.starts_with(|first: char| first.is_ascii_digit() || "+-*".contains(first)) {
            let cost = line.split(' ').nth(1).map_or(0, |cost| cost.parse().unwrap());
            if function.ends_with("::block_crc") {
                counts.in_block_crc += cost;
            } else if !object.contains(".so") && !function.contains("crc32fast") {
                counts.instructions += cost;
            }
        }
    }
    counts
}
