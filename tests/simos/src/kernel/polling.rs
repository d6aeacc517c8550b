//! The readiness of files, poll(2) and epoll(7).

use super::descriptors::Object;
use super::{Channel, FileId, Halt, Kernel, Outcome};
use crate::host::{clock, memory};
use crate::net::{ERROR, Events, HANGUP, READABLE, WRITABLE, events};
use crate::units::Nanos;
use libc::c_int;
use rustix::io::{Errno, Result};
use std::collections::{BTreeMap, VecDeque};

/// A watched file, and the descriptor under which it was added.
type Watch = (FileId, u32);

#[derive(Default)]
pub(crate) struct Epoll {
    /// The events of interest, and the guest's token.
    interests: BTreeMap<Watch, (Events, u64)>,
    /// What has had an event since it was last reported.
    signalled: VecDeque<Watch>,
}

impl Kernel {
    fn epoll(&mut self, file: FileId) -> Result<&mut Epoll> {
        if let Object::Epoll(epoll) = &mut self.files[file].object {
            Ok(epoll)
        } else {
            Err(Errno::INVAL)
        }
    }

    fn readiness(&self, file: FileId) -> Events {
        let readable_if = |is_readable: bool| events([(READABLE, is_readable)]);
        match &self.files[file].object {
            Object::Socket(socket) => self.network.events(*socket),
            Object::Reopened(original) => self.readiness(*original),
            Object::Counter(count) => readable_if(*count > 0) | WRITABLE,
            Object::Timer(expiry) => readable_if(expiry.is_some_and(|it| it.due <= clock::now())),
            Object::Process(number) => readable_if(self.has_ended(*number)),
            Object::Epoll(epoll) => readable_if(
                epoll.signalled.iter().any(|it| self.readiness(it.0) & epoll.interests[it].0 != 0),
            ),
            Object::Inode(_) | Object::Host(_) | Object::Console(_) => READABLE | WRITABLE,
        }
    }

    /// Wakes whatever waits for these events of a file.
    pub(super) fn announce(&mut self, file: FileId, events: Events) {
        self.wake(Channel::File(file));
        for nth in 0..self.files[file].watchers.len() {
            let (watcher, fd) = self.files[file].watchers[nth];
            self.signal_watch(watcher, (file, fd), events);
        }
    }

    fn signal_watch(&mut self, watcher: FileId, watch: Watch, events: Events) {
        if let Ok(epoll) = self.epoll(watcher)
            && epoll.interests[&watch].0 & events != 0
        {
            if !epoll.signalled.contains(&watch) {
                epoll.signalled.push_back(watch);
            }
            self.announce(watcher, READABLE);
        }
    }

    fn end_watch(&mut self, watcher: FileId, watch: Watch) {
        if let Ok(epoll) = self.epoll(watcher) {
            epoll.interests.remove(&watch);
            epoll.signalled.retain(|it| *it != watch);
        }
        self.files[watch.0].watchers.retain(|it| *it != (watcher, watch.1));
    }

    /// Ends the watches of a file that is being closed, and those that it keeps itself.
    pub(super) fn end_watches(&mut self, file: FileId) {
        while let Some(&(watcher, fd)) = self.files[file].watchers.last() {
            self.end_watch(watcher, (file, fd));
        }
        while let Some((watch, _)) = self.epoll(file).ok().and_then(|it| it.interests.pop_first()) {
            self.end_watch(file, watch);
        }
    }

    pub(super) fn change_watch(
        &mut self,
        epoll: u64,
        operation: c_int,
        fd: u64,
        event: u64,
    ) -> Outcome {
        let (watcher, watch) = (self.file(epoll)?, (self.file(fd)?, fd as u32));
        match (
            operation == libc::EPOLL_CTL_ADD,
            self.epoll(watcher)?.interests.contains_key(&watch),
        ) {
            (true, true) => return Err(Errno::EXIST.into()),
            (false, false) => return Err(Errno::NOENT.into()),
            _ => self.end_watch(watcher, watch),
        }
        if operation != libc::EPOLL_CTL_DEL {
            let (wanted, [token]) = (memory::int(event)?, memory::words(event + 4)?);
            if wanted & libc::EPOLLONESHOT as u32 != 0 {
                return Err(Halt::Unsupported);
            }
            self.epoll(watcher)?.interests.insert(watch, (wanted | ERROR | HANGUP, token));
            self.files[watch.0].watchers.push((watcher, watch.1));
            self.signal_watch(watcher, watch, self.readiness(watch.0));
        }
        Ok(0)
    }

    pub(super) fn wait_for_events(
        &mut self,
        fd: u64,
        list: u64,
        most: u32,
        timeout: Option<Nanos>,
    ) -> Outcome {
        let (watcher, mut count, mut levels) = (self.file(fd)?, 0, Vec::new());
        while count < most.into()
            && let Some(watch) = self.epoll(watcher)?.signalled.pop_front()
        {
            let (wanted, token) = self.epoll(watcher)?.interests[&watch];
            let events = self.readiness(watch.0) & wanted;
            if events != 0 {
                memory::put_int(list + 12 * count, events)?;
                memory::put_words(list + 12 * count + 4, &[token])?;
                count += 1;
                levels.extend((wanted & libc::EPOLLET as u32 == 0).then_some(watch));
            }
        }
        self.epoll(watcher)?.signalled.extend(levels);
        if count > 0 || self.has_timed_out(timeout) {
            Ok(count)
        } else {
            self.wait(&[Channel::File(watcher)])
        }
    }

    pub(super) fn poll(&mut self, list: u64, len: u32, timeout: Option<Nanos>) -> Outcome {
        let (mut count, mut channels) = (0, Vec::new());
        for entry in (list..).step_by(8).take(len as usize) {
            let (fd, wanted) = (memory::int(entry)?, memory::int(entry + 4)? & 0xffff);
            let file = self.file(fd.into());
            channels.extend(file.map(Channel::File));
            let events = match file {
                Ok(file) => self.readiness(file) & (wanted | ERROR | HANGUP),
                Err(_) if (fd as c_int) < 0 => 0,
                Err(_) => libc::POLLNVAL as u32,
            };
            memory::put_int(entry + 4, events << 16 | wanted)?;
            count += u64::from(events != 0);
        }
        if count > 0 || self.has_timed_out(timeout) { Ok(count) } else { self.wait(&channels) }
    }
}
