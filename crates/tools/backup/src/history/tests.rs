//! A seeded search over the lives of clusters that share a repository, and the cases that it does not generate.

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;

const BUMP: i64 = 1_000_000;

/// A cluster, which is abandoned once a later one exists.
struct Site {
    id: u64,
    revision: i64,
    clock_error: i64,
    /// Whether it has been backed up since it was abandoned, and with new revisions.
    is_back: bool,
    has_diverged: bool,
}

struct World {
    histories: Vec<History>,
    sites: Vec<Site>,
    now: i64,
}

impl World {
    fn new() -> World {
        World { histories: Vec::new(), sites: Vec::new(), now: 1_000_000_000_000 }
    }

    /// A new cluster from a bumped restore, and its first backup.
    fn fail_over(&mut self, clock_error: i64) {
        let revision = self.histories.iter().map(|it| it.last_revision).max().unwrap_or(0) + BUMP;
        let id = self.sites.len() as u64 + 1;
        self.sites.iter_mut().for_each(|site| (site.is_back, site.has_diverged) = (false, false));
        self.sites.push(Site { id, revision, clock_error, is_back: false, has_diverged: false });
        self.back_up(self.sites.len() - 1, 0, true);
    }

    /// As the writer does it. Without a proof, it begins a timeline.
    fn back_up(&mut self, nth: usize, writes: i64, has_proof: bool) {
        self.now += 1000;
        let is_abandoned = nth + 1 < self.sites.len();
        let site = &mut self.sites[nth];
        site.revision += writes;
        site.is_back |= is_abandoned;
        site.has_diverged |= is_abandoned && writes > 0;
        let time = self.now + site.clock_error;
        let claimed = decide(&self.histories, Claim::Cluster(site.id)).claimed.filter(|_| has_proof);
        let index = claimed.unwrap_or_else(|| {
            let begun_ms = self.histories.last().map_or(0, |it| it.begun_ms + 1).max(time);
            let succession = Some(Succession::new(&self.histories, site.id, site.revision, None));
            let history = History::single(Life::new(begun_ms, site.id).name, site.id, 0);
            self.histories.push(History { begun_ms, succession, first_revision: site.revision, ..history });
            self.histories.len() - 1
        });
        let history = &mut self.histories[index];
        if history.last_revision < site.revision {
            history.written_ms = time;
        }
        (history.last_revision, history.polled_ms) = (site.revision, time);
        // A timeline that the live cluster begins above an old site's revisions counts as a failback, and replaces it.
        if !is_abandoned && claimed.is_none() {
            self.sites.iter_mut().for_each(|site| site.has_diverged = false);
        }
    }

    fn provenance(&self) -> Provenance {
        Provenance { selectors: String::new(), histories: self.histories.iter().map(History::mark).collect() }
    }
}

fn request<'a>(provenance: Option<&'a Provenance>, clusters: &'a [u64]) -> Repetition<'a> {
    Repetition {
        provenance,
        clusters,
        first_revision: 2 * BUMP,
        selectors: "",
        is_pinned: false,
        is_same_command: true,
        is_unused_standby: false,
    }
}

#[test]
fn no_life_of_several_sites_selects_an_abandoned_history_or_doubts_an_intact_one() {
    let (mut certain, mut doubted) = (0, 0);
    for seed in property::seeds(0..2000) {
        let (mut rng, mut world) = (SmallRng::seed_from_u64(seed), World::new());
        world.fail_over(0);
        let (mut restored, mut is_source_changed) = (None, false);
        for step in 0..12 {
            let current = world.sites.len() - 1;
            let (writes, has_proof) = (rng.random_range(0..3), rng.random_bool(0.8));
            match rng.random_range(0..8) {
                0 | 1 => {
                    (restored, is_source_changed) = (Some(world.provenance()), false);
                    world.fail_over([0, 0, 86_400_000, -86_400_000][rng.random_range(0..4)]);
                }
                2 if current > 0 => {
                    world.back_up(rng.random_range(0..current), writes, has_proof);
                    is_source_changed |= writes > 0 || !has_proof;
                }
                _ => world.back_up(current, writes, has_proof),
            }
            let (at, site) = (format!("seed {seed}, step {step}"), world.sites.last().unwrap());
            let Decision { verdict, claimed, live } = decide(&world.histories, Claim::Latest);
            let is_current = |nth: &usize| {
                (world.histories[*nth].cluster, world.histories[*nth].last_revision)
                    == (site.id, site.revision)
            };
            assert!(live.iter().any(is_current), "{at}: the live history is no candidate");
            if verdict == Verdict::Live {
                assert!(is_current(&claimed.unwrap()), "{at}: an abandoned history was selected");
                assert!(world.sites.iter().all(|site| !site.has_diverged), "{at}: writes were ignored");
                certain += 1;
            } else {
                assert!(world.sites.iter().any(|site| site.is_back), "{at}: an intact repository is doubted");
                doubted += 1;
            }
            for (nth, history) in world.histories.iter().enumerate() {
                let standby = decide(&world.histories, Claim::Timeline(&history.name)).verdict;
                assert_eq!(standby == Verdict::Live, live == [nth], "{at}: a standby and a restore disagree");
            }
            if let Some(provenance) = &restored {
                let clusters = [site.id];
                let again = decide(&world.histories, Claim::Restored(request(Some(provenance), &clusters)));
                assert_eq!(again.verdict == Verdict::Live, !is_source_changed, "{at}: a repeated restore");
            }
        }
    }
    assert!(certain > 1000 && doubted > 1000, "{certain} and {doubted}");
}

fn two_sites() -> World {
    let mut world = World::new();
    world.fail_over(0);
    world.fail_over(0);
    world
}

#[test]
fn an_idle_old_site_is_a_candidate_until_it_is_outlasted() {
    let mut world = two_sites();
    world.back_up(0, 0, true);
    assert_eq!(decide(&world.histories, Claim::Latest).verdict, Verdict::Contested);
    world.now += OUTLAST_MS;
    world.back_up(1, 0, true);
    assert_eq!(decide(&world.histories, Claim::Latest).verdict, Verdict::Live);
}

#[test]
fn an_expired_timeline_is_remembered() {
    let mut world = two_sites();
    let expired = world.histories.remove(0);
    assert_eq!(decide(&world.histories, Claim::Timeline(&expired.name)).verdict, Verdict::Replaced);
    assert_eq!(decide(&world.histories, Claim::Timeline(&Life::new(1, 9).name)).verdict, Verdict::Unknown);
    world.back_up(0, 1, true);
    assert_eq!(decide(&world.histories, Claim::Latest).live, [0, 1]);
}

#[test]
fn timelines_of_earlier_releases_are_judged_by_their_times_and_revisions() {
    let live = |world: &World| {
        let legacy = |history: &History| History { succession: None, ..history.clone() };
        decide(&world.histories.iter().map(legacy).collect::<Vec<_>>(), Claim::Latest).live
    };
    assert_eq!(live(&two_sites()), [1]);
    for (writes, has_proof, expected) in
        [(1, true, vec![0, 1]), (1, false, vec![1, 2]), (2 * BUMP, false, vec![2])]
    {
        let mut world = two_sites();
        world.back_up(0, writes, has_proof);
        assert_eq!(live(&world), expected);
    }
}

#[test]
fn one_cluster_id_is_contested_only_if_its_histories_are_proven_to_differ() {
    for (differs, verdict) in [(false, Verdict::Live), (true, Verdict::Contested)] {
        let mut old = History::single(Life::new(1, 7).name, 7, 10);
        let succession = Some(Succession::new(&[old.clone()], 7, 5, differs.then_some(&old.name[..])));
        let new = History { succession, ..History::single(Life::new(2, 7).name, 7, 5) };
        old.last_revision += 1;
        assert_eq!(decide(&[old, new], Claim::Latest).verdict, verdict);
    }
}

#[test]
fn a_restore_is_identified_by_its_data() {
    let mut world = World::new();
    world.fail_over(0);
    let provenance = world.provenance();
    let (recorded, legacy) = (request(Some(&provenance), &[2]), request(None, &[2]));
    let verdict = |world: &World, request| decide(&world.histories, Claim::Restored(request)).verdict;
    assert_eq!(verdict(&world, Repetition { is_same_command: false, ..recorded }), Verdict::Live);
    assert_eq!(verdict(&world, Repetition { selectors: "--revision 4", ..recorded }), Verdict::Replaced);
    assert_eq!(verdict(&World::new(), recorded), Verdict::Unknown);
    assert_eq!(verdict(&world, legacy), Verdict::Unknown);
    assert_eq!(verdict(&world, Repetition { is_unused_standby: true, ..legacy }), Verdict::Replaced);
    world.back_up(0, 1, true);
    assert_eq!(verdict(&world, recorded), Verdict::Replaced);
    assert_eq!(verdict(&world, Repetition { is_pinned: true, ..recorded }), Verdict::Live);
    world.fail_over(0);
    assert_eq!(verdict(&world, legacy), Verdict::Unknown);
    world.fail_over(0);
    assert_eq!(verdict(&world, legacy), Verdict::Replaced);
}

/// The repository was created after the failover, so it did not know the old site, and took it for a restored cluster.
#[test]
fn an_old_site_that_the_repository_has_never_seen_replaces_nothing() {
    for (revision, verdict) in [(10, Verdict::Contested), (BUMP, Verdict::Live), (BUMP + 3, Verdict::Live)] {
        let mut world = World::new();
        world.fail_over(0);
        world.back_up(0, 5, true);
        world.sites.push(Site { id: 9, revision, clock_error: 0, is_back: false, has_diverged: false });
        world.back_up(1, 0, true);
        assert_eq!(decide(&world.histories, Claim::Latest).verdict, verdict, "at revision {revision}");
    }
}
