//! The JSON gateway of a member.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use parity::http::{Answer, port_of, request};
use parity::semantics::answer::holds;
use parity::semantics::{Difference, Group, Outcome, Target, same};
use serde_json::{Value, json};

pub(crate) fn groups() -> Vec<Group> {
    let calls = Group::fresh("json gateway")
        .case("PX-001", numbers_are_strings_and_bytes_are_base64)
        .case("PX-002", async |t| refused(t, "range", "{}", 3, "etcdserver: key is not provided"))
        .case("PX-003", v3beta_is_served_like_v3)
        .case("PX-004", older_paths_are_not_found)
        .case("PX-005", malformed_json_is_refused)
        .case("PX-006", unknown_fields_are_ignored)
        .case("PX-007", an_unknown_lease_is_404)
        .case("PX-008", a_future_revision_is_400)
        .case("PX-009", names_in_camel_case_are_taken)
        .case("PX-010", a_transaction_compares_and_puts)
        .case("PX-011", enums_by_name_and_plain_numbers_are_taken)
        .case("PX-012", leases_are_served_under_both_paths)
        .case("PX-013", a_keepalive_is_one_line)
        .case("PX-014", maintenance_and_members_are_served)
        .case("PX-015", hashkv_is_served)
        .case("PX-016", a_watch_is_a_line_for_each_answer)
        .case("PX-017", a_login_is_refused_while_auth_is_off)
        .case("PX-018", options_is_answered)
        .case("PX-019", an_unknown_path_is_404)
        .case("PX-020", a_put_needs_no_value)
        .case("PX-021", delete_compact_and_defragment_are_served)
        .case("PX-022", a_snapshot_comes_in_chunks)
        .case("PX-023", get_is_refused)
        .case("PX-024", an_unknown_enum_name_is_the_default);
    vec![calls]
}

fn port(t: &Target) -> u16 {
    t.member(|member| port_of(&member.client_url()))
}

fn ask(t: &Target, method: &str, path: &str, body: &str) -> Answer {
    request(port(t), method, path, &[], body.as_bytes())
}

/// The body of an answer; null if it is no JSON.
fn body_of(answer: &Answer) -> Value {
    serde_json::from_str(&answer.body).unwrap_or_default()
}

fn post(t: &Target, path: &str, body: &str) -> (u16, Value) {
    let answer = ask(t, "POST", path, body);
    (answer.status, body_of(&answer))
}

fn ok(t: &Target, path: &str, body: &str) -> Result<Value, Difference> {
    let (status, answer) = post(t, path, body);
    same(&format!("status of {path} {body}"), status, 200)?;
    Ok(answer)
}

/// A call of the service `KV` that must be refused.
fn refused(t: &Target, method: &str, body: &str, code: i64, message: &str) -> Outcome {
    let status = if code == 5 { 404 } else { 400 };
    let (got, answer) = post(t, &format!("/v3/kv/{method}"), body);
    same("refusal", (got, &answer["code"], &answer["message"]), (status, &json!(code), &json!(message)))
}

async fn numbers_are_strings_and_bytes_are_base64(t: &Target) -> Outcome {
    let put = ok(t, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#)?;
    same("revision", &put["header"]["revision"], &json!("2"))?;
    let range = ok(t, "/v3/kv/range", r#"{"key":"Zm9v"}"#)?;
    same("count", &range["count"], &json!("1"))?;
    same("value", &range["kvs"][0]["value"], &json!("YmFy"))?;
    same("version", &range["kvs"][0]["version"], &json!("1"))
}

async fn v3beta_is_served_like_v3(t: &Target) -> Outcome {
    let body = r#"{"key":"Zm9v"}"#;
    same("answer", ok(t, "/v3beta/kv/range", body)?, ok(t, "/v3/kv/range", body)?)
}

async fn older_paths_are_not_found(t: &Target) -> Outcome {
    for path in ["/v3alpha/kv/range", "/v2/keys", "/"] {
        same(path, ask(t, "POST", path, "{}").status, 404)?;
        same(path, ask(t, "GET", path, "").status, 404)?;
    }
    Ok(())
}

async fn malformed_json_is_refused(t: &Target) -> Outcome {
    for body in [r#"{"key":"Zm9v""#, r#"{"key":"*"}"#] {
        let (status, answer) = post(t, "/v3/kv/range", body);
        same(body, (status, &answer["code"]), (400, &json!(3)))?;
    }
    Ok(())
}

async fn unknown_fields_are_ignored(t: &Target) -> Outcome {
    same("count", &ok(t, "/v3/kv/range", r#"{"key":"Zm9v","nobody":{"knows":1}}"#)?["count"], &json!("1"))
}

async fn an_unknown_lease_is_404(t: &Target) -> Outcome {
    refused(t, "put", r#"{"key":"Zm9v","lease":"99"}"#, 5, "etcdserver: requested lease not found")
}

async fn a_future_revision_is_400(t: &Target) -> Outcome {
    let text = "etcdserver: mvcc: required revision is a future revision";
    refused(t, "range", r#"{"key":"Zm9v","revision":"99"}"#, 11, text)
}

async fn names_in_camel_case_are_taken(t: &Target) -> Outcome {
    let range = ok(t, "/v3/kv/range", r#"{"key":"YQ==","rangeEnd":"eg==","countOnly":true}"#)?;
    same("count", &range["count"], &json!("1"))?;
    same("keys", &range["kvs"], &Value::Null)
}

async fn a_transaction_compares_and_puts(t: &Target) -> Outcome {
    let txn = r#"{"compare":[{"target":"VALUE","result":"EQUAL","key":"Zm9v","value":"YmFy"}],
        "success":[{"request_put":{"key":"Zm9w","value":"eA=="}}]}"#;
    let answer = ok(t, "/v3/kv/txn", txn)?;
    same("succeeded", &answer["succeeded"], &json!(true))?;
    holds("a put", answer["responses"][0]["response_put"].is_object(), &answer)
}

async fn enums_by_name_and_plain_numbers_are_taken(t: &Target) -> Outcome {
    let sorted =
        r#"{"key":"YQ==","range_end":"eg==","sort_order":"DESCEND","sort_target":"MOD","revision":3}"#;
    let answer = ok(t, "/v3/kv/range", sorted)?;
    same("first key", &answer["kvs"][0]["key"], &json!("Zm9w"))?;
    same("second key", &answer["kvs"][1]["key"], &json!("Zm9v"))
}

async fn leases_are_served_under_both_paths(t: &Target) -> Outcome {
    let granted = ok(t, "/v3/lease/grant", r#"{"ID":77,"TTL":100}"#)?;
    same("lease", (&granted["ID"], &granted["TTL"]), (&json!("77"), &json!("100")))?;
    ok(t, "/v3/lease/grant", r#"{"ID":78,"TTL":100}"#)?;
    for base in ["/v3/lease", "/v3/kv/lease"] {
        let left = ok(t, &format!("{base}/timetolive"), r#"{"ID":"77"}"#)?;
        same("granted", &left["grantedTTL"], &json!("100"))?;
        let leases = ok(t, &format!("{base}/leases"), "{}")?;
        same("leases", leases["leases"].as_array().map(Vec::len), Some(2))?;
    }
    ok(t, "/v3/kv/lease/revoke", r#"{"ID":"77"}"#)?;
    let (status, again) = post(t, "/v3/lease/revoke", r#"{"ID":"77"}"#);
    same("a second time", (status, &again["code"]), (404, &json!(5)))
}

async fn a_keepalive_is_one_line(t: &Target) -> Outcome {
    let answer = ask(t, "POST", "/v3/lease/keepalive", r#"{"ID":"78"}"#);
    same("lines", (answer.status, answer.body.lines().count()), (200, 1))?;
    same("time to live", &body_of(&answer)["result"]["TTL"], &json!("100"))
}

async fn maintenance_and_members_are_served(t: &Target) -> Outcome {
    let status = ok(t, "/v3/maintenance/status", "{}")?;
    same("version", &status["version"], &json!("3.7.5"))?;
    same("leader", &status["leader"], &status["header"]["member_id"])?;
    let hash = ok(t, "/v3/maintenance/hash", "{}")?;
    holds("a number", hash["hash"].is_u64(), &hash)?;
    same("alarms", &ok(t, "/v3/maintenance/alarm", r#"{"action":"GET"}"#)?["alarms"], &Value::Null)?;
    let list = ok(t, "/v3/cluster/member/list", "{}")?;
    same("member", &list["members"][0]["ID"], &status["leader"])
}

async fn hashkv_is_served(t: &Target) -> Outcome {
    let answer = ok(t, "/v3/maintenance/hashkv", "{}")?;
    holds("a number and a revision", answer["hash"].is_u64() && answer["hash_revision"].is_string(), &answer)
}

/// The lines of a streamed answer.
struct Lines {
    stream: TcpStream,
    read: String,
    given: usize,
}

impl Lines {
    fn next(&mut self) -> Result<Value, Difference> {
        loop {
            // Sizes of chunks stand between the lines; a line ends with its chunk.
            let whole = self.read.rfind("\r\n").unwrap_or(0);
            let line = self.read[..whole].lines().filter(|line| line.starts_with('{')).nth(self.given);
            if let Some(line) = line {
                self.given += 1;
                return serde_json::from_str(line)
                    .map_err(|error| Difference::new(format!("{line}: {error}")));
            }
            let mut buffer = [0; 4096];
            match self.stream.read(&mut buffer) {
                Ok(read) if read > 0 => self.read.push_str(&String::from_utf8_lossy(&buffer[..read])),
                other => return Err(Difference::new(format!("{other:?} after {}", self.read))),
            }
        }
    }
}

async fn a_watch_is_a_line_for_each_answer(t: &Target) -> Outcome {
    let body = r#"{"create_request":{"key":"Zm9v"}}"#;
    let mut stream = TcpStream::connect(("127.0.0.1", port(t))).expect("the member listens");
    stream.set_read_timeout(Some(Duration::from_secs(10))).expect("a time can be set");
    let head = format!("POST /v3/watch HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(head.as_bytes()).expect("the member reads");
    let mut lines = Lines { stream, read: String::new(), given: 0 };
    same("first line", &lines.next()?["result"]["created"], &json!(true))?;
    ok(t, "/v3/kv/put", r#"{"key":"Zm9v","value":"bmV3"}"#)?;
    let event = lines.next()?;
    same("second line", &event["result"]["events"][0]["kv"]["value"], &json!("bmV3"))?;
    holds("chunks", lines.read.to_ascii_lowercase().contains("transfer-encoding: chunked"), &lines.read)
}

async fn a_login_is_refused_while_auth_is_off(t: &Target) -> Outcome {
    let (status, answer) = post(t, "/v3/auth/authenticate", r#"{"name":"root","password":"x"}"#);
    same("refusal", (status, &answer["code"]), (400, &json!(9)))
}

async fn options_is_answered(t: &Target) -> Outcome {
    let answer = ask(t, "OPTIONS", "/v3/kv/range", "");
    same("status", answer.status, 200)?;
    same("methods", answer.header("access-control-allow-methods"), Some("POST, GET, OPTIONS, PUT, DELETE"))
}

async fn an_unknown_path_is_404(t: &Target) -> Outcome {
    let (status, answer) = post(t, "/v3/nope", "{}");
    same("refusal", (status, &answer["code"], &answer["message"]), (404, &json!(5), &json!("Not Found")))
}

async fn a_put_needs_no_value(t: &Target) -> Outcome {
    ok(t, "/v3/kv/put", r#"{"key":"ZW1wdHk="}"#)?;
    let answer = ok(t, "/v3/kv/range", r#"{"key":"ZW1wdHk="}"#)?;
    same("count and value", (&answer["count"], &answer["kvs"][0]["value"]), (&json!("1"), &Value::Null))
}

async fn delete_compact_and_defragment_are_served(t: &Target) -> Outcome {
    let deleted = ok(t, "/v3/kv/deleterange", r#"{"key":"ZW1wdHk=","prev_kv":true}"#)?;
    same("deleted", &deleted["deleted"], &json!("1"))?;
    same("previous key", &deleted["prev_kvs"][0]["key"], &json!("ZW1wdHk="))?;
    ok(t, "/v3/kv/compaction", r#"{"revision":"3","physical":true}"#)?;
    same("defragment", ok(t, "/v3/maintenance/defragment", "{}")?, json!({}))
}

async fn a_snapshot_comes_in_chunks(t: &Target) -> Outcome {
    let answer = ask(t, "POST", "/v3/maintenance/snapshot", "{}");
    same("status", answer.status, 200)?;
    let parts: Vec<Value> =
        answer.body.lines().map(|line| serde_json::from_str(line).unwrap_or_default()).collect();
    holds("parts", parts.len() > 1, parts.len())?;
    holds("all with bytes", parts.iter().all(|part| part["result"]["blob"].is_string()), parts.len())
}

async fn get_is_refused(t: &Target) -> Outcome {
    let answer = ask(t, "GET", "/v3/kv/range", "");
    let body = body_of(&answer);
    let expected = (501, &json!(12), &json!("Method Not Allowed"));
    same("refusal", (answer.status, &body["code"], &body["message"]), expected)
}

async fn an_unknown_enum_name_is_the_default(t: &Target) -> Outcome {
    let answer = ok(t, "/v3/kv/range", r#"{"key":"YQ==","range_end":"eg==","sort_order":"NOPE"}"#)?;
    same("first key", &answer["kvs"][0]["key"], &json!("Zm9v"))
}
