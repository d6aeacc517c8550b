//! Runs the floor, which makes only the system calls of a replicated write, as a benchmark subject.

use super::qemu::Server;
use super::{FioTarget, Layout, Subject};
use crate::floor::{self, Variant};
use crate::sampling::Process;
use holdfast_tests::{Error, Result};

/// The floor's three processes, and any bridges in front of them.
#[derive(Debug)]
pub struct Floor {
    // This field comes first, so that the bridges stop before their backend.
    bridges: Vec<Server>,
    floor: floor::Floor,
    volumes: Vec<FioTarget>,
}

impl Floor {
    /// Starts the floor, optionally with block checksums.
    ///
    /// # Errors
    /// A process does not start.
    pub fn start(layout: &Layout, checksums: bool) -> Result<Floor> {
        let program = std::env::current_exe().map_err(Error::io("find this program"))?;
        let (bytes, volumes) = (layout.volume_bytes, layout.volumes);
        let floor = floor::start(
            &program,
            &layout.dir,
            bytes,
            volumes,
            Variant { checksums, ..Variant::default() },
        );
        let floor = floor.map_err(Error::io("start the floor"))?;
        let volume = |number| FioTarget::nbd_uri(&floor.uri(number));
        let volumes = layout.numbers().map(volume).collect();
        Ok(Floor { bridges: Vec::new(), floor, volumes })
    }

    /// Starts the floor with a qemu-nbd in front of each volume.
    ///
    /// # Errors
    /// The floor or a bridge does not start.
    pub fn bridged(layout: &Layout) -> Result<Floor> {
        let floor = Floor::start(layout, false)?.floor;
        let bridge = |number| {
            let socket = layout.dir.join(format!("bridge{number}.sock"));
            Server::on_url(format!("floor bridge{number}"), socket, &floor.uri(number))
        };
        let bridges = layout.numbers().map(bridge).collect::<Result<Vec<_>>>()?;
        let volumes = bridges.iter().map(Server::volume).collect();
        Ok(Floor { bridges, floor, volumes })
    }
}

impl Subject for Floor {
    fn volumes(&self) -> &[FioTarget] {
        &self.volumes
    }

    fn processes(&self) -> Result<Vec<Process>> {
        const NAMES: [&str; 3] = ["primary", "follower1", "follower2"];
        let ids = self.floor.pids().into_iter();
        let own = NAMES.into_iter().zip(ids).map(|(name, id)| Process::new(name, id));
        Ok(own.chain(self.bridges.iter().map(Server::process)).collect())
    }

    /// The floor has no background work.
    fn settle(&self) -> Result<()> {
        Ok(())
    }
}
