//! The installer of the kubectl plugin brings everything that the plugin runs.

use holdfast_tests::{command, daemon::binary, tools};
use std::{fs, os::unix::fs::symlink, path::Path};

#[test]
fn migrate_runs_after_an_installation_over_an_earlier_plugin() {
    let dir = tempfile::tempdir().unwrap();
    let [files, bin] = ["files", "my bin"].map(|name| dir.path().join(name));
    fs::create_dir(&files).unwrap();
    fs::create_dir(&bin).unwrap();
    fs::write(bin.join("kubectl-holdfast-migrate"), "exit 6").unwrap();
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy");
    for name in ["install-plugin", "kubectl-holdfast", "kubectl-holdfast-migrate"] {
        // Downloaded files are not executable.
        fs::write(files.join(name), fs::read(deploy.join(name)).unwrap()).unwrap();
    }
    let run = |line: &str| {
        let mut shell = command!("sh", "-c", line);
        shell.env_clear().env("PATH", format!("{}:/usr/bin:/bin", bin.display()));
        tools::run(shell.current_dir(dir.path())).unwrap()
    };
    let install = "sh files/install-plugin 'my bin'";
    run(install).exits(1, "pull all files of the release");
    assert!(!bin.join("kubectl-holdfast").exists());
    for arch in ["amd64", "arm64"] {
        symlink(binary().unwrap(), files.join(format!("holdfast-0.8.0-linux-{arch}"))).unwrap();
    }
    run("sh files/install-plugin files").exits(1, "name another directory");
    run(&format!("CDPATH=. {install}")).exits(0, "");
    for (name, verb) in [("kubectl-holdfast", "migrate"), ("kubectl-holdfast-migrate", "")] {
        symlink(bin.join(name), dir.path().join(name)).unwrap();
        run(&format!("./{name} {verb} --help")).exits(0, "");
    }
    fs::remove_dir_all(&files).unwrap();
    // kubectl prefers the plugin with the longest name.
    for line in ["kubectl-holdfast migrate --help", "kubectl-holdfast-migrate --help"] {
        assert!(run(line).exits(0, "").out.contains("--class"));
    }
}
