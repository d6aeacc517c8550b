//! What the simulation takes from the real machine: its CPU, its memory, and its programs.
//!
//! Guests share this process's address space, so the simulation is no sandbox. Its safety arguments
//! assume that a guest touches only the memory that it has mapped.
#![allow(unsafe_code)]

pub(crate) mod clock;
pub(crate) mod cpu;
pub(crate) mod loader;
pub(crate) mod memory;
pub(crate) mod shortcuts;
mod vdso;
