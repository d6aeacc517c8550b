//! The commands that a guest writes to `/dev/simos`, one for each write. Their words contain no spaces.
//!
//! | Command | Effect |
//! |---|---|
//! | `machine NAME SWITCH ADDRESS` | Adds a machine, whose namespace is `/run/netns/NAME`. |
//! | `link NAME BYTES_PER_S DELAY_US` | Limits what the machine sends. |
//! | `drop NAME MATCH...`, `pass NAME` | Adds a rule to its packet filter, or removes all. |
//! | `delay NAME DELAY_MS MATCH...` | Adds a rule that holds packets back instead. |
//! | `clock NAME OFFSET_S` | Sets the error of its wall clock. |
//! | `mount PATH BYTES`, `unmount PATH` | Adds or discards a drive. |
//! | `cap PATH REQUESTS_PER_S BYTES_PER_S` | Limits the drive that holds the path. |
//! | `drive PATH working\|slow\|sluggish\|unreadable\|frozen\|hung\|failed` | Sets that drive's health. |
//! | `power-cut PID` | Kills a process, which loses unflushed writes and closes no TCP connection. |

use super::descriptors::Object;
use super::{Channel, Kernel};
use crate::fs::drive::{Caps, Health};
use crate::fs::{Device, DriveId, Node};
use crate::net::filter::Rule;
use crate::net::links::{Link, Machine};
use crate::units::{MICROSECOND, MILLISECOND, SECOND};
use rustix::io::{Errno, Result};
use std::num::NonZeroU64;
use std::str::FromStr;

fn parse<T: FromStr>(word: &str) -> Result<T> {
    word.parse().map_err(|_| Errno::INVAL)
}

fn rate(word: &str) -> Result<u64> {
    parse(word).map(NonZeroU64::get)
}

impl Kernel {
    fn machine(&mut self, name: &str) -> Result<&mut Machine> {
        self.network.machines.iter_mut().find(|it| it.name == name).ok_or(Errno::NOENT)
    }

    fn drive(&self, path: &str) -> Result<DriveId> {
        self.tree.find(path).map(|it| self.tree.inodes[it].drive)
    }

    pub(super) fn control(&mut self, command: &str) -> Result<()> {
        match command.split_whitespace().collect::<Vec<_>>()[..] {
            ["machine", name, switch, address] => {
                let namespace = Node::Device(Device::Machine(self.network.machines.len()));
                self.network.machines.push(Machine::new(name, switch, parse(address)?));
                self.tree.install(&format!("/run/netns/{name}"), namespace)?;
            }
            ["link", name, bytes, delay_us] => {
                self.machine(name)?.link = Link {
                    bytes_per_s: rate(bytes)?,
                    delay: u64::from(parse::<u32>(delay_us)?) * MICROSECOND,
                };
            }
            ["drop", name, ref matches @ ..] => {
                self.machine(name)?.rules.push(Rule::parse(matches).ok_or(Errno::INVAL)?)
            }
            ["delay", name, delay_ms, ref matches @ ..] => {
                let mut rule = Rule::parse(matches).ok_or(Errno::INVAL)?;
                rule.delay = Some(u64::from(parse::<u32>(delay_ms)?) * MILLISECOND);
                self.machine(name)?.rules.push(rule);
            }
            ["pass", name] => self.machine(name)?.rules.clear(),
            ["clock", name, offset_s] => {
                self.machine(name)?.clock_offset_ns =
                    i64::from(parse::<i32>(offset_s)?) * SECOND as i64
            }
            ["mount", path, bytes] => self.tree.mount(self.tree.find(path)?, parse(bytes)?)?,
            ["unmount", path] => self.tree.unmount(self.tree.find(path)?)?,
            ["cap", path, requests, bytes] => {
                let drive = self.drive(path)?;
                self.tree.drives[drive].caps =
                    Caps { requests: rate(requests)?, bytes: rate(bytes)? };
            }
            ["drive", path, health] => {
                let drive = self.drive(path)?;
                self.tree.drives[drive].health = match health {
                    "working" => Health::Working,
                    "slow" => Health::Slow,
                    "sluggish" => Health::Sluggish,
                    "unreadable" => Health::Unreadable,
                    "frozen" => Health::Frozen,
                    "hung" => Health::Hung,
                    "failed" => Health::Failed,
                    _ => return Err(Errno::INVAL),
                };
                self.wake(Channel::Drive(drive));
            }
            ["power-cut", process] => self.cut_power(parse(process)?)?,
            _ => return Err(Errno::INVAL),
        }
        Ok(())
    }

    fn cut_power(&mut self, number: u32) -> Result<()> {
        let process = self.find_process(number)?;
        for descriptor in self.processes[process].descriptors.iter().flatten() {
            if let Object::Socket(socket) = self.files[descriptor.file].object {
                self.network.lose_power(socket);
            }
        }
        for (_, inode) in self.tree.inodes.iter_mut().filter(|it| it.1.writer == number) {
            if let Node::File(contents) = &mut inode.node {
                contents.lose_power(&mut self.rng, &mut self.tree.drives[inode.drive].free_blocks);
            }
        }
        self.signal(process, libc::SIGKILL);
        Ok(())
    }
}
