//! Session generations, which fence the abandoned connections of a client (ADR 0039).
//!
//! A client that retries on a new connection cannot recall what it sent on the old one. It
//! therefore starts every connection with [`Op::Identify`](crate::Op::Identify), and sends nothing
//! else until that request succeeds. The device closes the session that carried the client's
//! previous generation, which drops every request of that session that is not sequenced yet.
//!
//! The table is not persistent, and need not be: an identified connection ends with the device that
//! answered it, and an engine that was replaced cannot commit anything.

use crate::{BlockError, Session};
use holdfast_types::mutant::{self, Mutant};
use std::{
    collections::BTreeMap,
    rc::{Rc, Weak},
};

/// The number of clients that one session may carry. A relay's session collects an entry for
/// every client that has ever used it. At this limit the session is closed, and the relay
/// reconnects. The limit is twice the number of connections that a node accepts.
const CLIENTS_MAX: usize = 8192;

/// Names one connection of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientIdentity {
    /// A random number that the client keeps across its connections.
    pub client: u64,
    /// A number that increases with every connection of the client.
    pub generation: u64,
}

impl ClientIdentity {
    /// The generation that replaces any other, including itself. It is for clients whose
    /// connections have no order, such as the controllers of an NVMe host (ADR 0076).
    pub const TAKEOVER: u64 = u64::MAX;

    /// The generations from here on have no order.
    const UNORDERED: u64 = u64::MAX << 48;

    /// Like [`Self::TAKEOVER`], for several sessions that must not fence each other (ADR 0100). Those with the same
    /// `token` coexist, and replace all others.
    #[must_use]
    pub fn shared(self, token: u64) -> Self {
        Self { generation: Self::UNORDERED + token % (1 << 47), ..self }
    }

    /// Returns the identity of a new client, before its first connection.
    #[must_use]
    pub fn random() -> Self {
        let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
        Self { client: high ^ low, generation: 0 }
    }
}

/// The newest generation of each client of one device, and the sessions that carry it.
#[derive(Debug, Default)]
pub struct SessionGenerations {
    newest: BTreeMap<u64, (u64, Vec<Weak<Session>>)>,
}

impl SessionGenerations {
    /// Admits `session`, and closes the sessions of the client's other generations.
    ///
    /// # Errors
    /// Returns [`BlockError::Superseded`] if an open session carries this generation or a newer one.
    pub fn admit(
        &mut self,
        identity: ClientIdentity,
        session: &Rc<Session>,
    ) -> Result<(), BlockError> {
        self.newest.retain(|_, (_, held)| {
            held.retain(|it| it.upgrade().is_some_and(|it| !it.is_closed()));
            !held.is_empty()
        });
        let this = Rc::downgrade(session);
        let carried =
            self.newest.values().flat_map(|(_, held)| held).filter(|it| it.ptr_eq(&this)).count();
        let (generation, held) = self.newest.entry(identity.client).or_default();
        if !held.is_empty()
            && *generation >= identity.generation
            && identity.generation < ClientIdentity::UNORDERED
        {
            return Err(BlockError::Superseded);
        }
        held.retain(|it| !it.ptr_eq(&this));
        let joins = std::mem::replace(generation, identity.generation) == identity.generation
            && identity.generation != ClientIdentity::TAKEOVER;
        if !joins {
            let older = held.drain(..).filter(|_| !mutant::active(Mutant::OlderGenerationServed));
            older.filter_map(|it| it.upgrade()).for_each(|it| it.close());
        }
        held.push(this);
        if carried >= CLIENTS_MAX {
            session.close();
        }
        Ok(())
    }

    /// Closes every session that carries a client.
    pub fn close_all(&mut self) {
        let sessions = std::mem::take(&mut self.newest).into_values();
        sessions
            .flat_map(|(_, held)| held)
            .filter_map(|it| it.upgrade())
            .for_each(|session| session.close());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SessionId;

    fn sessions<const N: usize>() -> [Rc<Session>; N] {
        std::array::from_fn(|index| Rc::new(Session::new(SessionId(index as u64))))
    }

    #[test]
    fn sessions_with_one_token_coexist_until_another_arrives() {
        let (mut table, all, client) =
            (SessionGenerations::default(), sessions::<4>(), ClientIdentity::random());
        let mut admit = |at: usize, token| {
            table.admit(client.shared(token), &all[at]).unwrap();
            all.each_ref().map(|it| it.is_closed())
        };
        admit(0, 9);
        assert_eq!(admit(1, 9), [false; 4]);
        assert_eq!(admit(2, 8), [true, true, false, false]);
        assert_eq!(admit(3, u64::MAX), [true, true, true, false]);
    }

    #[test]
    fn a_newer_generation_closes_the_older_and_an_older_is_refused() {
        let (mut table, [old, new, late, other]) = (SessionGenerations::default(), sessions());
        table.admit(ClientIdentity { client: 1, generation: 1 }, &old).unwrap();
        table.admit(ClientIdentity { client: 2, generation: 9 }, &other).unwrap();
        table.admit(ClientIdentity { client: 1, generation: 3 }, &new).unwrap();
        for generation in [2, 3] {
            let refused = table.admit(ClientIdentity { client: 1, generation }, &late);
            assert_eq!(refused, Err(BlockError::Superseded));
        }
        assert_eq!([old, new, other].map(|session| session.is_closed()), [true, false, false]);
    }

    #[test]
    fn a_relay_stays_open_for_new_generations_but_carries_a_bounded_number_of_clients() {
        let (mut table, [relay]) = (SessionGenerations::default(), sessions());
        table.admit(ClientIdentity { client: 0, generation: 1 }, &relay).unwrap();
        for client in 0..CLIENTS_MAX as u64 {
            table.admit(ClientIdentity { client, generation: 2 }, &relay).unwrap();
        }
        assert!(!relay.is_closed());
        table.admit(ClientIdentity { client: u64::MAX, generation: 1 }, &relay).unwrap();
        assert!(relay.is_closed());
    }
}
