//! Behaviour on which the daemon relies, and in which the simulation must equal Linux.

use crate::in_both_worlds;
use rustix::event::{PollFd, PollFlags, Timespec, epoll, poll};
use rustix::process::{Pid, Signal, getpid, kill_process};
use std::fs::{self, File};
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::{fs::FileExt as _, process::ExitStatusExt as _};
use std::process::{Command, Stdio};
use tokio::signal::unix::{SignalKind, signal};

fn connected() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    (TcpStream::connect(listener.local_addr().unwrap()).unwrap(), listener.accept().unwrap().0)
}

fn await_events(socket: &TcpStream, wanted: PollFlags) -> PollFlags {
    let mut watched = [PollFd::new(socket, wanted)];
    poll(&mut watched, None).unwrap();
    watched[0].revents()
}

#[test]
fn a_half_closed_connection_still_carries_the_answer() {
    in_both_worlds(|| {
        let (client, mut server) = connected();
        client.shutdown(Shutdown::Write).unwrap();
        assert_eq!(await_events(&server, PollFlags::RDHUP), PollFlags::RDHUP);
        server.write_all(b"answer").unwrap();
        drop(server);
        assert_eq!(await_events(&client, PollFlags::empty()), PollFlags::HUP);
        assert_eq!(std::io::read_to_string(client).unwrap(), "answer");
    });
}

#[test]
fn unread_and_late_data_reset_a_connection() {
    in_both_worlds(|| {
        let (mut client, server) = connected();
        client.write_all(b"unread").unwrap();
        await_events(&server, PollFlags::IN);
        drop(server);
        assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);

        let (mut client, _) = connected();
        assert_eq!(client.read(&mut [0]).unwrap(), 0);
        client.write_all(b"late").unwrap();
        assert_eq!(await_events(&client, PollFlags::empty()), PollFlags::HUP | PollFlags::ERR);
        assert_eq!(client.write(b"later").unwrap_err().kind(), ErrorKind::BrokenPipe);
    });
}

#[test]
fn the_file_of_a_closed_unix_socket_stays_and_refuses() {
    in_both_worlds(|| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        drop(UnixListener::bind(&path).unwrap());
        assert_eq!(UnixStream::connect(&path).unwrap_err().kind(), ErrorKind::ConnectionRefused);
        assert_eq!(UnixListener::bind(&path).unwrap_err().kind(), ErrorKind::AddrInUse);
    });
}

#[test]
fn epoll_reports_an_edge_once_and_a_level_until_it_ends() {
    in_both_worlds(|| {
        for (mode, expected) in
            [(epoll::EventFlags::ET, [1, 0, 1]), (epoll::EventFlags::empty(), [1, 1, 1])]
        {
            let (mut near, far) = UnixStream::pair().unwrap();
            let watcher = epoll::create(epoll::CreateFlags::CLOEXEC).unwrap();
            epoll::add(&watcher, &far, epoll::EventData::new_u64(7), epoll::EventFlags::IN | mode)
                .unwrap();
            let reported = ["a", "", "b"].map(|data| {
                near.write_all(data.as_bytes()).unwrap();
                let mut list = Vec::with_capacity(4);
                epoll::wait(
                    &watcher,
                    rustix::buffer::spare_capacity(&mut list),
                    Some(&Timespec::default()),
                )
                .unwrap()
            });
            assert_eq!(reported, expected);
        }
    });
}

#[test]
fn a_replaced_file_stays_open_and_a_lock_ends_with_its_last_descriptor() {
    in_both_worlds(|| {
        let dir = tempfile::tempdir().unwrap();
        let [path, next] = ["file", "next"].map(|it| dir.path().join(it));
        let (first, second) = (File::create(&path).unwrap(), File::open(&path).unwrap());
        first.write_all_at(b"old", 2).unwrap();
        first.try_lock().unwrap();
        let copy = first.try_clone().unwrap();
        drop(first);
        assert!(second.try_lock_shared().is_err());
        drop(copy);
        second.lock().unwrap();
        fs::write(&next, "new").unwrap();
        fs::rename(&next, &path).unwrap();
        assert_eq!(std::io::read_to_string(second).unwrap(), "\0\0old");
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
        assert_eq!(fs::remove_dir(&dir).unwrap_err().kind(), ErrorKind::DirectoryNotEmpty);
    });
}

#[test]
fn a_stopped_child_answers_only_after_it_continues() {
    in_both_worlds(|| {
        let mut cat =
            Command::new("cat").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (pid, mut output) = (Pid::from_child(&cat), cat.stdout.take().unwrap());
        kill_process(pid, Signal::STOP).unwrap();
        cat.stdin.as_ref().unwrap().write_all(b"x").unwrap();
        let briefly = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };
        assert_eq!(poll(&mut [PollFd::new(&output, PollFlags::IN)], Some(&briefly)), Ok(0));
        kill_process(pid, Signal::CONT).unwrap();
        output.read_exact(&mut [0]).unwrap();
        kill_process(pid, Signal::TERM).unwrap();
        assert_eq!(cat.wait().unwrap().signal(), Some(libc::SIGTERM));
    });
}

#[test]
fn a_signal_reaches_its_handler() {
    in_both_worlds(|| {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let mut signals = signal(SignalKind::user_defined1()).unwrap();
            kill_process(getpid(), Signal::USR1).unwrap();
            assert_eq!(signals.recv().await, Some(()));
        });
    });
}
