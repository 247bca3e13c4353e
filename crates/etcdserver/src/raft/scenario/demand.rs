//! Whether a member with a full disk learns that the cluster needs it.

use super::harness::Sim;
use super::late::three;
use crate::Config;
use crate::effect::RaftInput;
use crate::raft::Demand;

fn demand_after_a_while(sim: &mut Sim, id: u64) -> Demand {
    sim.tick(&sim.ids(), 30);
    sim.node(id).unwrap().demand()
}

#[test]
fn the_leader_counts_the_other_voters_that_respond_and_have_space() {
    for full_one_leads in [false, true] {
        let (mut sim, leader, others) = three(Config::default());
        let (full, second) = if full_one_leads { (leader, others[0]) } else { (others[0], leader) };
        sim.node(full).unwrap().is_disk_full = true;
        assert_eq!(demand_after_a_while(&mut sim, full), Demand::Dispensable);
        for id in [second, others[1]] {
            sim.node(id).unwrap().is_disk_full = true;
            assert_eq!(demand_after_a_while(&mut sim, full), Demand::Leader);
            sim.node(id).unwrap().is_disk_full = false;
        }
        sim.crash(others[1], 0);
        assert_eq!(demand_after_a_while(&mut sim, full), Demand::Leader);
        sim.crash(second, 0);
        assert_eq!(demand_after_a_while(&mut sim, full), Demand::Nobody);
    }
}

#[test]
fn a_candidate_that_cannot_win_shows_that_the_member_is_needed() {
    let (mut sim, leader, others) = three(Config::default());
    sim.crash(others[1], 0);
    sim.step(leader, RaftInput::Propose(vec![super::harness::put(leader, 1)]));
    sim.settle();
    sim.step(others[0], RaftInput::Aside(Some(Vec::new())));
    sim.crash(leader, 0);
    sim.start(others[1]);
    assert_eq!(demand_after_a_while(&mut sim, others[0]), Demand::Candidate);
}
