//! Receives a ublk device's requests and completes them.
//!
//! Each tag has a buffer and belongs to one side at a time. The kernel has it while an io_uring
//! command for it is pending, and copies a write's data into the buffer before it completes that
//! command. The server returns the tag with the next command, and the kernel then copies a read's
//! data out of the buffer.
#![allow(unsafe_code)]

use super::{Device, SECTOR_BYTES, get, put, writing};
use crate::watch;
use io_uring::{IoUring, opcode, types::Fd};
use memmap2::{MmapOptions, MmapRaw};
use rustix::io::Errno;
use std::{
    fs::File,
    io,
    marker::PhantomData,
    os::fd::{AsRawFd as _, BorrowedFd, OwnedFd},
    task::{Context, Poll, ready},
};
use tokio::io::{Interest, unix::AsyncFd};

/// The size of `struct ublksrv_io_cmd`.
const COMMAND_BYTES: u32 = 16;
const FETCH_REQ: u32 = writing(0x20, COMMAND_BYTES);
const COMMIT_AND_FETCH_REQ: u32 = writing(0x21, COMMAND_BYTES);
/// The size of `struct ublksrv_io_desc`.
const DESCRIPTOR_BYTES: usize = 24;
/// `UBLK_MAX_QUEUE_DEPTH`, which sets the distance between the descriptors of two queues.
const DEPTH_MAX: usize = 4096;
/// `UBLK_IO_F_NOUNMAP`.
const NO_UNMAP: u32 = 1 << 15;

/// The operation that the kernel requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// A read, whose data the server puts into the tag's buffer.
    Read,
    /// A write, whose data is in the tag's buffer.
    Write,
    /// Deallocates the range.
    Discard,
    /// Makes the range read as zeroes.
    WriteZeroes {
        /// The space must stay allocated.
        keep_allocated: bool,
    },
    /// An operation that the device has not advertised.
    Other,
}

/// A request, which the server owns until [`Queue::complete`].
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// The tag that identifies the request and its buffer.
    pub tag: u16,
    /// The operation to perform on the range.
    pub op: Op,
    /// The byte offset on the device.
    pub offset: u64,
    /// The length in bytes.
    pub len: u64,
}

/// The server's side of a device's queue.
///
/// It stays open until the process exits, even when it is dropped: the kernel may write to the
/// buffers for as long as this thread lives, and allows a recovery only after that.
pub struct Queue {
    shared: &'static mut Shared,
    readable: AsyncFd<OwnedFd>,
    index: u16,
    buffer_bytes: usize,
    /// Whether the server owns each tag.
    is_owned: Vec<bool>,
    /// The kernel accepts commands only from the thread that sent the first ones.
    _thread: PhantomData<*const ()>,
}

/// The resources that are shared with the kernel.
struct Shared {
    ring: IoUring,
    channel: File,
    descriptors: MmapRaw,
    buffers: MmapRaw,
}

impl Queue {
    /// Opens one queue of a new device, or of one that is being recovered. The current thread must
    /// have a tokio runtime.
    ///
    /// # Errors
    /// Another process has the queue open, or the kernel refuses io_uring.
    pub fn open(device: Device, channel: File, index: u16) -> io::Result<Self> {
        let (depth, buffer_bytes) = (usize::from(device.depth), device.request_bytes_max as usize);
        let stride = (DEPTH_MAX * DESCRIPTOR_BYTES).next_multiple_of(rustix::param::page_size());
        let descriptors = MmapOptions::new()
            .offset(stride as u64 * u64::from(index))
            .len(depth * DESCRIPTOR_BYTES)
            .map_raw_read_only(&channel)?;
        let buffers = MmapOptions::new().len(depth * buffer_bytes).map_anon()?.into();
        // A tag has one command at a time, so neither ring can overflow.
        let ring = IoUring::new(device.depth.into())?;
        // SAFETY: the ring keeps its descriptor open beyond this statement.
        let readable = unsafe { BorrowedFd::borrow_raw(ring.as_raw_fd()) }.try_clone_to_owned()?;
        let mut queue = Self {
            readable: watch(readable, Interest::READABLE)?,
            shared: Box::leak(Box::new(Shared { ring, channel, descriptors, buffers })),
            index,
            buffer_bytes,
            is_owned: vec![true; depth],
            _thread: PhantomData,
        };
        (0..device.depth).for_each(|tag| queue.give(FETCH_REQ, tag, 0));
        queue.submit()?;
        Ok(queue)
    }

    /// Passes the queued completions to the kernel in one system call, and returns the next request,
    /// or `None` once the device has been stopped.
    ///
    /// # Errors
    /// The kernel rejected a command.
    pub fn poll_request(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Request>>> {
        self.submit()?;
        loop {
            let completion = self.shared.ring.completion().next();
            match completion.map(|entry| (entry.result(), entry.user_data() as u16)) {
                Some((0, tag)) => return Poll::Ready(Ok(Some(self.take(tag)))),
                Some((error, _)) if -error == Errno::NODEV.raw_os_error() => {
                    return Poll::Ready(Ok(None));
                }
                Some((error, _)) => return Poll::Ready(Err(io::Error::from_raw_os_error(-error))),
                None => ready!(self.readable.poll_read_ready(cx))?.clear_ready(),
            }
        }
    }

    /// Returns the buffer of a request.
    ///
    /// # Panics
    /// If the server does not own the tag.
    pub fn buffer(&mut self, tag: u16) -> &mut [u8] {
        assert!(self.is_owned[usize::from(tag)], "the kernel owns tag {tag}");
        // SAFETY: the range lies within the mapping, which is never unmapped. The kernel does not
        // touch it while the server owns the tag, and `&mut self` prevents a change of owner.
        unsafe { std::slice::from_raw_parts_mut(self.address(tag), self.buffer_bytes) }
    }

    /// Queues a request's completion, with the number of bytes that were read or written.
    ///
    /// # Panics
    /// If the server does not own the tag.
    pub fn complete(&mut self, tag: u16, result: Result<u32, Errno>) {
        let result = result.map_or_else(|errno| -errno.raw_os_error(), u32::cast_signed);
        self.give(COMMIT_AND_FETCH_REQ, tag, result);
    }

    fn address(&self, tag: u16) -> *mut u8 {
        self.shared.buffers.as_mut_ptr().wrapping_add(usize::from(tag) * self.buffer_bytes)
    }

    fn take(&mut self, tag: u16) -> Request {
        self.is_owned[usize::from(tag)] = true;
        let descriptors = self.shared.descriptors.as_ptr().cast::<[u8; DESCRIPTOR_BYTES]>();
        // SAFETY: the tag is below the depth, as the indexing above has checked. The kernel wrote
        // the descriptor before it completed the command, and leaves it alone until the next one.
        let descriptor = unsafe { descriptors.add(tag.into()).read() };
        let flags = u32::from_ne_bytes(get(&descriptor, 0));
        let op = match flags & 0xff {
            0 => Op::Read,
            1 => Op::Write,
            3 => Op::Discard,
            5 => Op::WriteZeroes { keep_allocated: flags & NO_UNMAP != 0 },
            _ => Op::Other,
        };
        let len = u64::from(u32::from_ne_bytes(get(&descriptor, 4))) * SECTOR_BYTES;
        Request { tag, op, offset: u64::from_ne_bytes(get(&descriptor, 8)) * SECTOR_BYTES, len }
    }

    fn give(&mut self, op: u32, tag: u16, result: i32) {
        assert!(std::mem::take(&mut self.is_owned[usize::from(tag)]), "the kernel owns tag {tag}");
        let mut command = [0; COMMAND_BYTES as usize];
        put(&mut command, 0, self.index.to_ne_bytes());
        put(&mut command, 2, tag.to_ne_bytes());
        put(&mut command, 4, result.to_ne_bytes());
        put(&mut command, 8, (self.address(tag) as u64).to_ne_bytes());
        let entry = opcode::UringCmd16::new(Fd(self.shared.channel.as_raw_fd()), op).cmd(command);
        let entry = entry.build().user_data(tag.into());
        // SAFETY: the buffer and the descriptor live until the process exits, and `buffer` refuses
        // the tag until this command has completed.
        let pushed = unsafe { self.shared.ring.submission().push(&entry) };
        assert!(pushed.is_ok(), "the ring has an entry for every tag");
    }

    fn submit(&mut self) -> io::Result<()> {
        while !self.shared.ring.submission().is_empty() {
            match self.shared.ring.submit() {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}
