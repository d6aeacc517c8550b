//! `key=value` pairs, as initiator and target exchange them (RFC 7143, §6.1).

/// The maximum length of a request's text, summed over all its PDUs.
pub const TEXT_BYTES_MAX: usize = 16 << 10;
/// Longest name of a key (§6.1).
const KEY_BYTES_MAX: usize = 63;

/// The reason why text could not be parsed as `key=value` pairs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct MalformedText(pub &'static str);

/// The pairs in `text`, in order.
///
/// # Errors
/// The text contains a malformed pair.
pub fn pairs(text: &[u8]) -> Result<Vec<(&str, &str)>, MalformedText> {
    let parts = text.split(|byte| *byte == 0).filter(|part| !part.is_empty());
    parts
        .map(|part| {
            let part = std::str::from_utf8(part)
                .map_err(|_| MalformedText("text that is not valid UTF-8"))?;
            let (key, value) =
                part.split_once('=').ok_or(MalformedText("a key without a value"))?;
            if key.is_empty() || key.len() > KEY_BYTES_MAX {
                return Err(MalformedText("a key name is empty or too long"));
            }
            Ok((key, value))
        })
        .collect()
}

/// An encoded list of pairs to send.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TextPairs(Vec<u8>);

impl TextPairs {
    /// Appends `key=value` and the terminating NUL.
    pub fn push(&mut self, key: &str, value: &str) {
        for part in [key, "=", value, "\0"] {
            self.0.extend_from_slice(part.as_bytes());
        }
    }

    /// Returns the wire encoding.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Removes and returns up to `most` bytes from the front.
    pub fn take(&mut self, most: usize) -> Vec<u8> {
        let rest = self.0.split_off(most.min(self.0.len()));
        std::mem::replace(&mut self.0, rest)
    }

    /// Returns whether no text is left.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Parses a numeric value: decimal, or hexadecimal with the prefix `0x`.
#[must_use]
pub fn number(value: &str) -> Option<u32> {
    match value.strip_prefix("0x").or_else(|| value.strip_prefix("0X")) {
        Some(digits) => u32::from_str_radix(digits, 16).ok(),
        // `parse` alone would accept a sign.
        None if value.bytes().all(|byte| byte.is_ascii_digit()) => value.parse().ok(),
        None => None,
    }
}

/// Parses a binary value: hexadecimal with the prefix `0x`, or base64 with `0b` (§6.1).
#[must_use]
pub fn binary(value: &str) -> Option<Vec<u8>> {
    let (form, digits) = value.split_at_checked(2)?;
    match form {
        "0x" | "0X" => hex::decode(digits).ok(),
        "0b" | "0B" => base64(digits),
        _ => None,
    }
}

fn base64(digits: &str) -> Option<Vec<u8>> {
    let digits = digits.trim_end_matches('=');
    let mut bytes = Vec::with_capacity(digits.len());
    let (mut held, mut bits) = (0_u32, 0);
    for byte in digits.bytes() {
        let value = match byte {
            b'A'..=b'Z' => byte - b'A',
            b'a'..=b'z' => byte - b'a' + 26,
            b'0'..=b'9' => byte - b'0' + 52,
            b'+' => 62,
            b'/' => 63,
            _ => return None,
        };
        held = (held << 6 | u32::from(value)) & 0xffff;
        bits += 6;
        if bits >= 8 {
            bits -= 8;
            bytes.push((held >> bits) as u8);
        }
    }
    Some(bytes)
}

/// Bytes as text: `0x` and hexadecimal digits.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    format!("0x{}", hex::encode(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_round_trip() {
        let mut text = TextPairs::default();
        text.push("TargetName", "iqn.x:y");
        text.push("Empty", "");
        assert_eq!(pairs(text.bytes()), Ok(vec![("TargetName", "iqn.x:y"), ("Empty", "")]));
        assert_eq!(text.take(6), b"Target");
        assert_eq!(text.bytes(), b"Name=iqn.x:y\0Empty=\0");
        assert!(pairs(b"a=b=c\0\0\0").is_ok_and(|pairs| pairs == [("a", "b=c")]));
        for bad in [&b"novalue\0"[..], b"=x\0", b"k=\xff\0", &[b'k'; 70]] {
            assert!(pairs(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn numbers_and_bytes_have_several_forms() {
        assert_eq!((number("262144"), number("0x40000")), (Some(262_144), Some(262_144)));
        assert_eq!([number("-1"), number("+1"), number("0xg"), number("4294967296")], [None; 4]);
        assert_eq!(binary("0x00fF"), Some(vec![0, 255]));
        assert_eq!(binary("0bSG9sZGZhc3Q="), Some(b"Holdfast".to_vec()));
        assert_eq!([binary("0x0"), binary("0b*"), binary("12"), binary("é")], [const { None }; 4]);
        assert_eq!(hex(&[1, 0xab]), "0x01ab");
    }
}
