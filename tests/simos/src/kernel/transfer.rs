//! Reads and writes of every kind of open file.

use super::descriptors::Object;
use super::{Channel, FileId, Halt, Kernel, Outcome, has};
use crate::fs::{Device, Node};
use crate::host::{clock, memory};
use crate::net::{READABLE, tcp};
use rustix::io::{Errno, Result};
use std::os::unix::fs::FileExt as _;

/// The arguments that the variants of read(2) and write(2) have between them.
#[derive(Default)]
pub(crate) struct Transfer {
    /// The address and the length of each of the guest's buffers.
    buffers: Vec<[u64; 2]>,
    /// An offset to use instead of the file's position.
    pub(crate) offset: Option<u64>,
    /// The flags of recv(2).
    message_flags: u64,
    pub(crate) is_durable: bool,
}

impl Transfer {
    pub(crate) fn of(address: u64, len: u64) -> Self {
        Self { buffers: vec![[address, len]], ..Self::default() }
    }

    pub(crate) fn vectored(list: u64, count: u64) -> Result<Self> {
        let buffers = (list..)
            .step_by(16)
            .take(count as u32 as usize)
            .map(memory::words)
            .collect::<Result<_>>()?;
        Ok(Self { buffers, ..Self::default() })
    }

    /// Takes the buffers of a `msghdr` without an address or control messages.
    pub(super) fn message(header: u64, flags: u64) -> Outcome<Self> {
        let [0, _, list, count, _, 0] = memory::words(header)? else {
            return Err(Halt::Unsupported);
        };
        Ok(Self::vectored(list, count)?.with_message_flags(flags))
    }

    /// Adds the last arguments of pwritev2(2).
    pub(crate) fn at(self, offset: u64, flags: u64) -> Self {
        let is_durable = has(flags, libc::RWF_DSYNC | libc::RWF_SYNC);
        Self { offset: Some(offset).filter(|it| *it != u64::MAX), is_durable, ..self }
    }

    pub(crate) fn with_message_flags(self, message_flags: u64) -> Self {
        Self { message_flags, ..self }
    }

    pub(crate) fn len(&self) -> u64 {
        self.buffers.iter().map(|it| it[1]).sum()
    }

    /// Direct I/O needs whole sectors.
    fn check_alignment(&self, file_flags: u64) -> Result<()> {
        let is_aligned =
            self.buffers.iter().flatten().chain(&self.offset).all(|it| it.is_multiple_of(512));
        if is_aligned || !has(file_flags, libc::O_DIRECT) { Ok(()) } else { Err(Errno::INVAL) }
    }

    fn scatter(&self, mut data: &[u8]) -> Result<()> {
        for [address, len] in &self.buffers {
            let (part, rest) = data.split_at(data.len().min(*len as usize));
            memory::write(*address, part)?;
            data = rest;
        }
        Ok(())
    }
}

impl Kernel {
    /// Copies up to `most` bytes out of the guest.
    pub(super) fn gather(&mut self, transfer: &Transfer, most: usize) -> Result<Vec<u8>> {
        let mut data = vec![0; most.min(transfer.len() as usize)];
        let mut left = &mut data[..];
        for [address, len] in &transfer.buffers {
            let (part, rest) = left.split_at_mut(left.len().min(*len as usize));
            memory::read_into(*address, part)?;
            left = rest;
        }
        self.observe(crc32fast::hash(&data).into());
        Ok(data)
    }

    fn original(&self, file: FileId) -> FileId {
        if let Object::Reopened(other) = self.files[file].object {
            self.original(other)
        } else {
            file
        }
    }

    /// Turns the answer of a non-blocking operation into that of the call.
    pub(super) fn block_on<T>(
        &mut self,
        file: FileId,
        message_flags: u64,
        result: Result<T>,
    ) -> Outcome<T> {
        let blocks = !has(self.files[file].flags, libc::O_NONBLOCK)
            && !has(message_flags, libc::MSG_DONTWAIT);
        let timeout = self.files[file].timeout;
        match result {
            Err(Errno::AGAIN | Errno::INPROGRESS) if blocks && !self.has_timed_out(timeout) => {
                self.wait(&[Channel::File(self.original(file))])
            }
            result => Ok(result?),
        }
    }

    pub(super) fn read(&mut self, fd: u64, transfer: &Transfer) -> Outcome {
        let (file, len) = (self.file(fd)?, transfer.len());
        let (original, offset) =
            (self.original(file), transfer.offset.unwrap_or(self.files[file].position));
        transfer.check_alignment(self.files[file].flags)?;
        let count = |count: u64| {
            if count == 0 { Err(Errno::AGAIN) } else { Ok(count.to_le_bytes().to_vec()) }
        };
        let data = match &mut self.files[original].object {
            Object::Socket(socket) => self.network.read(
                *socket,
                len as usize,
                has(transfer.message_flags, libc::MSG_PEEK),
            ),
            Object::Counter(value) => count(std::mem::take(value)),
            Object::Timer(expiry) => {
                let expired = expiry.take_if(|it| it.due <= clock::now());
                self.alarms.cancel(expired);
                count(expired.is_some().into())
            }
            Object::Host(host) => {
                let mut data = vec![0; len as usize];
                let len = host.read_at(&mut data, offset).map_err(super::paths::errno)?;
                data.truncate(len);
                Ok(data)
            }
            &mut Object::Inode(inode) => match self.tree.inodes[inode].node {
                Node::Device(Device::Random) => Ok(self.random_bytes(len)),
                Node::Device(_) => Ok(Vec::new()),
                _ => Ok(self.read_file(file, inode, offset, len)?),
            },
            _ => Err(Errno::INVAL),
        };
        let data = self.block_on(file, transfer.message_flags, data)?;
        transfer.scatter(&data)?;
        if transfer.offset.is_none() {
            self.files[file].position += data.len() as u64;
        }
        Ok(data.len() as u64)
    }

    pub(super) fn write(&mut self, fd: u64, transfer: &Transfer) -> Outcome {
        let file = self.file(fd)?;
        transfer.check_alignment(self.files[file].flags)?;
        let original = self.original(file);
        if let Object::Inode(inode) = self.files[original].object {
            return match self.tree.inodes[inode].node {
                Node::Device(Device::Control) => {
                    let command = self.gather(transfer, usize::MAX)?;
                    Ok(self.control(&String::from_utf8_lossy(&command)).map(|()| transfer.len())?)
                }
                Node::Device(_) => Ok(transfer.len()),
                _ => self.write_file(file, inode, transfer),
            };
        }
        let data = self.gather(transfer, tcp::BUFFER_BYTES)?;
        let written = match &mut self.files[original].object {
            Object::Socket(socket) => self.network.write(*socket, &data),
            Object::Console(stream) => {
                stream.write_all(&data).map(|()| data.len()).map_err(super::paths::errno)
            }
            Object::Counter(count) => {
                *count = count
                    .saturating_add(u64::from_le_bytes(data.try_into().map_err(|_| Errno::INVAL)?));
                self.announce(original, READABLE);
                Ok(8)
            }
            _ => Err(Errno::BADF),
        };
        self.block_on(file, transfer.message_flags, written).map(|it| it as u64)
    }
}
