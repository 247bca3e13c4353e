//! Calls behind `etcd gateway`.

use harness::free_port;
use parity::semantics::answer::{rev, values};
use parity::semantics::request::{put, range, watch};
use parity::semantics::target::{ask_on, connect};
use parity::semantics::{Difference, Group, Outcome, Target, same};

use super::cases::behind_gateway;

pub(crate) fn groups() -> Vec<Group> {
    vec![
        Group::fresh("tcp gateway")
            .case("PX-060", calls_pass_through)
            .case("PX-061", a_dead_endpoint_is_passed_over),
    ]
}

async fn calls_pass_through(t: &Target) -> Outcome {
    let _front = behind_gateway(t, &t.member(|member| member.endpoint())).await;
    let mut stream = t.watchers();
    stream.opens(watch("a", "", 0), 0).await?;
    let revision = rev(&t.ok(put("a", "1")).await?.header);
    same("value", values(&t.ok(range("a")).await?.kvs), vec!["1"])?;
    stream.says(&format!("0 a=1@{revision} @{revision}")).await
}

async fn a_dead_endpoint_is_passed_over(t: &Target) -> Outcome {
    let endpoints = format!("127.0.0.1:{},{}", free_port(), t.member(|member| member.endpoint()));
    let front = behind_gateway(t, &endpoints).await;
    for number in 0..10 {
        let answer = ask_on(&connect(&front.url()).await, put("b", number.to_string())).await;
        answer.map_err(|status| Difference::new(format!("connection {number}: {status}")))?;
    }
    same("version", t.ok(range("b")).await?.kvs.first().map(|kv| kv.version), Some(10))
}
