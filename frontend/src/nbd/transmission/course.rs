//! What a connection does when its device is about to be another one, or stops serving.

use super::{End, Transmission};
use crate::clients::Course;
use holdfast_block::{BlockDevice, Session, SessionId};
use std::{rc::Rc, task::Context};

impl Transmission {
    /// Does what the device's connections are to do; `cx` is woken when that changes. To be repeated
    /// when answers have come.
    pub fn follow(&mut self, cx: &mut Context<'_>) {
        let course = self.membership.poll_course(cx);
        self.steer(&course);
    }

    pub(in super::super) fn steer(&mut self, course: &Course) {
        match course {
            Course::Same => {}
            Course::Pause => self.pause(),
            Course::With(device) => self.go_on_with(device),
            Course::Stop => self.leave(End::Stopped),
        }
    }

    /// Hands the device no further request. To be repeated until its last answer has come.
    fn pause(&mut self) {
        self.paused = true;
        if self.asked == 0 && !self.membership.rests() {
            // The device may end its sessions now.
            let session = Rc::new(Session::new(SessionId(0)));
            self.membership = self.membership.renew(session.clone(), self.in_flight.purse());
            self.session = session;
            self.membership.set_rests();
        }
    }

    /// Goes on with this device, unless that is what it does. One that still has an answer to
    /// come from another does so later.
    fn go_on_with(&mut self, device: &Rc<dyn BlockDevice>) {
        if !self.paused && Rc::ptr_eq(device, &self.device) {
            return;
        }
        self.pause();
        if self.asked > 0 {
            return;
        }
        if self.identified {
            // The next device does not know whether the client has a newer connection elsewhere.
            return self.leave(End::Unidentified);
        }
        self.session = device.open();
        self.membership = self.membership.renew(self.session.clone(), self.in_flight.purse());
        self.device = device.clone();
        self.paused = false;
        // What came meanwhile is looked at before anything is read.
        self.full = true;
    }
}
