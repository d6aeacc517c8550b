//! An IPv4 address that moves with a share's server, for hosts on one Ethernet segment.

use crate::Error;
use std::{net::Ipv4Addr, process::Stdio, time::Duration};
use tokio::{
    process::Command,
    time::{sleep, timeout},
};

/// The kernel removes the address this long after its last renewal, so it cannot outlive a crash.
const LIFETIME_S: &str = "4";
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The address is announced several times, because a neighbour can miss one announcement, or
/// receive a later one from the previous owner.
const ANNOUNCEMENTS: &str = "5";
/// The time after which a program is killed. The announcements take a second each.
const PROGRAM_MAX: Duration = Duration::from_secs(15);

/// An address that only the current server has.
#[derive(Clone, Debug)]
pub struct FloatingAddress {
    /// The IP address at which clients reach the share.
    pub ip: Ipv4Addr,
    /// The network interface to which the address is added.
    pub interface: String,
}

impl FloatingAddress {
    /// Checks that the interface and the programs exist.
    pub(crate) async fn check(&self) -> Result<(), Error> {
        run("ip", &["link", "show", "dev", &self.interface]).await?;
        run("arping", &["-V"]).await
    }

    /// Adds, announces and renews the address, until that fails or the future is dropped.
    pub(crate) async fn hold(&self) -> Result<!, Error> {
        let renew = || self.change("replace", &["valid_lft", LIFETIME_S, "preferred_lft", "0"]);
        renew().await?;
        let announce = async {
            let ip = self.ip.to_string();
            run("arping", &["-U", "-c", ANNOUNCEMENTS, "-I", &self.interface, &ip]).await
        };
        let keep = async || -> Result<!, Error> {
            loop {
                sleep(RENEWAL_INTERVAL).await;
                renew().await?;
            }
        };
        tokio::try_join!(announce, keep()).map(|((), never)| never)
    }

    pub(crate) async fn remove(&self) {
        // The address may have expired, or may never have been added.
        drop(self.change("delete", &[]).await);
    }

    async fn change(&self, verb: &str, options: &[&str]) -> Result<(), Error> {
        let address = format!("{}/32", self.ip);
        run("ip", &[&["address", verb, &address, "dev", &self.interface], options].concat()).await
    }
}

async fn run(program: &str, arguments: &[&str]) -> Result<(), Error> {
    let mut command = Command::new(program);
    let output = command.args(arguments).stdin(Stdio::null()).kill_on_drop(true).output();
    let cause = match timeout(PROGRAM_MAX, output).await {
        Err(_) => format!("it did not finish within {PROGRAM_MAX:?}"),
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Ok(Err(error)) => format!("{error}; install the packages iproute2 and iputils-arping"),
    };
    Err(Error::Refused(format!("`{program} {}` failed: {cause}", arguments.join(" "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hung_program_fails() {
        let error = run("sleep", &["300"]).await.unwrap_err();
        assert!(error.to_string().contains("did not finish within"), "{error}");
    }
}
