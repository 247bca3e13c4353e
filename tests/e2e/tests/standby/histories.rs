//! Which history a backup, a restore and a promotion use, after compactions, failovers and wrong clocks.

use harness::ours;

use super::{BUMP, CATCH_UP, PROMOTE, on, save, start_promoted, status, with_standby};
use crate::backup::writer::{MARK_DUE, Site};

/// Runs the printed command that contains `text`, and returns its output.
fn follow_advice(site: &Site, message: &str, text: &str) -> String {
    let mut commands = message.lines().filter_map(|line| line.strip_prefix("  etcdctl "));
    let command = commands.find(|command| command.contains(text)).unwrap_or_else(|| panic!("{message}"));
    site.run(ours().etcdctl, command).ok()
}

#[test]
fn one_write_and_a_compaction_continue_the_timeline() {
    let site = with_standby();
    site.log_of("put a 2");
    save(&site, "compact 3");
    site.log_of(CATCH_UP);
    assert_eq!((site.timelines().len(), &status(&site)["revision"]), (1, &3.into()));
}

#[test]
fn an_emptied_source_is_recognized_after_it_has_compacted() {
    let mut site = with_standby();
    site.log_of("put b 1");
    save(&site, "put c 1");
    site.member.kill();
    site.run("rm", "-r m").ok();
    site.member.start_again();
    (0..6).for_each(|value| drop(site.log_of(&format!("put a {value}"))));
    site.log_of("compact 7");
    for command in ["backup bk --once", CATCH_UP, "backup restore bk --data-dir=restored"] {
        site.rejects(command, MARK_DUE);
    }
    let (refusal, own) = (site.ctl(PROMOTE).stderr, site.timeline(0));
    for text in [
        format!("The standby holds timeline {own} at revision 4."),
        format!("Timeline {own} has 3 keys"),
        format!("To restore timeline {own}, run"),
        format!("To restore timeline {}, run", site.timeline(1)),
    ] {
        assert!(refusal.contains(&text), "{text}: {refusal}");
    }
    assert!(follow_advice(&site, &refusal, "--force").contains("Promoted revision 4 "));
}

/// A promotion printed the restore of a timeline that lacks its last revision, and that command failed.
#[test]
fn a_rejected_promotion_offers_only_restores_that_work() {
    let site = with_standby();
    site.log_of("backup restore bk --data-dir=new");
    assert_eq!(on(&site, &start_promoted(&site, &ours()), "backup bk --once").code, 1);
    site.log_of("put a 2");
    site.rejects("backup bk --once", MARK_DUE);
    // As after an outage with a compaction, a revision is known that no file has.
    site.files("changes-").into_iter().for_each(|file| std::fs::remove_file(file).unwrap());
    let refusal = site.ctl("standby promote --dir=sb --data-dir=other --yes").stderr;
    let offered: Vec<&str> = refusal.lines().filter(|line| line.starts_with("To restore timeline")).collect();
    assert_eq!(offered, [format!("To restore timeline {}, run:", site.timeline(1))], "{refusal}");
    follow_advice(&site, &refusal, "--timeline");
}

#[test]
fn a_standby_changes_its_timeline_only_for_a_mark_and_keeps_its_copy_until_then() {
    let site = with_standby();
    let position = || (status(&site)["timeline"].clone(), status(&site)["revision"].clone());
    site.log_of("backup restore bk --data-dir=new");
    let restored = start_promoted(&site, &ours());
    on(&site, &restored, "put a restored").ok();
    assert_eq!(on(&site, &restored, "backup bk --once").code, 1);
    site.rejects(CATCH_UP, MARK_DUE);
    assert_eq!(position(), (site.timeline(0).into(), 2.into()));

    site.mark(1);
    let snapshot = site.files("full-").pop().unwrap();
    let content = std::fs::read(&snapshot).unwrap();
    std::fs::write(&snapshot, &content[..content.len() / 2]).unwrap();
    let promote = "standby promote --dir=sb --data-dir=promoted --yes";
    assert_eq!([CATCH_UP, promote].map(|command| site.ctl(command).code), [1, 1]);
    assert_eq!(position(), (site.timeline(0).into(), 2.into()));
    std::fs::write(&snapshot, content).unwrap();
    let report = site.ctl(promote).ok();
    assert!(report.contains(&format!("Promoted revision {} ", BUMP + 3)), "{report}");
}

#[test]
fn an_old_site_that_comes_back_makes_the_operator_choose() {
    let site = with_standby();
    site.log_of(PROMOTE);
    let promoted = start_promoted(&site, &ours());
    on(&site, &promoted, "put a promoted").ok();
    assert_eq!(on(&site, &promoted, "backup bk --once").code, 1);
    site.mark(1);
    site.log_of("standby follow bk --dir=second --once");

    site.log_of("put a abandoned");
    site.rejects("backup bk --once", "has grown since the mark");
    assert_eq!(on(&site, &promoted, "backup bk --once").code, 1);
    let [old, new] = &site.timelines()[..] else { panic!("each cluster continues its timeline") };
    let name = |path: &std::path::Path| path.file_name().unwrap().to_str().unwrap().to_owned();
    let rejected = site.ctl("backup restore bk --data-dir=restored");
    assert!(rejected.code == 1 && !site.path("restored").exists(), "{rejected:?}");
    let restored = follow_advice(&site, &rejected.stderr, &name(new));
    assert!(restored.contains(&format!("Restored revision {} ", BUMP + 3)), "{restored}");

    let rejected = site.ctl("standby promote --dir=second --data-dir=other --yes");
    assert!(follow_advice(&site, &rejected.stderr, &name(old)).contains("Restored revision 3 into other"));
    site.log_of(&format!("backup mark bk --timeline={}", name(new)));
    site.log_of("standby promote --dir=second --data-dir=third --yes");
}

#[test]
fn a_standby_whose_timeline_has_expired_is_not_promoted_below_its_successor() {
    let site = with_standby();
    site.log_of("backup restore bk --data-dir=new");
    assert_eq!(on(&site, &start_promoted(&site, &ours()), "backup bk --once").code, 1);
    std::fs::remove_dir_all(&site.timelines()[0]).unwrap();
    let rejected = site.ctl("standby promote --dir=sb --data-dir=late --yes");
    let report = follow_advice(&site, &rejected.stderr, "--force");
    assert!(report.ends_with(&format!("starts at revision {}\n", 2 * BUMP + 2)), "{report}");
}

#[test]
fn files_from_a_wrong_clock_make_nothing_look_current() {
    let site = with_standby();
    save(&site, "put a 2");
    let file = site.files("changes-").pop().unwrap();
    let name = file.file_name().unwrap().to_str().unwrap();
    let time: i64 = name.split('-').nth(3).unwrap().parse().unwrap();
    let ahead = name.replace(&time.to_string(), &(time + 86_400_000).to_string());
    std::fs::rename(&file, file.with_file_name(ahead)).unwrap();
    std::fs::remove_file(file.with_file_name("checkpoint.json")).unwrap();
    site.log_of(CATCH_UP);
    site.rejects("standby status --dir=sb --max-lag=1h", "dated in the future");
    save(&site, "put a 3");
    site.log_of(CATCH_UP);
    site.log_of("standby status --dir=sb --max-lag=1h");
    site.log_of("backup status bk --max-age=1h");
    site.rejects("standby status --dir=sb --max-lag=1ms", "lags by more");
}

#[test]
fn neither_a_promotion_nor_a_restore_inherits_an_alarm() {
    let mut site = Site::new();
    site.member.kill();
    site.run("rm", "-r m").ok();
    let flags = vec!["--quota-backend-bytes=500000".to_owned()];
    site.member =
        harness::Member::start(&ours(), &site.path("m"), harness::Options { flags, ..Default::default() });
    let put = ["--endpoints", &site.member.endpoint(), "put", "large"];
    assert_ne!(harness::run_with_input(&ours().etcdctl, &put, &"x".repeat(600_000)).code, 0);
    crate::backup::writer::eventually("the alarm", || site.ctl("alarm list").ok().contains("NOSPACE"));
    site.log_of("backup bk --once");
    site.log_of(CATCH_UP);
    for command in [PROMOTE, "backup restore bk --data-dir=restored"] {
        assert!(site.log_of(command).contains("had the alarm NOSPACE"), "{command}");
    }
    assert_eq!(on(&site, &start_promoted(&site, &ours()), "alarm list").ok(), "");
}
