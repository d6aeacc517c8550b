//! The read path: block lookup, reads and allocation status.

pub(crate) mod block_auth;
pub(crate) mod blocks;
pub(crate) mod copy_run;
pub(crate) mod find;
pub(crate) mod requests;
mod runs;
pub(crate) mod status;
pub(crate) mod view;
