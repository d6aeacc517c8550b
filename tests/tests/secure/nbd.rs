//! libnbd and qemu with certificates. `tests/vm/prove-tls.sh` has nbd-client.

use super::rig::{
    PLAINTEXT, SecureCluster, assert_contains, expect_failure, expect_success, run, secure,
    with_clock_offset,
};
use crate::support::soon;
use holdfast_tests::cluster::{NBD_PORT, Setup};
use holdfast_tests::command;
use holdfast_tests::daemon::Daemon;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

fn qemu(rig: &SecureCluster, certificates: &str, volume: &str, request: &str) -> Command {
    let credentials = format!("tls-creds-x509,id=tls,endpoint=client,dir={certificates}");
    let server = rig.at(0, NBD_PORT).replace(':', ",port=");
    let image = format!("driver=nbd,host={server},export={volume},tls-creds=tls");
    command!("qemu-io", "--object", credentials, "--image-opts", image, "-c", request)
}

/// Runs a Python script with the connection `h`, whose client-side checks are disabled.
fn libnbd(uri: &str, script: &str) -> Command {
    let connect =
        format!("h.set_uri_allow_local_file(True); h.set_strict_mode(0); h.connect_uri({uri:?})");
    command!("/usr/bin/python3", "-u", "-m", "nbd", "-c", connect, "-c", script)
}

#[test]
fn a_certificate_grants_only_its_volume_and_access_mode() {
    let rig = SecureCluster::serving(secure(1));
    rig.run_ok("volume create other --size 1MiB --replicas 1");
    rig.run_ok("volume attach other");
    let (writer, reader) = (rig.client("writer", ""), rig.client("reader", "--read-only"));
    assert_eq!(fs::metadata(format!("{writer}/client-key.pem")).unwrap().mode() & 0o077, 0);
    expect_success(run(&mut qemu(&rig, &writer, "demo", "write -P 7 512 3M")));
    expect_success(run(&mut libnbd(
        &rig.uri(&writer, "demo"),
        "h.pwrite(h.pread(3 << 20, 512), 8 << 20)",
    )));
    expect_success(run(qemu(&rig, &reader, "demo", "read -P 7 8M 3M").arg("-r")));

    rig.fill(0);
    expect_failure(run(&mut qemu(&rig, &reader, "demo", "write 0 4k")), "Permission denied");
    for change in ["h.pwrite(bytes(4096), 0)", "h.trim(65536, 0)", "h.zero(4096, 0)"] {
        expect_failure(run(&mut libnbd(&rig.uri(&reader, "demo"), change)), "not permitted");
    }
    assert_contains(
        &expect_success(run(&mut libnbd(&rig.uri(&reader, "demo"), "print(h.pread(512, 0))"))),
        PLAINTEXT,
    );

    for volume in ["other", "other@1", "none"] {
        expect_failure(
            run(&mut qemu(&rig, &writer, volume, "read 0 4k")),
            "is not for this volume",
        );
    }
    let listed = expect_success(run(&mut command!("nbdinfo", "--list", rig.uri(&writer, ""))));
    assert!(listed.contains("demo") && !listed.contains("other"), "{listed}");
    expect_success(run(&mut command!("nbdinfo", format!("nbd://{}/other", rig.at(0, NBD_PORT)))));
}

#[test]
fn wrong_expired_revoked_and_missing_certificates_are_refused_with_a_reason() {
    let rig = SecureCluster::serving(secure(1));
    let brief = rig.client("brief", "--expires 1s");
    let [good, revoked, missing] = ["good", "revoked", "missing"].map(|name| rig.client(name, ""));
    let connect = |certificates: &str| {
        let script =
            "import time\nwhile True: h.pread(512, 0); print('has read'); time.sleep(0.05)";
        let client = Daemon::spawn_command(libnbd(&rig.uri(certificates, "demo"), script)).unwrap();
        soon("a connection", || client.log().starts_with("has read"));
        client
    };
    let (mut stays, mut goes) = (connect(&good), connect(&revoked));
    rig.run_ok("client revoke revoked");
    soon("its connection ends", || goes.has_ended().unwrap());

    for file in ["cert", "key"] {
        fs::remove_file(format!("{missing}/client-{file}.pem")).unwrap();
    }
    let other = SecureCluster::serving(Setup { first_address: 1, ..secure(1) });
    let foreign = other.client("good", "");
    expect_failure(run(&mut qemu(&rig, &foreign, "demo", "read 0 4k")), "issuer");
    let both = [&foreign, &good].map(|dir| fs::read(format!("{dir}/ca-cert.pem")).unwrap());
    fs::write(format!("{foreign}/ca-cert.pem"), both.concat()).unwrap();
    soon("its end", || rig.run_json("client list")[0]["expired"] == true);

    for (certificates, cause) in [
        (&foreign, "unknown to this cluster"),
        (&revoked, "was revoked"),
        (&missing, "presented no certificate"),
        (&brief, "expired"),
    ] {
        expect_failure(run(&mut qemu(&rig, certificates, "demo", "read 0 4k")), cause);
        expect_failure(
            run(&mut command!("nbdcopy", rig.uri(certificates, "demo"), "null:")),
            "policy",
        );
        assert!(
            !run(&mut command!("nbdinfo", "--list", rig.uri(certificates, "")))
                .out
                .contains("demo")
        );
        rig.wait_for_log(0, cause);
    }
    expect_failure(
        run(with_clock_offset(&mut qemu(&rig, &good, "demo", "read 0 4k"), "+1d")),
        "ertificate",
    );
    assert!(!stays.has_ended().unwrap());
}
