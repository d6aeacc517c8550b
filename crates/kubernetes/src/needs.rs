//! Records on the nodes' DaemonSets what their pods need, so that the chart's admission policy can
//! refuse a template that lacks it, whichever release that template comes from (ADR 0104).

use crate::Error;
use holdfast_api::types::Status;
use k8s_openapi::api::apps::v1::DaemonSet;
use kube::{
    Api, ResourceExt as _,
    api::{Patch, PatchParams},
};
use serde_json::json;

/// The annotation with the cluster's feature level.
const LEVEL: &str = "csi.holdfast.internal/needs-feature-level";
/// The annotation that names one raw device, while any node has one.
const DEVICE: &str = "csi.holdfast.internal/needs-device";

#[derive(Default)]
pub(crate) struct Needs {
    level: Option<String>,
    device: Option<String>,
}

impl Needs {
    pub(crate) fn of(status: &Status) -> Self {
        let devices = status.disks.iter().filter(|disk| disk.path.starts_with("/dev/"));
        Self {
            level: status.feature_level.as_ref().map(|level| level.current.to_string()),
            device: devices.map(|disk| format!("{} on {}", disk.path, disk.node)).min(),
        }
    }

    /// The annotations are written through the status, which needs no permission to change pods.
    pub(crate) async fn publish(&self, kube: &kube::Client) -> Result<(), Error> {
        let (api, level) =
            (Api::<DaemonSet>::default_namespaced(kube.clone()), self.level.as_ref());
        for (name, device) in [("holdfast-node", self.device.as_ref()), ("holdfast-compute", None)]
        {
            let held = match api.get_status(name).await {
                // There are no compute nodes, or an earlier chart has neither the policy nor the role.
                Err(kube::Error::Api(refused)) if matches!(refused.code, 403 | 404) => continue,
                held => held?,
            };
            if [LEVEL, DEVICE].map(|key| held.annotations().get(key)) != [level, device] {
                let patch = json!({"metadata": {"annotations": {LEVEL: level, DEVICE: device}}});
                api.patch_status(name, &PatchParams::default(), &Patch::Merge(patch)).await?;
            }
        }
        Ok(())
    }
}
