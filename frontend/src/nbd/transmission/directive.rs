//! Pauses a connection, switches it to another device, or shuts it down.

use super::{ConnectionEnd, Transmission};
use crate::clients::Directive;
use holdfast_block::{BlockDevice, Session, SessionId};
use std::{rc::Rc, task::Context};

impl Transmission {
    /// Applies the current directive for the device's connections (`Directive`), and wakes `cx` when
    /// the directive changes. Call it again after requests have completed.
    pub fn apply_directive(&mut self, cx: &mut Context<'_>) {
        let directive = self.membership.poll_directive(cx);
        self.steer(&directive);
    }

    pub(in super::super) fn steer(&mut self, directive: &Directive) {
        match directive {
            Directive::Same => {}
            Directive::Pause => self.pause(),
            Directive::With(device) => self.switch_device(device),
            Directive::Stop => self.leave(ConnectionEnd::Stopped),
        }
    }

    /// Stops submitting requests. The caller repeats the call until the last request has completed.
    fn pause(&mut self) {
        self.paused = true;
        if self.outstanding == 0 && !self.membership.is_quiesced() {
            // Detach from the device's session, so that the device can close it without ending the
            // connection.
            let session = Rc::new(Session::new(SessionId(0)));
            self.membership =
                self.membership.renew(session.clone(), self.in_flight.memory_budget());
            self.session = session;
            self.membership.set_quiesced();
        }
    }

    /// Switches to `device`, unless the connection already uses it. The switch is deferred while
    /// requests are in flight on the previous device.
    fn switch_device(&mut self, device: &Rc<dyn BlockDevice>) {
        if !self.paused && Rc::ptr_eq(device, &self.device) {
            return;
        }
        self.pause();
        if self.outstanding > 0 {
            return;
        }
        if self.identified {
            // Make the client reconnect and identify itself again, because the next device does not
            // know whether it has a newer connection elsewhere.
            return self.leave(ConnectionEnd::Unidentified);
        }
        self.session = device.open();
        self.membership =
            self.membership.renew(self.session.clone(), self.in_flight.memory_budget());
        self.device = device.clone();
        self.paused = false;
        // Parse the requests that were buffered during the pause before reading more.
        self.full = true;
    }
}
