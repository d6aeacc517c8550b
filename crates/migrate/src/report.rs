//! What `deploy/image/copy` tells the command. The cluster's image can be older than the command.

use crate::error::{Error, Result};
use serde::Deserialize;

/// The source, as the pod sees it before a pass.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Survey {
    /// Identifies the directory or the device.
    pub(crate) origin: String,
    pub(crate) contents: Contents,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Contents {
    Present,
    /// Neither the source nor the copy has files.
    Empty,
    /// Only the copy has files.
    Lost,
}

impl Survey {
    /// Returns `None` for the answer of an image before 0.8, which makes no surveys.
    pub(crate) fn parse(answer: &str) -> Result<Option<Self>> {
        let survey = answer.starts_with('{').then(|| serde_json::from_str(answer));
        survey.transpose().map_err(Error::Survey)
    }
}

/// The pod's termination message.
#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Report {
    /// Both volumes were equal under the fence with these UIDs. An image before 0.8 has no totals.
    Verified { fence: String, totals: Option<Totals> },
    /// The source has changed under the pod, which has therefore not begun its next pass.
    Refused(Survey),
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Totals {
    /// The number of regular files, unless the volume is a device.
    pub(crate) files: Option<u64>,
    pub(crate) bytes: u64,
}

impl Report {
    pub(crate) fn parse(message: &str) -> Option<Self> {
        match message.strip_prefix("verified ") {
            Some(fence) => Some(Self::Verified { fence: fence.to_owned(), totals: None }),
            None => serde_json::from_str(message).ok(),
        }
    }
}
