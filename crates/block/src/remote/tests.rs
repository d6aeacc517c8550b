use super::*;
use crate::{Op, Payload, Reply};
use std::{pin::pin, task::Waker, time::Instant};

/// Answers a write with its own buffers.
struct Echo;

impl BlockDevice for Echo {
    fn geometry(&self) -> Geometry {
        Geometry {
            size_bytes: 1 << 30,
            logical_block_bytes: 512,
            preferred_block_bytes: 4096,
            max_request_bytes: 1 << 20,
            read_only: false,
        }
    }

    fn open(&self) -> Rc<Session> {
        Rc::new(Session::new(SessionId(1)))
    }

    fn submit(&self, session: &Rc<Session>, Request { tag, op, .. }: Request) {
        let Op::Write { data, .. } = op else { panic!("the request is not a write") };
        session.complete(Completion { tag, result: Ok(Reply::Data(data.into_segments())) });
    }
}

/// Returns the bytes that the reply to an echoed write holds in the client's and the server's pool.
fn held_after_echo(offset: u64, len: usize) -> [usize; 2] {
    let pools = [(); 2].map(|()| BufPool::new(4 << 20));
    let used = || pools.each_ref().map(|pool| pool.stats().arena_bytes_used);
    let (client, server) = channel();
    let (device, driver) = client.connect(Echo.geometry(), pools[0].clone());
    let mut driver = pin!(driver);
    let server = pin!(server.serve(Rc::new(Echo), pools[1].clone()));
    let bytes: Vec<u8> = (0..251).cycle().take(len).collect();
    let op = Op::Write { offset, data: Payload::copy_of(&pools[0], offset, &bytes) };
    let session = device.open();
    device.submit(&session, Request { tag: 1, context: Context::new(Instant::now(), None), op });

    let mut cx = std::task::Context::from_waker(Waker::noop());
    assert!(driver.as_mut().poll(&mut cx).is_pending());
    assert!(server.poll(&mut cx).is_pending());
    assert!(driver.poll(&mut cx).is_pending());
    let Ok(Reply::Data(reply)) = session.try_next().unwrap().result else { panic!("no data") };
    assert!(reply.iter().flat_map(|it| it.iter()).eq(&bytes));
    let held = used();
    drop(reply);
    assert_eq!(used(), [0, 0]);
    held
}

#[test]
fn a_small_write_leaves_the_clients_pool_and_a_reply_stays_in_the_servers() {
    assert_eq!(held_after_echo(0, 4096), [0, 4096]);
    assert_eq!(held_after_echo((256 << 10) - 512, 1536), [0, 8192]);
}
