//! The commands of `/dev/simos`. All times are simulated.

use crate::{CONTROL, simulated};
use rustix::net::sockopt;
use std::fs::{self, File};
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::process::{Command, Stdio};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

fn control(command: &str) {
    fs::write(CONTROL, command).unwrap();
}

fn enter(machine: &str) {
    let namespace = File::open(format!("/run/netns/{machine}")).unwrap();
    rustix::thread::move_into_link_name_space(namespace.as_fd(), None).unwrap();
}

/// A connection from the machine `a` to the machine `b`.
fn connected() -> (TcpStream, TcpStream) {
    control("machine a switch 10.0.0.1");
    control("machine b switch 10.0.0.2");
    enter("b");
    let listener = TcpListener::bind("10.0.0.2:80").unwrap();
    enter("a");
    (TcpStream::connect("10.0.0.2:80").unwrap(), listener.accept().unwrap().0)
}

/// Sends 8 MiB, and returns the seconds until they have arrived intact.
fn transfer((mut client, mut server): (TcpStream, TcpStream), reader_pause: Duration) -> u64 {
    let data = (0..251).collect::<Vec<u8>>().repeat((8 << 20) / 251);
    let (began, sent, mut arrived) = (Instant::now(), data.clone(), Vec::new());
    let sender = spawn(move || client.write_all(&sent).unwrap());
    sleep(reader_pause);
    assert!(!sender.is_finished());
    server.read_to_end(&mut arrived).unwrap();
    assert!(arrived == data);
    began.elapsed().as_secs()
}

#[test]
fn a_link_has_its_bandwidth() {
    simulated(|| {
        let pair = connected();
        control("link a 1000000 100");
        assert_eq!(transfer(pair, Duration::ZERO), 8);
    });
}

#[test]
fn a_closed_window_holds_the_sender_for_any_time() {
    simulated(|| assert_eq!(transfer(connected(), Duration::from_secs(7200)), 7200));
}

#[test]
fn a_stream_survives_losses_in_both_directions() {
    simulated(|| {
        let pair = connected();
        control("link a 10000000 100");
        spawn(|| {
            for command in
                ["drop a", "pass a", "drop b meta length > 1200", "pass b"].iter().cycle()
            {
                sleep(Duration::from_millis(37));
                control(command);
            }
        });
        assert!(transfer(pair, Duration::ZERO) > 1);
    });
}

#[test]
fn a_partition_ends_connections_after_the_timeouts_of_linux() {
    simulated(|| {
        let (mut client, mut server) = connected();
        sockopt::set_socket_keepalive(&server, true).unwrap();
        control("drop b ip saddr 10.0.0.1");
        let began = Instant::now();
        let minutes_until = |error: std::io::Error| (error.kind(), began.elapsed().as_secs() / 60);
        client.write_all(b"lost").unwrap();
        // tcp(7) gives 127 s, 13 to 30 minutes, and two hours with 11 more minutes.
        assert_eq!(
            minutes_until(TcpStream::connect("10.0.0.2:80").unwrap_err()),
            (ErrorKind::TimedOut, 2)
        );
        assert_eq!(minutes_until(client.read(&mut [0]).unwrap_err()), (ErrorKind::TimedOut, 15));
        assert_eq!(minutes_until(server.read(&mut [0]).unwrap_err()), (ErrorKind::TimedOut, 131));
    });
}

#[test]
fn a_firewall_can_spare_established_connections() {
    simulated(|| {
        let pair = connected();
        control("drop b tcp flags == syn");
        assert_eq!(TcpStream::connect("10.0.0.2:80").unwrap_err().kind(), ErrorKind::TimedOut);
        assert_eq!(transfer(pair, Duration::from_secs(1)), 1);
    });
}

#[test]
fn a_drive_hangs_fails_and_fills() {
    simulated(|| {
        fs::create_dir("/tmp/drive").unwrap();
        control("mount /tmp/drive 8192");
        control("drive /tmp/drive hung");
        let writer = spawn(|| fs::write("/tmp/drive/file", "x"));
        sleep(Duration::from_secs(600));
        assert!(!writer.is_finished());
        control("drive /tmp/drive failed");
        assert_eq!(writer.join().unwrap().unwrap_err().raw_os_error(), Some(libc::EIO));
        control("drive /tmp/drive working");
        assert_eq!(
            fs::write("/tmp/drive/file", [1; 8193]).unwrap_err().kind(),
            ErrorKind::StorageFull
        );
    });
}

#[test]
fn a_power_cut_loses_unflushed_writes_and_a_kill_does_not() {
    simulated(|| {
        let data = vec![1; 1 << 20];
        for (cuts_power, flushes) in [(false, false), (true, true), (true, false)] {
            let file = File::create("/tmp/file").unwrap();
            let mut cat = Command::new("cat")
                .stdin(Stdio::piped())
                .stdout(file.try_clone().unwrap())
                .spawn()
                .unwrap();
            cat.stdin.as_ref().unwrap().write_all(&data).unwrap();
            sleep(Duration::from_secs(1));
            if flushes {
                file.sync_data().unwrap();
            }
            if cuts_power {
                control(&format!("power-cut {}", cat.id()))
            } else {
                cat.kill().unwrap()
            }
            cat.wait().unwrap();
            assert_eq!(fs::read("/tmp/file").unwrap() == data, flushes || !cuts_power);
        }
    });
}

#[test]
fn each_machine_has_its_own_date() {
    simulated(|| {
        connected();
        control("clock b -86400");
        for (machine, date) in [("a", "2030-01-01\n"), ("b", "2029-12-31\n")] {
            enter(machine);
            assert_eq!(Command::new("date").arg("+%F").output().unwrap().stdout, date.as_bytes());
        }
    });
}
