//! A server that the user has started, and that the benchmark knows only by fio's arguments.

use super::Kind;
use clap::ValueEnum as _;
use std::{fmt, str::FromStr};

/// The value of `--running`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RunningPeer {
    /// The heading of its column.
    pub(crate) name: String,
    /// The arguments that select fio's I/O engine and then the volume.
    pub(crate) fio_args: Vec<String>,
}

impl FromStr for RunningPeer {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, args) = text.split_once('=').unwrap_or_default();
        let is_word = name.starts_with(char::is_alphabetic)
            && name.chars().all(|it| it.is_alphanumeric() || "-_.".contains(it));
        let fio_args: Vec<_> = args.split_whitespace().map(str::to_owned).collect();
        if !is_word || !fio_args.first().is_some_and(|it| it.starts_with("--ioengine=")) {
            return Err(
                "give a name and fio's arguments, of which --ioengine must be the first, as in \
                        'other=--ioengine=nbd --uri=nbd://127.0.0.1/scratch'"
                    .to_owned(),
            );
        }
        if Kind::from_str(name, false).is_ok() {
            return Err(format!("{name} is a value of --peers; choose another name"));
        }
        Ok(Self { name: name.to_owned(), fio_args })
    }
}

impl fmt::Display for RunningPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.fio_args.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_peer_has_a_new_name_and_an_engine() {
        let peer: RunningPeer = "other=--ioengine=nbd  --uri=nbd://a/b?c=d".parse().unwrap();
        assert_eq!(peer.fio_args, ["--ioengine=nbd", "--uri=nbd://a/b?c=d"]);
        assert_eq!(peer.to_string().parse(), Ok(peer));
        for text in
            ["other", "other=--uri=x", "--ioengine=nbd", "a|b=--ioengine=x", "ceph=--ioengine=rbd"]
        {
            assert!(text.parse::<RunningPeer>().is_err(), "{text}");
        }
    }
}
