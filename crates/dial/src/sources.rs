//! Divides the sources of host names in `/etc/nsswitch.conf` between this process and `getent`.
//!
//! glibc has the sources `files` and `dns` built in. Every other source is a shared library of the
//! host's glibc, which crashes a statically linked program that loads it.

use std::{fs, sync::LazyLock};

static OF_HOST: LazyLock<Sources> = LazyLock::new(|| {
    let text = fs::read("/etc/nsswitch.conf").unwrap_or_default();
    Sources::parse(&String::from_utf8_lossy(&text))
});

/// The sources of host names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sources {
    /// The sources that this process asks itself, in the syntax of `nsswitch.conf`. `dns` comes
    /// last, because a later source would hide the failure of a name server.
    pub built_in: &'static str,
    pub(crate) getent: Turn,
}

/// When a lookup runs `getent`, which follows the host's whole configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    Never,
    First,
    Last,
}

impl Sources {
    /// The sources that the host had at the first call.
    #[must_use]
    pub fn of_host() -> Self {
        *OF_HOST
    }

    fn parse(nsswitch: &str) -> Self {
        let mut lines = nsswitch.lines().filter_map(|line| line.split('#').next()?.split_once(':'));
        // glibc uses the last line for a database.
        let line = lines.rfind(|(database, _)| database.trim() == "hosts").unwrap_or_default().1;
        let is_separator = |it: char| it.is_whitespace() || it == '[';
        let listed: Vec<&str> = line.split(is_separator).filter(|it| !it.is_empty()).collect();
        let (built_in, getent) = match listed[..] {
            [] | ["files", "dns"] => ("files dns", Turn::Never),
            ["files"] => ("files", Turn::Never),
            ["dns"] => ("dns", Turn::Never),
            ["files", "dns", ..] => ("files dns", Turn::Last),
            // systemd-resolved stands for DNS, and `/etc/resolv.conf` leads to it or to its servers.
            _ if listed.contains(&"dns") || listed.contains(&"resolve") => {
                ("files dns", Turn::First)
            }
            _ => ("files", Turn::First),
        };
        Self { built_in, getent }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_are_left_to_getent_in_the_order_of_the_host() {
        for (nsswitch, built_in, getent) in [
            ("", "files dns", Turn::Never),
            ("passwd: files sss\nhosts:\tfiles dns # resolve\r\n", "files dns", Turn::Never),
            ("#hosts: files dns\nhosts: files", "files", Turn::Never),
            ("hosts: files\nhosts : files dns myhostname", "files dns", Turn::Last),
            ("hosts: dns files", "files dns", Turn::First),
            ("hosts: files mdns4_minimal [NOTFOUND=return] dns", "files dns", Turn::First),
            ("hosts: resolve dns[!UNAVAIL=return] files", "files dns", Turn::First),
            ("hosts: files resolve", "files dns", Turn::First),
            ("hosts: files ldap", "files", Turn::First),
        ] {
            assert_eq!(Sources::parse(nsswitch), Sources { built_in, getent }, "{nsswitch}");
        }
    }
}
