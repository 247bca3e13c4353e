//! Which members must serve during a partition, and which must not.

use crate::machine::Machine;
use crate::world::World;

pub(super) struct Reach {
    voters: usize,
    running: Vec<usize>,
    cuts: Vec<(usize, usize)>,
}

impl Reach {
    pub(super) fn of(world: &World<'_>) -> Reach {
        Reach {
            voters: world.plan.voters,
            running: world.select(Machine::can_respond),
            cuts: world.cuts.clone(),
        }
    }

    /// TCP needs both directions.
    fn connects(&self, a: usize, b: usize) -> bool {
        a == b || !(self.cuts.contains(&(a, b)) || self.cuts.contains(&(b, a)))
    }

    fn possible_leaders(&self, among: &[usize]) -> Vec<usize> {
        let has_quorum =
            |a: &usize| among.iter().filter(|b| self.connects(*a, **b)).count() > self.voters / 2;
        among.iter().copied().filter(has_quorum).collect()
    }

    /// The members that reach whoever is elected.
    pub(super) fn serving(&self) -> Vec<usize> {
        let leaders = self.possible_leaders(&self.running);
        leaders.iter().copied().filter(|i| leaders.iter().all(|leader| self.connects(*i, *leader))).collect()
    }

    /// The members that reach no possible leader. Only cuts count, because a signal takes effect after it is sent.
    pub(super) fn cut_off(&self) -> Vec<usize> {
        let leaders = self.possible_leaders(&Vec::from_iter(0..self.voters));
        (0..self.voters).filter(|i| !leaders.iter().any(|leader| self.connects(*i, *leader))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_members_that_reach_every_possible_leader_must_serve() {
        let reach = |running: &[usize], cuts: &[(usize, usize)]| {
            let reach = Reach { voters: 3, running: running.to_vec(), cuts: cuts.to_vec() };
            (reach.serving(), reach.cut_off())
        };
        assert_eq!(reach(&[0, 1, 2], &[(0, 1), (0, 2)]), (vec![1, 2], vec![0]));
        assert_eq!(reach(&[0, 1, 2], &[(0, 2)]), (vec![1], vec![]));
        assert_eq!(reach(&[0, 1, 2], &[(0, 1), (1, 2), (2, 0)]), (vec![], vec![0, 1, 2]));
        assert_eq!(reach(&[0, 2], &[]), (vec![0, 2], vec![]));
    }
}
