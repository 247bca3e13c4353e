//! Watchers that are served from the key index, because very many are behind.

use std::collections::BTreeMap;

use super::*;
use crate::RangeEnd;
use crate::watch::catch_up::FLOOD_WATCHERS;

/// The events that each of so many watchers gets, and the most watchers that one step has served.
fn caught_up(watchers: i64) -> (BTreeMap<i64, Vec<Bytes>>, usize) {
    let mut bench = Bench::new();
    for round in 0..12 {
        let value = round.to_string();
        bench.apply(&[
            ("k0", Some(&value)),
            ("k1", Some(&value)),
            ("k1", None),
            ("k2", (round % 3 > 0).then_some("x")),
        ]);
    }
    // More changes than the key index is searched for.
    (0..1_100).for_each(|_| bench.apply(&[("k3", Some("hot"))]));
    bench.deliver();
    bench.store.schedule_compaction(4).unwrap();
    let view = bench.view();
    for id in 1..=watchers {
        // The first 120 are all different, and include the expensive ones.
        let key = if id <= 120 { id % 5 } else { id % 3 };
        let spec = WatchSpec {
            stream: 1,
            id,
            key: format!("k{key}").into(),
            end: RangeEnd::Single,
            start_revision: [4, 5, 9][(id / 5 % 3) as usize] + i64::from(id > 120),
            prev_kv: id / 15 % 2 == 1,
            no_put: id / 30 % 2 == 1,
            no_delete: id / 60 % 2 == 1,
            progress_notify: false,
            fragment: false,
        };
        bench.hub.create(spec, &view).unwrap();
    }
    let (mut seen, mut most, mut is_behind) = (BTreeMap::<i64, Vec<Bytes>>::new(), 0, true);
    while is_behind {
        is_behind = bench.hub.catch_up(&view, 256 << 10, &mut bench.out).unwrap();
        most = most.max(bench.out.len());
        for output in bench.out.drain(..) {
            let Kind::Events { events, .. } = output.kind else { panic!("{output:?}") };
            seen.entry(output.watch_ids[0])
                .or_default()
                .extend(events.iter().map(|event| event.encode().unwrap()));
        }
    }
    assert_eq!(bench.hub.counts().slow, 0);
    (seen, most)
}

#[test]
fn a_flood_gets_the_same_events_in_small_steps() {
    let (few, _) = caught_up(120);
    let (mut many, most) = caught_up(4 * FLOOD_WATCHERS as i64);
    assert!(most <= FLOOD_WATCHERS, "{most}");
    assert!(few.len() > 40 && many.len() > FLOOD_WATCHERS);
    many.retain(|id, _| *id <= 120);
    assert_eq!(many, few);
}

/// Regression: only the events that a watcher got counted as work, so one step examined up to 320,000 other records.
#[test]
fn the_history_of_other_keys_is_passed_in_small_steps() {
    let mut bench = Bench::new();
    (0..120).for_each(|_| bench.apply(&[("busy", Some("v")); 100]));
    bench.put("quiet", "v");
    let (id, view) = (bench.watch(1, "quiet", 1), bench.view());
    let has_more = [(); 3].map(|()| bench.hub.catch_up(&view, 256 << 10, &mut bench.out).unwrap());
    assert_eq!(has_more, [true, true, false]);
    assert_eq!(bench.seen(), [events(id, 122, &["put quiet=v @122"])]);
}
