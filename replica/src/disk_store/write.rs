//! The write path: admission, space reservations, and the queue of WAL entries.

pub(crate) mod admit;
pub(crate) mod append;
pub(crate) mod credits;
pub(crate) mod direct;
pub(crate) mod journal;
pub(crate) mod out_of_space;
pub(crate) mod reserve;
pub(crate) mod space;
pub(crate) mod wal_queue;
