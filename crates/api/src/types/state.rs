//! States that travel as strings, in the API and between nodes. A reader keeps a string that it does
//! not know, so that it can show and forward a state of another release unchanged.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Declares an enum of named states, with a variant `Other` for all other names.
macro_rules! named_states {
    ($(#[$meta:meta])* $Name:ident { $($(#[$doc:meta])* $State:ident = $text:literal,)+ }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(from = "String", into = "String")]
        pub enum $Name {
            $($(#[$doc])* $State,)+
            /// A state that only another release knows.
            Other(String),
        }

        impl $Name {
            /// Every state of this release.
            pub const ALL: &[Self] = &[$(Self::$State),+];
        }

        impl From<String> for $Name {
            fn from(text: String) -> Self {
                match text.as_str() {
                    $($text => Self::$State,)+
                    _ => Self::Other(text),
                }
            }
        }

        impl From<$Name> for String {
            fn from(state: $Name) -> Self {
                state.to_string()
            }
        }

        impl fmt::Display for $Name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self {
                    $(Self::$State => $text,)+
                    Self::Other(text) => text,
                })
            }
        }
    };
}

named_states! {
    /// The state of a replica according to its volume's engine or, if none runs, to its node.
    ReplicaState {
        /// It receives each record directly from the engine.
        Streaming = "streaming",
        /// The engine is fencing it, or reconciling its log.
        Joining = "joining",
        /// It fetches missing data from another replica.
        CatchingUp = "catching-up",
        /// It cannot keep up with the writes.
        Slow = "slow",
        /// The engine cannot reach it, or waits to retry after a refusal.
        Down = "down",
        /// Its disk has failed or lacks it, or the engine has stopped retrying it.
        Lost = "lost",
        /// It still serves, from a disk that cannot be reopened after a restart.
        AtRisk = "at-risk",
        /// It exists, and no engine reports on it.
        Idle = "idle",
        /// Its node has yet to create it.
        Creating = "creating",
        /// Its log or its block map is damaged.
        Suspect = "suspect",
        /// Its volume is being deleted.
        Deleting = "deleting",
        /// Its node does not respond.
        #[default]
        Unreachable = "unreachable",
    }
}

impl ReplicaState {
    /// Whether a voter in this state holds every committed write.
    #[must_use]
    pub fn is_current(&self) -> bool {
        matches!(self, Self::Streaming | Self::Idle)
    }
}

named_states! {
    /// The state of a volume's continuous protection.
    ProtectionState {
        /// Recent writes can be restored.
        Current = "current",
        /// A base backup is being made.
        Starting = "starting",
        /// Uploads fail or trail.
        Behind = "behind",
        /// The volume is detached.
        Idle = "idle",
        /// A standby was promoted.
        Superseded = "superseded",
        /// The engine's node does not answer.
        #[default]
        Unknown = "unknown",
        /// Recent writes can be restored, but another copy of the cluster has stored other states.
        Diverged = "diverged",
    }
}

/// Whether a volume is served and, if not, why.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum VolumeState {
    /// Its engine serves requests.
    Serving,
    /// It is attached to no node.
    #[default]
    Detached,
    /// It is being deleted.
    Deleting,
    /// The node that it is attached to does not respond.
    Unreachable,
    /// It is attached and not served yet, for this reason if one is known.
    Attaching(Option<String>),
    /// It only holds the snapshots of the deleted volume with this name.
    Retained(String),
    /// It is in the trash, and had this name.
    InTrash(String),
    /// Another state of its engine, with the reason, or a state that only another release knows.
    Other(String),
}

impl VolumeState {
    const ATTACHING_PREFIX: &str = "attaching: ";
    const TRASH_PREFIX: &str = "in the trash: was ";
    const RETAINED_PREFIX: &str = "retained: holds the snapshots of ";
}

impl From<String> for VolumeState {
    fn from(text: String) -> Self {
        if let Some(reason) = text.strip_prefix(Self::ATTACHING_PREFIX) {
            return Self::Attaching(Some(reason.to_owned()));
        }
        if let Some(name) = text.strip_prefix(Self::TRASH_PREFIX) {
            return Self::InTrash(name.to_owned());
        }
        if let Some(name) = text.strip_prefix(Self::RETAINED_PREFIX) {
            return Self::Retained(name.to_owned());
        }
        match text.as_str() {
            "serving" => Self::Serving,
            "detached" => Self::Detached,
            "deleting" => Self::Deleting,
            "unreachable" => Self::Unreachable,
            "attaching" => Self::Attaching(None),
            _ => Self::Other(text),
        }
    }
}

impl From<VolumeState> for String {
    fn from(state: VolumeState) -> Self {
        state.to_string()
    }
}

impl fmt::Display for VolumeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Serving => f.write_str("serving"),
            Self::Detached => f.write_str("detached"),
            Self::Deleting => f.write_str("deleting"),
            Self::Unreachable => f.write_str("unreachable"),
            Self::Attaching(None) => f.write_str("attaching"),
            Self::Attaching(Some(reason)) => write!(f, "{}{reason}", Self::ATTACHING_PREFIX),
            Self::InTrash(name) => write!(f, "{}{name}", Self::TRASH_PREFIX),
            Self::Retained(name) => write!(f, "{}{name}", Self::RETAINED_PREFIX),
            Self::Other(text) => f.write_str(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn states_keep_their_released_names() {
        let replicas = "streaming joining catching-up slow down lost at-risk idle creating suspect \
                        deleting unreachable";
        assert_eq!(json!(ReplicaState::ALL), json!(replicas.split(' ').collect::<Vec<_>>()));
        let protection =
            ["current", "starting", "behind", "idle", "superseded", "unknown", "diverged"];
        assert_eq!(json!(ProtectionState::ALL), json!(protection));
        assert_eq!(
            from_value::<Vec<ProtectionState>>(json!(protection)).unwrap(),
            ProtectionState::ALL
        );
        for (text, state) in [
            ("serving", VolumeState::Serving),
            ("detached", VolumeState::Detached),
            ("deleting", VolumeState::Deleting),
            ("unreachable", VolumeState::Unreachable),
            ("attaching", VolumeState::Attaching(None)),
            ("attaching: is slow", VolumeState::Attaching(Some("is slow".into()))),
            ("retained: holds the snapshots of db", VolumeState::Retained("db".into())),
            ("stopped: it was detached", VolumeState::Other("stopped: it was detached".into())),
        ] {
            assert_eq!((json!(state), from_value(json!(text)).ok()), (json!(text), Some(state)));
        }
    }

    #[test]
    fn a_state_of_another_release_is_forwarded_and_never_counts_as_current() {
        let state: ReplicaState = from_value(json!("resting")).unwrap();
        assert!(!state.is_current());
        assert_eq!(json!(state), json!("resting"));
    }
}
