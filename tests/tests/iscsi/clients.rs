//! libiscsi's tools, QEMU, and fio on what QEMU attaches.

use super::{bridge, serve, url};
use crate::support::qemu_io;
use holdfast_testkit::Wait;
use holdfast_tests::{command, tools};
use std::{
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

fn ok(command: &mut std::process::Command) -> String {
    tools::succeed(command).unwrap()
}

#[test]
fn a_volume_is_found_and_described() {
    let fixture = serve(&[]);
    let url = url(&fixture, "demo");
    let parts: Vec<&str> = url.split('/').collect();
    let (portal, target) = (parts[2], parts[3]);
    assert!(target.starts_with("iqn.") && target.ends_with(":demo"), "{url}");
    let list = ok(&mut command!("iscsi-ls", "--show-luns", format!("iscsi://{portal}")));
    assert!(list.contains(&format!("Target:{target} Portal:{portal},")), "{list}");
    assert!(list.contains("Lun:0") && list.contains("DIRECT_ACCESS"), "{list}");
    // Discovery reports the address through which the initiator connected.
    let other = portal.replace("127.0.0.1", "127.0.0.3");
    let list = ok(&mut command!("iscsi-ls", format!("iscsi://{other}")));
    assert!(list.contains(&format!("Portal:{other},")), "{list}");
    let digests = format!("{url}?header_digest=crc32c&data_digest=crc32c");
    let described = ok(&mut command!("iscsi-inq", digests));
    assert!(described.contains("Vendor:HOLDFAST"), "{described}");
    let size = ok(&mut command!("iscsi-readcapacity16", &url));
    assert!(size.contains("Total size:268435456"), "{size}");
    let status = ok(&mut command!("qemu-img", "info", "-f", "raw", &url));
    assert!(status.contains("256 MiB"), "{status}");
}

#[test]
fn qemu_reads_what_it_wrote_and_nbd_sees_the_same() {
    let fixture = serve(&[]);
    let url = url(&fixture, "demo");
    let parts: Vec<&str> = url.split('/').collect();
    let with_digest = format!(
        "driver=iscsi,transport=tcp,portal={},target={},lun=0,header-digest=crc32c",
        parts[2], parts[3]
    );
    for (at, image) in
        [["-f", "raw", &url], ["--image-opts", &with_digest, ""]].into_iter().enumerate()
    {
        let commands = [
            format!("write -P {} {at}M 3M", at + 1),
            format!("read -P {} {at}M 3M", at + 1),
            format!("write -P 9 {} 512", 4608 + at * 1024),
            format!("write -z {}M 64k", 20 + at),
            format!("discard {}M 1M", 30 + at),
            "flush".to_owned(),
        ];
        let mut io = command!("qemu-io", "-t", "none", "-d", "unmap");
        commands.iter().for_each(|text| {
            io.args(["-c", text]);
        });
        let output = ok(io.args(image.iter().filter(|word| !word.is_empty())));
        assert!(!output.contains("verification failed") && !output.contains("error"), "{output}");
    }
    let both = ok(command!("qemu-img", "compare", "-f", "raw", "-F", "raw", &url, fixture.unix())
        .env("LC_ALL", "C"));
    assert!(both.contains("identical"), "{both}");
}

#[test]
fn a_session_sees_the_holes_that_another_client_makes() {
    let fixture = serve(&[]);
    let (_bridge, uri) = bridge(&fixture);
    let map = |uri: &str| ok(&mut command!("nbdinfo", "--map", "--totals", uri));
    // QEMU caches the last data extent that it saw. This write keeps that extent away from the
    // ranges that change below.
    qemu_io(fixture.unix(), &["write 100M 4k"]);
    for change in ["write 0 8M", "discard 3M 64k", "write -z -u 1M 4k", "write 3M 8k"] {
        qemu_io(fixture.unix(), &[change]);
        assert_eq!(map(&uri), map(fixture.unix()), "{change}");
    }
}

#[test]
fn a_throttled_session_stays_up_and_loses_nothing() {
    let fixture = serve(&[]);
    let (_bridge, uri) = bridge(&fixture);
    fixture.run("volume qos demo --max-iops 10");
    // At 10 IOPS, the job takes 7 minutes.
    let mut fio = command!("fio", "--name=client", "--ioengine=nbd", "--rw=randwrite", "--size=8M");
    fio.args(["--iodepth=64", "--verify=crc32c", "--verify_state_save=0", "--uri", &uri]);
    let client = std::thread::spawn(move || ok(&mut fio));
    Wait::new(Duration::from_secs(30), 100).until("a second of throttling", || {
        fixture.show("volume show demo")["qos"]["throttled"]["limit_ms"].as_u64() > Some(1000)
    });
    let described = ok(&mut command!("iscsi-inq", url(&fixture, "demo")));
    assert!(described.contains("Vendor:HOLDFAST"), "{described}");
    assert!(!client.is_finished());
    fixture.run("volume qos demo --max-iops none");
    client.join().unwrap();
}

#[test]
fn garbage_affects_only_its_own_connection() {
    let fixture = serve(&[]);
    let url = url(&fixture, "demo");
    let portal = url.split('/').nth(2).unwrap();
    let (_bridge, uri) = bridge(&fixture);
    for seed in 0..100_u32 {
        let bytes: Vec<u8> =
            (0..2000_u32).map(|at| (at.wrapping_mul(2_654_435_761 ^ seed) >> 13) as u8).collect();
        let mut stream = TcpStream::connect(portal).unwrap();
        stream.write_all(&bytes).unwrap();
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        // The server may either close or reset the connection.
        let _ = stream.read_to_end(&mut Vec::new());
    }
    qemu_io(&uri, &["write -P 3 0 1M", "read -P 3 0 1M"]);
}
