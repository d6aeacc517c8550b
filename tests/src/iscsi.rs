//! Runs libiscsi's conformance tests (`iscsi-test-cu`), one per process, and parses their results.

use crate::{Error, Result, command, tools};
use std::io::Read;
use std::process::Stdio;
use std::time::{Duration, Instant};

/// The timeout of one test. A few tests wait for 3 s to check that the target does not reply.
const TEST_MAX: Duration = Duration::from_secs(60);
/// The interval between checks of whether a test has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The prefix of the test family that contains each test once.
const ALL: &str = "ALL.";
/// In libiscsi 1.19, this test aborts with every target before it has sent its reset, because it
/// asserts on a static variable that only the reply sets. It therefore runs twice in one process,
/// and completes the second time.
const RUNS_TWICE: &str = "iSCSITMF.LUNResetSimpleAsync";
/// The assertion that fails in the first of those two runs.
const PREMATURE: &str = "CU_ASSERT_EQUAL(reconnect_succeeded,1)";

/// How a test ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The test ran and succeeded.
    Passed,
    /// The target does not support the tested feature.
    Skipped,
    /// The test failed, with this output.
    Failed(String),
}

/// The names of all tests: `SUITE.TEST`.
///
/// # Errors
/// When the program cannot be run.
pub fn tests() -> Result<Vec<String>> {
    let list = tools::succeed(&mut command!("iscsi-test-cu", "--list"))?;
    let tests = list.lines().filter_map(|line| line.trim().strip_prefix(ALL));
    Ok(tests.filter(|test| test.contains('.')).map(str::to_owned).collect())
}

/// Runs a test on the disk at these URLs, whose data it may destroy.
///
/// # Errors
/// When the program cannot be run.
pub fn run(test: &str, urls: &[String]) -> Result<Verdict> {
    let runs = vec![format!("{ALL}{test}"); if test == RUNS_TWICE { 2 } else { 1 }];
    let mut command = command!("iscsi-test-cu", "--dataloss", "--test", runs.join(","));
    command.args(urls).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(Error::io("run iscsi-test-cu"))?;
    let streams = [
        child.stdout.take().map(|stream| Box::new(stream) as Box<dyn Read + Send>),
        child.stderr.take().map(|stream| Box::new(stream) as Box<dyn Read + Send>),
    ];
    let readers = streams.map(|stream| {
        std::thread::spawn(move || {
            let mut bytes = Vec::new();
            // A read error only truncates the captured output.
            let _ = stream.map(|mut stream| stream.read_to_end(&mut bytes));
            String::from_utf8_lossy(&bytes).into_owned()
        })
    });
    let deadline = Instant::now() + TEST_MAX;
    let code = loop {
        let ended = child.try_wait().map_err(Error::io("wait for iscsi-test-cu"))?;
        if let Some(status) = ended {
            break status.code();
        }
        if Instant::now() >= deadline {
            child.kill().map_err(Error::io("kill iscsi-test-cu"))?;
            child.wait().map_err(Error::io("wait for iscsi-test-cu"))?;
            break None;
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    let output = readers.map(|reader| reader.join().unwrap_or_default());
    Ok(judge(code, &output.concat()))
}

/// Derives the verdict from the exit code and the counts in the program's summary.
fn judge(code: Option<i32>, output: &str) -> Verdict {
    let counts = |what: &str| -> Option<Vec<u32>> {
        let line = output.lines().find_map(|line| line.trim().strip_prefix(what))?;
        Some(line.split_whitespace().filter_map(|word| word.parse().ok()).collect())
    };
    let excused = u32::from(output.contains(PREMATURE));
    // The columns are total, ran, passed and failed.
    let passed = |counts: Option<Vec<u32>>| match counts.as_deref() {
        Some(&[total, ran, passed, _, ..]) => {
            passed >= excused && total == ran && ran == passed + excused
        }
        _ => false,
    };
    let ended_well = code.is_some_and(|code| code == 0 || excused > 0);
    if !ended_well || !passed(counts("tests ")) || !passed(counts("asserts ")) {
        return Verdict::Failed(output.to_owned());
    }
    match output.contains("[SKIPPED]") {
        true => Verdict::Skipped,
        false => Verdict::Passed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(passed: u32, failed: u32) -> String {
        format!(
            "Run Summary:    Type  Total    Ran Passed Failed Inactive\n\
             \x20             suites      1      1    n/a      0        0\n\
             \x20              tests      1      1      1      0        0\n\
             \x20            asserts      3      3      {passed}      {failed}      n/a\n"
        )
    }

    #[test]
    fn only_the_first_of_two_runs_may_end_early() {
        let output = |tests: &str, asserts: &str| {
            format!("    1. test.c:157  - {PREMATURE}\n tests {tests} 0\n asserts {asserts} n/a\n")
        };
        assert_eq!(judge(Some(1), &output("2 2 1 1", "23 23 22 1")), Verdict::Passed);
        for (tests, asserts) in
            [("1 1 0 1", "8 8 7 1"), ("2 2 0 2", "23 23 21 2"), ("2 2 1 1", "23 23 21 2")]
        {
            let verdict = judge(Some(1), &output(tests, asserts));
            assert!(matches!(verdict, Verdict::Failed(_)), "{tests}, {asserts}");
        }
    }

    #[test]
    fn a_test_that_did_not_pass_is_failed_or_skipped() {
        assert_eq!(judge(Some(0), &summary(3, 0)), Verdict::Passed);
        let skipped = format!("    [SKIPPED] no such thing\n{}", summary(3, 0));
        assert_eq!(judge(Some(0), &skipped), Verdict::Skipped);
        for (code, output) in
            [(Some(0), summary(2, 1)), (None, summary(3, 0)), (Some(0), String::new())]
        {
            assert!(matches!(judge(code, &output), Verdict::Failed(_)), "{output}");
        }
    }
}
