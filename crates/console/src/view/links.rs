//! The connections between members, and their certificates.

use std::collections::BTreeSet;

use doctor::{Certificate, Link};
use maud::{Markup, html};

use crate::cluster::Cluster;
use crate::ui::{Tone, badge, card, text};

pub(super) fn render(cluster: &Cluster) -> Markup {
    html! {
        @if cluster.members.len() > 1 { (connections(cluster)) }
        (certificates(cluster))
    }
}

fn connections(cluster: &Cluster) -> Markup {
    let body = html! { div.scroll { table #links {
        thead { tr {
            th.word { "From" }
            @for to in &cluster.members { th { "To " (text::inline(to.name.as_bytes())) } }
        } }
        tbody { @for from in &cluster.members { tr {
            td { strong { (text::inline(from.name.as_bytes())) } }
            @for to in &cluster.members {
                @let link = from.status.iter().flat_map(|status| &status.links).find(|link| link.member_id == to.id);
                td.wrap { @if from.id == to.id { span.muted { "–" } } @else { (connection(link)) } }
            }
        } } }
    } } };
    card("Peer connections", "Whether a new connection works", body)
}

fn connection(link: Option<&Link>) -> Markup {
    match link.map(|link| link.failure) {
        None => badge(Tone::Neutral, "Not checked"),
        Some(None) => badge(Tone::Good, "Works"),
        Some(Some(failure)) => html! { (badge(Tone::Bad, "Fails")) " " (failure.describe()) },
    }
}

fn certificates(cluster: &Cluster) -> Markup {
    let all = cluster.responding().flat_map(|(_, status)| &status.certificates);
    let flags: BTreeSet<&str> = all.map(|one| one.flag.as_str()).collect();
    let body = html! { div.scroll { table #certificates {
        thead { tr { th.word { "Member" } @for flag in &flags { th { "--" (flag) } } } }
        tbody { @for (member, status) in cluster.responding() { tr {
            td { strong { (text::inline(member.name.as_bytes())) } }
            @for flag in &flags { td.wrap {
                @match status.certificates.iter().find(|one| one.flag == *flag) {
                    Some(certificate) => (expiry(certificate)),
                    None if status.reports_certificates => span.muted { "Not set" },
                    None => (badge(Tone::Neutral, "Not checked")),
                }
            } }
        } } }
    } } };
    html! { @if !flags.is_empty() { (card("Certificates", "Expiry dates, in UTC", body)) } }
}

fn expiry(certificate: &Certificate) -> Markup {
    let tone = if certificate.days_left() >= Some(0) { Tone::Warning } else { Tone::Bad };
    html! {
        @if certificate.expiry.is_some() { span title=(certificate.describe()) { (certificate.date()) } " " }
        @if certificate.needs_attention() { (badge(tone, certificate.describe())) }
    }
}
