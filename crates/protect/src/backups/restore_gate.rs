//! The block device of a volume whose data is still arriving. It holds each request back until the
//! slots that it covers are present, and keeps discards from making them look absent (I18).

use holdfast_backup::LEAF_SLOTS;
use holdfast_block::{
    BlockDevice, BlockError, Completion, Context, Extent, Geometry, Op, Reply, Request, Session,
};
use holdfast_types::{BLOCK_BYTES, SLOT_BYTES, StripePlace, VolumeId};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    future::poll_fn,
    ops::Range,
    rc::{Rc, Weak},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};
use tokio::sync::{mpsc, oneshot};

const SLOT: u64 = SLOT_BYTES as u64;
/// Slots are fetched in aligned groups of this many, because an extra request to the store costs
/// far more than downloading another 192 KiB.
const GROUP_SLOTS: u64 = 4;
/// The number of slot groups that are remembered as present. Beyond that, the engine is asked
/// again.
const PRESENT_MAX: usize = 1 << 18;
/// The pause after the store has failed.
const RETRY: Duration = Duration::from_millis(500);

thread_local! {
    /// The requests that wait at the current shard's gates. An entry expires with its wait.
    static WAITS: RefCell<Vec<Weak<Wait>>> = const { RefCell::new(Vec::new()) };
}

/// A client's request that waits for the backup target.
struct Wait {
    volume: VolumeId,
    session: Weak<Session>,
    since: Instant,
}

impl Wait {
    fn register(volume: VolumeId, session: Weak<Session>) -> Rc<Self> {
        let wait = Rc::new(Self { volume, session, since: Instant::now() });
        WAITS.with_borrow_mut(|all| {
            if all.len() == all.capacity() {
                all.retain(|it| it.strong_count() > 0);
            }
            all.push(Rc::downgrade(&wait));
        });
        wait
    }
}

/// Lists the volumes with a request that has waited for `at_least` at a gate of the current shard,
/// with the longest wait.
pub fn long_waits(at_least: Duration) -> Vec<(VolumeId, Duration)> {
    let mut longest = BTreeMap::new();
    WAITS.with_borrow(|all| {
        // The oldest wait comes first.
        for wait in all.iter().filter_map(Weak::upgrade).filter(|it| open(&it.session).is_ok()) {
            longest.entry(wait.volume).or_insert_with(|| wait.since.elapsed());
        }
    });
    longest.into_iter().filter(|(_, waited)| *waited >= at_least).collect()
}

/// A request to fetch slots of one leaf on demand. The response lists the slot ranges that must
/// stay allocated. [`BlockError::TimedOut`] means that the request can be repeated.
pub(crate) struct Demand {
    pub(crate) slots: Range<u64>,
    pub(crate) done: oneshot::Sender<Result<Vec<Range<u64>>, BlockError>>,
}

/// Connects a gate to the task that restores its volume.
#[derive(Clone)]
pub struct GateLink {
    /// All slots below this one are present. It is `u64::MAX` after the restore.
    pub(crate) cursor: Arc<AtomicU64>,
    /// The clients' limits on their requests in flight bound this channel.
    pub(crate) demands: mpsc::UnboundedSender<Demand>,
}

#[derive(Clone)]
pub struct RestoreGate(Rc<Gate>);

struct Gate {
    volume: VolumeId,
    engine: Rc<dyn BlockDevice>,
    /// The stripe that `engine` stores. It is stripe 0 of 1 for a whole volume.
    stripe: StripePlace,
    link: GateLink,
    /// The engine must accept the restore's writes, so the gate refuses those of clients.
    read_only: bool,
    present: RefCell<BTreeSet<u64>>,
    /// Pairs of a client's session and a proxy session that runs a part of its request.
    proxies: RefCell<Vec<(Weak<Session>, Weak<Session>)>>,
}

impl RestoreGate {
    pub fn new(
        volume: VolumeId,
        engine: Rc<dyn BlockDevice>,
        stripe: StripePlace,
        link: GateLink,
        read_only: bool,
    ) -> Self {
        let (present, proxies) = (RefCell::default(), RefCell::default());
        Self(Rc::new(Gate { volume, engine, stripe, link, read_only, present, proxies }))
    }
}

impl BlockDevice for RestoreGate {
    fn geometry(&self) -> Geometry {
        Geometry { read_only: self.0.read_only, ..self.0.engine.geometry() }
    }

    fn discards(&self) -> Option<u64> {
        self.0.engine.discards()
    }

    fn open(&self) -> Rc<Session> {
        self.0.engine.open()
    }

    fn submit(&self, session: &Rc<Session>, request: Request) {
        let (gate, tag) = (&self.0, request.tag);
        let (offset, len, writes) = match request.op {
            Op::Flush | Op::Identify(_) => return gate.forward(session, request),
            Op::Read { offset, len } => (offset, len.into(), false),
            Op::Status { offset, len, .. } => (offset, len, false),
            Op::Write { offset, ref data } | Op::CompareAndWrite { offset, ref data, .. } => {
                (offset, data.len as u64, true)
            }
            Op::Discard { offset, len } | Op::WriteZeroes { offset, len, .. } => {
                (offset, len, true)
            }
        };
        if writes && gate.read_only {
            return session.complete(Completion { tag, result: Err(BlockError::ReadOnly) });
        }
        let bytes = offset..offset.saturating_add(len);
        let cursor = gate.link.cursor.load(SeqCst);
        // Intercept deallocations until the restore ends, even below the cursor. A recovery can
        // rewind the cursor, and the restore would then overwrite deallocated slots with old data.
        let can_bypass = match request.op {
            Op::Discard { .. } | Op::WriteZeroes { keep_allocated: false, .. } => {
                cursor == u64::MAX
            }
            _ => bytes.end.div_ceil(SLOT) <= cursor,
        };
        if can_bypass || !gate.is_valid(&bytes) {
            return gate.forward(session, request);
        }
        match request.op {
            // Reporting data where there is a hole is always correct.
            Op::Status { .. } => {
                let result = Ok(Reply::Status(vec![Extent { len, allocated: true }]));
                return session.complete(Completion { tag, result });
            }
            Op::Read { .. } | Op::Write { .. } if gate.is_present(&bytes) => {
                return gate.forward(session, request);
            }
            _ => {}
        }
        // A strong reference would keep a session open that its frontend has dropped.
        let (gate, session) = (gate.clone(), Rc::downgrade(session));
        tokio::task::spawn_local(async move {
            let result = gate.run(&session, request, bytes).await;
            // A stopping engine closes the session instead of answering, so the gate sends no reply
            // either.
            if let Some(session) = session.upgrade()
                && let Some(result) = result.transpose()
                && !matches!(result, Err(BlockError::Stopped))
            {
                session.complete(Completion { tag, result });
            }
        });
    }
}

impl Gate {
    /// Whether the engine accepts this range: it must be nonempty, aligned and within the volume.
    fn is_valid(&self, bytes: &Range<u64>) -> bool {
        let Geometry { size_bytes, logical_block_bytes, .. } = self.engine.geometry();
        let is_aligned = |at: u64| at.is_multiple_of(logical_block_bytes.into());
        !bytes.is_empty()
            && bytes.end <= size_bytes
            && is_aligned(bytes.start)
            && is_aligned(bytes.end)
    }

    fn is_present(&self, bytes: &Range<u64>) -> bool {
        let present = self.present.borrow();
        groups(bytes).all(|group| present.contains(&group))
    }

    fn forward(&self, session: &Rc<Session>, request: Request) {
        self.engine.submit(session, request);
        // The engine drops the requests of closed sessions before it sequences newer ones. A
        // proxy's requests for a closed session must be dropped at the same point.
        self.proxies.borrow_mut().retain(|(client, proxy)| {
            let Some(proxy) = proxy.upgrade() else { return false };
            if open(client).is_err() {
                proxy.close();
            }
            true
        });
    }

    /// Returns the reply, or `None` if the engine sends it.
    async fn run(
        &self,
        session: &Weak<Session>,
        request: Request,
        bytes: Range<u64>,
    ) -> Result<Option<Reply>, BlockError> {
        let block = BLOCK_BYTES as u64;
        let (bytes, deallocates) = match request.op {
            // A discard does not change blocks that it covers only in part.
            Op::Discard { .. } => {
                (bytes.start.next_multiple_of(block)..bytes.end / block * block, true)
            }
            Op::WriteZeroes { keep_allocated, .. } => (bytes, !keep_allocated),
            _ => (bytes, false),
        };
        let mut at = bytes.start;
        while at < bytes.end {
            let part = at..bytes.end.min((at / SLOT / LEAF_SLOTS + 1) * LEAF_SLOTS * SLOT);
            let data = self.demand(session, &request, &part).await?;
            if deallocates {
                self.zero(session, &request, &part, &data).await?;
            }
            at = part.end;
        }
        if deallocates {
            return Ok(Some(Reply::Done));
        }
        self.forward(&open(session)?, request);
        Ok(None)
    }

    async fn demand(
        &self,
        session: &Weak<Session>,
        request: &Request,
        bytes: &Range<u64>,
    ) -> Result<Vec<Range<u64>>, BlockError> {
        let groups = groups(bytes);
        let _wait = Wait::register(self.volume, session.clone());
        loop {
            open(session)?;
            let (done, answer) = oneshot::channel();
            let slots = groups.start * GROUP_SLOTS..groups.end * GROUP_SLOTS;
            let _ = self.link.demands.send(Demand { slots, done });
            let Context { io_timeout, arrived, .. } = request.context;
            let is_late = || io_timeout.is_some_and(|most| arrived.elapsed() >= most);
            match answer.await {
                Ok(Ok(data)) => {
                    let mut present = self.present.borrow_mut();
                    if present.len() >= PRESENT_MAX {
                        present.clear();
                    }
                    present.extend(groups);
                    return Ok(data);
                }
                Ok(Err(BlockError::TimedOut)) if !is_late() => tokio::time::sleep(RETRY).await,
                Ok(Err(error)) => return Err(error),
                Err(_) if self.link.cursor.load(SeqCst) == u64::MAX => return Ok(Vec::new()),
                Err(_) => return Err(BlockError::Stopped),
            }
        }
    }

    /// Zeroes `bytes`, and deallocates them except in the slots of `data`.
    async fn zero(
        &self,
        session: &Weak<Session>,
        request: &Request,
        bytes: &Range<u64>,
        data: &[Range<u64>],
    ) -> Result<(), BlockError> {
        let borders = data.iter().flat_map(|run| [(run.start, false), (run.end, true)]);
        let borders =
            borders.map(|(slot, is_data)| ((slot * SLOT).clamp(bytes.start, bytes.end), is_data));
        let (proxy, mut offset, mut running) = (self.engine.open(), bytes.start, 0);
        // The connection that fences the client may be on another shard, and never pass this gate.
        proxy.end_with(open(session)?.link());
        self.proxies.borrow_mut().push((session.clone(), Rc::downgrade(&proxy)));
        for (end, keep_allocated) in borders.chain([(bytes.end, false)]) {
            for part in self.stripe.parts(offset..end).filter(|part| !part.is_empty()) {
                let (offset, len) = (part.start, part.end - part.start);
                let op = Op::WriteZeroes { offset, len, keep_allocated };
                self.forward(&proxy, Request { tag: running, context: request.context, op });
                running += 1;
            }
            offset = offset.max(end);
        }
        let mut result = Ok(());
        for _ in 0..running {
            poll_fn(|cx| proxy.poll_ready(cx)).await;
            result = result.and(proxy.try_next().ok_or(BlockError::Stopped)?.result.map(drop));
        }
        result
    }
}

fn groups(bytes: &Range<u64>) -> Range<u64> {
    bytes.start / (GROUP_SLOTS * SLOT)..bytes.end.div_ceil(GROUP_SLOTS * SLOT)
}

fn open(session: &Weak<Session>) -> Result<Rc<Session>, BlockError> {
    // The engine holds one reference, and this function another.
    let is_open = |it: &Rc<Session>| !it.is_closed() && Rc::strong_count(it) > 2;
    session.upgrade().filter(is_open).ok_or(BlockError::Stopped)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_block::SessionId;

    /// A device that answers nothing, and reports the session of each request.
    struct Silent(RefCell<Vec<Rc<Session>>>, mpsc::UnboundedSender<Rc<Session>>);

    impl BlockDevice for Silent {
        fn geometry(&self) -> Geometry {
            Geometry {
                size_bytes: SLOT,
                logical_block_bytes: 512,
                preferred_block_bytes: 4096,
                max_request_bytes: 4096,
                read_only: false,
            }
        }

        fn open(&self) -> Rc<Session> {
            let session = Rc::new(Session::new(SessionId(0)));
            self.0.borrow_mut().push(session.clone());
            session
        }

        fn submit(&self, session: &Rc<Session>, _: Request) {
            self.1.send(session.clone()).unwrap();
        }
    }

    #[tokio::test]
    async fn a_discard_is_fenced_with_its_client_although_no_further_request_passes_the_gate() {
        let ((demands, mut demanded), (requests, mut submitted)) =
            (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let link = GateLink { cursor: Arc::default(), demands };
        let volume = VolumeId::random();
        let gate = RestoreGate::new(
            volume,
            Rc::new(Silent(RefCell::default(), requests)),
            StripePlace { index: 0, count: 1 },
            link,
            false,
        );
        let (client, context) = (gate.open(), Context::new(Instant::now(), None));
        let discard = async {
            gate.submit(
                &client,
                Request { tag: 0, context, op: Op::Discard { offset: 0, len: SLOT } },
            );
            let Demand { done, .. } = demanded.recv().await.unwrap();
            assert_eq!(long_waits(Duration::ZERO)[0].0, volume);
            assert!(long_waits(Duration::MAX).is_empty());
            done.send(Ok(Vec::new())).unwrap();
            let proxy = submitted.recv().await.unwrap();
            assert!(long_waits(Duration::ZERO).is_empty());
            assert!(!proxy.is_closed());
            client.close();
            assert!(proxy.is_closed());
        };
        tokio::task::LocalSet::new().run_until(discard).await;
    }
}
