//! Clients that keep a fixed number of random requests in flight, as a benchmark does.

use super::super::{
    World,
    packet::{ByteRange, ClientOp},
};
use holdfast_types::{BlockNo, BlockRange};

/// The load of a client that waits for its replies, however long those take.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct SteadyLoad {
    pub(in super::super) writes: bool,
    pub(in super::super) blocks: u64,
    pub(in super::super) depth: usize,
}

impl World {
    pub(in super::super) fn set_steady_load(&mut self, index: usize, load: SteadyLoad) {
        let client = &mut self.clients[index];
        (client.steady, client.max_wait_ns) = (Some(load), u64::MAX / 2);
    }

    /// Draws a request at any aligned place in the volume.
    pub(super) fn draw_steady(&mut self, index: usize, load: SteadyLoad) -> ClientOp {
        let client = &mut self.clients[index];
        let block = BlockNo::new(client.rng.within(0..client.blocks / load.blocks) * load.blocks);
        let span = ByteRange::from(BlockRange::new(block, load.blocks));
        match load.writes {
            true => ClientOp::Write(span, self.next_write()),
            false => ClientOp::Read(span),
        }
    }
}
