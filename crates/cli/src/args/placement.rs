//! The settings and commands for replica placement.

use super::{
    CallArgs,
    typed::{self, percent},
};
use clap::{Args, ValueEnum};
use holdfast_api::types::ZoneRule;
use holdfast_local::PlacementConfig;
use holdfast_meta::{FillLimits, Tag, Tags, VolumeName};
use holdfast_values::{list, trim};
use std::{collections::BTreeMap, path::PathBuf, str::FromStr};

/// The help heading of the placement settings.
const PLACEMENT_HEADING: &str = "Placement";

/// What a node and its disks are tagged with, and how full they may get.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = PLACEMENT_HEADING)]
pub(crate) struct PlacementArgs {
    /// Tags for this node and all its disks, such as ssd,room-2. Volumes can require tags for their
    /// replicas. `holdfast node tag` adds more at run time [default: none]
    #[arg(long, value_name = "TAG,…", value_delimiter = ',', value_parser = typed::item::<Tag>, env = "HOLDFAST_TAG")]
    pub(crate) tag: Vec<Tag>,

    /// Tags for one disk, such as /mnt/a=ssd. A disk can have several [default: none]
    #[arg(long, value_name = "PATH=TAG,…", value_delimiter = ',', value_parser = typed::item::<DiskTag>, env = "HOLDFAST_DISK_TAG")]
    pub(crate) disk_tag: Vec<DiskTag>,

    /// Usage at which a disk gets no new replicas; 100 disables the limit. Use the same value on
    /// all nodes. `holdfast disk limits` overrides it for one disk.
    #[arg(long, value_name = "PERCENT", default_value_t = FillLimits::default().nearly_full, value_parser = percent(), env = "HOLDFAST_NEARLY_FULL")]
    pub(crate) nearly_full: u8,

    /// Usage at which replicas move off a disk online; 100 disables the limit. Use the same value
    /// on all nodes.
    #[arg(long, value_name = "PERCENT", default_value_t = FillLimits::default().full, value_parser = percent(), env = "HOLDFAST_FULL")]
    pub(crate) full: u8,

    /// When to rebalance replicas if some disks are much fuller than others, for example after a
    /// node joins. `holdfast volume rebalance` works in either mode. Use the same value on all
    /// nodes.
    #[arg(long, value_enum, default_value_t = RebalanceModeArg::Auto, env = "HOLDFAST_REBALANCE")]
    pub(crate) rebalance: RebalanceModeArg,
}

impl PlacementArgs {
    /// Converts the flags to the node's configuration.
    pub(crate) fn config(&self) -> PlacementConfig {
        let mut disk_tags: BTreeMap<PathBuf, Tags> = BTreeMap::new();
        for DiskTag { path, tag } in self.disk_tag.iter().cloned() {
            disk_tags.entry(path).or_default().insert(tag);
        }
        PlacementConfig {
            is_tie_breaker: false,
            tags: self.tag.iter().cloned().collect(),
            disk_tags,
            fill_limits: FillLimits { nearly_full: self.nearly_full, full: self.full },
            balance: self.rebalance == RebalanceModeArg::Auto,
        }
    }
}

/// When the cluster rebalances replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RebalanceModeArg {
    /// automatically
    Auto,
    /// only on request; `manual` means the same
    #[value(alias = "manual")]
    Asked,
}

/// A tag of one disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DiskTag {
    path: PathBuf,
    tag: Tag,
}

impl FromStr for DiskTag {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.rsplit_once('=') {
            Some((path, tag)) if !path.is_empty() => {
                let tag =
                    tag.trim().parse().map_err(|bad: holdfast_meta::BadTag| bad.to_string())?;
                Ok(Self { path: typed::clean_path(path.into())?, tag })
            }
            _ => Err(format!("{text:?} is not a disk tag; write PATH=TAG, such as /mnt/a=ssd")),
        }
    }
}

/// The tags that a volume requires. `none` gives an empty list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequiredTags(pub(crate) Vec<String>);

impl FromStr for RequiredTags {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if trim(text) == "none" {
            return Ok(Self(Vec::new()));
        }
        text.parse::<TagList>().map(|tags| Self(tags.0))
    }
}

/// One or more tags. An empty text is refused, because it is usually an unset variable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TagList(pub(crate) Vec<String>);

impl FromStr for TagList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let tags = list::words(text).map(|word| word.parse::<Tag>().map(|tag| tag.to_string()));
        let tags = tags.collect::<Result<Vec<_>, _>>().map_err(|bad| bad.to_string())?;
        if tags.is_empty() {
            return Err("the list is empty; write tags such as ssd,room-2".to_owned());
        }
        Ok(Self(tags))
    }
}

/// An empty name is refused, because it is usually an unset variable.
pub(super) fn group_name(text: &str) -> Result<String, &'static str> {
    let name = trim(text);
    match name == "none" || name.parse::<Tag>().is_ok() {
        true => Ok(name.to_owned()),
        false => {
            Err("use 1 to 63 of a-z, A-Z, 0-9, '-', '_' and '.', beginning with a letter or digit")
        }
    }
}

/// Parses the default number of replicas. Zero stands for auto.
pub(super) fn default_replicas(text: &str) -> Result<u8, String> {
    match text.parse() {
        _ if text == "auto" => Ok(0),
        Ok(count @ 1..=7) => Ok(count),
        _ => Err("give a number from 1 to 7, or auto".to_owned()),
    }
}

/// Parses a limit on overcommitment. Zero stands for none.
pub(super) fn overcommit(text: &str) -> Result<u32, &'static str> {
    if holdfast_values::is_keyword(text, "none") {
        return Ok(0);
    }
    let percent = trim(text).trim_end_matches('%').trim_end().parse::<u32>().ok();
    percent
        .filter(|it| *it >= 100)
        .ok_or("write a percentage of at least 100, such as 200, or none")
}

/// `holdfast volume place`
#[derive(Debug, Args)]
#[group(id = "rule", required = true, multiple = true, args = ["tags", "zones", "local", "spread_group", "reserve"])]
pub(crate) struct PlaceVolumeArgs {
    /// Name of the volume whose placement rules change.
    pub(crate) name: VolumeName,
    /// Tags that each replica's disk or node must have, or `none`.
    #[arg(long, value_name = "TAG,…|none")]
    pub(crate) tags: Option<RequiredTags>,
    /// Whether replicas must be in different zones.
    #[arg(long, value_enum)]
    pub(crate) zones: Option<ZoneRule>,
    /// Whether to keep a replica on the node that the volume is attached to, so that reads are
    /// local.
    #[arg(long, value_name = "true|false")]
    pub(crate) local: Option<bool>,
    /// Group of volumes that avoid each other's nodes and zones, or `none`.
    #[arg(long, value_name = "NAME|none", value_parser = group_name)]
    pub(crate) spread_group: Option<String>,
    /// Whether the disks keep the space to fill and overwrite the volume.
    #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true")]
    pub(crate) reserve: Option<bool>,
    #[command(flatten)]
    pub(crate) expect: super::ExpectArgs,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// `holdfast volume rebalance`
#[derive(Debug, Args)]
pub(crate) struct RebalanceArgs {
    /// Move only the replicas of this volume [default: all]
    pub(crate) name: Option<VolumeName>,
    /// Show what would move and why, without changing anything.
    #[arg(long, alias = "preview")]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// `holdfast disk limits`
#[derive(Debug, Args)]
#[group(id = "limit", required = true, multiple = true, args = ["nearly_full", "full", "default"])]
pub(crate) struct DiskLimitsArgs {
    /// The disk's id.
    #[arg(value_name = "DISK")]
    pub(crate) disk: String,
    /// Usage at which the disk gets no new replicas; 100 disables the limit [default: unchanged]
    #[arg(long, value_name = "PERCENT", value_parser = percent())]
    pub(crate) nearly_full: Option<u8>,
    /// Usage at which replicas move away; 100 disables the limit [default: unchanged]
    #[arg(long, value_name = "PERCENT", value_parser = percent())]
    pub(crate) full: Option<u8>,
    /// Reset both limits to the nodes' settings.
    #[arg(long, conflicts_with_all = ["nearly_full", "full"])]
    pub(crate) default: bool,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_of_disks_name_the_disk() {
        let good: DiskTag = "/mnt/a=b=ssd".parse().unwrap();
        assert_eq!((good.path.to_str(), good.tag.as_str()), (Some("/mnt/a=b"), "ssd"));
        for bad in ["ssd", "=ssd", "/mnt/a=", "/mnt/a=a b"] {
            assert!(bad.parse::<DiskTag>().is_err(), "{bad}");
        }
        assert_eq!("none".parse(), Ok(RequiredTags(Vec::new())));
        assert_eq!("a,b".parse(), Ok(RequiredTags(vec!["a".to_owned(), "b".to_owned()])));
        assert_eq!("a,".parse(), Ok(RequiredTags(vec!["a".to_owned()])));
        assert!(",".parse::<RequiredTags>().is_err() && "".parse::<RequiredTags>().is_err());
    }
}
