//! Single-member cases that do not fit the matrix: healthy directories, backups, and the flags of `repair`.

use etcdserver::remedy::for_shell;
use harness::{Member, ours};

use super::Case;
use super::damage::{Damage, Damaged, Harm, Target};
use super::fixture::{Fixture, MARKED_KEY, Origin, applied_index};
use super::image::{DB, Image};
use super::judge::{Site, assert_new_cluster, must_serve};
use super::server::{Served, Start, options, start};
use super::tool::{Tally, assert_no_findings, check, check_all, etcdutl, execute, shell};

pub(crate) fn cases<'a>(own: &'a [Fixture], upstream: &'a [Fixture]) -> Vec<Case<'a>> {
    let of = |origin| own.iter().find(|fixture| fixture.origin == origin).unwrap();
    let case = |name: &str, fixture: &'a Fixture, run: fn(&Fixture, &Tally)| {
        Case::new(format!("{} scenario:{name}", fixture.name), move |tally| run(fixture, tally))
    };
    let mut cases: Vec<_> =
        own.iter().chain(upstream).map(|fixture| case("healthy", fixture, healthy)).collect();
    cases.extend([
        case("backup and WAL", of(Origin::Purged), backup_and_wal),
        case("backup and WAL", of(Origin::Restored), backup_and_wal),
        case("backup and corrupt WAL", of(Origin::Purged), backup_and_corrupt_wal),
        case("unconfirmed", of(Origin::Stopped), unconfirmed),
        case("repaired twice", of(Origin::Stopped), repaired_directory_loses_its_database),
        case("separate WAL directory", of(Origin::Killed), separate_wal_directory),
        case("forgotten WAL directory", of(Origin::Stopped), forgotten_wal_directory),
        case("lost WAL directory", of(Origin::Stopped), lost_wal_directory),
        case("received database", of(Origin::Purged), received_database),
        case("keys in a corrupt page", of(Origin::Purged), keys_in_a_corrupt_page),
        case("corrupt backup", of(Origin::Purged), corrupt_backup),
    ]);
    let (purged, other) = (of(Origin::Purged), of(Origin::Stopped));
    cases.push(Case::new("scenario:another cluster", |tally| files_of_another_cluster(purged, other, tally)));
    let young = of(Origin::Young);
    cases.push(Case::new("scenario:another cluster, no snapshot", |tally| {
        foreign_database(young, other, tally);
    }));
    cases
}

fn healthy(fixture: &Fixture, tally: &Tally) {
    let site = Site::new(&fixture.image);
    std::fs::write(site.path("backup.db"), &fixture.backup).unwrap();
    assert_no_findings(&site.data_dir);
    assert_no_findings(&site.data_dir.join("member"));
    let backup = check(&site.path("backup.db"));
    assert!(backup.ok && backup.findings.is_empty(), "{}", backup.json);
    let verdict = check(&site.data_dir);
    assert_eq!(verdict.last_index, fixture.last_index());
    let applied = Damaged::new(fixture, &[]).database_index.unwrap();
    assert_eq!(verdict.json["revision"], fixture.revision_at(applied));
    if fixture.origin == Origin::Killed {
        assert!(applied < fixture.last_index(), "the kill must leave writes that only the WAL has");
    }
    assert!(must_serve(&ours(), &site.data_dir).keys == *fixture.final_keys());
    tally.count("healthy without findings");
}

pub(crate) fn repair_line(site: &Site, flags: &str) -> String {
    format!("etcdutl repair {} {flags}", for_shell(site.data_dir.to_str().unwrap()))
}

fn repair_from_backup(damaged: &Damaged<'_>, flags: &str) -> Served {
    let site = Site::new(&damaged.image);
    let backup = site.path("backup.db");
    std::fs::write(&backup, &damaged.fixture.backup).unwrap();
    execute(&repair_line(&site, &format!("--snapshot {} {flags}", backup.display())));
    assert!(std::fs::read(&backup).unwrap() == damaged.fixture.backup, "the backup was changed");
    let repaired = site.repaired(&damaged.image);
    assert_no_findings(&repaired);
    let served = must_serve(&ours(), &repaired);
    assert!(served.requires_login);
    served
}

/// The WAL alone cannot rebuild these databases.
fn backup_and_wal(fixture: &Fixture, tally: &Tally) {
    let served = repair_from_backup(&Damaged::new(fixture, &[Damage(Target::Database, Harm::Missing)]), "");
    assert!(served.keys == *fixture.final_keys());
    assert_eq!((served.identity, served.revision), (fixture.identity, fixture.history.last_revision()));
    tally.count("repaired from a backup and the WAL");
}

fn backup_and_corrupt_wal(fixture: &Fixture, tally: &Tally) {
    let damages = [Damage(Target::Database, Harm::Zeroed), Damage(Target::Segment(0), Harm::Flipped)];
    let damaged = Damaged::new(fixture, &damages);
    let served = repair_from_backup(&damaged, "--stop-at-gap");
    let reached = damaged.reach(applied_index(&fixture.backup, fixture.backup.len() as u64).unwrap());
    assert!(served.keys == fixture.history.states[&fixture.revision_at(reached)]);
    assert_new_cluster(fixture, &served);
    assert_eq!(served.peer_urls, std::slice::from_ref(&fixture.peer_url));
    tally.count("repaired from a backup and the WAL");
}

fn unconfirmed(fixture: &Fixture, tally: &Tally) {
    let damaged = Damaged::new(fixture, &[Damage(Target::AllSegments, Harm::Missing)]);
    let site = Site::new(&damaged.image);
    let parent = site.data_dir.parent().unwrap();
    let before = Image::read(parent);
    for (flags, input, succeeds) in
        [("--in-place", "no\n", false), ("", "", false), ("--dry-run", "yes\n", true)]
    {
        let output =
            harness::output_with_input(&mut shell(&repair_line(&site, flags)), input, harness::PATIENCE);
        assert_eq!(output.status.success(), succeeds, "{output:?}");
        assert!(
            Image::read(parent) == before && parent.read_dir().unwrap().count() == 1,
            "{flags} changed files"
        );
    }
    tally.count("left alone without confirmation");
}

/// The WAL of a repaired directory need not hold the data, so a start must not rebuild an empty database from it.
fn repaired_directory_loses_its_database(fixture: &Fixture, tally: &Tally) {
    for damage in [Damage(Target::AllSegments, Harm::Missing), Damage(Target::Database, Harm::Zeroed)] {
        let damaged = Damaged::new(fixture, &[damage]);
        let site = Site::new(&damaged.image);
        execute(&repair_line(&site, "--in-place"));
        std::fs::remove_file(site.data_dir.join("member").join(DB)).unwrap();
        let verdict = check(&site.data_dir);
        match start(&ours(), &site.data_dir) {
            Start::Serves(served) => assert!(verdict.ok && served.keys == *fixture.final_keys()),
            Start::Exits { .. } => {
                assert!(!verdict.starts && verdict.remedy.is_none_or(|remedy| !remedy.lossless));
            }
        }
    }
    tally.count("damaged again after a repair");
}

fn separate_wal_directory(fixture: &Fixture, tally: &Tally) {
    let damaged = Damaged::new(fixture, &[Damage(Target::Database, Harm::Zeroed)]);
    let site = Site::new(&damaged.image);
    let wal_dir = site.path("the wal");
    std::fs::rename(site.data_dir.join("member/wal"), &wal_dir).unwrap();
    let flag = format!("--wal-dir={}", wal_dir.display());
    let mut member = Member::spawn(&ours(), &site.data_dir, options(&[&flag]));
    assert_eq!(member.wait(harness::PATIENCE), Some(1));

    // The server's own message is followed as printed, and the usual settings must work afterwards.
    let fatal: serde_json::Value = serde_json::from_str(member.log().lines().last().unwrap()).unwrap();
    let repair = fatal["error"].as_str().unwrap().split('`').find(|part| part.starts_with("etcdutl repair"));
    execute(repair.unwrap());
    assert!(check_all(&[&site.data_dir], &[&flag])[0].findings.is_empty());
    member.start_again();
    let served = Served::read(&member).unwrap();
    assert!(served.keys == *fixture.final_keys() && served.identity == fixture.identity);
    tally.count("repaired without loss");
}

fn lost_wal_directory(fixture: &Fixture, tally: &Tally) {
    let site = Site::new(&fixture.image);
    std::fs::remove_dir_all(site.data_dir.join("member/wal")).unwrap();
    let flag = format!("--wal-dir={}", site.path("lost").display());
    execute(&repair_line(&site, &format!("--in-place {flag}")));
    let served = Served::read(&Member::start(&ours(), &site.data_dir, options(&[&flag]))).unwrap();
    assert!(served.keys == *fixture.final_keys());
    assert_new_cluster(fixture, &served);
    tally.count("repaired as a new cluster with all keys");
}

/// The WAL alone cannot rebuild the database, but one that came with a snapshot is still there.
fn received_database(fixture: &Fixture, tally: &Tally) {
    let mut image = Damaged::new(fixture, &[Damage(Target::Database, Harm::Zeroed)]).image;
    let received = fixture.older_databases[1].clone();
    let index = applied_index(&received.bytes, received.len).unwrap();
    image.0.insert(format!("snap/{}", wal::snap::db_file_name(index)), received);
    let site = Site::new(&image);
    execute(&repair_line(&site, "--in-place"));
    let served = must_serve(&ours(), &site.repaired(&image));
    assert!(served.keys == *fixture.final_keys() && served.identity == fixture.identity);
    tally.count("repaired without loss");
}

/// A repair kept a page that failed its checksum, and did not name the keys whose values may be wrong.
fn keys_in_a_corrupt_page(fixture: &Fixture, tally: &Tally) {
    let site = Site::new(&Damaged::new(fixture, &[Damage(Target::Database, Harm::Flipped)]).image);
    let plan = execute(&repair_line(&site, "--dry-run"));
    let listed = plan.lines().find(|line| line.contains("check them after the repair")).expect(&plan);
    assert!(listed.contains(&format!("{MARKED_KEY:?}")), "{plan}");
    assert!(fixture.final_keys().keys().any(|key| !listed.contains(&format!("{key:?}"))), "{plan}");
    tally.count("keys in a corrupt page listed");
}

/// Returns the error of a repair that must reject this snapshot.
fn rejection(fixture: &Fixture, snapshot: &[u8]) -> String {
    let site = Site::new(&Damaged::new(fixture, &[Damage(Target::Database, Harm::Missing)]).image);
    let file = site.path("backup.db");
    std::fs::write(&file, snapshot).unwrap();
    let output =
        etcdutl(&["repair", site.data_dir.to_str().unwrap(), "--yes", "--snapshot", file.to_str().unwrap()]);
    assert_eq!((output.code, file.parent().unwrap().read_dir().unwrap().count()), (1, 2), "{output:?}");
    output.stderr
}

/// The only remedy for a corrupt backup is another one.
fn corrupt_backup(fixture: &Fixture, tally: &Tally) {
    let mut flipped = fixture.backup.clone();
    flipped[fixture.backup.len() / 2] ^= 1;
    let file = tempfile::NamedTempFile::new().unwrap();
    for bytes in [&flipped[..], &fixture.backup[..fixture.backup.len() / 2], &[]] {
        std::fs::write(&file, bytes).unwrap();
        let verdict = check(file.path());
        assert!(!verdict.ok, "{}", verdict.json);
        assert!(rejection(fixture, bytes).to_lowercase().contains("use another snapshot"));
        tally.resolve(&verdict);
    }
    backup_and_wal(fixture, tally);
}

/// Both clusters ran the same requests, so their indexes and terms are alike.
fn files_of_another_cluster(fixture: &Fixture, other: &Fixture, tally: &Tally) {
    let message = rejection(fixture, &other.backup);
    assert!(message.contains("another cluster"), "{message}");
    let mut image = fixture.image.clone();
    *image.file(DB) = other.image.0[DB].clone();
    let site = Site::new(&image);
    let verdict = check(&site.data_dir);
    assert!(!verdict.ok && !verdict.starts, "{}", verdict.json);
    assert!(verdict.remedy.as_ref().is_none_or(|remedy| remedy.commands.is_empty()), "{}", verdict.json);
    assert!(matches!(start(&ours(), &site.data_dir), Start::Exits { code: Some(1), .. }));
    tally.count("rejected as belonging to another cluster");
}

/// No snapshot record names the members here, and the WAL can replace the whole database.
fn foreign_database(fixture: &Fixture, other: &Fixture, tally: &Tally) {
    let mut damaged = Damaged::new(fixture, &[Damage(Target::Database, Harm::Missing)]);
    damaged.image.0.insert(DB.to_owned(), other.older_databases[0].clone());
    super::judge::judge(&damaged, tally);
}

/// A repair with a mistyped `--wal-dir` replaced a healthy member. One without the flag left a new database that the
/// server then combined with the old WAL.
fn forgotten_wal_directory(fixture: &Fixture, tally: &Tally) {
    let site = Site::new(&fixture.image);
    let (dir, wal_dir) = (site.data_dir.to_str().unwrap(), site.path("wal"));
    let flag = format!("--wal-dir={}", wal_dir.display());
    let mistyped = etcdutl(&["repair", dir, &flag, "--in-place", "--yes"]);
    assert!(mistyped.code != 0 && mistyped.stderr.contains("correct or omit --wal-dir"), "{mistyped:?}");

    std::fs::rename(site.data_dir.join("member/wal"), &wal_dir).unwrap();
    let plan = execute(&repair_line(&site, "--in-place"));
    assert!(plan.contains("If the member runs with --wal-dir, stop here"), "{plan}");
    let mut member = Member::spawn(&ours(), &site.data_dir, options(&[&flag]));
    assert_eq!(member.wait(harness::PATIENCE), Some(1));
    assert!(member.log().contains("Either omit --wal-dir"), "{}", member.log());
    assert_eq!(must_serve(&ours(), &site.data_dir).keys.len(), fixture.final_keys().len());
    tally.count("mistakes that are reported");
}
