//! An initiator and the transport between it and the device server.

use super::device::{MemoryDevice, filled, flat, geometry};
use holdfast_block::{BlockDevice, StripedDevice};
use holdfast_frontend::scsi::{
    Attribute, Command, CommandResponse, ExpectedTransfer, Initiator, Lun, Nexus, NexusEvent,
    Status, Tag, TaskOutcome, Unit, UnitIdentity,
};
use holdfast_io::BufPool;
use holdfast_types::VolumeId;
use std::{rc::Rc, time::Instant};

/// Bytes of a logical block.
pub const BLOCK: usize = 512;
/// Logical blocks of the volume.
pub const BLOCKS: u64 = 1 << 15;

pub struct Host {
    pub pool: BufPool,
    pub device: Rc<MemoryDevice>,
    pub unit: Rc<Unit>,
    pub nexus: Nexus,
}

impl Host {
    pub fn new() -> Self {
        Self::through(1, "one")
    }

    /// Creates an initiator at the port of `node`, with no pending unit attention.
    pub fn at(node: u16, name: &str) -> Self {
        let mut host = Self::through(node, name);
        host.command(&[0; 6], ExpectedTransfer::Nothing, &[]);
        host
    }

    fn through(node: u16, name: &str) -> Self {
        let pool = BufPool::new(0);
        let geometry = geometry(BLOCKS * BLOCK as u64);
        let device = Rc::new(MemoryDevice::new(geometry, pool.clone()));
        let volume = VolumeId::from_u128(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef);
        let identity = UnitIdentity {
            volume,
            target: "iqn.2026-01.io.test:v".to_owned(),
            port: node,
            removable: true,
        };
        let unit = Unit::new(identity, pool.clone());
        let nexus = unit.connect(port(name), device.clone());
        Self { pool, device, unit, nexus }
    }

    /// Creates an initiator with no pending unit attention.
    pub fn ready() -> Self {
        Self::at(1, "one")
    }

    /// Like [`Self::ready`], for a volume of two stripes. `device` is the first one.
    pub fn striped() -> Self {
        let Self { pool, device, .. } = Self::new();
        let second = Rc::new(MemoryDevice::new(device.geometry(), pool.clone()));
        let stripes: Vec<Rc<dyn BlockDevice>> = vec![device.clone(), second];
        let identity = UnitIdentity {
            volume: VolumeId::from_u128(1).with_stripes(2),
            target: "iqn.2026-01.io.test:v".to_owned(),
            port: 1,
            removable: true,
        };
        let unit = Unit::new(identity, pool.clone());
        let whole = Rc::new(StripedDevice::new(stripes, device.geometry()));
        let mut host = Self { nexus: unit.connect(port("one"), whole), pool, device, unit };
        host.plain(&[0; 6]);
        host
    }

    /// Runs a command and returns its response.
    pub fn command(
        &mut self,
        cdb: &[u8],
        expected: ExpectedTransfer,
        out: &[u8],
    ) -> CommandResponse {
        command(&mut self.nexus, &self.pool, cdb, expected, out)
    }

    /// Connects another initiator and consumes its initial unit attention.
    pub fn connect(&self, name: &str) -> Nexus {
        let mut nexus = self.unit.connect(port(name), self.device.clone());
        command(&mut nexus, &self.pool, &[0; 6], ExpectedTransfer::Nothing, &[]);
        nexus
    }

    /// Runs a command without data, and returns its status and additional sense code.
    pub fn plain(&mut self, cdb: &[u8]) -> (Status, (u8, u8)) {
        let answer = self.command(cdb, ExpectedTransfer::Nothing, &[]);
        (answer.status, answer.sense.map_or((0, 0), |sense| sense.code()))
    }
}

/// Additional sense code and qualifier.
pub fn code(answer: &CommandResponse) -> (u8, u8) {
    answer.sense.expect("sense data").code()
}

/// Returns the offset of a miscompare.
pub fn misplaced(answer: &CommandResponse) -> u32 {
    let sense = answer.sense.unwrap().to_bytes();
    assert_eq!(sense[0], 0xf0, "the field is valid");
    u32::from_be_bytes(sense[3..7].try_into().unwrap())
}

/// The port of an initiator.
pub fn port(name: &str) -> Initiator {
    Initiator { name: format!("iqn.2026-01.io.test:{name}"), isid: [0x80, 0, 0, 0, 0, 1] }
}

/// Runs a command that has no data-out phase.
pub fn start(nexus: &mut Nexus, tag: Tag, cdb: &[u8], expected: ExpectedTransfer) {
    let command = Command { lun: Lun::ZERO, cdb, attribute: Attribute::Simple, expected };
    assert_eq!(nexus.begin(tag, &command).wants, None);
    nexus.run(tag, None, Instant::now());
}

pub fn command(
    nexus: &mut Nexus,
    pool: &BufPool,
    cdb: &[u8],
    expected: ExpectedTransfer,
    out: &[u8],
) -> CommandResponse {
    let tag = Tag(3);
    send(nexus, pool, tag, cdb, expected, out);
    match nexus.next_event() {
        Some(NexusEvent::Ended { tag: ended, ending: TaskOutcome::Answered(answer) })
            if ended == tag =>
        {
            answer
        }
        other => panic!("{other:?}"),
    }
}

pub fn bytes(answer: &CommandResponse) -> Vec<u8> {
    flat(&answer.data)
}

/// Runs a command and supplies the data that it requests.
pub fn send(
    nexus: &mut Nexus,
    pool: &BufPool,
    tag: Tag,
    cdb: &[u8],
    expected: ExpectedTransfer,
    out: &[u8],
) {
    let command = Command { lun: Lun::ZERO, cdb, attribute: Attribute::Simple, expected };
    let data = nexus.begin(tag, &command).wants.map(|wanted| filled(wanted.alloc(pool), out));
    nexus.run(tag, data, Instant::now());
}
