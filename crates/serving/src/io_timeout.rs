//! Applies the I/O timeout, which limits how long a request waits for unavailable replicas.

use holdfast_block::{BlockDevice, Geometry, Request, Session};
use std::{rc::Rc, time::Duration};

/// A device wrapper that caps the timeout of every request.
pub(crate) struct IoTimeoutDevice {
    pub(crate) device: Rc<dyn BlockDevice>,
    pub(crate) timeout: Duration,
}

impl BlockDevice for IoTimeoutDevice {
    fn discards(&self) -> Option<u64> {
        self.device.discards()
    }

    fn geometry(&self) -> Geometry {
        self.device.geometry()
    }

    fn open(&self) -> Rc<Session> {
        self.device.open()
    }

    fn submit(&self, session: &Rc<Session>, mut request: Request) {
        let io_timeout = request
            .context
            .io_timeout
            .map_or(self.timeout, |requested| requested.min(self.timeout));
        request.context.io_timeout = Some(io_timeout);
        self.device.submit(session, request);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_block::{Context, Op, SessionId};
    use std::{cell::RefCell, time::Instant};

    #[derive(Default)]
    struct Recorder(RefCell<Vec<Option<Duration>>>);

    impl BlockDevice for Recorder {
        fn geometry(&self) -> Geometry {
            Geometry {
                size_bytes: 4096,
                logical_block_bytes: 512,
                preferred_block_bytes: 4096,
                max_request_bytes: 4096,
                read_only: false,
            }
        }
        fn open(&self) -> Rc<Session> {
            Rc::new(Session::new(SessionId(1)))
        }
        fn submit(&self, _: &Rc<Session>, request: Request) {
            self.0.borrow_mut().push(request.context.io_timeout);
        }
    }

    #[test]
    fn the_timeout_of_a_request_is_capped_but_never_extended() {
        let recorder = Rc::new(Recorder::default());
        let device = IoTimeoutDevice { device: recorder.clone(), timeout: Duration::from_secs(7) };
        let session = device.open();
        let requested = Duration::from_secs(1);
        for io_timeout in [None, Some(requested), Some(Duration::from_secs(60))] {
            let context = Context::new(Instant::now(), io_timeout);
            device.submit(&session, Request { tag: 0, context, op: Op::Flush });
        }
        let max_timeout = Some(Duration::from_secs(7));
        assert_eq!(*recorder.0.borrow(), [max_timeout, Some(requested), max_timeout]);
    }
}
