//! Where an operation is served, who may call it, and how the server and the client treat it.

use crate::types::Role;
use std::time::Duration;

/// The client's timeout for a read. A node waits two seconds for its peers.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The client's timeout for a change. The node gives up earlier and reports the cause.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(90);
/// The same for a request that may wait ten minutes for busy disks to apply their logs.
const APPLY_TIMEOUT: Duration = Duration::from_secs(12 * 60);
/// The client's timeout for an operation whose duration grows with the stored data.
const LONG_TIMEOUT: Duration = Duration::from_secs(12 * 3600);

/// The HTTP methods that operations use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// A read. The server also accepts `HEAD`.
    Get,
    /// A change.
    Post,
    /// A change of some fields.
    Patch,
    /// A removal.
    Delete,
}

impl Method {
    /// The name in a request line.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Patch => "PATCH",
            Self::Delete => "DELETE",
        }
    }
}

/// How much of its start a node must have completed to serve an operation (ADR 0117).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// The operation does not depend on the cluster.
    Nothing,
    /// The operation reports what the node knows, which helps to find out why a start is stuck.
    OwnState,
    /// The operation reads the catalogue, which may be the copy from before a restart.
    Catalogue,
    /// The operation changes something, so the start must be complete.
    Cluster,
}

/// An operation's method, path and rules. By default only an admin may call it, and it is audited
/// unless it is a read.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// The HTTP method.
    pub method: Method,
    /// The path, with parameters in braces.
    pub path: &'static str,
    /// The roles that may call the operation besides `admin`.
    pub roles: &'static [Role],
    /// Whether the operation needs no token.
    pub public: bool,
    /// Whether calls are recorded in the audit log.
    pub audited: bool,
    /// The only fields of the body that are audited, if the others can hold secrets.
    pub(crate) audited_fields: Option<&'static [&'static str]>,
    pub(crate) cancellable: bool,
    /// When a starting node begins to serve the operation.
    pub needs: Needs,
    /// The protocol version from which nodes check the operation's preconditions.
    pub(crate) conditional_since: u16,
    pub(crate) timeout: Duration,
    #[cfg_attr(not(test), expect(dead_code, reason = "only the OpenAPI document has it"))]
    pub(crate) error_status: &'static str,
    /// A second path, and its operation id.
    pub(crate) alias: Option<(&'static str, &'static str)>,
    id: Option<&'static str>,
}

impl Route {
    const fn new(method: Method, path: &'static str) -> Self {
        let reads = matches!(method, Method::Get);
        Self {
            method,
            path,
            roles: &[],
            public: false,
            needs: if reads { Needs::Catalogue } else { Needs::Cluster },
            audited: !reads,
            audited_fields: None,
            cancellable: reads,
            conditional_since: 1,
            timeout: if reads { READ_TIMEOUT } else { CHANGE_TIMEOUT },
            error_status: "default",
            alias: None,
            id: None,
        }
    }

    pub(crate) const fn get(path: &'static str) -> Self {
        Self::new(Method::Get, path)
    }

    pub(crate) const fn post(path: &'static str) -> Self {
        Self::new(Method::Post, path)
    }

    pub(crate) const fn patch(path: &'static str) -> Self {
        Self::new(Method::Patch, path)
    }

    pub(crate) const fn delete(path: &'static str) -> Self {
        Self::new(Method::Delete, path)
    }

    /// Admits these roles too. A `user` token is admitted only if every path parameter names the
    /// token's volume.
    pub(crate) const fn roles(self, roles: &'static [Role]) -> Self {
        Self { roles, ..self }
    }

    /// States that nodes below this protocol version ignore the operation's preconditions, so that
    /// the client does not send any to them.
    pub(crate) const fn conditional_since(self, protocol: u16) -> Self {
        Self { conditional_since: protocol, ..self }
    }

    /// Whether a release served the operation without preconditions, and so ignored its query.
    pub(crate) fn was_released_without_query(&self) -> bool {
        self.conditional_since > 1
    }

    /// Admits callers without a token. The response must reveal nothing about the cluster.
    pub(crate) const fn public(self) -> Self {
        Self { public: true, needs: Needs::Nothing, ..self }
    }

    /// Audits a read. Like a change, it then runs to completion, so that its outcome is recorded.
    pub(crate) const fn audited(self) -> Self {
        Self { audited: true, cancellable: false, ..self }
    }

    /// Keeps all other fields of the body out of the audit log, including misspelled ones.
    pub(crate) const fn audits_only(self, fields: &'static [&'static str]) -> Self {
        Self { audited_fields: Some(fields), ..self }
    }

    /// Stops the operation when its caller disconnects. Changes otherwise run to completion.
    pub(crate) const fn cancellable(self) -> Self {
        Self { cancellable: true, ..self }
    }

    /// Serves the operation at once on a node that is still starting.
    pub(crate) const fn without_cluster(self) -> Self {
        Self { needs: Needs::Nothing, ..self }
    }

    /// Serves a report also on a node that cannot finish its start.
    pub(crate) const fn diagnostic(self) -> Self {
        Self { needs: Needs::OwnState, ..self }
    }

    /// Lets the client wait while busy disks apply their logs.
    pub(crate) const fn awaits_apply(self) -> Self {
        Self { timeout: APPLY_TIMEOUT, ..self }
    }

    /// Lets the client wait for hours.
    pub(crate) const fn long_running(self) -> Self {
        Self { timeout: LONG_TIMEOUT, ..self }
    }

    /// Documents the error response under one status code instead of `default`.
    pub(crate) const fn fails_with(self, error_status: &'static str) -> Self {
        Self { error_status, ..self }
    }

    /// Sets the OpenAPI operation id, which is the method's name by default.
    pub(crate) const fn id(self, id: &'static str) -> Self {
        Self { id: Some(id), ..self }
    }

    /// Serves the operation at a second path too. The client keeps using the first path, which
    /// nodes of earlier releases know.
    pub(crate) const fn alias(self, path: &'static str, id: &'static str) -> Self {
        Self { alias: Some((path, id)), ..self }
    }

    pub(crate) const fn id_or(self, name: &'static str) -> &'static str {
        match self.id {
            Some(id) => id,
            None => name,
        }
    }

    /// The path and its alias.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &'static str> + use<> {
        std::iter::once(self.path).chain(self.alias.map(|(path, _)| path))
    }

    /// The names of all roles that may call the operation.
    pub(crate) fn role_names(&self) -> Vec<&'static str> {
        self.roles.iter().chain([&Role::Admin]).map(|role| role.as_str()).collect()
    }
}
