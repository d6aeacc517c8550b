//! The size of a volume, as people type it.

use holdfast_types::size::show;
use holdfast_values::{size, trim};
use std::str::FromStr;

/// The value of `--size`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VolumeSize {
    /// The size rounded up to whole blocks, so that `10GB` gives at least that much.
    pub(crate) bytes: u64,
    typed: String,
}

impl FromStr for VolumeSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(Self { bytes: size::whole_blocks(text)?, typed: trim(text).to_owned() })
    }
}

impl VolumeSize {
    /// Returns a notice if the unit is ambiguous: `G` means 1024³ to LVM, QEMU and fio, but 1000³
    /// to Kubernetes and Holdfast.
    pub(crate) fn notice(&self) -> Option<String> {
        let typed = self.typed.as_str();
        let number = typed.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        let unit = typed[number.len()..].to_ascii_uppercase();
        let power = "KMGTPE".find(&unit).filter(|_| unit.len() == 1)? + 1;
        let (number, shown) = (number.trim_end(), show(self.bytes));
        Some(format!(
            "{typed} is {number} times 1000^{power} bytes, {shown}; for 1024^{power} write {number}{unit}iB"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &str) -> u64 {
        text.parse::<VolumeSize>().unwrap().bytes
    }

    #[test]
    fn a_size_with_a_unit_is_rounded_up_to_whole_blocks() {
        for text in ["10G", "10GB", "10 GB", "10g", "10gb"] {
            assert_eq!(bytes(text), 10_000_003_072, "{text}");
        }
        for text in ["10Gi", "10GiB", "10 GiB", "10gib"] {
            assert_eq!(bytes(text), 10 << 30, "{text}");
        }
        assert_eq!(bytes("500M"), 500_002_816);
        assert_eq!(bytes("512M"), 512_000_000, "a multiple of the block size is not rounded");
        assert_eq!(bytes("1.5T"), 1_500_000_002_048);
        assert_eq!(bytes("1048576"), 1 << 20);
    }

    #[test]
    fn an_invalid_size_is_refused_with_an_example() {
        for bad in ["0", "-1", "", "10", "10000", "10 apples", "GiB", "0GiB"] {
            let refused = bad.parse::<VolumeSize>().unwrap_err();
            assert!(refused.contains("GiB"), "{bad}: {refused}");
        }
    }

    #[test]
    fn a_bare_letter_is_explained() {
        let notice = |text: &str| text.parse::<VolumeSize>().unwrap().notice();
        assert_eq!(
            notice("10G").unwrap(),
            "10G is 10 times 1000^3 bytes, 9.3GiB; for 1024^3 write 10GiB"
        );
        assert!(notice("1.5 t").unwrap().ends_with("write 1.5TiB"));
        for plain in ["10GB", "10GiB", "10Gi", "4096", "8192B"] {
            assert_eq!(notice(plain), None, "{plain}");
        }
    }
}
