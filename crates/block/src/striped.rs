//! The device of a striped volume, which passes each request to the stripes that it touches
//! (ADR 0098). Every thread with clients has one, and they share nothing.

mod split;

use crate::{
    BlockDevice, BlockError, Completion, Context, Geometry, Op, Reply, Request, Session, SessionId,
};
use holdfast_types::{IdMap, STRIPE_UNIT_BYTES, StripePlace};
use split::Split;
use std::{
    cell::{Cell, OnceCell, RefCell},
    ops::Range,
    rc::Rc,
};

/// Combines the devices of a volume's stripes.
pub struct StripedDevice {
    stripes: Rc<[Rc<dyn BlockDevice>]>,
    geometry: RefCell<Geometry>,
    clients: RefCell<IdMap<SessionId, Rc<Client>>>,
    last_session: Cell<u64>,
    flushes: Cell<u64>,
}

/// A client's session, and the sessions that act for it on the stripes.
struct Client {
    session: Rc<Session>,
    in_background: bool,
    stripes: Rc<[Rc<dyn BlockDevice>]>,
    /// Each is opened by the first request to its stripe.
    on_stripes: Vec<OnceCell<Rc<Session>>>,
    /// The requests to the stripes, by their tags.
    in_flight: RefCell<IdMap<u64, Sent>>,
    last_tag: Cell<u64>,
}

struct Sent {
    /// The tag of the client's request.
    tag: u64,
    context: Context,
    /// Which part of that request this is, unless it is all of it.
    part: Option<(Rc<RefCell<Split>>, usize)>,
}

impl StripedDevice {
    /// Takes the stripes in order. All of them must have reached the size in `geometry`.
    #[must_use]
    pub fn new(stripes: Vec<Rc<dyn BlockDevice>>, geometry: Geometry) -> Self {
        Self {
            stripes: stripes.into(),
            geometry: geometry.into(),
            clients: RefCell::default(),
            last_session: Cell::new(0),
            flushes: Cell::new(0),
        }
    }

    /// Lets clients use a size that all stripes have reached.
    pub fn grow(&self, size_bytes: u64) {
        let mut geometry = self.geometry.borrow_mut();
        geometry.size_bytes = geometry.size_bytes.max(size_bytes);
    }

    /// Changes the geometry, for stripes that check requests against their own.
    pub fn set_geometry(&self, geometry: Geometry) {
        self.geometry.replace(geometry);
    }

    /// The devices of the stripes, in order.
    pub fn stripes(&self) -> &[Rc<dyn BlockDevice>] {
        &self.stripes
    }

    /// The flushes so far, which no stripe has seen.
    pub fn flushes(&self) -> u64 {
        self.flushes.get()
    }

    /// Closes all sessions, including those that no stripe has seen yet.
    pub fn close_sessions(&self) {
        self.clients.take();
    }

    fn open_session(&self, in_background: bool) -> Rc<Session> {
        self.last_session.update(|last| last + 1);
        let session = Rc::new(Session::new(SessionId(self.last_session.get())));
        let client = Client {
            session: session.clone(),
            in_background,
            stripes: self.stripes.clone(),
            on_stripes: self.stripes.iter().map(|_| OnceCell::new()).collect(),
            in_flight: RefCell::default(),
            last_tag: Cell::new(0),
        };
        let mut clients = self.clients.borrow_mut();
        clients.retain(|_, it| !it.session.is_gone());
        clients.insert(session.id(), Rc::new(client));
        session
    }

    /// No stripe may execute its part of a request that another would refuse.
    fn is_valid(&self, request: &Request, bytes: &Range<u64>) -> bool {
        let geometry = self.geometry.borrow();
        bytes.end <= geometry.size_bytes
            && (bytes.start | bytes.end).is_multiple_of(geometry.logical_block_bytes.into())
            && request.charge_bytes() <= geometry.max_request_bytes as usize
    }
}

impl BlockDevice for StripedDevice {
    fn geometry(&self) -> Geometry {
        self.geometry.borrow().clone()
    }

    fn open(&self) -> Rc<Session> {
        self.open_session(false)
    }

    fn open_background(&self) -> Rc<Session> {
        self.open_session(true)
    }

    fn submit(&self, session: &Rc<Session>, request: Request) {
        let clients = self.clients.borrow();
        let Some(client) = clients.get(&session.id()).filter(|_| !session.is_closed()) else {
            return;
        };
        let Request { tag, context, .. } = request;
        let result = match (split::range(&request.op), &request.op) {
            (Some(bytes), _) if !self.is_valid(&request, &bytes) => Err(BlockError::Invalid),
            (Some(bytes), _)
                if bytes.end <= (bytes.start / STRIPE_UNIT_BYTES + 1) * STRIPE_UNIT_BYTES =>
            {
                let to = StripePlace::at(bytes.start, self.stripes.len() as u8).index;
                return client.send(to, request.op, Sent { tag, context, part: None });
            }
            // Every acknowledged write is durable, so a flush needs no stripe.
            (_, Op::Flush) => {
                self.flushes.update(|count| count + 1);
                Ok(Reply::Done)
            }
            // The frontends advertise a limit of one sector, because two logs cannot commit as one.
            (_, Op::CompareAndWrite { .. }) => Err(BlockError::Unsupported),
            _ => return client.send_parts(tag, context, &Rc::new(Split::new(request.op).into())),
        };
        session.complete(Completion { tag, result });
    }
}

impl Client {
    fn send(self: &Rc<Self>, to: u8, op: Op, sent: Sent) {
        let device = &self.stripes[usize::from(to)];
        let session = self.on_stripes[usize::from(to)].get_or_init(|| {
            let session = if self.in_background { device.open_background() } else { device.open() };
            let client = Rc::downgrade(self);
            session.act_for(self.session.link(), move |completion| {
                if let Some(client) = client.upgrade() {
                    client.complete(completion);
                }
            });
            session
        });
        self.last_tag.update(|last| last + 1);
        let (tag, context) = (self.last_tag.get(), sent.context);
        self.in_flight.borrow_mut().insert(tag, sent);
        device.submit(session, Request { tag, context, op });
    }

    fn send_parts(self: &Rc<Self>, tag: u64, mut context: Context, split: &Rc<RefCell<Split>>) {
        let parts = split.borrow_mut().parts(self.stripes.len() as u8);
        for (number, (to, op)) in parts.into_iter().enumerate() {
            self.send(to, op, Sent { tag, context, part: Some((split.clone(), number)) });
            context.is_continuation = true;
        }
    }

    fn complete(self: &Rc<Self>, Completion { tag, mut result }: Completion) {
        let Some(Sent { tag, context, part }) = self.in_flight.borrow_mut().remove(&tag) else {
            unreachable!("a stripe answers each request once")
        };
        if let Some((split, number)) = part {
            if !split.borrow_mut().answered(number, result) {
                return;
            }
            let finished = split.borrow_mut().finish().transpose();
            let Some(combined) = finished else {
                return self.send_parts(tag, Context { is_continuation: true, ..context }, &split);
            };
            result = combined;
        }
        self.session.complete(Completion { tag, result });
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.session.close();
    }
}
