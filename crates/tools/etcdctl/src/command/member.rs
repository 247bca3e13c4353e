//! `member`: list and change members.

use api::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberPromoteRequest,
    MemberRemoveRequest, MemberUpdateRequest,
};
use cli::{BAD_FEATURE, Command, Exit, Flag, Invocation, Outcome, out, parse_uint};
use client::Client;
use gotext::quote;

use crate::global::{Session, block_on};
use crate::print::Format;

/// An argument with more hexadecimal digits is an ID without a lookup, so a script sends the same requests as with
/// upstream's etcdctl. The host name of a container has this many, and all but one in 65,536 IDs have more.
const HEX_NAME_LEN_MAX: usize = 12;

pub(super) static COMMAND: Command = Command {
    name: "member",
    short: "Manages cluster membership. See `etcdctl member --help`",
    long: "Lists and changes the members of a cluster.",
    group: super::MAINTENANCE,
    children: &[&ADD, &LIST, &PROMOTE, &REMOVE, &UPDATE],
    ..Command::EMPTY
};

static ADD: Command = Command {
    name: "add",
    usage: "<memberName> [options]",
    short: "Adds a member",
    flags: &[
        Flag::switch("learner", "add the member as a non-voting learner"),
        Flag::text("peer-urls", "", "comma-separated URLs that other members use to connect to this member"),
    ],
    run: Some(add),
    ..Command::EMPTY
};

static LIST: Command = Command {
    name: "list",
    short: "Lists the members",
    long: "Lists the members. The \"simple\" output format has these comma-separated fields:
ID, Status, Name, Peer Addrs, Client Addrs, Is Learner.",
    flags: &[Flag::text("consistency", "l", "read consistency: linearizable (l) or serializable (s)")],
    run: Some(list),
    ..Command::EMPTY
};

static PROMOTE: Command = Command {
    name: "promote",
    usage: "<memberID>",
    short: "Promotes a learner to a voting member",
    long: "Promotes a learner to a voting member. The argument is its ID or its name.",
    run: Some(promote),
    ..Command::EMPTY
};

static REMOVE: Command = Command {
    name: "remove",
    usage: "<memberID>",
    short: "Removes a member",
    long: "Removes a member. The argument is its ID or its name.",
    run: Some(remove),
    ..Command::EMPTY
};

static UPDATE: Command = Command {
    name: "update",
    usage: "<memberID> [options]",
    short: "Changes the peer URLs of a member",
    long: "Changes the peer URLs of a member. The argument is its ID or its name.",
    flags: &[Flag::text(
        "peer-urls",
        "",
        "comma-separated URLs that other members use to connect to this member",
    )],
    run: Some(update),
    ..Command::EMPTY
};

fn list(invocation: &Invocation) -> Outcome {
    let linearizable = match invocation.text("consistency") {
        "l" => true,
        "s" => false,
        other => return Err(Exit::new(BAD_FEATURE, format!("unknown consistency flag {other:?}"))),
    };
    let session = Session::open(invocation)?;
    block_on(async {
        let client = session.client().await?;
        let answer =
            client.call(MemberListRequest { linearizable }, session.context()).await.map_err(Exit::error)?;
        session.printer.member_list(&answer)
    })
}

fn add(invocation: &Invocation) -> Outcome {
    let name = match &invocation.arguments[..] {
        [] => return Err(Exit::arguments("member name not provided")),
        [name] => String::from_utf8_lossy(name).into_owned(),
        many => {
            let mut text = String::from("too many arguments");
            for argument in many {
                let argument = String::from_utf8_lossy(argument);
                if argument.to_lowercase().starts_with("http") {
                    text.push_str(&format!(", did you mean --peer-urls={argument}"));
                }
            }
            return Err(Exit::arguments(text));
        }
    };
    let urls = invocation.text("peer-urls").to_owned();
    if urls.is_empty() {
        return Err(Exit::arguments("member peer urls not provided"));
    }
    let session = Session::open(invocation)?;
    check_urls(&urls)?;
    block_on(async {
        let client = session.client().await?;
        let request = MemberAddRequest {
            peer_ur_ls: urls.split(',').map(str::to_owned).collect(),
            is_learner: invocation.switch("learner"),
        };
        let answer = client.call(request, session.context()).await.map_err(Exit::error)?;
        session.printer.member_add(&answer)?;
        if session.printer.format == Format::Simple {
            out(environment(&name, &urls, &answer))
        } else {
            Ok(())
        }
    })
}

/// Refuses URLs that no peer could listen on, before anything is sent.
fn check_urls(urls: &str) -> Outcome {
    urls.split(',').try_for_each(|url| api::url::parse(url).map(|_| ())).map_err(Exit::error)
}

/// The environment variables with which the new member is to be started.
fn environment(name: &str, urls: &str, answer: &MemberAddResponse) -> String {
    let new = answer.member.as_ref().map_or(0, |member| member.id);
    let mut cluster = Vec::new();
    for member in &answer.members {
        let name = if member.id == new { name } else { &member.name };
        cluster.extend(member.peer_ur_ls.iter().map(|url| format!("{name}={url}")));
    }
    format!(
        "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
        quote(name.as_bytes()),
        quote(cluster.join(",").as_bytes()),
        quote(urls.as_bytes())
    )
}

/// The member that an argument means. `invalid` words the error for one that is neither a name nor hexadecimal.
pub(super) async fn resolve(
    session: &Session,
    client: &Client,
    argument: &[u8],
    invalid: fn(&str) -> Exit,
) -> Result<u64, Exit> {
    let id = parse_uint(&String::from_utf8_lossy(argument), 16).map_err(|why| invalid(&why));
    // Members that have not started have the empty name.
    if argument.is_empty() || (id.is_ok() && argument.len() > HEX_NAME_LEN_MAX) {
        return id;
    }
    match client.quiet().call(MemberListRequest { linearizable: false }, session.context()).await {
        Ok(list) => select(&list.members, argument, id),
        Err(error) => id.map_err(|_| Exit::error(error)),
    }
}

/// `id` is the argument as a number. The server rejects one that no member has.
fn select(members: &[Member], name: &[u8], id: Result<u64, Exit>) -> Result<u64, Exit> {
    let named: Vec<u64> = members.iter().filter(|it| it.name.as_bytes() == name).map(|it| it.id).collect();
    match named[..] {
        _ if id.as_ref().is_ok_and(|id| members.iter().any(|member| member.id == *id)) => id,
        [] => id,
        [only] => Ok(only),
        _ => {
            let ids: Vec<String> = named.iter().map(|id| format!("{id:x}")).collect();
            let (name, ids) = (quote(name), ids.join(", "));
            Err(Exit::arguments(format!("several members are named {name}; use one of their IDs: {ids}")))
        }
    }
}

fn member_argument(invocation: &Invocation) -> Result<&[u8], Exit> {
    match &invocation.arguments[..] {
        [member] => Ok(member),
        _ => Err(Exit::arguments("member ID is not provided")),
    }
}

fn bad_id(why: &str) -> Exit {
    Exit::arguments(format!("bad member ID arg ({why}), expecting ID in Hex"))
}

fn remove(invocation: &Invocation) -> Outcome {
    let member = member_argument(invocation)?;
    let session = Session::open(invocation)?;
    block_on(async {
        let client = session.client().await?;
        let id = resolve(&session, &client, member, bad_id).await?;
        let answer = client.call(MemberRemoveRequest { id }, session.context()).await.map_err(Exit::error)?;
        session.printer.member_changed(id, "removed from", answer.header.as_ref(), &answer.members, &answer)
    })
}

fn update(invocation: &Invocation) -> Outcome {
    let (member, urls) = (member_argument(invocation)?, invocation.text("peer-urls"));
    let session = Session::open(invocation)?;
    block_on(async {
        let client = session.client().await?;
        // Upstream reports a bad ID before bad URLs.
        let id = resolve(&session, &client, member, bad_id).await?;
        if urls.is_empty() {
            return Err(Exit::arguments("member peer urls not provided"));
        }
        check_urls(urls)?;
        let request = MemberUpdateRequest { id, peer_ur_ls: urls.split(',').map(str::to_owned).collect() };
        let answer = client.call(request, session.context()).await.map_err(Exit::error)?;
        session.printer.member_changed(id, "updated in", answer.header.as_ref(), &answer.members, &answer)
    })
}

fn promote(invocation: &Invocation) -> Outcome {
    let member = member_argument(invocation)?;
    let session = Session::open(invocation)?;
    block_on(async {
        let client = session.client().await?;
        let id = resolve(&session, &client, member, bad_id).await?;
        let answer =
            client.call(MemberPromoteRequest { id }, session.context()).await.map_err(Exit::error)?;
        session.printer.member_changed(id, "promoted in", answer.header.as_ref(), &answer.members, &answer)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_wins_against_a_name_and_a_name_must_be_unique() {
        let members = [(0xa, "m1"), (2, "a"), (3, "cafe"), (4, "twin"), (5, "twin")]
            .map(|(id, name)| Member { id, name: name.into(), ..Member::default() });
        let find = |name: &str| {
            select(&members, name.as_bytes(), parse_uint(name, 16).map_err(|why| bad_id(&why)))
                .map_err(|exit| exit.message.unwrap())
        };
        assert_eq!(["m1", "a", "cafe", "beef"].map(find), [Ok(0xa), Ok(0xa), Ok(3), Ok(0xbeef)]);
        assert!(find("twin").unwrap_err().ends_with("use one of their IDs: 4, 5"));
        assert!(find("m2").unwrap_err().starts_with("bad member ID arg"));
    }
}
