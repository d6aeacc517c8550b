//! Values that arguments take, and their parsers.

use bytesize::ByteSize;
use clap::ValueEnum;
use holdfast_io::BackendChoice;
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
        if text.trim().eq_ignore_ascii_case("never") {
            return Ok(Self(u64::MAX));
        }
        // Refuse `M`, which means months to humantime but is more likely a typo for minutes. Refuse
        // fractions of a second too, because several flags count whole seconds.
        let duration = humantime::parse_duration(text).ok();
        let duration = duration.filter(|it| !text.contains('M') && it.subsec_nanos() == 0);
        match duration.and_then(|it| it.as_secs().checked_mul(1000)) {
            Some(ms) if ms > 0 => Ok(Self(ms)),
            _ => Err(format!("{text:?} is not a duration; write 90s, 10m, 2h, 1d or never")),
        }
    }
}

/// A time in the trash, in seconds. It is zero for `none`.
pub(crate) fn trash_time(text: &str) -> Result<u64, String> {
    let is_zero = humantime::parse_duration(text).is_ok_and(|it| it.is_zero());
    if is_zero || ["none", "off", "0"].contains(&&*text.trim().to_lowercase()) {
        return Ok(0);
    }
    let seconds = text.parse().ok().and_then(DurationArg::finite).map(|it| it.as_secs());
    seconds.filter(|it| *it <= holdfast_meta::TrashTerm::KEEP_S_MAX).ok_or_else(|| {
        format!("{text:?} is not a time of up to a year; write 30m, 24h or 7d, or none to delete for good")
    })
}

/// A TCP address to listen on, or `none`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Listen(pub(crate) Option<SocketAddr>);

impl FromStr for Listen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match &*text.trim().to_lowercase() {
            "none" => Ok(Self(None)),
            _ => socket_address(text).map(|address| Self(Some(address))).map_err(|_| {
                format!(
                    "{text:?} is not an address; write IP:PORT, such as 127.0.0.1:10809, or none"
                )
            }),
        }
    }
}

/// An address to listen on.
pub(crate) fn socket_address(text: &str) -> Result<SocketAddr, String> {
    text.trim().parse().map_err(|_| {
        format!("{text:?} is not an address; write IP:PORT, such as 127.0.0.1:10819 or [::]:10819")
    })
}

/// An address that others connect to: a name or an IP, and a port.
pub(crate) fn host_and_port(text: &str) -> Result<String, String> {
    let wrong = || {
        Err(format!(
            "{text:?} is not an address to connect to; write HOST:PORT, such as n1.lan:10819"
        ))
    };
    let Some((host, port)) = text.rsplit_once(':') else { return wrong() };
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let named = match bare {
        Some(ip) => ip.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
            !host.is_empty() && host.chars().all(plain)
        }
    };
    let numbered = port.parse::<u16>().is_ok_and(|port| port != 0);
    if named && numbered { Ok(text.to_owned()) } else { wrong() }
}

/// One of several addresses to connect to.
pub(crate) fn peer(text: &str) -> Result<String, String> {
    super::typed::item_with(text, host_and_port)
}

/// A size in bytes: `10GiB`, `500MB`, `4096`.
pub(crate) fn size(text: &str) -> Result<u64, String> {
    match text.trim().parse::<ByteSize>() {
        Ok(size) if size.as_u64() > 0 => Ok(size.as_u64()),
        _ => Err(format!("{text:?} is not a size; write a number and a unit, such as 10GiB")),
    }
}

/// A logical block size.
pub(crate) fn block_size(text: &str) -> Result<u32, String> {
    match text {
        "512" => Ok(512),
        "4096" => Ok(4096),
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
