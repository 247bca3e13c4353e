//! A queue that serves its flows in turn, so that one with a long backlog does not delay the others.
//!
//! This is deficit round robin (Shreedhar and Varghese, SIGCOMM 1995), except that a flow may overdraw its credit and
//! pays it back in later rounds. The items of one flow keep their order. The owner limits the length.

use std::collections::VecDeque;
use std::hash::Hash;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

#[derive(Debug)]
struct Flow<T> {
    /// Never empty. Each item has its cost.
    items: VecDeque<(u32, T)>,
    credit: i64,
}

/// Items of type `T`, in flows that are identified by `K`.
#[derive(Debug)]
pub struct FairQueue<K, T> {
    flows: HashMap<K, Flow<T>, FixedState>,
    /// The flows, in the order of their turns.
    round: VecDeque<K>,
    quantum: i64,
    len: usize,
    cost: u64,
}

impl<K: Copy + Eq + Hash, T> FairQueue<K, T> {
    /// An empty queue in which each flow may spend `quantum` per round.
    pub fn new(quantum: u32) -> Self {
        assert!(quantum > 0, "a flow without credit would never be served");
        FairQueue {
            flows: HashMap::default(),
            round: VecDeque::new(),
            quantum: quantum.into(),
            len: 0,
            cost: 0,
        }
    }

    /// Number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// The total cost of the items.
    pub fn cost(&self) -> u64 {
        self.cost
    }

    /// Number of flows that have items.
    pub fn flows(&self) -> usize {
        self.round.len()
    }

    /// Whether there is no item.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether this flow has items.
    pub fn contains(&self, flow: K) -> bool {
        !self.is_empty() && self.flows.contains_key(&flow)
    }

    /// Appends an item to its flow.
    pub fn push(&mut self, key: K, cost: u32, item: T) {
        let flow = self.flows.entry(key).or_insert_with(|| {
            self.round.push_back(key);
            Flow { items: VecDeque::new(), credit: self.quantum }
        });
        flow.items.push_back((cost, item));
        self.len += 1;
        self.cost += u64::from(cost);
    }

    /// Removes the next item of the flow whose turn it is.
    pub fn pop(&mut self) -> Option<T> {
        self.pop_among(|_| true)
    }

    /// The same among some of the flows. The others keep their places.
    pub fn pop_among(&mut self, is_eligible: impl Fn(&K) -> bool) -> Option<T> {
        loop {
            let place = self.round.iter().position(&is_eligible)?;
            let key = self.round[place];
            let flow = self.flows.get_mut(&key).expect("every flow of the round has items");
            if flow.credit <= 0 {
                flow.credit += self.quantum;
                self.round.remove(place);
                self.round.push_back(key);
                continue;
            }
            let (cost, item) = flow.items.pop_front().expect("a flow is never empty");
            flow.credit -= i64::from(cost);
            if flow.items.is_empty() {
                self.flows.remove(&key);
                self.round.remove(place);
            }
            self.len -= 1;
            self.cost -= u64::from(cost);
            return Some(item);
        }
    }

    /// All items, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.flows.values().flat_map(|flow| &flow.items).map(|(_, item)| item)
    }

    /// Removes the items that `keep` rejects.
    pub fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        self.flows.retain(|_, flow| {
            flow.items.retain(|(_, item)| keep(item));
            !flow.items.is_empty()
        });
        self.round.retain(|key| self.flows.contains_key(key));
        self.len = self.flows.values().map(|flow| flow.items.len()).sum();
        self.cost = self.flows.values().flat_map(|flow| &flow.items).map(|(cost, _)| u64::from(*cost)).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cost_and_flows_follow_the_items() {
        let mut queue = FairQueue::new(10);
        [('a', 1), ('a', 2), ('b', 4), ('c', 8)]
            .into_iter()
            .for_each(|(flow, cost)| queue.push(flow, cost, cost));
        assert_eq!((queue.cost(), queue.flows()), (15, 3));
        assert_eq!((queue.pop(), queue.cost(), queue.flows()), (Some(1), 14, 3));
        queue.retain(|item| *item != 4);
        assert_eq!((queue.cost(), queue.flows()), (10, 2));
    }

    fn drained(mut queue: FairQueue<char, char>) -> String {
        std::iter::from_fn(|| queue.pop()).collect()
    }

    #[test]
    fn flows_share_by_cost_and_keep_their_order() {
        let mut queue = FairQueue::new(2);
        "ABC".chars().for_each(|item| queue.push('x', 4, item));
        "abcdef".chars().for_each(|item| queue.push('y', 1, item));
        assert_eq!(queue.len(), 9);
        assert_eq!(drained(queue), "AabcdBefC");
    }

    #[test]
    fn flows_can_be_emptied() {
        let mut queue = FairQueue::new(1);
        "aabc".chars().for_each(|item| queue.push(item, 1, item));
        queue.retain(|item| *item != 'c');
        assert!(queue.contains('b') && !queue.contains('c'));
        assert_eq!(drained(queue), "aba");
    }
}
