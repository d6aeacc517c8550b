//! The write path: admission, space reservations, and submission to the WAL.

pub(crate) mod admit;
pub(crate) mod append;
pub(crate) mod credits;
pub(crate) mod reserve;
pub(crate) mod submit;
