//! A run of `holdfast-verify` that ends early.

use crate::support::{in_scratch, soon};
use holdfast_tests::daemon::binary;
use holdfast_tests::device::Process;
use holdfast_tests::{command, janitor, netns, processes};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::os::unix::process::CommandExt as _;

#[test]
fn an_interrupted_campaign_leaves_no_process_mount_or_namespace() {
    for signal in [Signal::INT, Signal::TERM, Signal::KILL] {
        in_scratch(|dir| {
            let mut run =
                command!(env!("CARGO_BIN_EXE_holdfast-verify"), "--chaos", "--nodes", "3");
            run.env("TMPDIR", dir).env("HOLDFAST_BIN", binary().unwrap()).process_group(0);
            let run = Process(run.spawn().unwrap());
            let is_node = |id: &u32| processes::arguments(*id).iter().any(|arg| arg == "--seed");
            soon("a node", || processes::about(dir).unwrap().iter().any(is_node));
            assert!(!netns::all_of(run.0.id()).is_empty());
            // A terminal sends SIGINT to the whole process group.
            let send = if signal == Signal::INT { kill_process_group } else { kill_process };
            send(Pid::from_child(&run.0), signal).unwrap();
            soon("the end of all processes", || processes::about(dir).unwrap().is_empty());
            assert_eq!(janitor::mounts_below(dir).unwrap().first(), None);
            assert_eq!(netns::all_of(run.0.id()).first(), None);
        });
    }
}

#[test]
fn a_campaign_names_its_missing_programs_before_it_starts() {
    in_scratch(|dir| {
        let mut run = command!(env!("CARGO_BIN_EXE_holdfast-verify"), "--operate", "--keep-going");
        let ran = holdfast_tests::tools::run(run.env("TMPDIR", dir).env("PATH", dir)).unwrap();
        let ran = ran.exits(1, "promtool (package prometheus)").exits(1, "ganesha.nfsd");
        assert_eq!(ran.out, "");
    });
}
