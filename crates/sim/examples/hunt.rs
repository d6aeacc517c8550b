//! Runs the simulator with mutants enabled, outside the test suite.
//!
//! `cargo run -p holdfast-sim --features mutants --example hunt -- …`
//!
//! - no arguments: runs every mutant, and prints a seed that catches it;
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
        None => {
            for case in mutants::CASES {
                println!("{:?}: {:?}", case.0, mutants::catching_seed(case));
            }
        }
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

#[cfg(not(feature = "mutants"))]
fn main() {
    eprintln!("this example needs `--features mutants`");
}
