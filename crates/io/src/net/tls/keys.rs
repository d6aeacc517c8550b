//! The keys of both directions, and when they change (RFC 8446, 4.6.3 and 5.5).

use super::record::{Cipher, Version};
use rustls::{
    Error, ExtractedSecrets, SupportedCipherSuite, client::ClientConnectionData,
    kernel::KernelConnection, server::ServerConnectionData,
};

/// What is left of rustls after the handshake: it derives the next keys.
pub(super) enum Schedule {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

pub(super) struct Keys {
    pub(super) sealing: Cipher,
    pub(super) opening: Cipher,
    schedule: Schedule,
    /// Half of what the cipher allows for one key: a write seals many records between two looks.
    records_max: u64,
    /// The peer wants another key before it gets more data.
    is_asked: bool,
}

impl Keys {
    pub(super) fn new(secrets: ExtractedSecrets, schedule: Schedule) -> Result<Self, Error> {
        let suite = match &schedule {
            Schedule::Client(client) => client.negotiated_cipher_suite(),
            Schedule::Server(server) => server.negotiated_cipher_suite(),
        };
        let (version, common) = match suite {
            SupportedCipherSuite::Tls12(suite) => (Version::Tls12, &suite.common),
            SupportedCipherSuite::Tls13(suite) => (Version::Tls13, &suite.common),
        };
        Ok(Self {
            sealing: Cipher::new(version, secrets.tx)?,
            opening: Cipher::new(version, secrets.rx)?,
            schedule,
            records_max: common.confidentiality_limit / 2,
            is_asked: false,
        })
    }

    pub(super) fn is_client(&self) -> bool {
        matches!(self.schedule, Schedule::Client(_))
    }

    /// Whether the sealing key has to change before more data is sent.
    pub(super) fn is_due(&self) -> bool {
        self.is_asked || self.sealing.records() >= self.records_max
    }

    /// Our `KeyUpdate` has been sealed.
    pub(super) fn update_sealing(&mut self) -> Result<(), Error> {
        let next = match &mut self.schedule {
            Schedule::Client(client) => client.update_tx_secret()?,
            Schedule::Server(server) => server.update_tx_secret()?,
        };
        self.sealing = Cipher::new(Version::Tls13, next)?;
        self.is_asked = false;
        Ok(())
    }

    /// The peer's `KeyUpdate` has been opened; it `asks` for ours, or not.
    pub(super) fn update_opening(&mut self, asks: bool) -> Result<(), Error> {
        let next = match &mut self.schedule {
            Schedule::Client(client) => client.update_rx_secret()?,
            Schedule::Server(server) => server.update_rx_secret()?,
        };
        self.opening = Cipher::new(Version::Tls13, next)?;
        self.is_asked |= asks;
        Ok(())
    }
}
