//! What initiator and target agree on about a session (RFC 7143, §13), and what this target answers
//! to each proposal.

use super::text::number;

/// Bytes of data that one unit may bring us: large writes come in pieces as long as those in
/// which they are logged.
pub const RECEIVE_BYTES_MAX: u32 = 256 << 10;
/// Bytes of a write that may come unasked. Every command that the window lets in may bring so much
/// before there is memory for it.
pub const FIRST_BURST_BYTES_MAX: u32 = 64 << 10;
/// Bytes that one request for data asks for, or one sequence of a read has.
pub const BURST_BYTES_MAX: u32 = 4 << 20;
/// Requests for data of one write that may be open at a time: the next is there when data has
/// come for the last.
pub(super) const REQUESTS_FOR_DATA_MAX: u32 = 4;

/// Longest data of a unit, and longest burst, that keys can say.
const BYTES_LEAST: u32 = 512;
const BYTES_MOST: u32 = (1 << 24) - 1;

/// What is in force for a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parameters {
    /// Headers have a digest.
    pub header_digest: bool,
    /// Data has a digest.
    pub data_digest: bool,
    /// Nothing but immediate data comes unasked.
    pub initial_r2t: bool,
    /// Commands may bring data.
    pub immediate_data: bool,
    /// Bytes of data that one unit may bring the initiator.
    pub initiator_receives: u32,
    /// Bytes of one sequence of data.
    pub max_burst: u32,
    /// Bytes that may come unasked.
    pub first_burst: u32,
    /// Requests for data that may be open for one write.
    pub max_outstanding_r2t: u32,
}

impl Default for Parameters {
    /// What is in force when nothing is said (§13).
    fn default() -> Self {
        Self {
            header_digest: false,
            data_digest: false,
            initial_r2t: true,
            immediate_data: true,
            initiator_receives: 8192,
            max_burst: 262_144,
            first_burst: 65_536,
            max_outstanding_r2t: 1,
        }
    }
}

/// What is to be said to a pair of the initiator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyResponse {
    /// Nothing: it was no question.
    Nothing,
    /// This value.
    Value(String),
}

impl KeyResponse {
    fn fixed(value: &str) -> Self {
        Self::Value(value.to_owned())
    }
}

/// A value that its key cannot have: the login fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a key has an invalid value")]
pub struct BadValue;

impl Parameters {
    /// Takes a pair in; `None` if the key is none of this kind.
    ///
    /// # Errors
    /// The value cannot be.
    pub fn propose(
        &mut self,
        key: &str,
        value: &str,
        discovery: bool,
    ) -> Result<Option<KeyResponse>, BadValue> {
        let answer = match key {
            // Names of targets are all that is at stake.
            "HeaderDigest" | "DataDigest" if discovery => {
                let none = value.split(',').any(|one| one == "None");
                KeyResponse::fixed(if none { "None" } else { "Reject" })
            }
            "HeaderDigest" => digest(value, &mut self.header_digest),
            "DataDigest" => digest(value, &mut self.data_digest),
            "MaxRecvDataSegmentLength" => {
                self.initiator_receives = within(value, BYTES_LEAST, BYTES_MOST)?;
                KeyResponse::Nothing
            }
            "DefaultTime2Wait" => said(within(value, 0, 3600)?),
            // A session ends with its connection; there is nothing to come back to.
            "DefaultTime2Retain" => {
                within(value, 0, 3600)?;
                said(0)
            }
            "ErrorRecoveryLevel" => {
                within(value, 0, 2)?;
                said(0)
            }
            // Those that concern data have no meaning in a session without any.
            "MaxConnections"
            | "InitialR2T"
            | "ImmediateData"
            | "MaxBurstLength"
            | "FirstBurstLength"
            | "MaxOutstandingR2T"
            | "DataPDUInOrder"
            | "DataSequenceInOrder"
                if discovery =>
            {
                KeyResponse::fixed("Irrelevant")
            }
            "MaxConnections" => said(within(value, 1, 65_535)?.min(1)),
            "InitialR2T" => {
                self.initial_r2t = truth(value)?;
                shown(self.initial_r2t)
            }
            "ImmediateData" => {
                self.immediate_data = truth(value)?;
                shown(self.immediate_data)
            }
            "MaxBurstLength" => {
                self.max_burst = within(value, BYTES_LEAST, BYTES_MOST)?.min(BURST_BYTES_MAX);
                said(self.max_burst)
            }
            "FirstBurstLength" => {
                let most = FIRST_BURST_BYTES_MAX;
                self.first_burst = within(value, BYTES_LEAST, BYTES_MOST)?.min(most);
                said(self.first_burst)
            }
            "MaxOutstandingR2T" => {
                self.max_outstanding_r2t = within(value, 1, 65_535)?.min(REQUESTS_FOR_DATA_MAX);
                said(self.max_outstanding_r2t)
            }
            "DataPDUInOrder" | "DataSequenceInOrder" => {
                truth(value)?;
                shown(true)
            }
            "TaskReporting" => {
                let known = value.split(',').any(|one| one == "RFC3720");
                KeyResponse::fixed(if known { "RFC3720" } else { "Reject" })
            }
            "iSCSIProtocolLevel" => said(within(value, 0, 31)?.min(1)),
            // Of an earlier edition; "NotUnderstood" is ruled out (§13.25).
            "IFMarker" | "OFMarker" => KeyResponse::fixed("No"),
            "IFMarkInt" | "OFMarkInt" => KeyResponse::fixed("Irrelevant"),
            _ => return Ok(None),
        };
        Ok(Some(answer))
    }

    /// To be called at the end, when nothing more is said.
    pub fn settle(&mut self) {
        // Who says nothing of the first burst may have agreed on bursts that are shorter.
        self.first_burst = self.first_burst.min(self.max_burst);
    }
}

fn said(value: u32) -> KeyResponse {
    KeyResponse::Value(value.to_string())
}

fn shown(value: bool) -> KeyResponse {
    KeyResponse::fixed(if value { "Yes" } else { "No" })
}

fn within(value: &str, least: u32, most: u32) -> Result<u32, BadValue> {
    number(value).filter(|number| (least..=most).contains(number)).ok_or(BadValue)
}

fn truth(value: &str) -> Result<bool, BadValue> {
    match value {
        "Yes" => Ok(true),
        "No" => Ok(false),
        _ => Err(BadValue),
    }
}

/// The first of the listed that is known.
fn digest(listed: &str, is_on: &mut bool) -> KeyResponse {
    match listed.split(',').find(|one| matches!(*one, "None" | "CRC32C")) {
        Some(chosen) => {
            *is_on = chosen == "CRC32C";
            KeyResponse::fixed(chosen)
        }
        None => KeyResponse::fixed("Reject"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answers(discovery: bool, pairs: &[(&str, &str)]) -> (Parameters, Vec<String>) {
        let mut parameters = Parameters::default();
        let said = pairs.iter().map(|(key, value)| {
            match parameters.propose(key, value, discovery).unwrap().unwrap() {
                KeyResponse::Value(value) => value,
                KeyResponse::Nothing => "-".to_owned(),
            }
        });
        let said = said.collect();
        (parameters, said)
    }

    #[test]
    fn each_key_has_its_own_rule() {
        let (parameters, said) = answers(
            false,
            &[
                ("HeaderDigest", "Other,CRC32C,None"),
                ("DataDigest", "None,CRC32C"),
                ("InitialR2T", "No"),
                ("ImmediateData", "No"),
                ("MaxBurstLength", "16776192"),
                ("FirstBurstLength", "512"),
                ("MaxOutstandingR2T", "1"),
                ("MaxConnections", "8"),
                ("ErrorRecoveryLevel", "2"),
                ("DataPDUInOrder", "No"),
                ("DefaultTime2Wait", "2"),
                ("DefaultTime2Retain", "20"),
                ("MaxRecvDataSegmentLength", "0x1000"),
                ("IFMarker", "Yes"),
                ("HeaderDigest", "Other"),
            ],
        );
        let expected = [
            "CRC32C", "None", "No", "No", "4194304", "512", "1", "1", "0", "Yes", "2", "0", "-",
            "No", "Reject",
        ];
        assert_eq!(said, expected);
        assert!(parameters.header_digest && !parameters.data_digest && !parameters.initial_r2t);
        assert_eq!((parameters.initiator_receives, parameters.first_burst), (4096, 512));
    }

    #[test]
    fn what_cannot_be_is_refused_and_what_has_no_meaning_said_so() {
        for (key, value) in [
            ("MaxBurstLength", "511"),
            ("MaxBurstLength", "16777216"),
            ("MaxConnections", "0"),
            ("InitialR2T", "yes"),
            ("MaxRecvDataSegmentLength", "many"),
        ] {
            let proposed = Parameters::default().propose(key, value, false);
            assert_eq!(proposed, Err(BadValue), "{key}={value}");
        }
        assert_eq!(answers(true, &[("MaxBurstLength", "1")]).1, ["Irrelevant"]);
        assert_eq!(Parameters::default().propose("X-mine", "1", false), Ok(None));
    }

    #[test]
    fn what_comes_unasked_is_no_longer_than_a_burst() {
        let (mut parameters, _) = answers(false, &[("MaxBurstLength", "4096")]);
        parameters.settle();
        assert_eq!(parameters.first_burst, 4096);
    }
}
