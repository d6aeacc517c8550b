//! Adds the backup targets that the chart declares, and follows changes of their Secrets.

use crate::Error;
use holdfast_api::{client::Client, types::AddBackupTarget};
use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

/// The kubelet takes up to a minute to update a mounted Secret, so a shorter interval gains little.
const POLL_INTERVAL: Duration = Duration::from_secs(15);
/// During an installation, Helm waits for the targets, which wait for the nodes. Later attempts are
/// rarer, because each one adds a line to the audit log.
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// The declared targets.
#[derive(Debug)]
pub struct Targets {
    /// The targets, without their secrets.
    pub declared: Vec<AddBackupTarget>,
    /// The directory that holds each target's Secret, in a subdirectory named after the target.
    pub secrets: PathBuf,
    /// A file that exists while the cluster has all targets as they are declared.
    pub ready_file: PathBuf,
}

impl Targets {
    /// Runs until it is dropped. A target that is no longer declared stays in the cluster.
    pub async fn maintain(&self, client: &Client) -> ! {
        let mut states = vec![(None, String::new()); self.declared.len()];
        let mut pause = Duration::ZERO;
        loop {
            let mut is_ready = true;
            for (declared, (added, last_cause)) in self.declared.iter().zip(&mut states) {
                let result = self.apply(client, declared, added).await;
                let cause = result.err().map(|error| error.to_string()).unwrap_or_default();
                if !cause.is_empty() && cause != *last_cause {
                    tracing::warn!(name = declared.name, cause, "cannot add the backup target");
                }
                is_ready &= cause.is_empty();
                *last_cause = cause;
            }
            let marked = match (is_ready, self.ready_file.exists()) {
                (true, false) => fs::write(&self.ready_file, ""),
                (false, true) => fs::remove_file(&self.ready_file),
                _ => Ok(()),
            };
            if let Err(error) = marked {
                tracing::warn!(file = %self.ready_file.display(), %error, "cannot update the file");
            }
            pause =
                if is_ready { POLL_INTERVAL } else { (pause * 2).clamp(RETRY_FIRST, RETRY_MAX) };
            tokio::time::sleep(pause).await;
        }
    }

    /// Adds the target, unless the cluster has it and its settings still equal `added`, the last
    /// request sent.
    async fn apply(
        &self,
        client: &Client,
        declared: &AddBackupTarget,
        added: &mut Option<AddBackupTarget>,
    ) -> Result<(), Error> {
        let wanted = with_secrets(declared, &self.secrets.join(&declared.name))?;
        let exists = client.backup_targets().await?.iter().any(|it| it.name == wanted.name);
        if !exists || added.as_ref() != Some(&wanted) {
            client.add_backup_target(&wanted).await?;
            tracing::info!(name = wanted.name, "added the backup target");
            *added = Some(wanted);
        }
        Ok(())
    }
}

fn with_secrets(declared: &AddBackupTarget, dir: &Path) -> Result<AddBackupTarget, Error> {
    // An update of a Secret replaces this link, so resolving it once gives files of one version.
    let dir = fs::canonicalize(dir.join("..data")).unwrap_or_else(|_| dir.to_owned());
    let optional = |key: &str| match fs::read_to_string(dir.join(key)) {
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::Other(format!("cannot read the Secret's key {key}: {error}"))),
    };
    let required = |key: &str| {
        optional(key)?.ok_or_else(|| Error::Other(format!("the Secret lacks the key {key}")))
    };
    let mut target = AddBackupTarget {
        key: required("key")?,
        ca_certificates: optional("ca.crt")?,
        proxy: optional("proxy")?,
        ..declared.clone()
    };
    if target.url.starts_with("s3://") && !target.node_credentials {
        target.access_key_id = Some(required("AWS_ACCESS_KEY_ID")?);
        target.secret_access_key = Some(required("AWS_SECRET_ACCESS_KEY")?);
        target.session_token = optional("AWS_SESSION_TOKEN")?;
    } else if !target.url.starts_with("file://") && !target.node_credentials {
        target.credentials = Some(required("credentials")?);
    }
    Ok(target)
}
