//! The table of members.

use maud::{Markup, html};

use crate::cluster::{Cluster, Member, Status, Unavailable};
use crate::ui::units::{self, share};
use crate::ui::{Tone, badge, card, meter, text};

pub(super) fn render(cluster: &Cluster) -> Markup {
    let is_listed =
        |member: &&Member| !(member.endpoint.is_empty() && cluster.strays_cover_unknown_members());
    let body = html! {
        div.scroll { table #members {
            thead { tr {
                th { "Member" } th.medium { "Role" } th { "Endpoint" } th.narrow { "Version" }
                th.number title="Entries that were committed at the previous poll, and that the member has still not applied" { "Lag" }
                th.number title="The mean duration since the member started" { "WAL sync" }
                th.wide { "Database and quota" }
            } }
            tbody {
                @for member in cluster.members.iter().filter(is_listed) {
                    tr {
                        td.wrap title={ "ID " (member.id.to_string()) } { strong { (text::inline(member.name.as_bytes())) } }
                        td { (role(cluster, member)) }
                        td.muted.wrap { (member.endpoint) }
                        @match &member.status {
                            Ok(status) => (figures(status)),
                            Err(reason) => td.muted.wrap colspan="4" { (reason.to_string()) },
                        }
                    }
                }
                @for (endpoint, reason) in &cluster.strays {
                    tr {
                        td.muted { "Given endpoint" } td { (badge(Tone::Bad, "Unreachable")) } td.muted.wrap { (endpoint) }
                        td.muted.wrap colspan="4" { (reason.to_string()) }
                    }
                }
            }
        } }
    };
    card("Members", "", body)
}

pub(super) fn role(cluster: &Cluster, member: &Member) -> Markup {
    match &member.status {
        Err(Unavailable::AddressUnknown) => badge(Tone::Neutral, "Unknown"),
        Err(reason) if reason.is_unobserved() && cluster.leader == Some(member.id) => {
            badge(Tone::Accent, "Leader")
        }
        Err(reason) if reason.is_unobserved() => badge(Tone::Neutral, "Not checked"),
        Err(_) => badge(Tone::Bad, "Unreachable"),
        Ok(status) if status.leader.is_none() => badge(Tone::Warning, "No leader"),
        Ok(_) if !member.is_available => badge(Tone::Bad, "Unavailable"),
        Ok(_) if cluster.leader == Some(member.id) => badge(Tone::Accent, "Leader"),
        Ok(_) if member.is_learner => badge(Tone::Neutral, "Learner"),
        Ok(_) => badge(Tone::Neutral, "Follower"),
    }
}

fn figures(status: &Status) -> Markup {
    let synced = status.metrics.filter(|metrics| metrics.wal_syncs > 0);
    let used = status.quota.map(|quota| (share(status.db_bytes, quota), quota));
    html! {
        td.wrap {
            (status.version)
            @if let Some(server) = &status.server { br; span.muted { (text::inline(server.to_string().as_bytes())) } }
        }
        td.number { (units::count(status.lag)) }
        td.number { (synced.map_or("–".to_owned(), |one| units::microseconds(share(one.wal_sync_us, one.wal_syncs)))) }
        td title={ (units::bytes(status.db_bytes_in_use)) " in use" } {
            @if let Some((used, _)) = used { (meter(used, fullness(used))) }
            (units::bytes(status.db_bytes))
            @if status.metrics.is_some_and(|metrics| metrics.is_disk_full) {
                " " (badge(Tone::Bad, "Disk full"))
            } @else if let Some((_, quota)) = used {
                span.muted { " of " (units::bytes(quota)) }
            }
        }
    }
}

/// The color for the used share of a quota or a limit.
pub(super) fn fullness(share: f64) -> Tone {
    match share {
        ..0.8 => Tone::Accent,
        ..0.95 => Tone::Warning,
        _ => Tone::Bad,
    }
}
