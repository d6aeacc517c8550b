//! What all operations of the management API share: their errors, lookups and preconditions.

pub mod errors;
pub mod preconditions;
