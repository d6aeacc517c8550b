//! Tokens and keys come from files and the environment, never from the command line, which every user can read.

use crate::{
    args::{ClientArgs, SecurityArgs},
    failure::Failure,
};
use holdfast_io::text;
use holdfast_local::SecurityConfig;
use holdfast_trust::Token;
use std::{env, path::Path};

/// The environment variable that holds a node's join token.
pub(crate) const JOIN_TOKEN: &str = "HOLDFAST_JOIN_TOKEN";

/// Reads a token from `file`, or else from the environment variable if that is set.
pub(crate) fn token(file: Option<&Path>, variable: &str) -> Result<Option<Token>, Failure> {
    let (location, read) = match (file, env::var_os(variable)) {
        (Some(file), _) => (file.display().to_string(), text::read(file, text::SMALL_BYTES_MAX)),
        (None, Some(value)) if !value.is_empty() => {
            (variable.to_owned(), text::decode(value.as_encoded_bytes()))
        }
        (None, _) => return Ok(None),
    };
    let text = read.map_err(|error| format!("cannot read a token from {location}: {error}"))?;
    text.parse().map(Some).map_err(|cause| format!("{location}: {cause}").into())
}

/// Returns the security settings of the single-node quick start.
pub(crate) fn of_single(clients: &ClientArgs) -> Result<SecurityConfig, Failure> {
    let keys: Result<_, holdfast_keys::BadKeySource> =
        clients.wrapping_key.iter().map(|source| source.parse()).collect();
    let wrapping_keys =
        keys.map_err(|cause| Failure::usage(format!("{cause} (--wrapping-key)")))?;
    Ok(SecurityConfig { wrapping_keys, ..SecurityConfig::default() })
}

/// Returns the security settings of `holdfast node`.
pub(crate) fn of_node(
    args: &SecurityArgs,
    clients: &ClientArgs,
) -> Result<SecurityConfig, Failure> {
    Ok(SecurityConfig {
        secure: args.secure,
        join_token: token(args.join_token_file.as_deref(), JOIN_TOKEN)
            .map_err(|failure| holdfast_local::UnreadableToken(failure.to_string()))
            .transpose(),
        join_token_file: args.join_token_file.clone(),
        nbd_plain: args.nbd_plain,
        ..of_single(clients)?
    })
}
