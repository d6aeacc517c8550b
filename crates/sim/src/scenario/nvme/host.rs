//! The host, and the controller at the other end of each of its paths.

use super::{
    NODES, Nodes, Pipe, SECTORS, World,
    target::{self, SilentPeer},
    wire::{self, Answer, capsule, command},
};
use crate::invariants::{
    Invariant::{I4AckedMeansCommitted, Liveness},
    Violation, ensure,
};
use holdfast_frontend::nvme::{Controller, ControllerEnd};
use std::{
    io::Read as _,
    rc::Rc,
    task::{Context, Waker},
};

const EVENT_REQUEST: u8 = 0x0c;
const KEEP_ALIVE: u8 = 0x18;
const PATH_ERROR: Answer = Answer::Failed(0x300);
/// The size of a response with its header digest.
const RESPONSE_BYTES: usize = 28;
/// The lost controllers that keep running. Older ones have reached their keep-alive timeout.
const LOST_MAX: usize = 6;

/// A controller with the connections of its admin queue and two I/O queues.
struct Path {
    /// The task of all queues, or one for each.
    tasks: Vec<Controller>,
    commands: [Pipe; 3],
    responses: [Pipe; 3],
    /// The admin command that the host repeats, and that confirms claims.
    confirmation: Vec<u8>,
    /// The writes that wait in the host, for each queue whose Connect has not been answered.
    unsent: [Option<Vec<Vec<u8>>>; 3],
}

impl Path {
    fn connect(node: usize, nodes: &Nodes, world: &mut World) -> Self {
        let (queues, pool) = (target::connect(wire::HOST), world.pool.clone());
        let controller =
            Controller::new(&queues[0], nodes.path(node, 0), Rc::new(SilentPeer), pool, world.now);
        let (notices, opcode) =
            if world.rng.percent(75) { (0x800, EVENT_REQUEST) } else { (0, KEEP_ALIVE) };
        let confirmation = capsule(command(opcode, &[], 0), &[]);
        let (commands, responses, unsent) = Default::default();
        let mut path = Self { tasks: vec![controller], commands, responses, confirmation, unsent };
        // Linux reads the ANA log first. The Connects of any other host wait for a claim.
        let log = if world.rng.percent(70) { wire::read_ana_log() } else { Vec::new() };
        assert_eq!(path.receive(0, &[wire::enable(), log].concat()), Ok(()));
        for (shard, queue) in queues[1..].iter().enumerate() {
            let added = match world.has_shards {
                true => Controller::for_io_queue(
                    queue,
                    nodes.path(node, shard),
                    Rc::new(SilentPeer),
                    world.pool.clone(),
                    world.now,
                )
                .map(|task| path.tasks.push(task)),
                false => path.tasks[0].add_queue(queue).map(drop),
            };
            assert_eq!(added, Ok(()));
        }
        assert_eq!(path.receive(0, &capsule(command(0x09, &[0x0b, notices], 0), &[])), Ok(()));
        path.unsent = [0, 1, 2].map(|queue| path.output(queue).is_empty().then(Vec::new));
        path.commands[0].segments.push_back(path.confirmation.clone());
        path
    }

    fn task(&mut self, queue: u16) -> &mut Controller {
        let at = usize::from(queue) % self.tasks.len();
        &mut self.tasks[at]
    }

    fn receive(&mut self, queue: u16, mut bytes: &[u8]) -> Result<(), ControllerEnd> {
        while !bytes.is_empty() {
            let read = bytes.read_vectored(&mut self.task(queue).read_buffers(queue));
            self.task(queue).received(queue, read.unwrap_or_default())?;
        }
        Ok(())
    }

    fn output(&mut self, queue: u16) -> Vec<u8> {
        let bytes: Vec<u8> =
            self.task(queue).gather(queue).0.iter().flat_map(|it| it.to_vec()).collect();
        self.task(queue).sent(queue, bytes.len());
        bytes
    }

    fn serve(&mut self, world: &mut World) -> Result<(), ControllerEnd> {
        for queue in 0..3 {
            let arrived = self.commands[queue].deliver(&mut world.rng);
            self.receive(queue as u16, &arrived)?;
            self.task(queue as u16).advance(&mut Context::from_waker(Waker::noop()), world.now)?;
            let output = self.output(queue as u16);
            self.responses[queue].segments.push_back(output);
        }
        Ok(())
    }
}

#[derive(Clone, Copy)]
struct Attempt {
    node: usize,
    number: u32,
}

pub(super) struct Host {
    paths: [Path; NODES],
    lost: Vec<Path>,
    /// The node that gets new commands.
    pub(super) preferred: usize,
    /// The outstanding write of each sector. The sector is also its command id.
    writes: [Option<Attempt>; SECTORS],
    attempts: u32,
}

impl Host {
    pub(super) fn new(nodes: &Nodes, world: &mut World) -> Self {
        let paths = std::array::from_fn(|node| Path::connect(node, nodes, world));
        Self { paths, lost: Vec::new(), preferred: 0, writes: [None; _], attempts: 0 }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.writes.iter().all(Option::is_none)
    }

    pub(super) fn write(&mut self, world: &mut World) {
        let sector = world.rng.within(0..SECTORS as u64) as usize;
        if self.writes[sector].is_none() {
            self.send(sector, world);
        }
    }

    fn send(&mut self, sector: usize, world: &mut World) {
        self.attempts += 1;
        let (node, number) = (self.preferred, self.attempts);
        world.trace.note(&[150, node as u64, sector as u64], || {
            format!("{node}: attempt {number} to write sector {sector}")
        });
        let mut write = wire::io(1, sector as u32, 512);
        write[0] |= (sector as u32) << 16;
        let (path, queue) = (&mut self.paths[node], world.rng.within(1..3) as usize);
        let write = capsule(write, &wire::bytes(&[number; 128]));
        match &mut path.unsent[queue] {
            Some(unsent) => unsent.push(write),
            None => path.commands[queue].segments.push_back(write),
        }
        self.writes[sector] = Some(Attempt { node, number });
    }

    /// Replaces the preferred controller, whose commands stay in the network, and retries on
    /// `next`.
    pub(super) fn fail_over(&mut self, next: usize, nodes: &Nodes, world: &mut World) {
        let node = std::mem::replace(&mut self.preferred, next);
        world.trace.note(&[151, node as u64], || format!("{node}: the host loses its controller"));
        let mut lost = std::mem::replace(&mut self.paths[node], Path::connect(node, nodes, world));
        lost.commands.iter_mut().for_each(|pipe| pipe.stall(&mut world.rng));
        self.lost.insert(0, lost);
        self.lost.truncate(LOST_MAX);
        for sector in 0..SECTORS {
            if self.writes[sector].is_some_and(|attempt| attempt.node == node) {
                world.counts.writes_failed_over += 1;
                self.send(sector, world);
            }
        }
    }

    pub(super) fn turn(&mut self, world: &mut World) -> Result<(), Violation> {
        let served = self.paths.iter_mut().chain(&mut self.lost).try_for_each(|it| it.serve(world));
        ensure(Liveness, served.is_ok(), || format!("a controller has ended: {served:?}"))?;
        for node in 0..NODES {
            let path = &mut self.paths[node];
            let [admin, mut io @ ..] =
                path.responses.each_mut().map(|it| it.deliver(&mut world.rng));
            if !admin.is_empty() {
                path.commands[0].segments.push_back(path.confirmation.clone());
            }
            for (queue, responses) in (1..).zip(&mut io) {
                if let Some(unsent) = path.unsent[queue].take_if(|_| !responses.is_empty()) {
                    path.commands[queue].segments.extend(unsent);
                    responses.clear();
                }
            }
            io.concat().chunks(RESPONSE_BYTES).try_for_each(|it| self.complete(it, world))?;
        }
        Ok(())
    }

    fn complete(&mut self, response: &[u8], world: &mut World) -> Result<(), Violation> {
        let (sector, answers) = (usize::from(response[20]), wire::answers(response));
        if answers == [PATH_ERROR] {
            world.counts.path_errors += 1;
            self.send(sector, world);
            return Ok(());
        }
        world.counts.writes_acked += 1;
        let is_stored =
            self.writes[sector].take().is_some_and(|it| it.number == world.disk[sector]);
        ensure(I4AckedMeansCommitted, is_stored && answers == [Answer::Done(0)], || {
            format!("sector {sector} holds attempt {} after {answers:x?}", world.disk[sector])
        })
    }
}
