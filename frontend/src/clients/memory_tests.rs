use super::*;

const MIB: usize = 1 << 20;

/// Creates a pool that has `bytes` free after the fixed cost of `connections` is deducted.
fn memory(bytes: usize, connections: usize) -> MemoryPool {
    MemoryPool::new(bytes + connections * CONNECTION_BYTES)
}

fn memory_budgets(memory: &MemoryPool, count: usize) -> Vec<MemoryBudget> {
    (0..count).map(|_| memory.open(Rc::default())).collect()
}

fn is_granted(memory_budget: &MemoryBudget) -> bool {
    memory_budget.poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

#[test]
fn small_requests_proceed_while_the_pool_is_exhausted() {
    let memory = memory(32 * MIB, 3);
    let all = memory_budgets(&memory, 3);
    assert_eq!(all[0].take(32 * MIB), Some(MemorySource::Pool));
    assert_eq!(all[1].take(MIB), None);
    assert_eq!(all[2].take(OWN_BYTES), Some(MemorySource::Own));
    assert_eq!(all[2].take(512), None, "the connection's own budget is used up");
    all[2].release(OWN_BYTES, MemorySource::Own);
    assert_eq!(all[2].take(512), Some(MemorySource::Own), "the released memory is available again");
    assert_eq!(memory.waiting(), 1);
    all[0].release(32 * MIB, MemorySource::Pool);
    assert!(is_granted(&all[1]) && !is_granted(&all[2]));
    assert_eq!(all[1].take(MIB), Some(MemorySource::Pool));
}

#[test]
fn large_requests_are_not_starved() {
    let memory = memory(32 * MIB, 4);
    let all = memory_budgets(&memory, 4);
    assert!(all[0].take(8 * MIB).is_some() && all[1].take(8 * MIB).is_some());
    assert_eq!(all[2].take(32 * MIB), None);
    assert_eq!(all[3].take(MIB), None, "16 MiB are free, but an earlier request is waiting");
    all[0].release(8 * MIB, MemorySource::Pool);
    assert!(!is_granted(&all[2]) && !is_granted(&all[3]));
    all[1].release(8 * MIB, MemorySource::Pool);
    assert_eq!(all[2].take(32 * MIB), Some(MemorySource::Pool));
    drop(all.into_iter().nth(2));
    assert_eq!(
        memory.free_bytes(),
        32 * MIB + 4 * CONNECTION_BYTES,
        "all memory is released at the end"
    );
    assert_eq!(memory.waiting(), 0);
}

#[test]
fn small_requests_are_not_starved_by_large_ones() {
    let memory = memory(32 * MIB, 3);
    let all = memory_budgets(&memory, 3);
    assert!(all[0].take(MIB).is_some(), "this loan is never released");
    assert_eq!(all[1].take(32 * MIB), None);
    assert_eq!(all[2].take(MIB), None, "the small request queues behind the large one");
    memory.turn();
    assert!(is_granted(&all[2]) && !is_granted(&all[1]));
    assert_eq!(all[2].take(MIB), Some(MemorySource::Pool));
    all[2].release(MIB, MemorySource::Pool);
    memory.turn();
    assert_eq!(all[2].take(MIB), None, "the connection has to wait for its next turn");
}

#[test]
fn a_stuck_device_takes_at_most_half_of_the_pool() {
    let memory = memory(256 * MIB, 17);
    let stuck: Rc<DeviceUsage> = Rc::default();
    let clients: Vec<_> = (0..16).map(|_| memory.open(stuck.clone())).collect();
    let taken = clients.iter().filter(|client| client.take(32 * MIB).is_some()).count();
    assert_eq!(taken, 4);
    assert_eq!(memory.waiting(), 12);
    // Connections that wait for their own device's loans do not block other devices.
    let other = memory.open(Rc::default());
    assert_eq!(other.take(32 * MIB), Some(MemorySource::Pool));
    assert_eq!(other.take(32 * MIB), Some(MemorySource::Pool));
    clients[0].release(32 * MIB, MemorySource::Pool);
    assert!(!clients.iter().any(is_granted), "the device still holds more than remains free");
    other.release(64 * MIB, MemorySource::Pool);
    assert_eq!(clients.iter().filter(|client| is_granted(client)).count(), 1);
}

#[test]
fn closing_a_waiting_connection_unblocks_the_queue() {
    let memory = memory(32 * MIB, 3);
    let mut all = memory_budgets(&memory, 3);
    assert!(all[0].take(32 * MIB).is_some());
    assert!(all[1].take(32 * MIB).is_none() && all[2].take(MIB).is_none());
    all[0].release(32 * MIB, MemorySource::Pool);
    assert!(is_granted(&all[1]) && !is_granted(&all[2]));
    drop(all.remove(1));
    assert!(is_granted(&all[1]), "a grant that was never taken passes to the next connection");
    drop(all);
    assert_eq!(memory.free_bytes(), 32 * MIB + 3 * CONNECTION_BYTES);
}

#[test]
fn a_client_is_stalled_only_if_it_is_idle_while_others_wait() {
    let memory = memory(32 * MIB, 2);
    let all = memory_budgets(&memory, 2);
    let watcher = all[0].watcher();
    let began = Instant::now();
    assert!(all[0].take(32 * MIB).is_some());
    all[0].set_clients_turn(true);
    assert!(!watcher.is_stalled(began));
    assert!(!watcher.is_stalled(began + 9 * STALLED_MAX), "no connection is waiting");
    let began = began + 9 * STALLED_MAX;
    assert!(all[1].take(MIB).is_none());
    assert!(!watcher.is_stalled(began + STALLED_MAX / 2));
    assert!(watcher.is_stalled(began + STALLED_MAX));
    all[0].moved(1);
    assert!(!watcher.is_stalled(began + STALLED_MAX));
    all[0].set_clients_turn(false);
    assert!(
        !watcher.is_stalled(began + 3 * STALLED_MAX),
        "a client that waits for the disks is not stalled"
    );
}

#[test]
fn connections_on_one_shard_are_charged_to_all_and_leave_room_for_the_largest_request() {
    let node = NodeMemory::new(8 * CONNECTION_BYTES, 2, CONNECTION_BYTES);
    let (crowded, other) = (node.clone().pool(), node.pool());
    let mut connections = memory_budgets(&crowded, 2);
    assert_eq!([crowded.free_bytes(), other.free_bytes()], [3 * CONNECTION_BYTES; 2]);
    connections.extend(memory_budgets(&crowded, 6));
    assert_eq!(connections[0].take(CONNECTION_BYTES), Some(MemorySource::Pool));
    assert_eq!([crowded.free_bytes(), other.free_bytes()], [0, CONNECTION_BYTES]);
}
