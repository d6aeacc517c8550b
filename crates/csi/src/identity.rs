//! The CSI identity service.

use crate::{
    DRIVER,
    proto::{
        GetPluginCapabilitiesRequest, GetPluginCapabilitiesResponse, GetPluginInfoRequest,
        GetPluginInfoResponse, PluginCapability, ProbeRequest, ProbeResponse,
        identity_server::Identity,
        plugin_capability::{self, service, volume_expansion},
    },
};
use holdfast_api::client::Client;
use tonic::{Request, Response, Status};

/// The CSI identity service, which reports the driver's name, capabilities and readiness.
pub(crate) struct IdentityService {
    pub(crate) client: Client,
}

#[tonic::async_trait]
impl Identity for IdentityService {
    async fn get_plugin_info(
        &self,
        _: Request<GetPluginInfoRequest>,
    ) -> Result<Response<GetPluginInfoResponse>, Status> {
        Ok(Response::new(GetPluginInfoResponse {
            name: DRIVER.to_owned(),
            vendor_version: env!("CARGO_PKG_VERSION").to_owned(),
            manifest: [].into(),
        }))
    }

    async fn get_plugin_capabilities(
        &self,
        _: Request<GetPluginCapabilitiesRequest>,
    ) -> Result<Response<GetPluginCapabilitiesResponse>, Status> {
        use plugin_capability::{Service, Type, VolumeExpansion};
        let service = |kind: service::Type| Type::Service(Service { r#type: kind as i32 });
        let growth = VolumeExpansion { r#type: volume_expansion::Type::Online as i32 };
        // The capabilities describe the whole driver, whichever services this process runs.
        let kinds = [
            service(service::Type::ControllerService),
            service(service::Type::VolumeAccessibilityConstraints),
            service(service::Type::GroupControllerService),
            service(service::Type::SnapshotMetadataService),
            // A snapshot is usable on every node, so it meets any requirement.
            service(service::Type::SnapshotAccessibilityConstraints),
            Type::VolumeExpansion(growth),
        ];
        let capabilities =
            kinds.into_iter().map(|kind| PluginCapability { r#type: Some(kind) }).collect();
        Ok(Response::new(GetPluginCapabilitiesResponse { capabilities }))
    }

    async fn probe(&self, _: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        // Any reply shows that the driver is alive. The node has its own probes, and restarting
        // this process would not repair it.
        let ready = self.client.ready().await;
        if let Err(error) = &ready {
            tracing::debug!(%error, "the node is not ready");
        }
        Ok(Response::new(ProbeResponse { ready: Some(ready.is_ok()) }))
    }
}
