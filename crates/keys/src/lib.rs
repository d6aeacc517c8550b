//! Keys that wrap the keys of volumes.
