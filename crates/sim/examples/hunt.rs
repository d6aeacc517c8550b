//! Runs the simulator with mutants enabled, outside the test suite.
//!
//! `cargo run -p holdfast-sim --features mutants --example hunt -- …`
//!
//! - no arguments: finds a seed that catches each mutant, and records it for the tests;
//! - `--table`: prints the table of `docs/development/mutants.md`;
//! - `MUTANT SCENARIO [SEEDS [FIRST]]`: prints how these seeds detect the mutant.

#[cfg(feature = "mutants")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    use holdfast_sim::{mutants, runs::Scenario};
    use holdfast_types::mutant::Mutant;
    let args: Vec<String> = std::env::args().skip(1).collect();
    // Mutants often make the code under test panic, so panic messages are suppressed.
    std::panic::set_hook(Box::new(|_| {}));
    match args.first().map(String::as_str) {
        None => record_seeds()?,
        Some("--table") => print!("{}", mutants::table()),
        Some(name) => {
            let mutant = Mutant::ALL.iter().find(|mutant| format!("{mutant:?}") == name);
            let mutant = *mutant.ok_or("unknown mutant")?;
            let scenario = args.get(1).and_then(|name| Scenario::named(name));
            let scenario = scenario.ok_or("the second argument must name a scenario")?;
            let number =
                |at: usize, default: u64| args.get(at).map_or(Ok(default), |it| it.parse());
            let (seeds, first) = (number(2, 100)?, number(3, 0)?);
            for seed in first..first + seeds {
                if let Some((how, what)) = mutants::run_mutated(mutant, scenario, seed) {
                    println!("seed {seed}: {how:?}: {what}");
                }
            }
        }
    }
    Ok(())
}

/// Searches on all cores. The record keeps the seeds that were found even if a mutant survives.
#[cfg(feature = "mutants")]
fn record_seeds() -> Result<(), Box<dyn std::error::Error>> {
    use holdfast_sim::mutants::{CASES, Seeds, catching_seed};
    use std::sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc,
    };
    let recorded = Seeds::load()?;
    let next = AtomicUsize::new(0);
    let (sender, found) = mpsc::channel();
    let search = || {
        while let Some(case) = CASES.get(next.fetch_add(1, Ordering::Relaxed)) {
            let mutant = case.0;
            if let Some(seed) = catching_seed(case, recorded.of(mutant)) {
                println!("Seed {seed} catches {mutant:?}.");
                // The receiver outlives the search.
                let _ = sender.send((mutant, seed));
            } else {
                println!("No seed catches {mutant:?}.");
            }
        }
    };
    let threads = std::thread::available_parallelism()?.get();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(search);
        }
    });
    let found: Vec<_> = found.try_iter().collect();
    let survivors = CASES.len() - found.len();
    Seeds::store(found)?;
    if survivors > 0 {
        return Err(format!("{survivors} mutants survived").into());
    }
    Ok(())
}

#[cfg(not(feature = "mutants"))]
fn main() {
    eprintln!("this example needs `--features mutants`");
}
