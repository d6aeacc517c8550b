//! One end of a TCP connection, with the timers of Linux (tcp(7), `net/ipv4/tcp_timer.c`).
//!
//! It has flow control, retransmission and keepalive, but no congestion control. After a timeout, it
//! sends everything again that is unacknowledged. Sequence numbers start at 0, and a FIN takes one.

use super::{ERROR, Events, HANGUP, READ_HANGUP, READABLE, WRITABLE, copy_range};
use crate::units::{MILLISECOND, Nanos, SECOND};
use rustix::io::{Errno, Result};
use std::collections::VecDeque;

/// The size of the send buffer, and of the receive buffer.
pub(crate) const BUFFER_BYTES: usize = 1 << 20;
/// One simulated packet stands for a burst of real ones, as with segmentation offload.
const BURST_BYTES: u64 = 64 << 10;
const TIMEOUT_MIN: Nanos = 204 * MILLISECOND;
const TIMEOUT_MAX: Nanos = 120 * SECOND;
/// The defaults of `tcp_syn_retries`, `tcp_retries2`, `tcp_orphan_retries` and `tcp_fin_timeout`.
const SYN_RETRIES: u8 = 6;
const RETRIES: u8 = 15;
const ORPHAN_RETRIES: u8 = 8;
const FIN_TIMEOUT: Nanos = 60 * SECOND;

/// The socket options that change a connection's behaviour.
#[derive(Clone, Copy)]
pub(crate) struct Options {
    pub(crate) segment_bytes: u32,
    pub(crate) keeps_alive: bool,
    pub(crate) keepalive_idle: Nanos,
    pub(crate) keepalive_interval: Nanos,
    pub(crate) keepalive_probes: u8,
    pub(crate) resets_on_close: bool,
}

impl Options {
    pub(crate) const DEFAULT: Options = Options {
        segment_bytes: 1448,
        keeps_alive: false,
        keepalive_idle: 7200 * SECOND,
        keepalive_interval: 75 * SECOND,
        keepalive_probes: 9,
        resets_on_close: false,
    };
}

pub(crate) enum Segment {
    Syn { segment_bytes: u32 },
    SynAck,
    Reset,
    Ack { received: u64, window_end: u64, sequence: u64, payload: Payload },
}

pub(crate) enum Payload {
    None,
    /// A keepalive or a window probe, which only asks for an answer.
    Probe,
    Data(Vec<u8>),
    Fin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    SynSent,
    SynReceived,
    Established,
    Closed,
}

pub(crate) struct Connection {
    pub(crate) phase: Phase,
    pub(crate) options: Options,
    /// The error that the next call reports.
    pub(crate) error: Option<Errno>,
    /// The segments to transmit, and the events to announce. The network takes both after each call.
    pub(crate) output: Vec<Segment>,
    pub(crate) edges: Events,
    /// The fields of `tcp_info`.
    pub(crate) retransmits: u8,
    pub(crate) probes: u8,
    pub(crate) backoff: u8,
    pub(crate) last_heard: Nanos,

    /// The bytes from `acknowledged` on.
    unacknowledged: VecDeque<u8>,
    acknowledged: u64,
    sent: u64,
    window_end: u64,
    /// The sequence number of our FIN, once sending is shut down.
    fin: Option<u64>,
    retry_at: Option<Nanos>,

    unread: VecDeque<u8>,
    received: u64,
    advertised_end: u64,
    has_fin: bool,
    is_read_shut: bool,
    /// When the socket was closed, which leaves the connection to finish by itself.
    orphaned: Option<Nanos>,
}

impl Connection {
    /// Starts a handshake, as the client or as the server.
    pub(crate) fn new(phase: Phase, options: Options, now: Nanos) -> Self {
        let mut connection = Self {
            phase,
            options,
            error: None,
            output: Vec::new(),
            edges: 0,
            retransmits: 0,
            probes: 0,
            backoff: 0,
            last_heard: now,
            unacknowledged: VecDeque::new(),
            acknowledged: 0,
            sent: 0,
            window_end: BUFFER_BYTES as u64,
            fin: None,
            retry_at: None,
            unread: VecDeque::new(),
            received: 0,
            advertised_end: BUFFER_BYTES as u64,
            has_fin: false,
            is_read_shut: false,
            orphaned: None,
        };
        connection.greet(now);
        connection
    }

    fn greet(&mut self, now: Nanos) {
        self.output.push(match self.phase {
            Phase::SynSent => Segment::Syn { segment_bytes: self.options.segment_bytes },
            _ => Segment::SynAck,
        });
        self.retry_at = Some(now + (SECOND << self.backoff));
    }

    pub(crate) fn events(&self) -> Events {
        let is_closed = self.phase == Phase::Closed;
        let (read_ended, write_ended) =
            (is_closed || self.has_fin || self.is_read_shut, is_closed || self.fin.is_some());
        let has_room =
            self.phase == Phase::Established && self.unacknowledged.len() <= BUFFER_BYTES * 2 / 3;
        super::events([
            (READABLE, read_ended || !self.unread.is_empty()),
            (WRITABLE, write_ended || has_room),
            (READ_HANGUP, read_ended),
            (HANGUP, read_ended && write_ended),
            (ERROR, self.error.is_some()),
        ])
    }

    pub(crate) fn write(&mut self, data: &[u8], now: Nanos) -> Result<usize> {
        if self.phase == Phase::Closed || self.fin.is_some() {
            return Err(self.error.take().unwrap_or(Errno::PIPE));
        }
        let room = BUFFER_BYTES - self.unacknowledged.len();
        if self.phase != Phase::Established || room == 0 {
            return Err(Errno::AGAIN);
        }
        let taken = room.min(data.len());
        self.unacknowledged.extend(&data[..taken]);
        self.transmit(now);
        Ok(taken)
    }

    pub(crate) fn read(&mut self, len: usize, peeks: bool) -> Result<Vec<u8>> {
        if self.unread.is_empty() && !self.has_fin {
            let waits = self.phase != Phase::Closed && !self.is_read_shut;
            return self.error.take().or(waits.then_some(Errno::AGAIN)).map_or(Ok(Vec::new()), Err);
        }
        let data = copy_range(&self.unread, 0..len.min(self.unread.len()));
        if !peeks {
            self.unread.drain(..data.len());
            let has_opened = self.own_window_end() - self.advertised_end >= BUFFER_BYTES as u64 / 4;
            if has_opened && self.phase == Phase::Established && !self.has_fin {
                self.send(Payload::None);
            }
        }
        Ok(data)
    }

    pub(crate) fn shut_down(&mut self, reading: bool, writing: bool, now: Nanos) -> Result<()> {
        if self.phase != Phase::Established {
            return Err(Errno::NOTCONN);
        }
        self.is_read_shut |= reading;
        if writing && self.fin.is_none() {
            self.fin = Some(self.data_end());
            self.transmit(now);
        }
        self.edges |= self.events();
        Ok(())
    }

    pub(crate) fn close(&mut self, now: Nanos) {
        self.orphaned = Some(now);
        let is_orderly = self.unread.is_empty() && !self.options.resets_on_close;
        if !is_orderly || self.shut_down(true, true, now).is_err() {
            self.abort(Errno::CONNRESET);
        }
    }

    fn abort(&mut self, error: Errno) {
        if matches!(self.phase, Phase::Established | Phase::SynReceived) {
            self.output.push(Segment::Reset);
        }
        self.end(Some(error));
    }

    /// Ends the connection without telling the peer.
    pub(crate) fn end(&mut self, error: Option<Errno>) {
        (self.phase, self.error, self.retry_at) = (Phase::Closed, error, None);
        self.edges |= self.events();
    }

    fn data_end(&self) -> u64 {
        self.acknowledged + self.unacknowledged.len() as u64
    }

    fn own_window_end(&self) -> u64 {
        self.received + (BUFFER_BYTES - self.unread.len()) as u64
    }

    fn send(&mut self, payload: Payload) {
        self.advertised_end = self.own_window_end();
        let (received, window_end, sequence) = (self.received, self.advertised_end, self.sent);
        self.output.push(Segment::Ack { received, window_end, sequence, payload });
    }

    /// Sends what the peer's window allows.
    fn transmit(&mut self, now: Nanos) {
        let end = self.data_end().min(self.window_end);
        while self.sent < end {
            let (from, len) = (self.sent - self.acknowledged, BURST_BYTES.min(end - self.sent));
            self.send(Payload::Data(copy_range(
                &self.unacknowledged,
                from as usize..(from + len) as usize,
            )));
            self.sent += len;
        }
        if self.fin == Some(self.sent) {
            self.send(Payload::Fin);
            self.sent += 1;
        }
        if self.acknowledged < self.sent.max(self.data_end()) {
            self.retry_at.get_or_insert(now + TIMEOUT_MAX.min(TIMEOUT_MIN << self.backoff));
        }
    }

    fn note_progress(&mut self) {
        (self.retransmits, self.backoff, self.retry_at) = (0, 0, None);
    }

    pub(crate) fn receive(&mut self, segment: Segment, now: Nanos) {
        let was_writable = self.events() & WRITABLE;
        (self.last_heard, self.probes) = (now, 0);
        if let (Phase::SynSent, Segment::SynAck) | (Phase::SynReceived, Segment::Ack { .. }) =
            (self.phase, &segment)
        {
            self.phase = Phase::Established;
            self.note_progress();
        }
        match segment {
            Segment::Reset if self.phase == Phase::SynSent => self.end(Some(Errno::CONNREFUSED)),
            Segment::Reset => {
                self.end(Some(if self.has_fin { Errno::PIPE } else { Errno::CONNRESET }))
            }
            // The peer has an earlier connection with the same ports (RFC 9293, section 3.5.1).
            _ if self.phase == Phase::SynSent => self.output.push(Segment::Reset),
            Segment::Syn { .. } if self.phase == Phase::SynReceived => {
                self.output.push(Segment::SynAck)
            }
            Segment::Syn { .. } | Segment::SynAck => self.send(Payload::None),
            Segment::Ack { payload: Payload::Data(_), .. }
                if self.is_read_shut && self.fin.is_some() =>
            {
                self.abort(Errno::CONNRESET);
            }
            Segment::Ack { received, window_end, sequence, payload } => {
                self.take_acknowledgement(received, window_end);
                self.take_payload(sequence, payload);
                self.transmit(now);
                if self.has_fin && self.fin.is_some_and(|fin| fin < self.acknowledged) {
                    self.end(None);
                }
            }
        }
        self.edges |= self.events() & WRITABLE & !was_writable;
    }

    fn take_acknowledgement(&mut self, received: u64, window_end: u64) {
        if received > self.acknowledged {
            self.unacknowledged
                .drain(..(received.min(self.data_end()) - self.acknowledged) as usize);
            (self.acknowledged, self.sent) = (received, self.sent.max(received));
            self.note_progress();
        }
        if window_end > self.window_end && self.sent == self.acknowledged {
            self.note_progress();
        }
        self.window_end = self.window_end.max(window_end);
    }

    fn take_payload(&mut self, sequence: u64, payload: Payload) {
        match payload {
            Payload::None => return,
            Payload::Data(data)
                if (sequence..sequence + data.len() as u64).contains(&self.received) =>
            {
                self.unread.extend(&data[(self.received - sequence) as usize..]);
                self.received = sequence + data.len() as u64;
                self.edges |= READABLE;
            }
            Payload::Fin if sequence == self.received => {
                (self.received, self.has_fin) = (sequence + 1, true);
                self.edges |= self.events();
            }
            Payload::Probe | Payload::Data(_) | Payload::Fin => {}
        }
        self.send(Payload::None);
    }

    /// When [`Self::tick`] has something to do.
    pub(crate) fn deadline(&self) -> Option<Nanos> {
        let Options { keeps_alive, keepalive_idle, keepalive_interval, .. } = self.options;
        let keepalive =
            self.last_heard + keepalive_idle + u64::from(self.probes) * keepalive_interval;
        let when_idle =
            self.orphaned.map(|since| since + FIN_TIMEOUT).or(keeps_alive.then_some(keepalive));
        self.retry_at.or(when_idle).filter(|_| self.phase != Phase::Closed)
    }

    pub(crate) fn tick(&mut self, now: Nanos) {
        if self.deadline().is_none_or(|due| now < due) {
            return;
        }
        if self.retry_at.take().is_some() {
            self.retry(now);
        } else if self.orphaned.is_some() {
            self.end(None);
        } else if self.probes >= self.options.keepalive_probes {
            self.abort(Errno::TIMEDOUT);
        } else {
            self.probe();
        }
    }

    fn probe(&mut self) {
        self.probes += 1;
        self.send(Payload::Probe);
    }

    fn retry(&mut self, now: Nanos) {
        let retries = match (self.phase, self.orphaned) {
            (Phase::Established, None) => RETRIES,
            (Phase::Established, Some(_)) => ORPHAN_RETRIES,
            _ => SYN_RETRIES,
        };
        let is_window_closed = self.phase == Phase::Established && self.sent == self.acknowledged;
        if (if is_window_closed { self.probes } else { self.retransmits }) >= retries {
            return self.end(Some(Errno::TIMEDOUT));
        }
        self.backoff = RETRIES.min(self.backoff + 1);
        if is_window_closed {
            self.probe();
        } else {
            (self.retransmits, self.sent) = (self.retransmits + 1, self.acknowledged);
        }
        if self.phase == Phase::Established { self.transmit(now) } else { self.greet(now) }
    }
}
