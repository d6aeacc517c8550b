//! Ends a controller whose host is silent or does not confirm a claim.

use super::{Controller, ControllerEnd, Scope, decisions::Decision};
use crate::nvme::claim::Claim;
use std::{
    sync::atomic::Ordering::SeqCst,
    time::{Duration, Instant},
};

/// The time that a host gets beyond its keep-alive timeout. Fencing does not rely on the timeout,
/// so it can be lenient with a busy host.
const KEEP_ALIVE_GRACE: Duration = Duration::from_secs(5);

impl Controller {
    /// Checks for volume growth, an engine move and a keep-alive timeout. Call it a few times a
    /// second.
    ///
    /// # Errors
    /// The keep-alive timeout has expired, or the host does not confirm a claim.
    pub fn tick(&mut self, now: Instant) -> Result<(), ControllerEnd> {
        self.observe();
        self.shared.failure().map_or(Ok(()), Err)?;
        let timeout = Duration::from_millis(self.shared.host().keep_alive_ms.into());
        // Traffic on any queue keeps the controller alive.
        match self.scope {
            Scope::Io(..) if self.silent_since.replace(now).is_none() => {
                self.shared.was_heard.store(true, SeqCst)
            }
            Scope::Admin(..) if self.shared.was_heard.swap(false, SeqCst) => {
                self.silent_since = None
            }
            _ => {}
        }
        let silence = now - *self.silent_since.get_or_insert(now);
        if !timeout.is_zero() && silence > timeout + KEEP_ALIVE_GRACE {
            return Err(ControllerEnd::KeepAliveExpired);
        }
        self.tick_openings();
        let awaits_host = matches!(self.claim, Claim::Granted(_)) && !self.writes.is_empty()
            || self.decision.as_ref().is_some_and(Decision::awaits_host);
        self.unconfirmed_since = awaits_host.then(|| self.unconfirmed_since.unwrap_or(now));
        // A confirmation can take two Keep Alive commands.
        if self
            .unconfirmed_since
            .is_some_and(|since| now - since > 2 * (timeout + KEEP_ALIVE_GRACE))
        {
            return Err(ControllerEnd::Unconfirmed);
        }
        Ok(())
    }
}
