//! The plan of a run, and how it is trimmed. Every scenario draws a list of *steps* in advance,
//! such as cluster faults, node restarts or power cuts. Each step has its own seed, so omitting one
//! does not change the random choices of the others.

use std::fmt;

/// The steps and dimensions of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The number and description of each step.
    pub steps: Vec<(usize, String)>,
    /// The length of the run in the unit of [`Trim::until`], or zero if it does not apply.
    pub until: u64,
    /// The number of volumes, or zero if it is fixed.
    pub volumes: usize,
    /// The number of clients, or zero if it is fixed.
    pub clients: usize,
}

/// Limits on a run's plan. The default omits nothing. [`crate::shrink`] uses them to minimise a
/// failing run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trim {
    /// The numbers of the steps to keep.
    pub only: Option<Vec<usize>>,
    /// The simulated time in milliseconds at which faults end, or the maximum number of turns in
    /// scenarios that count turns.
    pub until: Option<u64>,
    /// No more volumes than this.
    pub volumes: Option<usize>,
    /// No more clients than this.
    pub clients: Option<usize>,
}

impl Trim {
    /// Whether the step with this number is taken.
    #[must_use]
    pub fn keeps(&self, number: usize) -> bool {
        self.only.as_ref().is_none_or(|only| only.contains(&number))
    }

    /// Returns `turns`, capped at `until`.
    #[must_use]
    pub fn turns(&self, turns: u64) -> u64 {
        self.until.map_or(turns, |until| until.min(turns))
    }

    /// The numbers of `steps` steps that are taken, and a name for each.
    #[must_use]
    pub fn steps_of(&self, steps: u64, name: &str) -> Vec<(usize, String)> {
        let kept = (0..steps as usize).filter(|number| self.keeps(*number));
        kept.map(|number| (number, name.to_owned())).collect()
    }

    /// Returns `value`, capped at `limit`. A limit of zero counts as one.
    #[must_use]
    pub fn limit(limit: Option<usize>, value: usize) -> usize {
        limit.map_or(value, |limit| limit.clamp(1, value))
    }
}

/// Formats the limits as command line options, each preceded by a space.
impl fmt::Display for Trim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(only) = &self.only {
            let only: Vec<String> = only.iter().map(ToString::to_string).collect();
            let only = if only.is_empty() { "none".to_owned() } else { only.join(",") };
            write!(f, " --only {only}")?;
        }
        if let Some(until) = self.until {
            write!(f, " --until {until}")?;
        }
        if let Some(volumes) = self.volumes {
            write!(f, " --volumes {volumes}")?;
        }
        if let Some(clients) = self.clients {
            write!(f, " --clients {clients}")?;
        }
        Ok(())
    }
}
