//! A tenant's NVMe host, which uses any node as a path and fails over to the next.

use super::failure::{Checked, require};
use super::layout::{MIB, regions};
use super::model::{self, History};
use super::scenario::Random;
use super::site::{NONE, text};
use super::volume::{Volume, serial};
use crate::nbd::{Request, wire};
use crate::nvme::{Controller, HOST};
use crate::{Error, Result};
use std::time::Duration;

/// After this time, the host abandons a controller and retries its command on the next node.
const PATH_MAX: Duration = Duration::from_secs(10);

impl Volume {
    async fn on_any_path<T>(&self, io: impl AsyncFn(Controller) -> Result<T>) -> Checked<T> {
        let (site, first) = (&self.site, serial() as usize);
        let status = site.call("show_volume", &[&self.name], NONE).await?;
        let nqn = text(&status["attached"]["nvme"]["nqn"]);
        require!(!nqn.is_empty(), Progress, "a volume has no NVMe subsystem: {status}");
        for node in (first..first + site.nodes()).map(|turn| turn % site.nodes()) {
            let connect = Controller::connect(|| site.injector.cluster.dial_nvme(node), HOST, nqn);
            let done = tokio::time::timeout(PATH_MAX, async { io(connect.await?).await }).await;
            let error = match done.unwrap_or(Err(Error::Lost)) {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            site.journal.count("NVMe failovers");
            site.journal
                .trace(Some(&site.user), &format!("# NVMe at {}: {error}", site.path(node)));
        }
        Err(Error::Server("every NVMe path has failed".to_owned()).into())
    }

    /// Sends the equivalent of an NBD request. The path's claim fences all earlier attempts.
    pub(super) async fn send_over_nvme(&self, request: Request<'_>) -> Checked {
        let (offset, len) = (request.offset as usize, request.len as usize);
        self.on_any_path(async |mut path| match request.command {
            wire::CMD_WRITE => path.write(offset, request.data).await,
            wire::CMD_TRIM => path.deallocate(offset, len).await,
            _ => path.zero(offset, len).await,
        })
        .await
    }

    /// Writes over NVMe, and compares what another controller then reads with the model.
    pub(super) async fn write_over_nvme(&self, random: &Random) -> Checked {
        self.uses_nvme.set(true);
        self.write(random).await?;
        self.uses_nvme.set(false);
        let read_all = async |mut path: Controller| {
            let mut data = Vec::new();
            for offset in regions(path.size_bytes) {
                data.extend(path.read(offset, MIB).await?);
            }
            Ok(data)
        };
        let (what, image) = (format!("volume {} over NVMe", self.name), self.image());
        let found = self
            .connected(async |_| {
                let found = model::decode(&what, &self.on_any_path(&read_all).await?)?;
                // A wrong size is retried, because a relay may not know of a resize yet.
                require!(found.len() == image.len(), Progress, "{what} has {} blocks", found.len());
                Ok(found)
            })
            .await?;
        History::of(image).check(&what, &found)?;
        self.site.journal.count("volumes compared over NVMe");
        Ok(())
    }
}
