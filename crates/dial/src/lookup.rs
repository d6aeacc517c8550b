//! One blocking lookup of a host name, in all sources of the host.

use crate::{
    getent,
    sources::{Sources, Turn},
};
use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType, getaddrinfo};
use std::{io, net::SocketAddr};

/// The result of a lookup.
#[derive(Debug)]
pub(crate) enum Answer {
    Found(Vec<SocketAddr>),
    /// Every source lacks the name.
    Denied,
    /// No name server has given a usable answer.
    Unanswered,
    /// This machine could not ask, for example for lack of descriptors.
    Failed(io::Error),
}

pub(crate) fn look_up(host: &str, port: u16) -> Answer {
    let of_host = || Ok(addresses_in(&getent::query("ahosts", host)?, port));
    in_turn(Sources::of_host().getent, || built_in(host, port), of_host)
}

/// `getent` does not say why it has no entry, so the built-in sources explain the failure.
fn in_turn(
    turn: Turn,
    built_in: impl FnOnce() -> Answer,
    getent: impl FnOnce() -> io::Result<Vec<SocketAddr>>,
) -> Answer {
    let (own, of_host) = match turn {
        Turn::Never => return built_in(),
        Turn::First => match getent() {
            Ok(found) if !found.is_empty() => return Answer::Found(found),
            failure => (built_in(), failure),
        },
        Turn::Last => match built_in() {
            found @ Answer::Found(_) => return found,
            failure => (failure, getent()),
        },
    };
    match (own, of_host) {
        (_, Ok(found)) if !found.is_empty() => Answer::Found(found),
        (Answer::Denied, Err(error)) => Answer::Failed(error),
        (own, _) => own,
    }
}

fn built_in(host: &str, port: u16) -> Answer {
    let hints = AddrInfoHints { socktype: SockType::Stream.into(), ..AddrInfoHints::default() };
    match getaddrinfo(Some(host), None, Some(hints)) {
        Ok(entries) => {
            Answer::Found(entries.flatten().map(|it| with_port(it.sockaddr, port)).collect())
        }
        Err(error) => match error.kind() {
            LookupErrorKind::NoName | LookupErrorKind::NoData => Answer::Denied,
            LookupErrorKind::Again | LookupErrorKind::Fail => Answer::Unanswered,
            _ => Answer::Failed(error.into()),
        },
    }
}

fn with_port(mut address: SocketAddr, port: u16) -> SocketAddr {
    address.set_port(port);
    address
}

/// Parses the output of `getent ahosts`, which has a line for each address and type of socket.
fn addresses_in(output: &str, port: u16) -> Vec<SocketAddr> {
    let parse = |line: &str| {
        let mut fields = line.split_whitespace();
        let ip = fields.next().filter(|_| fields.next() == Some("STREAM"))?;
        // A link-local address ends with the number of its interface.
        let text = if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") };
        text.parse().ok()
    };
    output.lines().filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_of_getent_counts_once() {
        let output = "fe80::1%2       STREAM n1.local\nfe80::1%2       DGRAM\n\
                      10.0.0.1        STREAM \n10.0.0.1        RAW\nnonsense STREAM\n";
        let found: Vec<_> = addresses_in(output, 7).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["[fe80::1%2]:7", "10.0.0.1:7"]);
    }

    #[test]
    fn a_module_without_an_entry_does_not_hide_a_failed_name_server() {
        let known = || Ok(vec![SocketAddr::from(([127, 0, 0, 1], 1))]);
        let (none, broken) = (|| Ok(Vec::new()), || Err(io::ErrorKind::OutOfMemory.into()));
        for turn in [Turn::First, Turn::Last] {
            assert!(matches!(in_turn(turn, || Answer::Unanswered, none), Answer::Unanswered));
            assert!(matches!(in_turn(turn, || Answer::Denied, known), Answer::Found(_)));
            assert!(matches!(in_turn(turn, || Answer::Denied, broken), Answer::Failed(_)));
            let by_both = in_turn(turn, || Answer::Found(Vec::new()), known);
            assert!(matches!(by_both, Answer::Found(it) if it.is_empty() == (turn == Turn::Last)));
        }
    }
}
