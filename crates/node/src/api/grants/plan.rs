//! Decides what a new token grants, and whether a grant can be revoked. This module performs no I/O.

use super::invalid;
use holdfast_api::{
    GrantKind,
    types::{ApiResult, CreateToken, ErrorBody, ErrorCode, GrantStatus, Role, Secret},
};
use holdfast_cluster::api::errors;
use holdfast_meta::{Catalogue, Node};
use holdfast_trust::{Fingerprint, Right, Token};

/// The default lifetime of a join token, which is long enough to start several nodes.
const JOIN_TOKEN_TTL_S: u64 = 3600;
/// The default lifetime of other grants. It is also the maximum for a join token, the most
/// privileged kind.
pub(super) const DEFAULT_TTL_S: u64 = 365 * 86_400;

/// Returns a new token's right, and its lifetime in seconds.
pub(super) fn token_terms(catalogue: &Catalogue, create: &CreateToken) -> ApiResult<(Right, u64)> {
    if create.role != Role::Restricted && (create.node.is_some() || create.hash.is_some()) {
        return Err(invalid("only a token with the role restricted accepts a node or a hash"));
    }
    let right = match (create.role, &create.volume) {
        (Role::User, Some(volume)) => Right::User(errors::volume_in(catalogue, volume)?.id),
        (Role::User, None) | (_, Some(_)) => {
            return Err(invalid(
                "a token with the role user needs a volume, and other roles do not accept one \
                 (--role user --volume NAME)",
            ));
        }
        (Role::Join, None) => Right::Join,
        (Role::Restricted, None) => {
            let needs = || invalid("a token with the role restricted needs a node (--node NAME)");
            let node = create.node.clone().ok_or_else(needs)?;
            Node::check_name(&node).map_err(|error| invalid(error.to_string()))?;
            Right::Restricted(node)
        }
        (Role::Admin, None) => Right::Admin,
        (Role::Operator, None) => Right::Operator,
        (Role::Viewer, None) => Right::Viewer,
    };
    let lasts_s = match (create.role, create.lasts_s) {
        (Role::Join, None) => JOIN_TOKEN_TTL_S,
        (Role::Join, Some(lasts_s)) if !(1..=DEFAULT_TTL_S).contains(&lasts_s) => {
            return Err(invalid("a join token must expire within 365 days"));
        }
        (_, lasts_s) => lasts_s.unwrap_or(DEFAULT_TTL_S),
    };
    Ok((right, lasts_s))
}

/// Returns a new token's name, proof and secret. A request with a hash has its own secret.
pub(super) fn token_identity(
    create: CreateToken,
    token: &Token,
) -> ApiResult<(String, Fingerprint, Secret)> {
    let (hash, secret) = match create.hash.as_deref().map(Fingerprint::from_hex) {
        Some(Some(hash)) => (hash, Secret::default()),
        Some(None) => return Err(invalid("a token's hash has 64 hexadecimal digits")),
        None => (token.fingerprint(), Secret(token.reveal())),
    };
    let proof = create.node.as_deref().map_or(hash, |node| hash.bound_to(node));
    let name =
        create.name.unwrap_or_else(|| format!("{}-{:.8}", create.role.as_str(), proof.to_string()));
    Ok((name, proof, secret))
}

pub(super) fn require_listed(grants: &[GrantStatus], kind: GrantKind, name: &str) -> ApiResult<()> {
    if grants.iter().any(|grant| grant.name == name) {
        return Ok(());
    }
    let (kind, remedy) = match kind {
        GrantKind::Client => ("client", "see `holdfast client list`"),
        GrantKind::Token => ("token", "see `holdfast token list`"),
    };
    Err(ErrorBody::new(ErrorCode::NotFound, format!("there is no {kind} {name}"), remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_gets_the_right_and_the_lifetime_of_its_role() {
        let restricted = Right::Restricted("n1".to_owned());
        for (role, node, lasts_s, expected) in [
            (Role::Join, None, None, Some((Right::Join, JOIN_TOKEN_TTL_S))),
            (Role::Join, None, Some(0), None),
            (Role::Join, None, Some(DEFAULT_TTL_S + 1), None),
            (Role::Admin, None, Some(0), Some((Right::Admin, 0))),
            (Role::Admin, Some("n1"), None, None),
            (Role::User, None, None, None),
            (Role::Restricted, None, None, None),
            (Role::Restricted, Some("n1"), None, Some((restricted, DEFAULT_TTL_S))),
        ] {
            let node = node.map(str::to_owned);
            let create = CreateToken { role, node, lasts_s, ..CreateToken::default() };
            assert_eq!(token_terms(&Catalogue::default(), &create).ok(), expected, "{create:?}");
        }
    }
}
