//! Volumes for containers: a driver for the [Container Storage Interface].
//!
//! An orchestrator, such as Kubernetes, asks the driver on any node to create, attach, expand, snapshot and delete volumes
//! (`controller`), and the one on a container's own node to show it the volume as a directory or a device
//! (`node`). The driver keeps nothing: what there is, is in the cluster's catalogue, in the kernel, and in the
//! records of devices (`holdfast-device`). So any call may be repeated, or go to another instance.
//!
//! ```text
//! CreateVolume ─ a volume           ControllerPublishVolume ─ attached to a node, under a number
//! NodeStageVolume ─ a device for that number, and a file system     NodePublishVolume ─ shown to a container
//! ```
//!
//! A volume is taken from a node only when that is gone, and shuts it out then: see `controller`.
//!
//! [Container Storage Interface]: https://github.com/container-storage-interface/spec

mod backup_policy;
mod capability;
mod controller;
mod identity;
mod ids;
mod node;
mod parameters;
mod proto;
mod serve;
mod status;
mod topology;
mod volume_locks;

pub use serve::{Config, serve};

/// What the driver is called where storage classes and volumes name it.
pub const DRIVER: &str = "csi.holdfast.internal";
