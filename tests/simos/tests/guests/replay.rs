//! A seed decides everything that a guest can see.

use crate::{is_guest, simulate};
use std::collections::{BTreeSet, HashSet};
use std::sync::Mutex;
use std::time::Instant;

#[test]
fn a_seed_repeats_the_order_of_threads_the_times_the_hashes_and_the_addresses() {
    if is_guest() {
        let order = Mutex::new(Vec::new());
        std::thread::scope(|threads| {
            for number in 0..8 {
                let order = &order;
                threads.spawn(move || order.lock().unwrap().push(number));
            }
        });
        println!("\norder {order:?}");
        return println!("{:?} {:p} {:?}", Instant::now(), &order, HashSet::<u8>::from_iter(0..20));
    }
    let outputs = || {
        (1..=10).map(|seed| String::from_utf8(simulate(seed).stdout).unwrap()).collect::<Vec<_>>()
    };
    let first = outputs();
    assert_eq!(first, outputs());
    let orders: BTreeSet<_> =
        first.iter().flat_map(|it| it.lines()).filter(|it| it.starts_with("order")).collect();
    assert!(orders.len() > 5, "{orders:?}");
}

#[test]
fn a_call_that_is_not_simulated_stops_the_run() {
    if is_guest() {
        panic!("the call returned {:?}", rustix::process::getpriority_process(None));
    }
    let output = simulate(1);
    assert_eq!(output.status.code(), Some(125));
    assert!(String::from_utf8_lossy(&output.stderr).contains("system call 140 "));
}
