//! `standby status`: what a standby holds, and whether it is healthy.

use std::time::Duration;

use backup::duration;
use backup::past::shown;
use backup::status::now;
use cli::{Command, Exit, Flag, Invocation, Outcome, out};
use serde_json::{Value, json};
use standby::{Error, Phase, Status};

use crate::command::backup::flags::{is_json, positive_duration};
use crate::global::take_environment;

pub(super) static COMMAND: Command = Command {
    name: "status",
    usage: "--dir DIR [options]",
    short: "Shows how current a standby is, and whether it has a problem",
    long: "Shows what the follower last recorded. It needs neither the repository nor the cluster.

The exit code is 1 if the standby has no data, has a problem, is promoted, or lags by more than --max-lag. Use -w json
for scripts.",
    flags: &[super::DIR, Flag::text("max-lag", "", "exit with 1 if the data is older than this, such as 1m")],
    run: Some(run),
    ..Command::EMPTY
};

fn run(invocation: &Invocation) -> Outcome {
    super::reject_arguments(invocation)?;
    let invocation = &mut invocation.clone();
    take_environment(invocation)?;
    let is_json = is_json(invocation, "standby status")?;
    let max_lag =
        invocation.is_given("max-lag").then(|| positive_duration(invocation, "max-lag")).transpose()?;
    let status = Status::read(&super::dir(invocation)?).map_err(super::exit)?;
    let failure = failure(&status, max_lag);
    out(if is_json { format!("{}\n", as_json(&status, failure.as_deref())) } else { as_text(&status) })?;
    failure.map_or(Ok(()), |failure| Err(Exit::error(failure)))
}

fn age(time_ms: i64) -> Duration {
    Duration::from_millis(u64::try_from(now().saturating_sub(time_ms)).unwrap_or(0))
}

/// A time, and how long ago it was.
pub(super) fn ago(time_ms: i64) -> String {
    if time_ms == 0 {
        return "never".to_owned();
    }
    format!("{} ({} ago)", shown(time_ms), duration::format(Duration::from_secs(age(time_ms).as_secs())))
}

/// Why the exit code is 1.
fn failure(status: &Status, max_lag: Option<Duration>) -> Option<String> {
    match (status.phase, &status.problem, &status.position) {
        (Phase::Promoting, ..) => {
            Some("a promotion has begun; if it was interrupted, repeat its command".into())
        }
        (Phase::Promoted, ..) => Some("the standby was promoted, and follows nothing any more".into()),
        (_, Some(problem), _) => Some(problem.message.clone()),
        (_, None, None) => Some(Error::NoData.to_string()),
        (_, None, Some(position)) => max_lag.filter(|max| age(position.time_ms) > *max).map(|max| {
            format!(
                "the standby lags by more than --max-lag {}; check that its follower and the backup are running, and \
                 read their logs",
                duration::format(max)
            )
        }),
    }
}

fn phase(status: &Status) -> &'static str {
    match status.phase {
        Phase::Following => "following",
        Phase::Stopped => "stopped",
        Phase::Promoting => "promoting",
        Phase::Promoted => "promoted",
    }
}

fn as_text(status: &Status) -> String {
    let mut text = format!(
        "State:          {}\nRepository:     {}\nLast read:      {}\n",
        phase(status),
        status.repository,
        ago(status.listed_ms)
    );
    let Some(position) = &status.position else { return text };
    text += &format!(
        "Timeline:       {}\nData up to:     {}, revision {}\nAuthentication: {}; users and roles are as of {}\n",
        position.timeline,
        ago(position.time_ms),
        position.revision,
        if position.is_auth_enabled { "enabled" } else { "disabled" },
        shown(position.users_time_ms)
    );
    let hashes = status.hashes;
    text + &format!(
        "Verified:       {}; hashes matched: {}, not checked: {}\n",
        ago(hashes.matched_ms),
        hashes.matched,
        hashes.unchecked
    )
}

fn as_json(status: &Status, failure: Option<&str>) -> Value {
    let (position, hashes) = (status.position.as_ref(), status.hashes);
    let time = |time_ms: i64| (time_ms > 0).then(|| shown(time_ms));
    json!({
        "ok": failure.is_none(),
        "error": failure,
        "state": phase(status),
        "repository": status.repository,
        "last_read": time(status.listed_ms),
        "timeline": position.map(|position| &position.timeline),
        "revision": position.map(|position| position.revision),
        "time": position.map(|position| shown(position.time_ms)),
        "lag_seconds": position.map(|position| age(position.time_ms).as_secs_f64()),
        "highest_revision": status.highest_revision,
        "auth_enabled": position.map(|position| position.is_auth_enabled),
        "users_time": position.map(|position| shown(position.users_time_ms)),
        "hashes_matched": hashes.matched,
        "hashes_unchecked": hashes.unchecked,
        "hash_matched_time": time(hashes.matched_ms),
        "problem": status.problem.as_ref().map(|problem| json!({"id": problem.kind.id(), "message": problem.message})),
    })
}
