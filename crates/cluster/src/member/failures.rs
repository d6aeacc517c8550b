//! The errors of the leader's controllers, which its survey turns into conditions.

use crate::peer::{Subject, TaskKind};
use parking_lot::Mutex;
use std::collections::BTreeMap;

type Errors = BTreeMap<TaskKind, Vec<(Subject, String)>>;

/// The tasks whose last attempt has failed, each with its error.
#[derive(Default)]
pub struct Failures(Mutex<Errors>);

impl Failures {
    /// Replaces all failures of one kind.
    pub fn set(&self, kind: TaskKind, failing: Vec<(Subject, String)>) {
        self.0.lock().insert(kind, failing);
    }

    pub fn all(&self) -> Errors {
        self.0.lock().clone()
    }
}
