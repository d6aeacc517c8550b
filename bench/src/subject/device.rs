//! Measures the overhead of a block device, by accessing the same volumes through libnbd and
//! through `/dev/holdfast/NAME`.

use super::holdfast::{HERE, Nodes};
use super::{FioTarget, Layout, Subject};
use crate::sampling::Process;
use holdfast_tests::{Error, Result};
use std::path::Path;
use std::sync::Arc;

/// Three nodes whose volumes fio accesses through libnbd or block devices.
#[derive(Debug)]
pub struct DeviceSubject {
    nodes: Arc<Nodes>,
    volumes: Vec<FioTarget>,
    /// The volumes that have a device.
    attached: Vec<String>,
}

impl DeviceSubject {
    /// Starts the nodes, or reuses those that already run in the layout's directory.
    ///
    /// # Errors
    /// The nodes do not start.
    pub fn by_libnbd(layout: &Layout) -> Result<DeviceSubject> {
        let nodes = Nodes::shared(layout, Nodes::three_for_devices)?;
        Ok(DeviceSubject { volumes: nodes.volumes().to_vec(), nodes, attached: Vec::new() })
    }

    /// Like `by_libnbd`, but attaches each volume as the best kind of device that the kernel
    /// supports.
    ///
    /// # Errors
    /// The nodes do not start, the caller is not root, or a device of the same name exists.
    pub fn by_devices(layout: &Layout) -> Result<DeviceSubject> {
        let mut reached = DeviceSubject::by_libnbd(layout)?;
        for (name, volume) in reached.nodes.names.iter().zip(&mut reached.volumes) {
            let path = Path::new("/dev/holdfast").join(name);
            if path.is_symlink() {
                let remedy =
                    format!("if an earlier run left it: holdfast device detach {name} --force");
                return Err(Error::Tool(format!("{} exists; {remedy}", path.display())));
            }
            reached.nodes.cluster.cli(HERE, &["device", "attach", name, "--take-over"])?;
            reached.attached.push(name.clone());
            *volume = FioTarget::direct(&path);
        }
        Ok(reached)
    }
}

impl Subject for DeviceSubject {
    fn volumes(&self) -> &[FioTarget] {
        &self.volumes
    }

    fn processes(&self) -> Result<Vec<Process>> {
        let mut all = self.nodes.processes()?;
        let devices = self.nodes.cluster.json_here(&["device", "list"])?;
        for device in devices.as_array().into_iter().flatten() {
            let of = &device["order"]["source"]["volume"];
            if let Some(name) = self.attached.iter().find(|name| of == *name)
                && let (Some(kind), Some(id)) = (device["kind"].as_str(), device["helper"].as_u64())
            {
                all.push(Process::new(format!("{kind} of {name}"), id as u32));
            }
        }
        Ok(all)
    }

    fn settle(&self) -> Result<()> {
        self.nodes.settle()
    }
}

impl Drop for DeviceSubject {
    fn drop(&mut self) {
        for name in &self.attached {
            let detach = ["device", "detach", name, "--force", "--keep-attached"];
            if let Err(error) = self.nodes.cluster.here(&detach) {
                eprintln!("{error}");
            }
        }
    }
}
