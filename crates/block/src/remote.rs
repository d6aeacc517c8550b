//! Reaches a device on another thread through memory.
//!
//! Each end is one future without I/O or timers, so any executor can drive it. Requests keep their
//! order. A close does not travel behind them: it takes effect on both threads at once.

mod mailbox;
mod packed;
#[cfg(test)]
mod tests;

use crate::{
    BlockDevice, BlockError, Completion, Context, Geometry, Request, Session, SessionId,
    session::SessionLink,
};
use holdfast_io::BufPool;
use holdfast_types::IdMap;
use mailbox::{Receiver, Sender, mailbox};
use packed::{PackedOp, PackedReply};
use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    rc::Rc,
    task::Poll,
};

enum Call {
    Open { session: SessionId, link: SessionLink, in_background: bool },
    Submit { session: SessionId, tag: u64, context: Context, op: PackedOp },
}

struct Answer {
    session: SessionId,
    tag: u64,
    result: Result<PackedReply, BlockError>,
}

/// The end of a [`channel`] for the thread that submits requests.
pub struct ClientEnd(Sender<Call>, Receiver<Answer>);

/// The end of a [`channel`] for the thread that has the device.
pub struct ServerEnd(Sender<Answer>, Receiver<Call>);

/// Creates a channel, whose ends can be sent to their threads.
#[must_use]
pub fn channel() -> (ClientEnd, ServerEnd) {
    let ((call, calls), (answer, answers)) = (mailbox(), mailbox());
    (ClientEnd(call, answers), ServerEnd(answer, calls))
}

impl ServerEnd {
    /// Submits the other end's requests to `device`, until the other end's device is dropped.
    pub async fn serve(self, device: Rc<dyn BlockDevice>, pool: BufPool) {
        let (answers, mut calls) = (Rc::new(RefCell::new(self.0)), self.1);
        let mut sessions = IdMap::<SessionId, Rc<Session>>::default();
        let mut execute = |call: Call| match call {
            Call::Open { session, link, in_background } => {
                let own = if in_background { device.open_background() } else { device.open() };
                let answers = Rc::downgrade(&answers);
                own.act_for(&link, move |Completion { tag, result }| {
                    if let Some(answers) = answers.upgrade() {
                        let result = result.map(PackedReply::pack);
                        answers.borrow_mut().push(Answer { session, tag, result });
                    }
                });
                sessions.retain(|_, it| !it.is_closed());
                sessions.insert(session, own);
            }
            Call::Submit { session, tag, context, op } => {
                let op = op.unpack(&pool);
                if let Some(own) = sessions.get(&session).filter(|it| !it.is_closed()) {
                    device.submit(own, Request { tag, context, op });
                }
            }
        };
        poll_fn(|cx| {
            let is_open = calls.receive(cx, &mut execute);
            answers.borrow_mut().flush(cx);
            if is_open { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }
}

struct RemoteDevice {
    geometry: Geometry,
    /// `None` once the other end has gone.
    calls: RefCell<Option<Sender<Call>>>,
    sessions: RefCell<IdMap<SessionId, RemoteSession>>,
    last_session: Cell<u64>,
}

struct RemoteSession {
    session: Rc<Session>,
    in_background: bool,
    /// The other end learns of a session with its first request, when its link is final.
    is_announced: Cell<bool>,
}

impl Drop for RemoteSession {
    fn drop(&mut self) {
        self.session.close();
    }
}

impl ClientEnd {
    /// Returns the device, and the future that moves its requests and replies. That future must run
    /// on this thread, and ends after the device is dropped.
    pub fn connect(
        self,
        geometry: Geometry,
        pool: BufPool,
    ) -> (Rc<dyn BlockDevice>, impl Future<Output = ()>) {
        let (calls, mut answers) = (RefCell::new(Some(self.0)), self.1);
        let device = Rc::new(RemoteDevice {
            geometry,
            calls,
            sessions: RefCell::default(),
            last_session: Cell::new(0),
        });
        let weak = Rc::downgrade(&device);
        let driver = poll_fn(move |cx| {
            let Some(device) = weak.upgrade() else { return Poll::Ready(()) };
            let is_open = answers.receive(cx, |Answer { session, tag, result }| {
                let result = result.map(|reply| reply.unpack(&pool));
                if let Some(held) = device.sessions.borrow().get(&session) {
                    held.session.complete(Completion { tag, result });
                }
            });
            if !is_open {
                drop((device.calls.take(), device.sessions.take()));
                return Poll::Ready(());
            }
            device.calls.borrow_mut().iter_mut().for_each(|calls| calls.flush(cx));
            Poll::Pending
        });
        (device, driver)
    }
}

impl RemoteDevice {
    fn open_session(&self, in_background: bool) -> Rc<Session> {
        self.last_session.update(|last| last + 1);
        let session = Rc::new(Session::new(SessionId(self.last_session.get())));
        let mut sessions = self.sessions.borrow_mut();
        sessions.retain(|_, held| !held.session.is_gone());
        sessions.insert(
            session.id(),
            RemoteSession {
                session: session.clone(),
                in_background,
                is_announced: Cell::new(false),
            },
        );
        session
    }
}

impl BlockDevice for RemoteDevice {
    fn geometry(&self) -> Geometry {
        self.geometry.clone()
    }

    fn open(&self) -> Rc<Session> {
        self.open_session(false)
    }

    fn open_background(&self) -> Rc<Session> {
        self.open_session(true)
    }

    fn submit(&self, own: &Rc<Session>, Request { tag, context, op }: Request) {
        let (mut calls, sessions, session) =
            (self.calls.borrow_mut(), self.sessions.borrow(), own.id());
        let (Some(calls), Some(held)) =
            (&mut *calls, sessions.get(&session).filter(|_| !own.is_closed()))
        else {
            return own.close();
        };
        if !held.is_announced.replace(true) {
            let (link, in_background) = (own.link().clone(), held.in_background);
            calls.push(Call::Open { session, link, in_background });
        }
        calls.push(Call::Submit { session, tag, context, op: PackedOp::pack(op) });
    }
}
