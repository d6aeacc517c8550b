//! The fault configuration and its text syntax.

use std::{fmt, str::FromStr};

/// The environment variable that configures fault injection for a daemon under test.
pub const FAULTS_ENV: &str = "HOLDFAST_DISK_FAULTS";

/// The faults of a [`FaultDisk`](super::FaultDisk).
///
/// The text form is a comma-separated list of these items:
/// - `withhold`: what is not flushed stays in memory, so that killing the
///   process loses exactly what a power cut may lose;
/// - `eio-OP=WHEN`, `enospc-OP=WHEN`: operations that fail, where OP is `read`,
///   `write`, `sync`, `allocate` or `discard`, and WHEN is `N` (the Nth of its
///   kind, from 1), `N..M` (from the Nth to before the Mth) or `1/N` (each with
///   that chance);
/// - `slow-OP=WHEN`: operations that take longer, by up to `hold=MS` milliseconds
///   (default 100);
/// - `delay=N`: completions are handed on late and out of order, each held back
///   for fewer than N polls;
/// - `rate=N`: the disk reads and writes at most N blocks of 4 KiB a second;
/// - `seed=N`: the random seed (default 0).
///
/// For example `withhold,delay=8,eio-write=1/1000,seed=7`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultConfig {
    /// Keep unflushed writes in memory.
    pub withhold: bool,
    /// Operations that fail or are slow.
    pub rules: Vec<FaultRule>,
    /// The maximum extra latency of a slow operation.
    pub hold_ms: u64,
    /// The exclusive upper bound on the polls by which a completion is delayed. Zero disables it.
    pub delay_polls: u64,
    /// The most blocks that are read and written in a second. Zero is no limit.
    pub blocks_per_s: u64,
    /// The seed of all random choices.
    pub seed: u64,
}

impl Default for FaultConfig {
    fn default() -> Self {
        let (withhold, rules) = (false, Vec::new());
        Self { withhold, rules, hold_ms: HOLD_MS_DEFAULT, delay_polls: 0, blocks_per_s: 0, seed: 0 }
    }
}

/// A latency that is typical of a slow disk, but well below every timeout.
const HOLD_MS_DEFAULT: u64 = 100;

/// A rule that injects one fault into selected operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultRule {
    /// The kind of operation that the rule applies to.
    pub kind: OpKind,
    /// The condition that triggers the fault.
    pub when: FaultTrigger,
    /// The fault to inject.
    pub fault: InjectedFault,
}

/// The fault that is injected into an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFault {
    /// The operation fails with EIO.
    Io,
    /// The operation fails with ENOSPC.
    NoSpace,
    /// The operation's completion is delayed.
    Slow,
}

impl InjectedFault {
    const ALL: [Self; 3] = [Self::Io, Self::NoSpace, Self::Slow];

    fn name(self) -> &'static str {
        match self {
            Self::Io => "eio",
            Self::NoSpace => "enospc",
            Self::Slow => "slow",
        }
    }
}

/// Selects operations of one kind, which are numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultTrigger {
    /// Only the operation with this number.
    Nth(u64),
    /// The operations in this half-open range.
    Between(u64, u64),
    /// Each operation, with a probability of one in this number.
    OneIn(u64),
}

/// Kinds of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpKind {
    /// A read, written `read` in a rule.
    Read,
    /// A write, durable or not, written `write` in a rule.
    Write,
    /// A flush, written `sync` in a rule.
    Sync,
    /// A space allocation, written `allocate` in a rule.
    Allocate,
    /// A discard, written `discard` in a rule.
    Discard,
}

impl OpKind {
    pub(super) const ALL: [Self; 5] =
        [Self::Read, Self::Write, Self::Sync, Self::Allocate, Self::Discard];

    /// As in [`DiskError::op`](crate::DiskError::op).
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Sync => "sync",
            Self::Allocate => "allocate",
            Self::Discard => "discard",
        }
    }
}

/// The error for a fault list that cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid disk fault {0:?}; valid faults are withhold, eio-OP=WHEN, enospc-OP=WHEN, \
     slow-OP=WHEN, hold=MS, rate=N, delay=N and seed=N (OP: read, write, sync, allocate, discard; WHEN: \
     N, N..M or 1/N, from 1), separated by commas"
)]
pub struct FaultError(String);

impl FaultConfig {
    /// Parses the text form that [`FaultConfig`] describes.
    ///
    /// # Errors
    /// An item is invalid. The error names it and lists the valid syntax.
    pub fn parse(text: &str) -> Result<Self, FaultError> {
        let mut config = Self::default();
        for item in text.split(',').map(str::trim) {
            config.add(item).ok_or_else(|| FaultError(item.to_owned()))?;
        }
        Ok(config)
    }

    fn add(&mut self, item: &str) -> Option<()> {
        if item == "withhold" {
            self.withhold = true;
            return Some(());
        }
        let (name, value) = item.split_once('=')?;
        match name {
            "seed" => self.seed = value.parse().ok()?,
            "delay" => self.delay_polls = value.parse().ok()?,
            "rate" => self.blocks_per_s = value.parse().ok()?,
            "hold" => self.hold_ms = value.parse().ok()?,
            _ => {
                let (fault, op) = name.split_once('-')?;
                let fault = *InjectedFault::ALL.iter().find(|one| one.name() == fault)?;
                let kind = *OpKind::ALL.iter().find(|kind| kind.name() == op)?;
                self.rules.push(FaultRule { kind, when: FaultTrigger::parse(value)?, fault });
            }
        }
        Some(())
    }
}

impl FaultTrigger {
    fn parse(text: &str) -> Option<Self> {
        let when = if let Some(chance) = text.strip_prefix("1/") {
            Self::OneIn(chance.parse().ok()?)
        } else if let Some((first, end)) = text.split_once("..") {
            Self::Between(first.parse().ok()?, end.parse().ok()?)
        } else {
            Self::Nth(text.parse().ok()?)
        };
        let never = match when {
            Self::Nth(n) | Self::OneIn(n) => n == 0,
            Self::Between(first, end) => first == 0 || end <= first,
        };
        (!never).then_some(when)
    }
}

impl fmt::Display for FaultTrigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nth(n) => write!(f, "{n}"),
            Self::Between(first, end) => write!(f, "{first}..{end}"),
            Self::OneIn(n) => write!(f, "1/{n}"),
        }
    }
}

impl FromStr for FaultConfig {
    type Err = FaultError;

    fn from_str(text: &str) -> Result<Self, FaultError> {
        Self::parse(text)
    }
}

impl fmt::Display for FaultConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed={}", self.seed)?;
        if self.withhold {
            f.write_str(",withhold")?;
        }
        if self.delay_polls > 0 {
            write!(f, ",delay={}", self.delay_polls)?;
        }
        if self.blocks_per_s > 0 {
            write!(f, ",rate={}", self.blocks_per_s)?;
        }
        if self.hold_ms != HOLD_MS_DEFAULT {
            write!(f, ",hold={}", self.hold_ms)?;
        }
        for FaultRule { kind, when, fault } in &self.rules {
            write!(f, ",{}-{}={when}", fault.name(), kind.name())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_form_round_trips() {
        let text =
            "seed=7,withhold,delay=8,hold=40,eio-write=1/1000,enospc-allocate=3,slow-sync=5..9";
        let config = FaultConfig::parse(text).unwrap();
        assert_eq!(config.to_string(), text);
        assert_eq!(config.rules[1].when, FaultTrigger::Nth(3));
        assert_eq!(config.rules[2].when, FaultTrigger::Between(5, 9));
        let faults = config.rules.iter().map(|rule| rule.fault);
        assert!(faults.eq([InjectedFault::Io, InjectedFault::NoSpace, InjectedFault::Slow]));
        assert!(FaultConfig::parse("withhold").unwrap().withhold);
    }

    #[test]
    fn errors_name_the_invalid_item() {
        for wrong in [
            "",
            "withold",
            "eio-write",
            "eio-write=0",
            "eio-burn=1",
            "eio-write=1/0",
            "delay=-1",
            "slow-sync=4..4",
        ] {
            let error = FaultConfig::parse(&format!("seed=1,{wrong}")).unwrap_err();
            let named = format!("invalid disk fault {wrong:?}");
            assert!(error.to_string().starts_with(&named), "{error}");
        }
    }
}
