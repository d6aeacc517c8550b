//! Harms drives. The original files are kept aside, so that every harm can be undone.

use super::Admin;
use super::model::{Harm, Incident};
use crate::chaos::injector::blocking;
use crate::operate::failure::{Checked, Failure, require};
use crate::operate::site::{items, text};
use crate::operate::volume::serial;
use crate::simulation::is_simulated;
use crate::small_disk::SmallDisk;
use crate::{Error, Result};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

const SUPERBLOCK: &str = "superblock";
const FILES: [&str; 3] = [SUPERBLOCK, "wal", "data"];
const SUPERBLOCK_BYTES: usize = 4096;
/// The name of a part's file, and what replaces it. Without a name, the part's directory is meant.
const PART_DAMAGE: [(&str, Option<&[u8]>); 8] = [
    (SUPERBLOCK, None),
    (SUPERBLOCK, Some(&[])),
    (SUPERBLOCK, Some(&[0; 2 * SUPERBLOCK_BYTES])),
    (SUPERBLOCK, Some(&[0xa7; 2 * SUPERBLOCK_BYTES])),
    ("wal", None),
    ("data", None),
    ("data", Some(&[])),
    ("", None),
];

/// The directory of a part, and its replicas.
type Part = (PathBuf, BTreeSet<String>);

/// Reads the output of `replica inspect` for the drive at `path`. The first part has the drive's id.
fn parts(report: &str, path: &Path, disk: &str) -> Vec<Part> {
    let mut all: Vec<Part> = Vec::new();
    for line in report.lines() {
        let mut words = line.split([' ', ',', ':']).filter(|it| !it.is_empty());
        match (words.next(), words.next(), all.last_mut()) {
            (Some("disk"), Some(id), _) if id == disk => all.push((path.into(), BTreeSet::new())),
            (Some("disk"), Some(id), _) => {
                all.push((path.join(format!("shard-{id}")), BTreeSet::new()))
            }
            (Some("replica"), Some(id), Some(part)) => drop(part.1.insert(id.to_owned())),
            _ => {}
        }
    }
    all
}

fn replicas<'a>(parts: impl IntoIterator<Item = &'a Part>) -> BTreeSet<String> {
    parts.into_iter().flat_map(|it| it.1.clone()).collect()
}

pub(super) fn erase(path: &Path) -> Result<()> {
    let erased = match path.is_dir() {
        true => fs::remove_dir_all(path),
        false if path.exists() => fs::remove_file(path),
        false => Ok(()),
    };
    erased.map_err(Error::io("erase a part of a drive"))
}

impl Incident {
    fn put_aside(&self) -> Result<()> {
        fs::rename(&self.target, &self.aside).map_err(Error::io("harm a drive"))
    }

    pub(super) fn put_back(&self) -> Result<()> {
        erase(&self.target)?;
        fs::rename(&self.aside, &self.target).map_err(Error::io("restore a drive"))
    }
}

impl Admin<'_> {
    /// Harms one drive, or two at once.
    pub(super) async fn inflict(&mut self) -> Checked {
        let (site, random) = (self.site, self.random);
        let (first, is_alone) = (random.index(site.nodes()), !random.one_in(3));
        let alone = usize::from(is_alone);
        let can_hang = usize::from(is_simulated());
        let weights = [
            (8, Harm::Part),
            (4, Harm::Missing),
            (1, Harm::Emptied),
            (can_hang, Harm::Hung),
            (2 * alone, Harm::OneSuperblock),
            (3 * alone, Harm::NodeLost),
        ];
        let mut incidents = Vec::new();
        for node in [first, (first + 1) % site.nodes()].into_iter().take(2 - alone) {
            let mut incident = self.incident(node, random.weighted(&weights)).await?;
            let can_vanish = matches!(incident.harm, Harm::Part | Harm::Missing | Harm::Emptied);
            incident.is_still_open = is_alone && can_vanish && random.one_in(5);
            incidents.push(incident);
        }
        for &Incident { node, .. } in incidents.iter().filter(|it| !it.is_still_open) {
            let is_clean = random.one_in(2);
            site.record(&format!("# {} stops; cleanly: {is_clean}", site.path(node)));
            blocking(
                &site.injector,
                move |it| if is_clean { it.stop(node) } else { it.kill(node) },
            )
            .await?;
        }
        for incident in &mut incidents {
            self.harm(incident).await?;
            site.journal.fault(None, &format!("{incident:?}"));
        }
        for mut incident in incidents {
            let Incident { node, harm, .. } = incident;
            let can_take_over = harm == Harm::OneSuperblock || !incident.spared.is_empty();
            if is_alone && can_take_over && random.one_in(if harm == Harm::Part { 4 } else { 2 }) {
                self.reinstall(&mut incident).await?;
            } else if harm != Harm::NodeLost {
                blocking(&site.injector, move |it| it.start(node, None)).await?;
            }
            self.damage.0.extend((harm != Harm::OneSuperblock).then_some(incident));
        }
        self.wait_ready().await
    }

    async fn incident(&self, node: usize, harm: Harm) -> Checked<Incident> {
        let disks = self.site.get("list_disks", &[]).await?;
        let disk = items(&disks).iter().find(|it| it["node"] == self.site.node_name(node));
        let disk = disk.ok_or_else(|| Failure::Truth(format!("a node has no disk: {disks}")))?;
        let path = PathBuf::from(text(&disk["path"]));
        Ok(Incident {
            harm,
            node,
            disk: text(&disk["id"]).to_owned(),
            aside: path.with_file_name(format!("aside{}", serial())),
            target: path.clone(),
            path,
            held: self.replica_ids(|it| it["disk"] == disk["id"]).await?,
            spared: BTreeSet::new(),
            is_still_open: false,
            has_spare: false,
        })
    }

    async fn harm(&self, incident: &mut Incident) -> Checked {
        match incident.harm {
            Harm::NodeLost => {}
            Harm::Hung => self.site.injector.with_disk(incident.node, SmallDisk::hang)?,
            Harm::Missing => incident.put_aside()?,
            Harm::Emptied => {
                incident.put_aside()?;
                fs::create_dir(&incident.path).map_err(Error::io("empty a drive"))?;
            }
            Harm::OneSuperblock => {
                let (parts, _) = self.inspect(incident).await?;
                let file = parts[self.random.index(parts.len())].0.join(SUPERBLOCK);
                let offset = (self.random.index(2) * SUPERBLOCK_BYTES) as u64;
                let file = fs::File::options().write(true).open(file);
                file.and_then(|it| {
                    it.write_all_at(&[0xa7; SUPERBLOCK_BYTES], offset).and(it.sync_all())
                })
                .map_err(Error::io("overwrite a superblock"))?;
            }
            Harm::Part if incident.is_still_open => {
                let entries = fs::read_dir(&incident.path).map_err(Error::io("list a drive"))?;
                let paths = entries.flatten().map(|it| it.path());
                let needed =
                    paths.filter(|it| it.is_dir() || FILES.iter().any(|name| it.ends_with(name)));
                let needed = Vec::from_iter(BTreeSet::from_iter(needed));
                incident.target = needed[self.random.index(needed.len())].clone();
                incident.put_aside()?;
            }
            Harm::Part => self.harm_part(incident).await?,
        }
        Ok(())
    }

    async fn harm_part(&self, incident: &mut Incident) -> Checked {
        let (mut parts, is_sound) = self.inspect(incident).await?;
        require!(is_sound && !parts.is_empty(), Truth, "an intact drive fails its inspection");
        // After a power cut, the inspection omits the replicas that only the log knows.
        if !replicas(&parts).is_superset(&incident.held) {
            incident.harm = Harm::Missing;
            return Ok(incident.put_aside()?);
        }
        let (directory, lost) = parts.remove(self.random.index(parts.len()));
        // The first part's directory is the whole drive, and an unused part may have no data.
        let applies = |it: &(&str, Option<&[u8]>)| match it {
            ("", _) => directory != incident.path,
            ("data", Some(_)) => !lost.is_empty(),
            _ => true,
        };
        let choices = Vec::from_iter(PART_DAMAGE.into_iter().filter(applies));
        let (name, content) = choices[self.random.index(choices.len())];
        incident.target = if name.is_empty() { directory } else { directory.join(name) };
        incident.spared = &replicas(&parts) & &incident.held;
        incident.put_aside()?;
        if let Some(content) = content {
            self.site.record(&format!(
                "# {name} gets {} bytes of {:?}",
                content.len(),
                content.first()
            ));
            fs::write(&incident.target, content).map_err(Error::io("overwrite a file"))?;
        }
        let (left, is_sound) = self.inspect(incident).await?;
        require!(
            !is_sound && replicas(&left) == replicas(&parts),
            Truth,
            "`replica inspect` finds {left:?} after {incident:?}"
        );
        self.site.journal.count("damaged parts inspected");
        Ok(())
    }

    /// The parts that `replica inspect` finds on a stopped node's drive, and whether it is content.
    async fn inspect(&self, incident: &Incident) -> Checked<(Vec<Part>, bool)> {
        let (node, path) = (incident.node, incident.path.clone());
        let output = blocking(&self.site.injector, move |it| {
            it.cluster
                .offline(node, &["replica".into(), "inspect".into(), "--disk".into(), path.into()])
        })
        .await?;
        self.site.record(&format!("# replica inspect: {} {}", output.code, output.err.trim()));
        Ok((parts(&output.out, &incident.path, &incident.disk), output.code == 0))
    }
}
