//! Rules that drop or delay packets, in the part of the syntax of nft(8) that the tests use on real machines.

use super::Packet;
use super::tcp::Segment;
use crate::units::Nanos;
use std::net::Ipv4Addr;

enum Match {
    Source(Ipv4Addr),
    SourcePort(u16),
    DestinationPort(u16),
    LongerThan(u32),
    OpensConnection,
}

/// Applies to the packets that satisfy all of its matches.
pub(crate) struct Rule {
    matches: Vec<Match>,
    /// Without a delay, the rule drops them.
    pub(crate) delay: Option<Nanos>,
}

impl Rule {
    pub(crate) fn parse(mut words: &[&str]) -> Option<Rule> {
        let mut matches = Vec::new();
        while !words.is_empty() {
            let (found, rest) = match words {
                ["ip", "saddr", address, rest @ ..] => (Match::Source(address.parse().ok()?), rest),
                ["tcp", "sport", port, rest @ ..] => (Match::SourcePort(port.parse().ok()?), rest),
                ["tcp", "dport", port, rest @ ..] => {
                    (Match::DestinationPort(port.parse().ok()?), rest)
                }
                ["meta", "length", ">", bytes, rest @ ..] => {
                    (Match::LongerThan(bytes.parse().ok()?), rest)
                }
                ["tcp", "flags", "==", "syn", rest @ ..] => (Match::OpensConnection, rest),
                _ => return None,
            };
            matches.push(found);
            words = rest;
        }
        Some(Rule { matches, delay: None })
    }

    pub(super) fn applies_to(&self, packet: &Packet) -> bool {
        self.matches.iter().all(|it| match it {
            Match::Source(address) => packet.flow.remote.ip() == address,
            Match::SourcePort(port) => packet.flow.remote.port() == *port,
            Match::DestinationPort(port) => packet.flow.local.port() == *port,
            Match::LongerThan(bytes) => packet.largest_bytes > *bytes,
            Match::OpensConnection => matches!(packet.segment, Segment::Syn { .. }),
        })
    }
}
