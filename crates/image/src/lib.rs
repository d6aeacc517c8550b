//! Identifies, validates and writes disk images (ADR 0074).
//!
//! ```text
//! file or pipe ─▶ decompress ─▶ identify ─▶ check ─▶ Input
//! disk data ─▶ Writer ─▶ compress ─▶ Output ─▶ file, block device or pipe
//! ```
//!
//! This process opens and checks every file, and `qemu-img` gets only the descriptor and an explicit
//! format. Neither a file's name nor its contents can therefore make it open anything else.
//!
//! All calls block. The message of an error continues "cannot import FILE: ".

mod compression;
mod file;
mod format;
mod input;
mod output;
pub mod qemu_img;
mod raw;
mod signature;
mod structure;

pub use compression::Compression;
pub use file::{CHUNK_BYTES, data_runs};
pub use format::{Encoding, Format, is_plain_name};
pub use input::{Checked, Contents, Input};
pub use output::{Output, Writer};
pub use raw::RawStream;

fn refuse<T>(cause: impl Into<String>) -> std::io::Result<T> {
    Err(std::io::Error::other(cause.into()))
}

fn refuse_if(is_refused: bool, cause: impl std::fmt::Display) -> std::io::Result<()> {
    if is_refused { refuse(cause.to_string()) } else { Ok(()) }
}
