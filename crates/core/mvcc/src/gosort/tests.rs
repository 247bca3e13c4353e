//! Compares with what Go's own sort did with the same input.

use super::sort;

const EXPECTED: &str = include_str!("../../testdata/go-sort.txt");

/// Values for the shapes in the table: random, ascending, descending, cyclic, and ascending with some out of
/// place.
fn value(shape: u32, at: u64, len: u64, kinds: u64, random: u64) -> u64 {
    match shape {
        0 => random % kinds,
        1 => at * kinds / len,
        2 => (len - at) * kinds / len,
        3 => at % kinds,
        _ if random.is_multiple_of(20) => 0,
        _ => at * kinds / len,
    }
}

#[test]
fn equal_elements_come_in_gos_order() {
    let mut rows = 0;
    for row in EXPECTED.lines().filter(|line| !line.starts_with('#')) {
        let fields: Vec<&str> = row.split(' ').collect();
        let [len, kinds, shape] = [0, 1, 2].map(|at| fields[at].parse::<u64>().unwrap());
        let mut random = len;
        let mut items: Vec<(u64, u64)> = (0..len)
            .map(|at| {
                random =
                    random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (value(shape as u32, at, len, kinds, random >> 33), at)
            })
            .collect();
        match fields[3] {
            "true" => sort(&mut items, |a, b| b.0 < a.0),
            _ => sort(&mut items, |a, b| a.0 < b.0),
        }
        let hash = items
            .iter()
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, (_, at)| (hash ^ at).wrapping_mul(0x0100_0000_01b3));
        assert_eq!(format!("{hash:016x}"), fields[4], "{row}");
        rows += 1;
    }
    assert_eq!(rows, 280);
}

/// Many equal elements and many bad pivots, so that heapsort is reached too.
#[test]
fn the_result_is_sorted_whatever_the_pivots() {
    for len in 0..300_u64 {
        for step in [1, 7, 31, 97] {
            let mut items: Vec<u64> = (0..len).map(|at| (at * step % 61) ^ (at & step)).collect();
            let mut expected = items.clone();
            expected.sort_unstable();
            sort(&mut items, |a, b| a < b);
            assert_eq!(items, expected);
        }
    }
}
