//! Gives every outgoing client every situation of names, address families, proxies and trust
//! (ADR 0132). A client either reaches its server, or says which step has failed.

mod machine;
mod servers;

use machine::{Client, Machine};
use servers::{Certificate, ProxyKind};

/// What a client must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// Its request arrives without a proxy.
    Direct,
    /// Its request arrives through the proxy.
    Proxied,
    /// No request arrives, and its output contains this text.
    Says(&'static str),
}

/// Which certificate the HTTPS clients are told to trust.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trusted {
    /// Their own setting names the test's authority.
    Authority,
    /// Their own setting names the server's certificate.
    Itself,
    /// They have no setting, and the system has the authority and the server's certificate.
    System,
    /// Their own setting and the system have another authority.
    Stranger,
}

/// How the Kubernetes client authenticates. The servers demand a certificate if it has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Identity {
    Token,
    /// A token in a file that ends with a newline.
    TokenFile,
    /// A certificate of X.509 version 1.
    Old,
    /// A certificate from a credential plugin.
    Plugin,
}

/// The state of the name server, which knows `n0.test`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dns {
    Up,
    Failing,
    Silent,
}

#[derive(Clone, Copy, Debug)]
struct Situation {
    host: &'static str,
    hosts_file: &'static str,
    sources: &'static str,
    dns: Dns,
    /// The packets that are dropped, as an expression of nft(8).
    dropped: Option<&'static str>,
    is_listening: bool,
    /// The certificate of the HTTPS servers, or `None` for plain HTTP.
    certificate: Option<Certificate>,
    trusted: Trusted,
    identity: Identity,
    proxy: Option<ProxyKind>,
    /// Variables, in whose values `PROXY` stands for the proxy's `HOST:PORT`.
    variables: &'static [(&'static str, &'static str)],
}

const USUAL: Situation = Situation {
    host: "n0.test",
    hosts_file: "",
    sources: "files dns",
    dns: Dns::Up,
    dropped: None,
    is_listening: true,
    certificate: Some(Certificate::Issued),
    trusted: Trusted::Authority,
    identity: Identity::Token,
    proxy: None,
    variables: &[],
};

const BOTH_FAMILIES: &str = "::1 n0.test\n127.0.0.2 n0.test";

/// Runs the clients at once, and reports every one that does not meet its expectation.
fn check(situation: Situation, expected: impl Fn(Client) -> Option<Outcome>) {
    let machine = Machine::new(situation);
    machine.expect(&expected);
}

/// Declares one test for each row.
macro_rules! table {
    ($($name:ident: $situation:expr => $expected:expr;)*) => {$(
        #[test]
        fn $name() {
            check($situation, $expected);
        }
    )*};
}

fn all(outcome: Outcome) -> impl Fn(Client) -> Option<Outcome> {
    move |_| Some(outcome)
}

/// Peers and the command line use the cluster's own authority, which `secure` tests.
fn https(outcome: Outcome) -> impl Fn(Client) -> Option<Outcome> {
    move |client| client.speaks_https().then_some(outcome)
}

/// Only the clients of other organisations' servers follow the variables.
fn outward(outcome: Outcome) -> impl Fn(Client) -> Option<Outcome> {
    move |client| Some(if client.follows_variables() { outcome } else { Direct })
}

/// The command line words its own message.
fn failing(step: &'static str, command: &'static str) -> impl Fn(Client) -> Option<Outcome> {
    move |client| Some(Says(if client == Client::Command { command } else { step }))
}

use Outcome::{Direct, Proxied, Says};

table! {
    a_name_from_dns: USUAL => all(Direct);
    plain_http: Situation { certificate: None, ..USUAL } => all(Direct);
    a_name_with_capitals: Situation { host: "N0.Test", certificate: None, ..USUAL } => all(Direct);
    an_ipv4_address: Situation { host: "127.0.0.2", ..USUAL } => all(Direct);
    an_ipv6_address: Situation { host: "[::1]", ..USUAL } => all(Direct);
    a_name_from_the_hosts_file_while_dns_fails:
        Situation { hosts_file: BOTH_FAMILIES, sources: "dns files", dns: Dns::Failing, ..USUAL }
        => all(Direct);
    a_name_from_a_module_before_dns:
        Situation { host: "module.test", sources: "files table [NOTFOUND=continue] dns", ..USUAL }
        => all(Direct);
    a_name_from_a_module_after_dns:
        Situation { host: "module.test", sources: "files dns table", ..USUAL } => all(Direct);
    an_ipv6_name_behind_a_module_on_an_ipv4_host:
        Situation { hosts_file: "::1 six.test", host: "six.test", sources: "files table dns", ..USUAL }
        => all(Direct);
    a_name_from_dns_behind_a_module: Situation { sources: "files table dns", ..USUAL }
        => all(Direct);
    ipv6_is_dropped:
        Situation { hosts_file: BOTH_FAMILIES, dropped: Some("meta nfproto ipv6"), ..USUAL }
        => all(Direct);
    ipv4_is_dropped:
        Situation { hosts_file: BOTH_FAMILIES, dropped: Some("ip daddr 127.0.0.2"), ..USUAL }
        => all(Direct);
    an_unknown_name: Situation { host: "absent.test", sources: "files dns table", ..USUAL }
        => all(Says("the name is not known"));
    a_failing_name_server_with_a_later_source:
        Situation { sources: "dns files", dns: Dns::Failing, ..USUAL }
        => all(Says("no name server has answered"));
    a_silent_name_server: Situation { dns: Dns::Silent, ..USUAL }
        => |client| (client == Client::Peer).then_some(Says("cannot look up n0.test"));
    a_closed_port: Situation { is_listening: false, ..USUAL }
        => failing("cannot connect to n0.test", "Connection refused");
    a_silent_host: Situation { host: "127.0.0.2", dropped: Some("ip daddr 127.0.0.2"), ..USUAL }
        => |client| Some(Says(match client {
            Client::Command => "no answer within",
            _ => "cannot connect to 127.0.0.2",
        }));

    an_authority_of_the_system: Situation { trusted: Trusted::System, ..USUAL } => https(Direct);
    an_unknown_authority: Situation { trusted: Trusted::Stranger, ..USUAL }
        => https(Says("no trusted authority has signed it"));
    a_named_certificate_without_its_authority: Situation { trusted: Trusted::Itself, ..USUAL }
        => https(Direct);
    a_named_self_signed_authority:
        Situation { certificate: Some(Certificate::SelfSigned), trusted: Trusted::Itself, ..USUAL }
        => https(Direct);
    a_self_signed_authority_of_the_system:
        Situation { certificate: Some(Certificate::SelfSigned), trusted: Trusted::System, ..USUAL }
        => https(Direct);
    an_unknown_self_signed_authority:
        Situation { certificate: Some(Certificate::SelfSigned), ..USUAL }
        => https(Says("CA:FALSE"));
    a_named_certificate_that_has_expired:
        Situation { certificate: Some(Certificate::Expired), trusted: Trusted::Itself, ..USUAL }
        => https(Says("it has expired"));
    a_named_certificate_for_another_name: Situation {
        host: "127.0.0.3",
        certificate: Some(Certificate::SelfSigned),
        trusted: Trusted::Itself,
        ..USUAL
    } => https(Says("subjectAltName"));
    a_client_certificate_of_version_1: Situation { identity: Identity::Old, ..USUAL }
        => |client| (client == Client::Kubernetes).then_some(Direct);
    a_missing_client_certificate: Situation { identity: Identity::Old, ..USUAL }
        => |client| (client == Client::Vault).then_some(Says("does not accept this client"));
    a_token_in_a_text_file: Situation { identity: Identity::TokenFile, ..USUAL }
        => |client| (client == Client::Kubernetes).then_some(Direct);
    a_client_certificate_from_a_plugin: Situation { identity: Identity::Plugin, ..USUAL }
        => |client| (client == Client::Kubernetes).then_some(Direct);

    a_proxy_opens_a_tunnel: Situation {
        proxy: Some(ProxyKind::Http),
        variables: &[("https_proxy", "http://user:hush@PROXY")],
        ..USUAL
    } => outward(Proxied);
    a_proxy_forwards_plain_http: Situation {
        certificate: None,
        proxy: Some(ProxyKind::Http),
        variables: &[("HTTP_PROXY", "user:hush@PROXY"), ("HTTPS_PROXY", "http://user:hush@PROXY")],
        ..USUAL
    } => outward(Proxied);
    a_proxy_with_tls: Situation {
        proxy: Some(ProxyKind::Https),
        variables: &[("HTTPS_PROXY", "https://user:hush@PROXY")],
        ..USUAL
    } => outward(Proxied);
    a_socks_proxy: Situation {
        proxy: Some(ProxyKind::Socks),
        variables: &[("HTTPS_PROXY", "socks5://PROXY")],
        ..USUAL
    } => outward(Proxied);
    a_host_is_excluded_from_the_proxy: Situation {
        proxy: Some(ProxyKind::Http),
        variables: &[("HTTPS_PROXY", "http://user:hush@PROXY"), ("NO_PROXY", "a.example, test,")],
        ..USUAL
    } => all(Direct);
    a_proxy_refuses_the_password: Situation {
        proxy: Some(ProxyKind::Http),
        variables: &[("HTTPS_PROXY", "http://user:hushed@PROXY")],
        ..USUAL
    } => outward(Says("through the proxy: it answers 407"));
    a_password_with_special_characters: Situation {
        proxy: Some(ProxyKind::Http),
        variables: &[("HTTPS_PROXY", "http://user:hush^<>@PROXY")],
        ..USUAL
    } => outward(Says("through the proxy: it answers 407"));
    a_proxy_is_down:
        Situation { variables: &[("HTTPS_PROXY", "http://user:hush@127.0.0.1:1")], ..USUAL }
        => outward(Says("through the proxy: cannot connect to 127.0.0.1:1"));
    a_proxy_has_an_unknown_scheme:
        Situation { variables: &[("HTTPS_PROXY", "ftp://user:hush@127.0.0.1:1")], ..USUAL }
        => outward(Says("is not http://HOST"));
}

#[test]
fn known_addresses_outlast_the_name_server_whatever_follows_it() {
    for sources in ["files dns", "dns files", "files dns table", "files table dns"] {
        let machine = Machine::new(Situation { sources, ..USUAL });
        // Each command is a new process, which knows no address.
        let lasting = |client| (client != Client::Command).then_some(Direct);
        machine.expect(&lasting);
        machine.fail_dns();
        machine.expect(&lasting);
    }
}

#[test]
fn a_seed_that_leads_to_loopback_is_this_node_only_under_its_own_host_name() {
    let machine = Machine::new(Situation { hosts_file: "127.0.1.1 own.test stale.test", ..USUAL });
    machine.seed_with("own.test", "ready node");
    // A copy of a machine may still have the line of its original, which it must not take for itself.
    machine.seed_with("stale.test", "is not one of its own seeds");
}
