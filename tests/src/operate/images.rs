//! Exports a volume and imports the image, which only the command line can do.

use super::failure::{Checked, require};
use super::layout::MIB;
use super::model::BLOCK_BYTES;
use super::site::NONE;
use super::volume::Volume;
use super::world::World;
use crate::Error;
use crate::chaos::injector::blocking;
use crate::nbd::wire;
use serde_json::json;

/// Formats in which a truncation can be detected.
const EXTENSIONS: [&str; 3] = ["qcow2", "img.gz", "img.zst"];

impl World<'_> {
    pub(super) async fn import_images(&self) -> Checked {
        let site = &self.sites[self.random.index(2)];
        let source = Volume::create(site, "exported", MIB, site.replicas()).await?;
        source.change(wire::CMD_WRITE, 0..MIB / BLOCK_BYTES).await?;
        source.write(&self.random).await?;
        let path =
            self.dir.join(format!("image.{}", EXTENSIONS[self.random.index(EXTENSIONS.len())]));
        let run = async |verb: &'static str, name: &'static str| {
            let (node, path) = (site.node(), path.display().to_string());
            site.record(&format!(
                "holdfast volume {verb} {name} {path} --data-dir {}",
                site.path(node)
            ));
            blocking(&site.injector, move |injector| {
                injector.cluster.cli(node, &["volume", verb, name, &path])
            })
            .await
        };
        run("export", "exported").await?;
        run("import", "imported").await?;
        let copy =
            Volume::new(site, &json!({"volume": site.get("show_volume", &["imported"]).await?}));
        copy.changed(source.image(), 0);
        copy.audit().await?;

        let image = std::fs::read(&path).map_err(Error::io("read an image"))?;
        let kept_bytes = self.random.index(image.len());
        std::fs::write(&path, &image[..kept_bytes]).map_err(Error::io("truncate an image"))?;
        require!(
            run("import", "truncated").await.is_err(),
            Bytes,
            "{kept_bytes} bytes of {} were imported",
            path.display()
        );
        let left = site.call("show_volume", &["truncated"], NONE).await;
        require!(left.is_err(), Truth, "a refused import has left a volume: {left:?}");
        std::fs::remove_file(&path).map_err(Error::io("delete an image"))?;
        self.journal.count("images imported");
        tokio::try_join!(source.delete(), copy.delete()).map(drop)
    }
}
