//! The benchmark of a pass. It compares CPU times, so other tests may run beside it.

use super::*;

/// Checks that a pass at 256 nodes and 65,536 volumes takes at most 15 times as long as one at a
/// tenth of that. `prepare` takes those two numbers, and returns the pass.
pub(crate) fn check_growth<Pass: Fn()>(name: &str, prepare: impl Fn(usize, usize) -> Pass) {
    let passes = [prepare(26, 6554), prepare(256, 65_536)];
    let rounds = [(); 3].map(|()| passes.each_ref().map(time_ms));
    let [small, large] = [0, 1].map(|size| {
        let mut times = rounds.map(|it| it[size]);
        times.sort_by(f64::total_cmp);
        times[1]
    });
    println!("{name}: {small:.1} ms and {large:.1} ms, {:.1} times as long", large / small);
    assert!(large <= 15.0 * small, "{name}");
}

/// Repeats a pass until the clock's resolution of 10 ms no longer matters.
fn time_ms(pass: impl Fn()) -> f64 {
    let (began, mut runs) = (cpu_ms(), 0.0);
    while cpu_ms() < began + 300.0 {
        pass();
        runs += 1.0;
    }
    (cpu_ms() - began) / runs
}

/// The sum of this thread's `utime` and `stime`, which proc_pid_stat(5) describes.
fn cpu_ms() -> f64 {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
    let fields = stat.rsplit_once(')').unwrap().1.split_whitespace();
    fields.skip(11).take(2).map(|ticks| 10.0 * ticks.parse::<f64>().unwrap()).sum()
}

/// Nodes with four drives in four zones. The volumes have three replicas on the first `used` nodes,
/// and every 19th has four stripes.
fn populated(nodes: usize, used: usize, volumes: usize) -> Cluster {
    let mut cluster = Cluster::uniform(nodes, 4);
    cluster.drives.iter_mut().for_each(|drive| drive.capacity_bytes = 500 * GIB);
    cluster.nodes.iter_mut().enumerate().for_each(|(index, node)| node.zone = index % 4);
    for number in 0..volumes {
        let stripes = if number % 19 == 0 { 4 } else { 1 };
        let place = |n| on((number + n % 3) % used * 4 + (number / used + n / 3) % 4);
        cluster.add_at(volume(3, stripes, 2, 1), &Vec::from_iter((0..3 * stripes).map(place)));
    }
    cluster
}

#[test]
fn proofs() {
    for name in ["at rest", "new nodes", "drained node", "drained zone"] {
        check_growth(name, |nodes, volumes| {
            let used = if name == "new nodes" { nodes * 4 / 5 } else { nodes } / 4 * 4;
            let mut cluster = populated(nodes, used, volumes);
            for (index, node) in cluster.nodes.iter_mut().enumerate() {
                node.admission = match name {
                    "at rest" if index >= used => Admission::Closed,
                    "drained node" if index == 0 => Admission::Closed,
                    "drained zone" if node.zone == 0 => Admission::Closed,
                    _ => Admission::Open,
                };
            }
            cluster.measure();
            move || {
                let (mut planner, needs) = (Planner::new(cluster.clone()), cluster.needs());
                planner.book(&needs, LOOKAHEAD_MAX);
                let mut started = 0;
                for at in needs {
                    if let Some(to) = planner.destination(at, false) {
                        planner.begin(at, to);
                        started += 1;
                    }
                }
                assert_eq!(started + planner.improve().len() == 0, name == "at rest");
            }
        });
    }
}

#[test]
fn a_replica_that_fits_nowhere_is_compared_only_with_its_own_nodes() {
    let candidates = |size_gib: usize, data_gib: usize| {
        let mut cluster = Cluster::uniform(8, 1);
        cluster.overcommit_percent = Some(100);
        (0..8).for_each(|drive| cluster.add_at(volume(1, 1, size_gib, data_gib), &[on(drive)]));
        let (planner, at) = (cluster.planner(), StripeAt { volume: 0, stripe: 0 });
        let index = crate::planner::vacancies::Vacancies::new(&planner);
        BTreeSet::from_iter(planner.vacant_nodes(&index, at, |_| true)).len()
    };
    assert_eq!([candidates(50, 40), candidates(50, 42), candidates(51, 1)], [8, 1, 1]);
}
