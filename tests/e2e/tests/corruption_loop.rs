//! Each kind of corruption under load, with TLS and authentication. The command `corruption-loop` runs for longer.

use e2e::corrupt::Damage;
use e2e::corruption_loop::{CorruptionLoop, Moment};

/// Damage to an unused page needs no repair, and is tried again.
const ATTEMPTS_MAX: usize = 20;

#[test]
fn every_kind_of_corruption_is_repaired_under_load() {
    let mut run = CorruptionLoop::start(1);
    let moments = [Moment::Stopped, Moment::Killed].into_iter().cycle();
    for (damage, moment) in Damage::ALL.into_iter().zip(moments).chain([(Damage::BitFlip, Moment::Running)]) {
        assert!((0..ATTEMPTS_MAX).any(|_| run.round(damage, moment).was_repaired), "{damage:?}, {moment:?}");
    }
}
