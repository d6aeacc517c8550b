//! Reads files that people edit or copy, in the encodings that editors, Windows and PowerShell produce.
//!
//! The files may hold secrets, so buffers are allocated once and wiped on drop, and errors never quote the content.

use crate::waits::{self, Dependency};
use std::{
    fs::File,
    io::{self, ErrorKind, Read as _},
    path::Path,
};
use zeroize::Zeroizing;

/// A limit that is far above any configuration, key or certificate file. It stops a wrong path such as a device.
pub const SMALL_BYTES_MAX: u64 = 16 << 20;
/// Initial buffer for pipes, which report no length.
const PIPE_BYTES: u64 = 4096;

/// Reads a file or a pipe and [decodes](decode) it.
///
/// # Errors
/// The file is unreadable, longer than `bytes_max`, or not text.
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Zeroizing<String>> {
    let file = File::open(path)?;
    let expected = file.metadata()?.len().max(PIPE_BYTES).min(bytes_max);
    let mut bytes = Zeroizing::new(Vec::with_capacity(expected as usize + 1));
    if file.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        let message = format!("the file is longer than {bytes_max} bytes");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    decode(&bytes)
}

/// Decodes UTF-8 or UTF-16 into lines that end in LF, without trailing blank lines. Byte order marks are dropped at the
/// start of every line, because files get concatenated. Nothing else within a line changes.
///
/// # Errors
/// The bytes are in another encoding.
pub fn decode(bytes: &[u8]) -> io::Result<Zeroizing<String>> {
    // Without a byte order mark, UTF-16 shows in the zero half of an ASCII character.
    let unit = match bytes {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => u16::from_be_bytes,
        _ => {
            let text = str::from_utf8(bytes);
            return text.map(normalize).map_err(|error| not_text(&bytes[..error.valid_up_to()]));
        }
    };
    let (pairs, odd) = bytes.as_chunks();
    // A UTF-16 code unit takes at most three bytes in UTF-8.
    let mut text = Zeroizing::new(String::with_capacity(3 * pairs.len()));
    for decoded in char::decode_utf16(pairs.iter().copied().map(unit)) {
        let decoded = decoded.map_err(|_| not_text(text.as_bytes()))?;
        text.push(decoded);
    }
    if odd.is_empty() { Ok(normalize(&text)) } else { Err(not_text(text.as_bytes())) }
}

fn normalize(text: &str) -> Zeroizing<String> {
    let mut lines = Zeroizing::new(String::with_capacity(text.len() + 1));
    let mut end = 0;
    for line in text.lines().map(|line| line.trim_start_matches('\u{feff}')) {
        lines.extend([line, "\n"]);
        if !line.trim().is_empty() {
            end = lines.len();
        }
    }
    lines.truncate(end);
    lines
}

fn not_text(valid: &[u8]) -> io::Error {
    let line = valid.split(|byte| *byte == b'\n').count();
    let message = format!("line {line} is neither UTF-8 nor UTF-16; save the file as UTF-8");
    io::Error::new(ErrorKind::InvalidData, message)
}

/// Reads a small file for a thread that has other work. A hung file system delays only the first call.
///
/// # Errors
/// As for [`read`], or the file system does not answer in time.
pub fn read_promptly(path: &Path) -> io::Result<Zeroizing<String>> {
    /// A cached file needs microseconds, and a cold one on a busy disk well under this.
    const READ_MAX: std::time::Duration = std::time::Duration::from_secs(2);
    let (subject, path) = (path.display().to_string(), path.to_owned());
    waits::bounded(Dependency::File, subject, READ_MAX, move || read(&path, SMALL_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_supported_text_encodings_yield_the_same_lines() {
        let plain = "a = \"\u{e4}\u{1f511}\" \n\n\tb\rc\n";
        let windows = plain.replace('\n', "\r\n") + "\r\n \r\n";
        for text in [plain, plain.trim_end(), &windows, &format!("\u{feff}{windows}")] {
            let little = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.as_bytes().to_vec(), little, big] {
                assert_eq!(*decode(&bytes).unwrap(), plain, "{bytes:x?}");
            }
        }
        assert_eq!(*decode("\u{feff}new\r\n\u{feff}old".as_bytes()).unwrap(), "new\nold\n");
    }

    #[test]
    fn other_encodings_and_endless_files_are_refused() {
        for bytes in [&b"a\n\xe4"[..], b"\xff\xfe\n\0\0\xd8", b"\xff\xfe\n\0a"] {
            assert!(decode(bytes).unwrap_err().to_string().starts_with("line 2 "), "{bytes:x?}");
        }
        assert_eq!(read(Path::new("/dev/zero"), 9).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }
}
