//! ReadWriteMany file systems, which NFS servers export to the nodes (ADR 0063).
//!
//! | Object | Written by | Contents |
//! |---|---|---|
//! | A Service for each share | The CSI controller | Its address, its volume, and the nodes that have it published |
//! | One ConfigMap | The CSI driver of each node | The addresses of the nodes |
//! | An EndpointSlice for each share in use | The [`placement`] controller | The pod that serves it, and the addresses to admit |
//!
//! The [`agent`] in each pod of the shares' DaemonSet only reads the EndpointSlices.

pub(crate) mod agent;
mod missing_image;
pub(crate) mod placement;

use crate::Error;
use holdfast_share::Share;
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use kube::{
    Api, Resource, ResourceExt as _,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    ops::Range,
    time::Duration,
};

/// The annotation of a Service that has its [`ShareRecord`], and of a slice that has its assignment.
const ANNOTATION: &str = "csi.holdfast.internal/share";
/// Selects the Services and their EndpointSlices.
const SELECTOR: &str = "app.kubernetes.io/name=holdfast,app.kubernetes.io/component=share";
/// The ConfigMap with a list of addresses for each node. It also owns the Services, so that they are
/// deleted with the release.
const ADDRESSES: &str = "holdfast-share-clients";
/// The connect and read timeout for the Kubernetes API. The CSI controller asks for a record
/// whenever it attaches or detaches a volume. An API server that has lost its power must not hold
/// up that failover.
const REQUEST_MAX: Duration = Duration::from_secs(5);
const NFS_PORT: u16 = 2049;
/// The ports on the pods, below the ephemeral range. A share keeps its port for life, so that a stale
/// forwarding rule cannot lead a client to another share.
const POD_PORTS: Range<u16> = 20000..30000;

/// What the CSI controller records about a share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ShareRecord {
    /// The volume and export settings that the server uses.
    pub share: Share,
    /// The nodes that have the volume published. A share without any has no server.
    pub nodes: BTreeSet<String>,
    /// The last node has left, but the server may not have released the volume yet.
    pub stopping: bool,
    port: u16,
}

impl ShareRecord {
    /// Whether the volume's attachment, if it has one, belongs to the share's server.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        self.stopping || !self.nodes.is_empty()
    }
}

/// The shares in this pod's namespace.
#[derive(Clone, Debug)]
pub struct Shares {
    services: Api<Service>,
    config_maps: Api<ConfigMap>,
}

impl Shares {
    /// Uses the cluster that this process runs in, or that `KUBECONFIG` names.
    ///
    /// # Errors
    /// There is no Kubernetes configuration.
    pub async fn connect() -> Result<Self, Error> {
        let mut access = holdfast_kubeclient::Access::infer().await?;
        let config = &mut access.config;
        (config.connect_timeout, config.read_timeout) = (Some(REQUEST_MAX), Some(REQUEST_MAX));
        Ok(Self::new(&access.client().await?))
    }

    fn new(kube: &kube::Client) -> Self {
        let services = Api::default_namespaced(kube.clone());
        Self { services, config_maps: Api::default_namespaced(kube.clone()) }
    }

    /// Returns the record of a volume that has ever been shared.
    ///
    /// # Errors
    /// The API server did not answer.
    pub async fn get(&self, volume_id: &str) -> Result<Option<ShareRecord>, Error> {
        Ok(self.services.get_opt(&name(volume_id)).await?.as_ref().and_then(annotation))
    }

    /// Returns all records by volume id.
    ///
    /// # Errors
    /// The API server did not answer.
    pub async fn all(&self) -> Result<BTreeMap<String, ShareRecord>, Error> {
        let all = self.list().await?.into_iter();
        Ok(all.map(|(_, record)| (record.share.volume_id.clone(), record)).collect())
    }

    async fn list(&self) -> Result<Vec<(Service, ShareRecord)>, Error> {
        let all = self.services.list(&ListParams::default().labels(SELECTOR)).await?.into_iter();
        Ok(all.filter_map(|it| annotation(&it).map(|record| (it, record))).collect())
    }

    /// Changes a record, which is created first if necessary. Returns the share's address.
    ///
    /// # Errors
    /// The API server did not answer, or the record was changed at the same time.
    pub async fn change(
        &self,
        volume_id: &str,
        change: impl FnOnce(&mut ShareRecord),
    ) -> Result<SocketAddr, Error> {
        let name = name(volume_id);
        let service = if let Some(service) = self.services.get_opt(&name).await? {
            let unreadable = || Error::Other(format!("Service {name} has no valid {ANNOTATION}"));
            let mut record = annotation(&service).ok_or_else(unreadable)?;
            change(&mut record);
            let patch = json!({"metadata": {
                "resourceVersion": service.resource_version(),
                "annotations": annotations(&record),
            }});
            self.services.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await?
        } else {
            let mut record = ShareRecord { port: self.free_port().await?, ..Default::default() };
            change(&mut record);
            let owner = self.config_maps.get(ADDRESSES).await?.owner_ref(&());
            let service = object(json!({
                "metadata": {
                    "name": name,
                    "labels": labels(),
                    "annotations": annotations(&record),
                    "ownerReferences": [owner],
                },
                "spec": {"ports": [{"name": "nfs", "port": NFS_PORT, "targetPort": record.port}]},
            }))?;
            self.services.create(&PostParams::default(), &service).await?
        };
        let ip = cluster_ip(&service);
        let ip = ip.ok_or_else(|| Error::Other(format!("Service {name} has no cluster IP")))?;
        Ok((ip, NFS_PORT).into())
    }

    /// The port is random, so that concurrent calls are unlikely to choose the same one.
    async fn free_port(&self) -> Result<u16, Error> {
        let used: BTreeSet<u16> = self.list().await?.iter().map(|(_, it)| it.port).collect();
        let free: Vec<u16> = POD_PORTS.filter(|port| !used.contains(port)).collect();
        let full = || Error::Other(format!("a cluster has at most {} shares", POD_PORTS.len()));
        fastrand::choice(free).ok_or_else(full)
    }

    /// Deletes the Service of a volume that has been deleted, if there is one.
    ///
    /// # Errors
    /// The API server did not answer.
    pub async fn delete(&self, volume_id: &str) -> Result<(), Error> {
        match self.services.delete(&name(volume_id), &DeleteParams::default()).await {
            Err(kube::Error::Api(refused)) if refused.code == 404 => Ok(()),
            deleted => Ok(deleted.map(drop)?),
        }
    }

    /// Publishes all addresses of this machine as those of `node`. Which of them a server sees depends
    /// on the network plugin, and on where the server runs.
    ///
    /// # Errors
    /// The API server did not answer.
    pub async fn announce(&self, node: &str) -> Result<(), Error> {
        let interfaces = if_addrs::get_if_addrs();
        let interfaces = interfaces
            .map_err(|error| Error::Other(format!("cannot list this node's addresses: {error}")))?;
        // Skip `kube-ipvs0`, on which kube-proxy gives each node the addresses of all Services.
        let own = interfaces
            .iter()
            .filter(|it| !it.ip().is_loopback() && !it.is_link_local() && it.name != "kube-ipvs0");
        let addresses: BTreeSet<String> = own.map(|it| it.ip().to_string()).collect();
        let patch = Patch::Merge(json!({"data": {node: Vec::from_iter(addresses).join(" ")}}));
        self.config_maps.patch(ADDRESSES, &PatchParams::default(), &patch).await?;
        Ok(())
    }
}

fn name(volume_id: &str) -> String {
    format!("holdfast-share-{volume_id}")
}

fn labels() -> BTreeMap<&'static str, &'static str> {
    SELECTOR.split(',').filter_map(|label| label.split_once('=')).collect()
}

fn cluster_ip(service: &Service) -> Option<IpAddr> {
    service.spec.as_ref()?.cluster_ip.as_ref()?.parse().ok()
}

fn annotation<T: DeserializeOwned>(object: &impl Resource) -> Option<T> {
    serde_json::from_str(object.annotations().get(ANNOTATION)?).ok()
}

fn annotations(value: &impl Serialize) -> Value {
    json!({ANNOTATION: json!(value).to_string()})
}

fn object<T: DeserializeOwned>(value: Value) -> Result<T, Error> {
    serde_json::from_value(value).map_err(|error| Error::Other(error.to_string()))
}

/// What an EndpointSlice tells the pod that it names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Assignment {
    share: Share,
    pod: String,
    listen: SocketAddr,
    clients: BTreeSet<IpAddr>,
}
