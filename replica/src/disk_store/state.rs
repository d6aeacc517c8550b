//! The parts that hold the state of a disk store. They know no handler.

pub(crate) mod apply_phase;
pub(crate) mod cache;
pub(crate) mod changes;
pub(crate) mod clients;
pub(crate) mod clock;
pub(crate) mod control_op;
pub(crate) mod fresh;
pub(crate) mod health;
pub(crate) mod hold;
pub(crate) mod index;
pub(crate) mod journal;
pub(crate) mod log;
pub(crate) mod out_of_space;
pub(crate) mod output;
pub(crate) mod reclaim;
pub(crate) mod record;
pub(crate) mod record_form;
pub(crate) mod replica;
pub(crate) mod replicas;
pub(crate) mod reserve_calls;
pub(crate) mod sink;
pub(crate) mod snapshot_ops;
pub(crate) mod space;
pub(crate) mod storage;
pub(crate) mod waiters;
pub(crate) mod wal_queue;
