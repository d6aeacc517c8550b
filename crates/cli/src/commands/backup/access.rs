//! Reads a target's key and credentials from files and the environment. No secret is accepted on the
//! command line, which every user of the machine can read.

use crate::{args::S3Args, failure::Failure};
use holdfast_api::types::AddBackupTarget;
use holdfast_io::text;
use std::{env, path::Path};

/// Returns the location, the key and the credentials of a target that has no name yet.
pub(super) fn read(url: &str, key_file: &Path, args: &S3Args) -> Result<AddBackupTarget, Failure> {
    let is_s3 = url.starts_with("s3://");
    let variable = |name: &str| non_empty(name).filter(|_| is_s3);
    if args.proxy.as_ref().is_some_and(|proxy| proxy.contains('@')) {
        let message = "give a proxy with a password in HOLDFAST_BACKUP_PROXY instead of --proxy";
        return Err(Failure::usage(message));
    }
    let proxy = non_empty("HOLDFAST_BACKUP_PROXY").filter(|_| !url.starts_with("file://"));
    let mut target = AddBackupTarget {
        url: url.to_owned(),
        key: file("the key", key_file)?,
        endpoint: (args.endpoint.clone())
            .or_else(|| variable("AWS_ENDPOINT_URL_S3"))
            .or_else(|| variable("AWS_ENDPOINT_URL")),
        region: (args.region.clone())
            .or_else(|| variable("AWS_REGION"))
            .or_else(|| variable("AWS_DEFAULT_REGION")),
        ca_certificates: args.ca_file.as_ref().map(|it| file("certificates", it)).transpose()?,
        proxy: args.proxy.clone().or(proxy),
        node_credentials: args.node_credentials,
        ..AddBackupTarget::default()
    };
    if args.node_credentials {
        return Ok(target);
    }
    let credentials = |path: &Path| file("the credentials", path);
    target.credentials = match (&args.credentials_file, url.split_once("://")) {
        (Some(path), _) => Some(credentials(path)?),
        (None, Some(("gs", _))) => non_empty("GOOGLE_APPLICATION_CREDENTIALS")
            .map(|path| credentials(path.as_ref()))
            .transpose()?,
        (None, Some(("azure", _))) => {
            non_empty("AZURE_STORAGE_KEY").or_else(|| non_empty("AZURE_STORAGE_SAS_TOKEN"))
        }
        (None, _) => None,
    };
    target.access_key_id = args.access_key_id.clone().or_else(|| variable("AWS_ACCESS_KEY_ID"));
    (target.secret_access_key, target.session_token) = match &args.secret_access_key_file {
        Some(path) => (Some(file("the access key's secret", path)?), None),
        None => (variable("AWS_SECRET_ACCESS_KEY"), variable("AWS_SESSION_TOKEN")),
    };
    if is_s3 && (target.access_key_id.is_none() || target.secret_access_key.is_none()) {
        return Err(Failure::usage(
            "an s3:// target needs credentials; give --access-key-id and --secret-access-key-file, \
             set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give --node-credentials",
        ));
    }
    Ok(target)
}

/// Whether the credentials have an S3 session token, or are an Azure signature with an expiry time.
pub(super) fn is_temporary(target: &AddBackupTarget) -> bool {
    let has_expiry = |secret: &str| secret.split(['?', '&']).any(|pair| pair.starts_with("se="));
    target.session_token.is_some() || target.credentials.as_deref().is_some_and(has_expiry)
}

fn non_empty(variable: &str) -> Option<String> {
    env::var(variable).ok().filter(|value| !value.is_empty())
}

fn file(what: &str, path: &Path) -> Result<String, Failure> {
    let read = text::read(path, text::SMALL_BYTES_MAX);
    let text = read.map_err(|error| format!("cannot read {what} from {}: {error}", path.display()));
    Ok(text?.trim().to_owned())
}
