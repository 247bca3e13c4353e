//! The state of the cluster in one sentence.

use api::etcdserverpb::AlarmType;
use doctor::Severity;

use super::Cluster;
use super::checkup::Diagnosis;
use super::probe::Unavailable;
use crate::ui::Tone;
use crate::ui::units::plural;

pub(crate) struct Health {
    pub(crate) tone: Tone,
    /// One or two words.
    pub(crate) label: &'static str,
    pub(crate) sentence: String,
}

pub(crate) fn assess(cluster: &Cluster, diagnosis: Option<&Diagnosis>) -> Health {
    let health = |tone, label, sentence: &str| Health { tone, label, sentence: sentence.to_owned() };
    if !cluster.is_polled {
        return health(Tone::Neutral, "Connecting", "Connecting to the cluster…");
    }
    if cluster.responding().next().is_none() {
        return health(Tone::Bad, "Unreachable", "No member responds at the given endpoints.");
    }
    if !cluster.has_leader() {
        return without_leader(cluster);
    }
    if let Some(alarm) = cluster.alarms().last() {
        let effect = if alarm.kind == AlarmType::Nospace { "rejects writes" } else { "rejects requests" };
        let (kind, member) = (alarm.kind.as_str_name(), cluster.name_of(alarm.member));
        return health(
            Tone::Bad,
            "Alarm",
            &format!("The cluster {effect}, because {member} has raised the {kind} alarm."),
        );
    }
    let led = cluster
        .leader()
        .map_or("a leader is elected".to_owned(), |id| format!("{} is the leader", cluster.name_of(id)));
    let is_down = |member: &&super::Member| match &member.status {
        Ok(status) => !status.has_leader,
        // Without the member list, an unknown address says nothing about the member.
        Err(reason) => cluster.has_member_list || *reason != Unavailable::AddressUnknown,
    };
    let down: Vec<&str> = cluster.members.iter().filter(is_down).map(|member| member.name.as_str()).collect();
    if !down.is_empty() {
        let verb = if down.len() == 1 { "is" } else { "are" };
        let sentence =
            format!("The cluster has quorum and {led}, but {} {verb} unavailable.", down.join(", "));
        return health(Tone::Warning, "Degraded", &sentence);
    }
    let findings =
        diagnosis.filter(|one| one.is_current(cluster)).and_then(|one| one.findings.as_deref().ok());
    let problems =
        findings.unwrap_or_default().iter().filter(|finding| finding.severity > Severity::Note).count();
    if problems > 0 {
        let sentence = format!(
            "The cluster has quorum and {led}, but doctor found {}.",
            plural(problems as u64, "problem")
        );
        return health(Tone::Warning, "Needs attention", &sentence);
    }
    if !cluster.has_member_list {
        let sentence = format!("The cluster has quorum and {led}, but its member list cannot be read.");
        return health(Tone::Warning, "Partly known", &sentence);
    }
    let members = match cluster.members.len() {
        1 => "its member responds".to_owned(),
        count => format!("all {count} members respond"),
    };
    health(Tone::Good, "Healthy", &format!("The cluster is healthy: {members}, and {led}."))
}

fn without_leader(cluster: &Cluster) -> Health {
    let voters = cluster.members.iter().filter(|member| !member.is_learner).count();
    let responding = cluster.responding().filter(|(member, _)| !member.is_learner).count();
    if responding > voters / 2 {
        let sentence = "The cluster has no leader, so it cannot accept writes.".to_owned();
        return Health { tone: Tone::Bad, label: "No leader", sentence };
    }
    let sentence = format!(
        "The cluster has lost quorum and cannot accept writes: {responding} of {voters} voting members {}, and {} are needed.",
        if responding == 1 { "responds" } else { "respond" },
        voters / 2 + 1
    );
    Health { tone: Tone::Bad, label: "No quorum", sentence }
}
