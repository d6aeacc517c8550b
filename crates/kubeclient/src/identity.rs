//! Loads the credentials of a kubeconfig.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_http::Identity;
use kube::{Config, Error, Result, client::ConfigExt as _};
use secrecy::ExposeSecret as _;
use std::{fs, io};

/// No path of a key is this long, so a longer one is probably the key itself, and is not shown.
const SHOWN_PATH_BYTES_MAX: usize = 200;

/// Strips white space from the token, as kubectl does. `kube` panics on one that no header can hold.
pub(crate) fn trim_token(config: &mut Config) -> Result<()> {
    config.auth_info.token.take_if(|it| it.expose_secret().is_empty());
    let Some(token) = &mut config.auth_info.token else { return Ok(()) };
    let trimmed = token.expose_secret().trim().to_owned();
    if trimmed.chars().any(char::is_control) {
        return Err(Error::Service("the kubeconfig's token must be one line of text".into()));
    }
    *token = trimmed.into();
    Ok(())
}

/// Blocks while it reads files or runs the credential plugin, whose certificate takes precedence.
pub(crate) fn of(config: &Config) -> Result<Option<Identity>> {
    if let Some(issued) = of_plugin(config)? {
        return Ok(Some(issued));
    }
    let unusable = |cause| Error::Service(format!("the client certificate: {cause}").into());
    of_user(config).map_err(unusable)
}

fn of_user(config: &Config) -> io::Result<Option<Identity>> {
    let user = &config.auth_info;
    let chain = load(user.client_certificate_data.as_deref(), user.client_certificate.as_deref())?;
    let key = user.client_key_data.as_ref().map(|it| it.expose_secret());
    match (chain, load(key, user.client_key.as_deref())?) {
        (Some(chain), Some(key)) => Identity::from_pem(&chain, &key).map(Some),
        (Some(_), None) => Err(io::Error::other("its key is missing")),
        (None, _) => Ok(None),
    }
}

fn load(encoded: Option<&str>, path: Option<&str>) -> io::Result<Option<Vec<u8>>> {
    match [encoded, path].map(|it| it.filter(|it| !it.is_empty())) {
        [Some(encoded), _] => {
            let encoded: String = encoded.split_whitespace().collect();
            STANDARD.decode(encoded).map(Some).map_err(|_| io::Error::other("it is not base64"))
        }
        [None, Some(path)] => {
            let shown = if path.len() > SHOWN_PATH_BYTES_MAX { "its file" } else { path };
            fs::read(path).map(Some).map_err(|it| io::Error::other(format!("{shown}: {it}")))
        }
        [None, None] => Ok(None),
    }
}

/// `kube` gives out a plugin's certificate only as a part of a whole TLS configuration.
fn of_plugin(config: &Config) -> Result<Option<Identity>> {
    if config.auth_info.exec.is_none() {
        return Ok(None);
    }
    let mut bare = config.clone();
    (bare.root_cert, bare.root_cert_file) = (Some(Vec::new()), None);
    let user = &mut bare.auth_info;
    (user.client_certificate, user.client_certificate_data) = (None, None);
    (user.client_key, user.client_key_data) = (None, None);
    let resolver = bare.rustls_client_config()?.client_auth_cert_resolver;
    Ok(resolver.has_certs().then_some(Identity(resolver)))
}
