//! Passes buffers to other threads.

use super::{Buf, BufMut, BufPool, loan::Loan, memory::BufferRef};

/// The bytes of a [`Buf`], in a form that can be sent to another thread. A buffer in an arena is lent
/// without a copy, and counts as used there until the other thread drops it.
pub struct Parcel(Contents);

pub(super) enum Contents {
    Lent(Loan),
    Copied(Box<[u8]>),
    Zeroes(usize),
}

impl From<Buf> for Parcel {
    fn from(buf: Buf) -> Self {
        Self(buf.memory.pack())
    }
}

impl Parcel {
    /// Returns a view of the bytes on this thread.
    #[must_use]
    pub fn into_buf(self, pool: &BufPool) -> Buf {
        match self.0 {
            Contents::Lent(loan) => Buf { memory: BufferRef::borrowed(loan) },
            Contents::Copied(bytes) => copy(pool, &bytes).freeze().slice(0..bytes.len()),
            Contents::Zeroes(len) => Buf::zeroes(len),
        }
    }

    /// Returns a writable buffer that starts with the bytes, and that the caller may keep for long.
    #[must_use]
    pub fn into_mut(self, pool: &BufPool) -> BufMut {
        match self.0 {
            Contents::Lent(loan) => copy(pool, loan.bytes()),
            Contents::Copied(bytes) => copy(pool, &bytes),
            Contents::Zeroes(len) => pool.alloc_zeroed(len),
        }
    }
}

fn copy(pool: &BufPool, bytes: &[u8]) -> BufMut {
    let mut buf = pool.alloc(bytes.len());
    buf[..bytes.len()].copy_from_slice(bytes);
    buf
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buf::ALIGN;
    use std::{sync::mpsc, thread};

    fn filled(pool: &BufPool, len: usize, byte: u8) -> Buf {
        copy(pool, &vec![byte; len]).freeze()
    }

    #[test]
    fn a_lent_buffer_is_not_copied_written_or_reused_until_it_returns() {
        let pool = BufPool::new(ALIGN);
        let buf = filled(&pool, ALIGN, 7);
        let (address, parcel) = (buf.as_ptr().addr(), Parcel::from(buf.slice(512..1024)));
        assert!(buf.try_into_mut().is_err());
        assert_eq!(filled(&pool, ALIGN, 8).arena(), None);
        let borrower = thread::spawn(move || {
            let view = parcel.into_buf(&BufPool::new(0));
            assert_eq!(view.as_ptr().addr(), address + 512);
            assert_eq!(view[..], [7; 512]);
            assert!(view.try_into_mut().is_err());
        });
        borrower.join().unwrap();
        assert_eq!(pool.alloc(ALIGN).as_ptr().addr(), address);
    }

    #[test]
    fn every_kind_of_parcel_outlives_its_pool_and_thread() {
        let lender = thread::spawn(|| {
            let pool = BufPool::new(ALIGN);
            [Buf::zeroes(ALIGN), filled(&pool, ALIGN, 1), filled(&pool, ALIGN, 2)]
                .map(|buf| [buf.slice(1..9), buf].map(Parcel::from))
        });
        let pool = BufPool::new(0);
        for (byte, [part, whole]) in (0_u8..).zip(lender.join().unwrap()) {
            assert_eq!(part.into_buf(&pool)[..], [byte; 8]);
            assert_eq!(whole.into_mut(&pool)[..], [byte; ALIGN]);
        }
    }

    #[test]
    fn loans_return_while_their_pool_allocates() {
        let (send, parcels) = mpsc::sync_channel::<(u8, Parcel)>(8);
        let borrower = thread::spawn(move || {
            let pool = BufPool::new(0);
            for (byte, parcel) in parcels {
                assert_eq!(parcel.into_buf(&pool)[..], [byte; ALIGN]);
            }
        });
        let pool = BufPool::new(16 * ALIGN);
        for byte in (0..=u8::MAX).cycle().take(5000) {
            send.send((byte, filled(&pool, ALIGN, byte).into())).unwrap();
        }
        drop(send);
        borrower.join().unwrap();
        assert_eq!((pool.stats().arena_bytes_used, pool.stats().overflow_total), (0, 0));
    }
}
