//! Deliberate bugs of the control plane, which the simulation of whole nodes must catch. Like those
//! of [`holdfast_types::mutant`], they exist only in a build with the feature `mutants`.

/// A bug that the variable `NODE_MUTANT` switches on by its name, for all threads.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NodeMutant {
    /// A deletion that overtakes the stop of an engine causes a warning.
    DeletionWarns,
    /// An error lacks the faults of its operation's dependencies.
    FaultUnnamed,
    /// A start opens a disk that has not answered its probe.
    HungDiskOpened,
}

impl NodeMutant {
    pub(crate) fn is_active(self) -> bool {
        holdfast_types::mutant::COMPILED_IN
            && std::env::var("NODE_MUTANT").is_ok_and(|name| name == format!("{self:?}"))
    }
}
