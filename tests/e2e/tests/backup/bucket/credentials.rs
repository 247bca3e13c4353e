//! Every source of credentials, against mocks on loopback. Their requests and responses follow the STS API
//! Reference, the AWS SDKs and Tools Reference Guide, and the EC2 User Guide.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use harness::say;
use parking_lot::Mutex;

use super::Bucket;
use super::front::{Front, Reply, Request};
use super::operator::{Operator, Place};

const FUTURE: &str = "2999-01-01T00:00:00Z";
const ROLE: &str = "arn:aws:iam::123456789012:role/backup";

/// A bucket that accepts one access key ID, with the session token that belongs to it.
struct Guarded {
    bucket: Bucket,
    front: Front,
    accepted: Arc<Mutex<String>>,
}

impl Guarded {
    fn start() -> Guarded {
        let (bucket, accepted) = (Bucket::default(), Arc::new(Mutex::new(String::new())));
        let id = accepted.clone();
        let front = Front::before(&bucket.serve(), move |request| {
            let id = id.lock().clone();
            let is_valid =
                request.scope()[0] == id && request.header("x-amz-security-token") == format!("{id}-token");
            (!is_valid).then(|| Reply::error(400, "ExpiredToken", ""))
        });
        Guarded { bucket, front, accepted }
    }

    fn accept(&self, id: &str) {
        id.clone_into(&mut self.accepted.lock());
    }

    /// `services` is the URL for everything except S3.
    fn place(&self, services: &str) -> Place {
        Place::without_keys("s3://b/p", services).with(&[("AWS_ENDPOINT_URL_S3", &self.front.url)])
    }

    /// Changes a key and waits until a running backup has saved the change.
    fn saves(&self, operator: &Operator) {
        operator
            .cluster
            .until("a snapshot", |_| self.bucket.names().iter().any(|name| name.contains("/full-")));
        let revision = format!("-{:020}-", operator.put("key", Vec::new()));
        operator
            .cluster
            .until("the change", |_| self.bucket.names().iter().any(|name| name.contains(&revision)));
    }
}

fn json(id: &str, token_field: &str, expiration: &str) -> String {
    format!(
        r#"{{"Version": 1, "AccessKeyId": "{id}", "SecretAccessKey": "s", "{token_field}": "{id}-token",
            "Expiration": "{expiration}"}}"#
    )
}

fn assumed(action: &str, id: &str) -> Reply {
    let body = format!(
        r#"<{action}Response xmlns="https://sts.amazonaws.com/doc/2011-06-15/">
  <{action}Result>
    <AssumedRoleUser><Arn>{ROLE}</Arn></AssumedRoleUser>
    <Credentials>
      <SessionToken>{id}-token</SessionToken>
      <SecretAccessKey>s</SecretAccessKey>
      <Expiration>{FUTURE}</Expiration>
      <AccessKeyId>{id}</AccessKeyId>
    </Credentials>
  </{action}Result>
  <ResponseMetadata><RequestId>1</RequestId></ResponseMetadata>
</{action}Response>"#
    );
    Reply::new(200, &body)
}

/// Issues the key `web-TOKEN` for a web identity token, and `role-of-ID` for a request signed with the key ID.
fn sts(request: &Request) -> Reply {
    let form = String::from_utf8_lossy(&request.body);
    let field = |name: &str| form.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
    let is_valid = field("Version") == Some("2011-06-15")
        && field("RoleArn") == Some("arn%3Aaws%3Aiam%3A%3A123456789012%3Arole%2Fbackup")
        && field("RoleSessionName").is_some()
        && request.header("content-type") == "application/x-www-form-urlencoded";
    match (field("Action").filter(|_| is_valid), field("WebIdentityToken"), &request.scope()[..]) {
        (Some(action @ "AssumeRoleWithWebIdentity"), Some(token), _) if token != "revoked" => {
            assumed(action, &format!("web-{token}"))
        }
        (Some(action @ "AssumeRole"), None, [id, _, _, "sts"]) if field("ExternalId") == Some("x") => {
            assumed(action, &format!("role-of-{id}"))
        }
        _ => {
            Reply::new(400, "<ErrorResponse><Error><Code>InvalidIdentityToken</Code></Error></ErrorResponse>")
        }
    }
}

/// STS, the container agent and IMDSv2, told apart by their paths.
fn services(request: &Request) -> Reply {
    let has_session = request.header("x-aws-ec2-metadata-token") == "session";
    match (request.method.as_str(), request.target.as_str()) {
        ("POST", "/") => sts(request),
        ("GET", "/v1/credentials") => {
            Reply::new(200, &json(&format!("container-{}", request.header("authorization")), "Token", FUTURE))
        }
        ("PUT", "/latest/api/token")
            if !request.header("x-aws-ec2-metadata-token-ttl-seconds").is_empty() =>
        {
            Reply::new(200, "session")
        }
        ("GET", "/latest/meta-data/iam/security-credentials/") if has_session => Reply::new(200, "node"),
        ("GET", "/latest/meta-data/iam/security-credentials/node") if has_session => {
            Reply::new(200, &json("instance", "Token", FUTURE))
        }
        _ => Reply::new(401, ""),
    }
}

fn profile(name: &str, id: &str) -> String {
    format!("[{name}]\naws_access_key_id = {id}\naws_secret_access_key = s\naws_session_token = {id}-token\n")
}

#[test]
fn every_source_of_credentials_signs_a_backup() {
    let (operator, guarded, services) = (Operator::start(), Guarded::start(), Front::mock(services));
    let (token, agent) = (operator.write("token", "one\n"), format!("{}/v1/credentials", services.url));
    let output = operator.write("process.json", &json("process", "SessionToken", FUTURE));
    operator.write(".aws/credentials", &profile("keys", "file"));
    let config = format!(
        "[profile role]\nrole_arn = {ROLE}\nexternal_id = x\nsource_profile = keys\n\
         [profile web]\nrole_arn = {ROLE}\nweb_identity_token_file = {token}\n\
         [profile process]\ncredential_process = /bin/cat \"{output}\"\n"
    );
    operator.write(".aws/config", &config);

    let mut place =
        guarded.place(&services.url).with(&[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &services.url)]);
    operator.fails(&place, "--once", "--instance-credentials");
    assert_eq!(services.connections(), 0, "instance metadata is queried only on request");

    // Each source is added to the previous ones, and must take precedence over them.
    place = place.flag("--instance-credentials");
    let keys =
        [("AWS_ACCESS_KEY_ID", "env"), ("AWS_SECRET_ACCESS_KEY", "s"), ("AWS_SESSION_TOKEN", "env-token\n")];
    let sources: [(&str, &[(&str, &str)]); 9] = [
        ("instance", &[]),
        (
            "container-ecs",
            &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &agent), ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "ecs")],
        ),
        ("container-one", &[("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token)]),
        ("file", &[("AWS_PROFILE", "keys")]),
        ("web-one", &[("AWS_PROFILE", "web")]),
        ("role-of-file", &[("AWS_PROFILE", "role")]),
        ("process", &[("AWS_PROFILE", "process")]),
        ("web-one", &[("AWS_WEB_IDENTITY_TOKEN_FILE", &token), ("AWS_ROLE_ARN", ROLE)]),
        ("env", &keys),
    ];
    for (id, variables) in sources {
        place = place.with(variables);
        guarded.accept(id);
        let before = services.requests().len();
        operator.save(&place);
        assert!(services.requests().len() - before <= 3, "{id}: credentials are cached");
    }
    say(&format!("S3: {} sources of credentials passed against mocks", sources.len()));
}

#[test]
fn rotated_tokens_and_profiles_are_read_again() {
    let (operator, services) = (Operator::start(), Front::mock(services));
    let token = operator.write("token", "one");
    let web_identity = [("AWS_WEB_IDENTITY_TOKEN_FILE", token.as_str()), ("AWS_ROLE_ARN", ROLE)];
    for variables in [&web_identity[..], &[]] {
        let guarded = Guarded::start();
        let rotate = |word: &str| {
            operator.write("token", word);
            operator.write(".aws/credentials", &profile("default", &format!("web-{word}")));
            guarded.accept(&format!("web-{word}"));
        };
        rotate("one");
        let _backup = operator.keep_saving(&guarded.place(&services.url).with(variables));
        guarded.saves(&operator);
        rotate("two");
        guarded.saves(&operator);
    }

    // The default profile is valid, but is no substitute for a source that fails.
    operator.write("token", "revoked");
    let guarded = Guarded::start();
    let message =
        operator.fails(&guarded.place(&services.url).with(&web_identity), "list", "InvalidIdentityToken");
    assert!(!message.contains("revoked") && guarded.front.requests().is_empty(), "{message}");
}

#[test]
fn expiring_credentials_are_refreshed_without_a_rejection() {
    let (operator, bucket) = (Operator::start(), Bucket::default());
    let issued = AtomicUsize::new(0);
    let agent = Front::mock(move |_| match issued.fetch_add(1, Ordering::Relaxed) {
        0 => Reply::new(200, &json("old", "Token", "2000-01-01T00:00:00Z")),
        _ => Reply::new(200, &json("new", "Token", FUTURE)),
    });
    let front = Front::before(&bucket.serve(), |_| None);
    let place = Place::without_keys("s3://b/p", &front.url)
        .with(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &agent.url)]);
    let _backup = operator.keep_saving(&place);
    operator.cluster.until("the new key is used", |_| {
        operator.put("key", Vec::new());
        front.requests().last().is_some_and(|request| request.scope()[0] == "new")
    });
    assert_eq!((front.requests()[0].scope()[0], agent.requests().len()), ("old", 2));
}
