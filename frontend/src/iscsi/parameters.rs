//! The operational parameters of a session (RFC 7143, §13), and the rules for negotiating them.

use super::text::number;

/// The target's `MaxRecvDataSegmentLength`. Large writes thus arrive in pieces of the same size as
/// their log records.
pub const RECEIVE_BYTES_MAX: u32 = 256 << 10;
/// The limit on a write's unsolicited data. Every command in the window may send this much before
/// memory is allocated for it.
pub const FIRST_BURST_BYTES_MAX: u32 = 64 << 10;
/// The limit on the data of one R2T or one Data-In sequence.
pub const BURST_BYTES_MAX: u32 = 4 << 20;
/// The limit on outstanding R2Ts per write. With several, the initiator already has the next R2T
/// when it finishes a burst.
pub(super) const REQUESTS_FOR_DATA_MAX: u32 = 4;

/// The valid range of the keys for data segment and burst lengths.
const BYTES_LEAST: u32 = 512;
const BYTES_MOST: u32 = (1 << 24) - 1;

/// The negotiated parameters of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parameters {
    /// Headers have a digest.
    pub header_digest: bool,
    /// Data has a digest.
    pub data_digest: bool,
    /// All write data except immediate data must be solicited with an R2T.
    pub initial_r2t: bool,
    /// A command PDU may carry write data.
    pub immediate_data: bool,
    /// The initiator's `MaxRecvDataSegmentLength`, in bytes.
    pub initiator_receives: u32,
    /// The maximum length of a data sequence, in bytes.
    pub max_burst: u32,
    /// The maximum unsolicited data per command, in bytes.
    pub first_burst: u32,
    /// The maximum number of outstanding R2Ts per write.
    pub max_outstanding_r2t: u32,
}

impl Default for Parameters {
    /// Returns the values that apply to keys that are not negotiated (§13).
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

/// The target's response to a key from the initiator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyResponse {
    /// The key is declarative and needs no response.
    Nothing,
    /// The target responds with this value.
    Value(String),
}

impl KeyResponse {
    fn fixed(value: &str) -> Self {
        Self::Value(value.to_owned())
    }
}

/// A key has an invalid value, which fails the login.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a key has an invalid value")]
pub struct BadValue;

impl Parameters {
    /// Negotiates one key. Returns `None` if it is not a known operational key.
    ///
    /// # Errors
    /// The value is malformed or out of range.
    pub fn propose(
        &mut self,
        key: &str,
        value: &str,
        discovery: bool,
    ) -> Result<Option<KeyResponse>, BadValue> {
        let answer = match key {
            // Discovery transfers only the target list, which needs no digests.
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
            "DefaultTime2Wait" => numeric_response(within(value, 0, 3600)?),
            // A session ends with its connection, so no state is retained.
            "DefaultTime2Retain" => {
                within(value, 0, 3600)?;
                numeric_response(0)
            }
            "ErrorRecoveryLevel" => {
                within(value, 0, 2)?;
                numeric_response(0)
            }
            // A discovery session transfers no SCSI data.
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
            "MaxConnections" => numeric_response(within(value, 1, 65_535)?.min(1)),
            "InitialR2T" => {
                self.initial_r2t = parse_bool(value)?;
                bool_response(self.initial_r2t)
            }
            "ImmediateData" => {
                self.immediate_data = parse_bool(value)?;
                bool_response(self.immediate_data)
            }
            "MaxBurstLength" => {
                self.max_burst = within(value, BYTES_LEAST, BYTES_MOST)?.min(BURST_BYTES_MAX);
                numeric_response(self.max_burst)
            }
            "FirstBurstLength" => {
                let most = FIRST_BURST_BYTES_MAX;
                self.first_burst = within(value, BYTES_LEAST, BYTES_MOST)?.min(most);
                numeric_response(self.first_burst)
            }
            "MaxOutstandingR2T" => {
                self.max_outstanding_r2t = within(value, 1, 65_535)?.min(REQUESTS_FOR_DATA_MAX);
                numeric_response(self.max_outstanding_r2t)
            }
            "DataPDUInOrder" | "DataSequenceInOrder" => {
                parse_bool(value)?;
                bool_response(true)
            }
            "TaskReporting" => {
                let known = value.split(',').any(|one| one == "RFC3720");
                KeyResponse::fixed(if known { "RFC3720" } else { "Reject" })
            }
            "iSCSIProtocolLevel" => numeric_response(within(value, 0, 31)?.min(1)),
            // These keys are obsolete, but must not be answered with "NotUnderstood" (§13.25).
            "IFMarker" | "OFMarker" => KeyResponse::fixed("No"),
            "IFMarkInt" | "OFMarkInt" => KeyResponse::fixed("Irrelevant"),
            _ => return Ok(None),
        };
        Ok(Some(answer))
    }

    /// Makes the parameters consistent. Call it when the negotiation is complete.
    pub fn settle(&mut self) {
        // The default `FirstBurstLength` may exceed the negotiated `MaxBurstLength`.
        self.first_burst = self.first_burst.min(self.max_burst);
    }
}

fn numeric_response(value: u32) -> KeyResponse {
    KeyResponse::Value(value.to_string())
}

fn bool_response(value: bool) -> KeyResponse {
    KeyResponse::fixed(if value { "Yes" } else { "No" })
}

fn within(value: &str, least: u32, most: u32) -> Result<u32, BadValue> {
    number(value).filter(|number| (least..=most).contains(number)).ok_or(BadValue)
}

fn parse_bool(value: &str) -> Result<bool, BadValue> {
    match value {
        "Yes" => Ok(true),
        "No" => Ok(false),
        _ => Err(BadValue),
    }
}

/// Selects the first supported digest in the initiator's list.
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
        let responses = pairs.iter().map(|(key, value)| {
            match parameters.propose(key, value, discovery).unwrap().unwrap() {
                KeyResponse::Value(value) => value,
                KeyResponse::Nothing => "-".to_owned(),
            }
        });
        let responses = responses.collect();
        (parameters, responses)
    }

    #[test]
    fn each_key_has_its_own_rule() {
        let (parameters, responses) = answers(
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
        assert_eq!(responses, expected);
        assert!(parameters.header_digest && !parameters.data_digest && !parameters.initial_r2t);
        assert_eq!((parameters.initiator_receives, parameters.first_burst), (4096, 512));
    }

    #[test]
    fn invalid_irrelevant_and_unknown_keys_are_distinguished() {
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
    fn the_first_burst_is_capped_at_the_maximum_burst() {
        let (mut parameters, _) = answers(false, &[("MaxBurstLength", "4096")]);
        parameters.settle();
        assert_eq!(parameters.first_burst, 4096);
    }
}
