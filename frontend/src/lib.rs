//! The frontends, which translate client protocols into requests to a
//! [`BlockDevice`](holdfast_block::BlockDevice). They depend only on that trait, not on the engine.

mod clients;
mod exports;
pub mod iscsi;
pub mod nbd;
mod negotiation;
pub mod nvme;
pub mod relay;
pub mod scsi;

pub use exports::{ClientRefusal, Export, Exports};
pub use relay::Relay;
