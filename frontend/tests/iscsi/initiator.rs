//! An initiator that gives tests control over every PDU.

use super::server::{MAX_WAIT, Server, TARGET};
use holdfast_frontend::iscsi::{
    pdu::{
        BHS_BYTES, NO_TAG, PduHeader, SerialNumber, at, digest, flag, padding, request, response,
    },
    text::{TextPairs, pairs},
};
use std::{
    io::{ErrorKind, Read, Write},
    net::TcpStream,
};

/// A PDU received from the target.
#[derive(Debug)]
pub struct Unit {
    pub header: PduHeader,
    pub data: Vec<u8>,
}

impl Unit {
    pub fn pairs(&self) -> Vec<(&str, &str)> {
        pairs(&self.data).unwrap()
    }

    pub fn value(&self, key: &str) -> &str {
        self.pairs().iter().find(|(name, _)| *name == key).unwrap_or_else(|| panic!("no {key}")).1
    }

    /// SCSI status, and sense key with code and qualifier.
    pub fn status(&self) -> (u8, Option<[u8; 3]>) {
        assert_eq!(self.header.opcode(), response::COMMAND, "{self:?}");
        let sense = (!self.data.is_empty()).then(|| [self.data[4], self.data[14], self.data[15]]);
        (self.header.u8(3), sense)
    }
}

pub struct Initiator {
    stream: TcpStream,
    pub cmd_sn: SerialNumber,
    task: u32,
    pub digests: bool,
    pub isid: [u8; 6],
}

pub const GOOD: (u8, Option<[u8; 3]>) = (0, None);
/// The login flags for each stage transition.
pub const SECURITY_TO_OPERATIONAL: u8 = 0x81;
pub const OPERATIONAL_TO_FULL: u8 = 0x87;

impl Initiator {
    pub fn connect(server: &Server) -> Self {
        let stream = TcpStream::connect(server.tcp).unwrap();
        stream.set_read_timeout(Some(MAX_WAIT)).unwrap();
        stream.set_nodelay(true).unwrap();
        let isid = [0x80, 0, 0, 1, 0, 0];
        Self { stream, cmd_sn: SerialNumber(u32::MAX - 1), task: 100, digests: false, isid }
    }

    /// Connects, logs in and consumes the initial unit attention.
    pub fn logged_in(server: &Server, keys: &[(&str, &str)]) -> Self {
        let mut initiator = Self::connect(server);
        let answer = initiator.log_in(keys);
        assert_eq!(answer.header.u16(at::STATUS_CLASS), 0, "{answer:?}");
        initiator.digests = keys.contains(&("HeaderDigest", "CRC32C"));
        let (status, sense) = initiator.ask(&[0; 6], None).status();
        assert_eq!(
            (status, sense.map(|sense| sense[0])),
            (2, Some(6)),
            "a new session reports a power-on unit attention"
        );
        initiator
    }

    /// Performs the whole login in one request.
    pub fn log_in(&mut self, keys: &[(&str, &str)]) -> Unit {
        let names = [("InitiatorName", "iqn.x:me"), ("TargetName", TARGET)];
        let all: Vec<_> = names.iter().chain(keys).copied().collect();
        self.send_login(OPERATIONAL_TO_FULL, &all)
    }

    pub fn send_login(&mut self, flags: u8, keys: &[(&str, &str)]) -> Unit {
        let mut text = TextPairs::default();
        keys.iter().for_each(|(key, value)| text.push(key, value));
        let header = PduHeader::new(request::LOGIN | 0x40, flags)
            .with(at::ISID, self.isid)
            .with_u32(at::CMD_SN, self.cmd_sn.0);
        self.exchange(header, text.bytes())
    }

    pub fn send(&mut self, header: PduHeader, data: &[u8]) {
        let header = header.with_data_bytes(data.len());
        let mut bytes = header.bytes().to_vec();
        if self.digests {
            bytes.extend(digest(crc32c::crc32c(header.bytes())));
        }
        let mut data = data.to_vec();
        data.resize(data.len() + padding(data.len()), 0);
        if self.digests && !data.is_empty() {
            data.extend(digest(crc32c::crc32c(&data)));
        }
        bytes.extend(data);
        self.stream.write_all(&bytes).unwrap();
    }

    pub fn send_bytes(&mut self, bytes: &[u8]) {
        // The target may have hung up.
        let _ = self.stream.write_all(bytes);
    }

    pub fn exchange(&mut self, header: PduHeader, data: &[u8]) -> Unit {
        self.send(header, data);
        self.receive()
    }

    pub fn receive(&mut self) -> Unit {
        let mut header = [0; BHS_BYTES];
        self.stream.read_exact(&mut header).unwrap();
        let header = PduHeader::parse(&header).unwrap();
        let mut word = [0; 4];
        if self.digests {
            self.stream.read_exact(&mut word).unwrap();
            assert_eq!(word, digest(crc32c::crc32c(header.bytes())));
        }
        let len = header.data_bytes();
        let mut data = vec![0; len + padding(len)];
        self.stream.read_exact(&mut data).unwrap();
        if self.digests && len > 0 {
            self.stream.read_exact(&mut word).unwrap();
            assert_eq!(word, digest(crc32c::crc32c(&data)));
        }
        data.truncate(len);
        Unit { header, data }
    }

    /// Asserts that nothing arrives for 100 ms.
    pub fn hears_nothing(&mut self) {
        self.stream.set_read_timeout(Some(std::time::Duration::from_millis(100))).unwrap();
        let kind = self.stream.read(&mut [0]).map_err(|error| error.kind());
        assert_eq!(kind.unwrap_err(), ErrorKind::WouldBlock);
        self.stream.set_read_timeout(Some(MAX_WAIT)).unwrap();
    }

    /// Discards input until the target closes the connection, or the read fails.
    pub fn is_closed(&mut self) {
        let mut rest = Vec::new();
        // A connection reset also counts as closed.
        let _ = self.stream.read_to_end(&mut rest);
    }

    /// Builds the header of a command with the next `CmdSN`, without sending it.
    pub fn command(&mut self, cdb: &[u8], flags: u8, expected: usize) -> PduHeader {
        self.task += 1;
        let header = PduHeader::new(request::COMMAND, flags)
            .with_u32(at::TASK_TAG, self.task)
            .with_u32(at::SECOND_TAG, expected as u32)
            .with_u32(at::CMD_SN, self.cmd_sn.0)
            .with(at::CDB, cdb);
        self.cmd_sn = self.cmd_sn.plus(1);
        header
    }

    /// Sends a command with optional immediate data, and returns the first response PDU.
    pub fn ask(&mut self, cdb: &[u8], write: Option<&[u8]>) -> Unit {
        let (flags, data) = match write {
            Some(data) => (flag::FINAL | flag::WRITE, data),
            None => (flag::FINAL, &[][..]),
        };
        let header = self.command(cdb, flags, data.len());
        self.exchange(header, data)
    }

    pub fn read(&mut self, block: u32, blocks: u16) -> Vec<u8> {
        let len = usize::from(blocks) * 512;
        let header = self.command(&read_10(block, blocks), flag::FINAL | flag::READ, len);
        self.send(header, &[]);
        let mut all = Vec::new();
        loop {
            let unit = self.receive();
            assert_eq!(unit.header.opcode(), response::DATA_IN, "{unit:?}");
            assert_eq!(unit.header.u32(at::BUFFER_OFFSET) as usize, all.len());
            all.extend(unit.data);
            if unit.header.has(flag::STATUS) {
                assert_eq!(all.len(), len);
                return all;
            }
        }
    }

    /// Sends a solicited or unsolicited Data-Out PDU.
    pub fn data_out(&mut self, task: u32, tag: u32, number: u32, at: u32, data: &[u8], last: bool) {
        let header = PduHeader::new(request::DATA_OUT, if last { flag::FINAL } else { 0 })
            .with_u32(at::TASK_TAG, task)
            .with_u32(at::SECOND_TAG, tag)
            .with_u32(at::DATA_SN, number)
            .with_u32(at::BUFFER_OFFSET, at);
        self.send(header, data);
    }

    /// Pings the target and returns its current `MaxCmdSN`.
    pub fn receive_window(&mut self) -> SerialNumber {
        let ping = self.at_once(request::NOP_OUT, 0);
        SerialNumber(self.exchange(ping, &[]).header.u32(at::MAX_CMD_SN))
    }

    /// Builds the header of an immediate request.
    pub fn at_once(&mut self, opcode: u8, flags: u8) -> PduHeader {
        self.task += 1;
        PduHeader::new(opcode | 0x40, flag::FINAL | flags)
            .with_u32(at::TASK_TAG, self.task)
            .with_u32(at::SECOND_TAG, NO_TAG)
            .with_u32(at::CMD_SN, self.cmd_sn.0)
    }
}

pub fn read_10(block: u32, blocks: u16) -> [u8; 10] {
    cdb_10(0x28, block, blocks)
}

pub fn write_10(block: u32, blocks: u16) -> [u8; 10] {
    cdb_10(0x2a, block, blocks)
}

fn cdb_10(opcode: u8, block: u32, blocks: u16) -> [u8; 10] {
    let mut cdb = [0; 10];
    cdb[0] = opcode;
    cdb[2..6].copy_from_slice(&block.to_be_bytes());
    cdb[7..9].copy_from_slice(&blocks.to_be_bytes());
    cdb
}
