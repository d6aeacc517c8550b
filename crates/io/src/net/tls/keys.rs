//! The keys of both directions, and when they change (RFC 8446, 4.6.3 and 5.5).

use super::record::{RecordCipher, Version};
use rustls::{
    Error, ExtractedSecrets, SupportedCipherSuite, client::ClientConnectionData,
    kernel::KernelConnection, server::ServerConnectionData,
};

/// What is left of rustls after the handshake: it derives the next keys.
pub(super) enum KeySchedule {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

pub(super) struct TrafficKeys {
    pub(super) sealing: RecordCipher,
    pub(super) opening: RecordCipher,
    schedule: KeySchedule,
    /// Half of what the cipher allows for one key: a write seals many records between two looks.
    records_max: u64,
    /// The peer wants another key before it gets more data.
    is_asked: bool,
}

impl TrafficKeys {
    pub(super) fn new(secrets: ExtractedSecrets, schedule: KeySchedule) -> Result<Self, Error> {
        let suite = match &schedule {
            KeySchedule::Client(client) => client.negotiated_cipher_suite(),
            KeySchedule::Server(server) => server.negotiated_cipher_suite(),
        };
        let (version, common) = match suite {
            SupportedCipherSuite::Tls12(suite) => (Version::Tls12, &suite.common),
            SupportedCipherSuite::Tls13(suite) => (Version::Tls13, &suite.common),
        };
        Ok(Self {
            sealing: RecordCipher::new(version, secrets.tx)?,
            opening: RecordCipher::new(version, secrets.rx)?,
            schedule,
            records_max: common.confidentiality_limit / 2,
            is_asked: false,
        })
    }

    pub(super) fn is_client(&self) -> bool {
        matches!(self.schedule, KeySchedule::Client(_))
    }

    /// Whether the sealing key has to change before more data is sent.
    pub(super) fn is_due(&self) -> bool {
        self.is_asked || self.sealing.records() >= self.records_max
    }

    /// Our `KeyUpdate` has been sealed.
    pub(super) fn update_sealing(&mut self) -> Result<(), Error> {
        let next = match &mut self.schedule {
            KeySchedule::Client(client) => client.update_tx_secret()?,
            KeySchedule::Server(server) => server.update_tx_secret()?,
        };
        self.sealing = RecordCipher::new(Version::Tls13, next)?;
        self.is_asked = false;
        Ok(())
    }

    /// The peer's `KeyUpdate` has been opened; it `asks` for ours, or not.
    pub(super) fn update_opening(&mut self, asks: bool) -> Result<(), Error> {
        let next = match &mut self.schedule {
            KeySchedule::Client(client) => client.update_rx_secret()?,
            KeySchedule::Server(server) => server.update_rx_secret()?,
        };
        self.opening = RecordCipher::new(Version::Tls13, next)?;
        self.is_asked |= asks;
        Ok(())
    }
}
