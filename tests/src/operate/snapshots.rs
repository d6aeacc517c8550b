//! A tenant's steps with snapshots and clones.

use super::layout::Layout;
use super::model::{History, Image, now_ms};
use super::site::{NONE, Site, items, number, text};
use super::tenant::Tenant;
use super::volume::{Volume, connect, read_all};
use super::{
    failure::{Checked, eventually, require},
    volume::with_stripes,
};
use crate::nbd::Connection;
use serde_json::{Value, json};

pub(super) struct Snapshot {
    pub(super) site: Site,
    /// `VOLUME@NAME`.
    pub(super) name: String,
    layout: Layout,
    pub(super) expected: History,
    /// Whether a standby has been promoted since, which may have abandoned this state.
    pub(super) predates_promotion: bool,
}

impl Snapshot {
    pub(super) fn new(site: &Site, status: &Value, expected: History) -> Snapshot {
        let name = format!("{}@{}", text(&status["volume"]), text(&status["name"]));
        let layout = Layout::of(number(&status["size_bytes"]) as usize);
        Snapshot { site: site.clone(), name, layout, expected, predates_promotion: false }
    }

    /// Compares the snapshot with the model. It must hold the same state from then on.
    pub(super) async fn check(&mut self) -> Checked<Image> {
        let Snapshot { site, name, layout, .. } = &*self;
        let what = format!("snapshot {name}");
        let found = eventually(async || {
            let node = site.node();
            let attach =
                site.call("attach_snapshot", &[name], json!({"node": site.node_name(node)})).await;
            attach.inspect_err(|_| site.turn.set(node + 1))?;
            connect(site, node, name, &async |it: &Connection| read_all(it, &what).await).await
        })
        .await?;
        self.expected.check(&what, &found)?;
        // A failed preview is tolerated, because during an upgrade there may be no replica that can
        // measure the snapshot.
        let query = format!("snapshots={name}");
        if let Ok(preview) = site.call("preview_snapshot_deletion", &[&query], NONE).await {
            require!(
                preview["snapshots"] == json!([name]),
                Truth,
                "{what} has the preview {preview}"
            );
        }
        let diff = site.get("diff_snapshot", &[name]).await?;
        let is_listed = |block| {
            let offset = layout.offset(block) as u64;
            items(&diff["ranges"]).iter().any(|range| {
                let [start, length] = ["offset", "length"].map(|it| number(&range[it]));
                (start..start + length).contains(&offset)
            })
        };
        require!(
            found.iter().enumerate().all(|(block, write)| *write == 0 || is_listed(block)),
            Truth,
            "{what} has data outside of {diff}"
        );
        site.must("detach_snapshot", &[name], NONE).await?;
        site.journal.count("snapshots compared");
        self.expected = History::of(found.clone());
        Ok(found)
    }
}

impl Tenant<'_> {
    /// Picks a random snapshot, and returns its index if the snapshot is in the primary's cluster.
    pub(super) fn pick_snapshot(&self) -> Option<usize> {
        let index = self.random.index(self.snapshots.len());
        (self.snapshots.get(index)?.site.index == self.primary.site.index).then_some(index)
    }

    pub(super) async fn snapshot(&mut self) -> Checked {
        let (create, sent_ms) = (json!({"name": self.new_name("s")}), now_ms());
        let create = async { Ok((self.primary.must("create_snapshot", create).await?, now_ms())) };
        let (status, done_ms) = self.while_writing(create).await?;
        let expected = self.primary.history.borrow().between(sent_ms, done_ms);
        self.snapshots.push(Snapshot::new(&self.primary.site, &status, expected));
        Ok(())
    }

    pub(super) async fn snapshot_group(&mut self) -> Checked {
        let name = self.new_name(&format!("{}-g", self.name));
        let (site, mut volumes) = (&self.primary.site, vec![&self.primary]);
        if let Some(copy) = self.copy.as_ref().filter(|it| it.site.index == site.index) {
            copy.wait_restored(false).await?;
            volumes.push(copy);
        }
        let (names, sent_ms): (Vec<_>, _) = (volumes.iter().map(|it| &it.name).collect(), now_ms());
        self.while_writing(site.must(
            "create_snapshot_group",
            &[],
            json!({"name": name, "volumes": names}),
        ))
        .await?;
        site.get("show_snapshot_group", &[&name]).await?;
        for volume in volumes {
            let status = site.get("show_snapshot", &[&format!("{}@{name}", volume.name)]).await?;
            Snapshot::new(site, &status, volume.since(sent_ms)).check().await?;
        }
        site.remove("delete_snapshot_group", &[&name]).await
    }

    pub(super) async fn delete_snapshot(&mut self) -> Checked {
        let Snapshot { site, name, .. } =
            self.snapshots.remove(self.random.index(self.snapshots.len()));
        // A running backup can hold the snapshot. It is then deleted with its volume.
        site.attempt("delete_snapshot", &[&name], NONE).await;
        Ok(())
    }

    pub(super) async fn revert(&mut self) -> Checked {
        let Some(index) = self.pick_snapshot() else { return Ok(()) };
        let mut image = self.snapshots[index].check().await?.to_vec();
        image.resize(self.primary.image().len(), 0);
        self.primary.detach().await?;
        let sent_ms = now_ms();
        self.primary.site.must("revert_snapshot", &[&self.snapshots[index].name], NONE).await?;
        self.primary.changed(image.into(), sent_ms);
        Ok(())
    }

    pub(super) async fn clone_volume(&mut self) -> Checked {
        self.delete_copy().await?;
        let (source, expected) = match self.pick_snapshot().map(|it| &self.snapshots[it]) {
            Some(snapshot) => (json!({"snapshot": snapshot.name}), snapshot.expected.clone()),
            None => (json!({"volume": self.name}), History::of(self.primary.image())),
        };
        let (site, size_bytes) =
            (&self.primary.site, self.primary.layout.size_bytes(self.primary.image().len()));
        let create = json!({"name": self.copy_name(), "size_bytes": size_bytes, "source": source});
        let create =
            with_stripes(create, self.stripes(1).filter(|_| self.random.within(0..2) == 0));
        let copy = Volume::new(site, &site.must("create_volume", &[], create).await?);
        copy.changed(copy.read(&format!("the clone of {source}"), &expected).await?, 0);
        // A clone with other stripes holds its snapshot until it has copied the data.
        eventually(async || {
            require!(
                copy.show().await?["backups"]["restoring"] != true,
                Progress,
                "the clone of {source} is still copying"
            );
            Ok(())
        })
        .await?;
        self.copy = Some(copy);
        Ok(())
    }
}
