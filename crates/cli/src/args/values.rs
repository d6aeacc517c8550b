//! The types of arguments, which add keywords and bounds to the parsers of `holdfast-values`.

use clap::ValueEnum;
use holdfast_io::BackendChoice;
pub(crate) use holdfast_values::{
    address::{host_and_port, socket as socket_address},
    size::positive as size,
};
use holdfast_values::{duration, is_keyword, list};
use std::{net::SocketAddr, str::FromStr};

/// How to print what a command found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Human-readable text.
    Table,
    /// JSON for scripts.
    Json,
}

/// What carries disk I/O out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Backend {
    /// io_uring if the system allows it, otherwise threads.
    Auto,
    /// io_uring with registered buffers, or fail.
    Uring,
    /// io_uring without registered buffers, or fail.
    UringUnregistered,
    /// a pool of threads.
    Threads,
}

impl From<Backend> for BackendChoice {
    fn from(backend: Backend) -> Self {
        match backend {
            Backend::Auto => Self::Auto,
            Backend::Uring => Self::Uring,
            Backend::UringUnregistered => Self::UringUnregistered,
            Backend::Threads => Self::Threads,
        }
    }
}

/// A duration in milliseconds. `never` exceeds every other value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DurationArg(pub(crate) u64);

impl DurationArg {
    /// Returns `None` for `never`.
    pub(crate) fn finite(self) -> Option<std::time::Duration> {
        (self.0 != u64::MAX).then(|| std::time::Duration::from_millis(self.0))
    }
}

impl FromStr for DurationArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if is_keyword(text, "never") {
            return Ok(Self(u64::MAX));
        }
        let seconds =
            duration::positive_seconds(text).map_err(|error| format!("{error}, or never"))?;
        Ok(Self(seconds * 1000))
    }
}

/// A volume, or the view `VOLUME@SNAPSHOT` of an attached snapshot.
pub(crate) fn volume_or_view(text: &str) -> Result<holdfast_meta::VolumeName, String> {
    holdfast_meta::VolumeName::try_from(text.to_owned()).map_err(|error| error.to_string())
}

/// A time in the trash, in seconds. It is zero for `none`.
pub(crate) fn trash_time(text: &str) -> Result<u64, String> {
    if is_keyword(text, "none") || is_keyword(text, "off") {
        return Ok(0);
    }
    let error = match duration::seconds(text) {
        Ok(seconds) if seconds <= holdfast_meta::TrashTerm::KEEP_S_MAX => return Ok(seconds),
        Ok(_) => format!("{text:?} is too long; write 30m, 24h or 7d"),
        Err(error) => error,
    };
    Err(format!("{error}, up to a year, or none to delete for good"))
}

/// A TCP address to listen on, or `none`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Listen(pub(crate) Option<SocketAddr>);

impl FromStr for Listen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if is_keyword(text, "none") {
            return Ok(Self(None));
        }
        socket_address(text).map(|it| Self(Some(it))).map_err(|error| format!("{error}, or none"))
    }
}

/// One of several addresses to connect to.
pub(crate) fn peer(text: &str) -> Result<String, String> {
    list::item(text, host_and_port)
}

/// A logical block size.
pub(crate) fn block_size(text: &str) -> Result<u32, String> {
    match size(text) {
        Ok(512) => Ok(512),
        Ok(4096) => Ok(4096),
        _ => Err("the logical block size must be 512 or 4096 bytes".to_owned()),
    }
}

/// Parses a node name or a zone, which must be safe to use in tables and addresses.
pub(crate) fn label(text: &str) -> Result<String, String> {
    const BYTES_MAX: usize = 63;
    let plain = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'.' | b'_');
    let good = !text.is_empty() && text.len() <= BYTES_MAX && text.bytes().all(plain);
    if good {
        Ok(text.to_owned())
    } else {
        Err(format!(
            "{text:?} is not a valid name; use 1 to {BYTES_MAX} characters of A-Z, a-z, 0-9, '-', '.', '_'"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_numbers_with_units() {
        let ms = |text: &str| text.parse::<DurationArg>().map(|span| span.0);
        assert_eq!((ms("90s"), ms("10m"), ms("2h")), (Ok(90_000), Ok(600_000), Ok(7_200_000)));
        assert_eq!((ms("1d"), ms("never")), (Ok(86_400_000), Ok(u64::MAX)));
        assert_eq!((ms("010m"), ms("400d")), (Ok(600_000), Ok(400 * 86_400_000)));
        assert_eq!(ms("18446744073709551s"), Ok(u64::MAX / 1000 * 1000));
        assert_eq!((ms("1.5h"), ms("1h 30m")), (Ok(5_400_000), Ok(5_400_000)));
        for bad in [
            "",
            "0s",
            "10",
            "m",
            "-1m",
            "0",
            "500ms",
            "1.5s",
            "10M",
            "99999999999999999999s",
            "9999999999999999d",
        ] {
            assert!(ms(bad).unwrap_err().contains("10m"), "{bad}");
        }
    }

    #[test]
    fn sizes_are_numbers_with_units() {
        assert_eq!(size("10GiB"), Ok(10 << 30));
        assert_eq!(size("10 GiB"), Ok(10 << 30));
        assert_eq!(size("1.5MiB"), Ok(3 << 19));
        assert_eq!(size("1MB"), Ok(1_000_000));
        assert_eq!(size("4096"), Ok(4096));
        for bad in ["", "0", "-1", "GiB", "10 apples"] {
            assert!(size(bad).unwrap_err().contains("10GiB"), "{bad}");
        }
    }

    #[test]
    fn addresses_to_connect_to_have_a_host_and_a_port() {
        for good in ["127.0.0.1:1", "n1.lan:10819", "[::1]:7", "localhost:65535", "a_b-c:2"] {
            assert_eq!(host_and_port(good).as_deref(), Ok(good));
        }
        for bad in ["", ":1", "host", "host:", "host:0", "host:99999", "::1:7", "[x]:1", "a b:1"] {
            assert!(host_and_port(bad).unwrap_err().contains("HOST:PORT"), "{bad}");
        }
    }

    #[test]
    fn listeners_may_be_off() {
        assert_eq!("none".parse(), Ok(Listen(None)));
        assert_eq!("[::1]:1".parse(), Ok(Listen(Some("[::1]:1".parse().unwrap()))));
        assert!("localhost".parse::<Listen>().unwrap_err().contains("none"));
        assert!(label("rack-1.a").is_ok() && label("").is_err() && label("a b").is_err());
    }
}
