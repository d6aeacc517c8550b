//! Tests device commands with retries, killed helpers, and volumes that already hold data.

use super::{on_nodes, volume};
use holdfast_tests::daemon::binary;
use holdfast_tests::device::Device;
use holdfast_tests::{command, processes, tools};
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::process::Command;

#[test]
fn devices_are_recovered_and_volumes_with_data_are_never_formatted() {
    on_nodes(|cluster| {
        let name = volume(cluster, "again", "64MiB");
        let device = Device::attach(cluster, 0, &name, &["--kind", "fuse"]).unwrap();
        let helper = device.helper().unwrap();
        device.attach_again(0, &[]).unwrap();
        assert_eq!(device.helper().unwrap(), helper, "a repeated attach must keep the helper");
        let size = || File::open(device.path()).unwrap().seek(SeekFrom::End(0)).unwrap();
        assert_eq!(size(), 64 << 20);
        cluster.run_at(0, &format!("volume resize {name} --size 96MiB"));
        device.attach_again(0, &[]).unwrap();
        assert_eq!((size(), device.helper().unwrap()), (96 << 20, helper));

        // This data has no known signature, and is far from both ends of the volume.
        let raw = File::options().write(true).open(device.path()).unwrap();
        raw.write_all_at(b"something", 32 << 20).unwrap();
        raw.sync_all().unwrap();
        drop(raw);
        let mount = cluster.root().join("mount");
        let mount = ["--mount", mount.to_str().unwrap()];
        let refused = device.attach_again(0, &mount).unwrap_err().to_string();
        assert!(refused.contains("never formats a volume that holds data"), "{refused}");
        // The remedy in the error message works.
        tools::succeed(Command::new("blkdiscard").arg(device.path())).unwrap();
        device.attach_again(0, &mount).unwrap();
        let file = cluster.root().join("mount/file");
        std::fs::write(&file, "holdfast").unwrap();
        File::open(&file).unwrap().sync_all().unwrap();

        // The helper dies, and its device stops serving.
        processes::kill(helper).unwrap();
        processes::wait_gone(&[helper], std::time::Duration::from_secs(5)).unwrap();
        assert_eq!(device.listed().unwrap()["helper_lives"], false);
        device.attach_again(0, &mount).unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "holdfast");
        assert_ne!(device.helper().unwrap(), helper);

        // A device that is in use is not detached.
        let held = File::open(&file).unwrap();
        let refused = cluster.here(&["device", "detach", &name]).unwrap_err().to_string();
        assert!(refused.contains("is in use"), "{refused}");
        drop(held);
        device.detach().unwrap();
        let shown = cluster.show_at(0, &format!("volume show {name}"));
        assert!(shown["attached"].is_null(), "{shown:#}");
        cluster.here(&["device", "detach", &name]).unwrap();
    });
}

#[test]
fn a_read_only_device_leaves_the_attachment_to_the_writer() {
    on_nodes(|cluster| {
        let name = volume(cluster, "reader", "64MiB");
        let before = cluster.show_at(0, &format!("volume attach {name}"));
        let device = Device::attach(cluster, 1, &name, &["--read-only"]).unwrap();
        File::open(device.path()).unwrap().read_exact_at(&mut [0; 512], 0).unwrap();
        let raw = File::options().write(true).open(device.path());
        raw.and_then(|raw| raw.write_all_at(&[1; 512], 0)).unwrap_err();
        device.detach().unwrap();
        let after = cluster.show_at(1, &format!("volume show {name}"));
        assert_eq!((&after["attached"], &after["epoch"]), (&before["attached"], &before["epoch"]));
    });
}

#[test]
fn new_file_systems_have_no_features_after_linux_5_8() {
    on_nodes(|cluster| {
        let dir = cluster.root().join("mount");
        let config = cluster.root().join("mke2fs.conf");
        std::fs::write(
            &config,
            "[fs_types]\next4 = {\nfeatures = has_journal,extent,fast_commit\n}\n",
        )
        .unwrap();
        for (fs, show, absent) in
            [("ext4", "dumpe2fs", "fast_commit"), ("xfs", "xfs_info", "bigtime=1")]
        {
            let name = volume(cluster, fs, "320MiB");
            let device = Device::attach(cluster, 0, &name, &[]).unwrap();
            let mut format =
                command!(binary().unwrap(), "device", "attach", &name, "--fs", fs, "--mount", &dir);
            format.arg("--data-dir").arg(cluster.dir(0)).env("MKE2FS_CONFIG", &config);
            tools::succeed(&mut format).unwrap();
            let features = tools::succeed(&mut command!(show, device.path())).unwrap();
            assert!(!features.contains(absent), "{features}");
            device.detach().unwrap();
        }
    });
}

#[test]
fn an_unprivileged_user_is_told_that_devices_need_root() {
    // The user `nobody` may be unable to enter the program's directory, but can run an open file.
    let mut command = Command::new("/proc/self/fd/0");
    command.stdin(std::fs::File::open(binary().unwrap()).unwrap()).uid(65534);
    let output = tools::run(command.args(["device", "attach", "db"])).unwrap();
    output.exits(1, "a block device needs root");
}

/// The wrapper detaches the device where `mkfs` would format it, and notes whose device it is then.
#[test]
fn a_device_keeps_its_number_while_it_is_formatted() {
    on_nodes(|cluster| {
        let (name, dir) = (volume(cluster, "pinned", "16MiB"), cluster.root());
        let (wrapper, owner, mount) = (dir.join("mkfs.ext4"), dir.join("owner"), dir.join("mount"));
        let words =
            ["device", "attach", &name, "--kind", "fuse", "--mount", mount.to_str().unwrap()];
        let mut attach = cluster.cli_command(0, &words).unwrap();
        let script = format!(
            "#!/bin/sh\nfor device; do :; done\n\
             timeout 2 '{0}' device detach {name} 2>'{1}'\n\
             timeout 2 '{0}' device detach {name} --force\n\
             cat /sys/block/${{device##*/}}/loop/backing_file >>'{1}'\nexit 1\n",
            attach.get_program().display(),
            owner.display()
        );
        std::fs::write(&wrapper, script).unwrap();
        std::fs::set_permissions(&wrapper, std::fs::Permissions::from_mode(0o755)).unwrap();
        attach.env("PATH", format!("{}:{}", dir.display(), std::env::var("PATH").unwrap()));
        tools::succeed(&mut attach).unwrap_err();
        tools::succeed(&mut command!(attach.get_program(), "device", "detach", &name, "--force"))
            .unwrap();
        let owner = std::fs::read_to_string(owner).unwrap();
        assert!(owner.contains("formatting or mounting it"), "{owner}");
        assert!(owner.contains(&format!("holdfast:{name}")), "mkfs would have formatted {owner:?}");
    });
}

#[test]
fn identical_attaches_at_the_same_time_all_succeed_and_mount_once() {
    on_nodes(|cluster| {
        let (name, mount) = (volume(cluster, "thrice", "16MiB"), cluster.root().join("mount"));
        let words =
            ["device", "attach", &name, "--kind", "fuse", "--mount", mount.to_str().unwrap()];
        let results = std::thread::scope(|threads| {
            [(); 3].map(|()| threads.spawn(|| cluster.cli(0, &words))).map(|it| it.join().unwrap())
        });
        let table = std::fs::read_to_string("/proc/self/mounts").unwrap();
        Device::attach(cluster, 0, &name, &words[3..5]).unwrap().detach().unwrap();
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        assert_eq!(table.matches(mount.to_str().unwrap()).count(), 1);
    });
}

/// Other tests take loop devices too, so this edits the record instead of waiting for its number.
#[test]
fn the_record_of_a_removed_device_does_not_end_the_next_user_of_its_number() {
    on_nodes(|cluster| {
        let [gone, next] = ["gone", "next"].map(|name| volume(cluster, name, "16MiB"));
        let mount = cluster.root().join("mount");
        let args = ["--kind", "fuse", "--mount", mount.to_str().unwrap()];
        let old = Device::attach(cluster, 0, &gone, &args[..2]).unwrap();
        let new = Device::attach(cluster, 0, &next, &args).unwrap();
        let (mut record, helper) = (old.listed().unwrap(), old.helper().unwrap());
        tools::succeed(&mut command!("kill", helper.to_string())).unwrap();
        processes::wait_gone(&[helper], std::time::Duration::from_secs(30)).unwrap();
        record["device"] = new.listed().unwrap()["device"].clone();
        std::fs::write(format!("/run/holdfast/device/{gone}.json"), record.to_string()).unwrap();

        old.detach().unwrap();
        assert!(mount.join("lost+found").exists(), "the other volume was unmounted");
        std::fs::write(mount.join("file"), "holdfast").unwrap();
        new.detach().unwrap();
    });
}
