//! The seed and the number of cases of every property test.
//!
//! By default each run tries the same cases, so a test fails only because the code has changed. `PROPERTY_SEED` selects
//! other cases, and `PROPERTY_SCALE` multiplies their number.

use std::ops::Range;

use proptest::test_runner::{Config, RngSeed};

/// The configuration of a `proptest` test that runs `cases` cases by default.
pub fn config(cases: u32) -> Config {
    Run::from_environment().config(cases)
}

/// The seeds for a test that has its own generator and uses `default` by default.
pub fn seeds(default: Range<u64>) -> Range<u64> {
    Run::from_environment().seeds(default)
}

#[derive(Clone, Copy)]
struct Run {
    seed: u32,
    scale: u32,
}

impl Run {
    fn from_environment() -> Run {
        let run = Run { seed: number("PROPERTY_SEED", 0), scale: number("PROPERTY_SCALE", 1) };
        assert!(run.scale > 0, "PROPERTY_SCALE must be at least 1");
        // The output of a test is shown when it fails.
        println!("to repeat this run: PROPERTY_SEED={} PROPERTY_SCALE={}", run.seed, run.scale);
        run
    }

    fn config(self, cases: u32) -> Config {
        let default = Config::default();
        Config {
            cases: cases.saturating_mul(self.scale),
            max_local_rejects: default.max_local_rejects.saturating_mul(self.scale),
            max_global_rejects: default.max_global_rejects.saturating_mul(self.scale),
            rng_seed: RngSeed::Fixed(self.seed.into()),
            // A file of earlier failures would make the cases depend on the checkout.
            failure_persistence: None,
            ..default
        }
    }

    fn seeds(self, default: Range<u64>) -> Range<u64> {
        let first = (u64::from(self.seed) << 24) + default.start;
        first..first + (default.end - default.start) * u64::from(self.scale)
    }
}

fn number(name: &str, default: u32) -> u32 {
    let Some(text) = std::env::var_os(name) else { return default };
    let number = text.to_str().and_then(|text| text.parse().ok());
    number.unwrap_or_else(|| panic!("{name} must be a number below 2^32, not {text:?}"))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use proptest::test_runner::TestRunner;

    use super::*;

    fn cases(run: Run) -> Vec<u64> {
        let seen = RefCell::new(Vec::new());
        let record = |case| {
            seen.borrow_mut().push(case);
            Ok(())
        };
        TestRunner::new(run.config(5)).run(&(0..u64::MAX), record).unwrap();
        seen.into_inner()
    }

    #[test]
    fn the_seed_selects_the_cases_and_the_scale_multiplies_them() {
        let default = Run { seed: 0, scale: 1 };
        assert_eq!(cases(default), cases(default));
        assert_ne!(cases(default), cases(Run { seed: 1, ..default }));
        assert_eq!(cases(Run { scale: 3, ..default }).len(), 15);
        assert_eq!(default.seeds(2..4), 2..4);
        assert_eq!(Run { seed: 1, scale: 3 }.seeds(2..4), (1 << 24) + 2..(1 << 24) + 8);
    }
}
