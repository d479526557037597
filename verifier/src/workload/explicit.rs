//! Requests in the syntax of `--ask`: parses and prints them, and distributes them over clients and instances.

use super::call::{reference, replaced, response_part};
use super::{Call, Request, RequestError};
use anabranch_core::data::Schema;
use anabranch_core::id::Id;
use anabranch_core::node::Layout;
use anabranch_core::value::Value;
use anabranch_lang::ir::{Protocol as Rules, Relation, RelationKind, RoleId};

/// Parses requests for `clients` clients in the syntax of `--ask`, such as `put("a", 1)`. `id2` stands for the first id
/// in the response to the second request. A trailing `at store.1` names the instance.
///
/// # Errors
/// Fails if a text is not a valid request of the protocol, or uses an id that its client has not received.
pub fn parse_requests(
    p: &Rules,
    requests: &[Request],
    texts: &[String],
    clients: usize,
) -> Result<Vec<Call>, RequestError> {
    // No node generates this id. The request uses it if the response contains no id.
    let stand_in = |serial: usize| Id { route: 0, node: u32::MAX, serial: serial as u64 };
    let (roles, clients) = (&role_names(p), clients.max(1));
    let call = |(place, text): (usize, &String)| {
        let (text, instance) = placed(text);
        let (name, args) = text.split_at(text.find('(').unwrap_or(text.len()));
        let request = requests.iter().find(|r| r.name == name);
        let request = request.ok_or_else(|| RequestError::Unknown(name.into()))?;
        let at = match (instance, receiver(p, name).map(|role| roles[role.index()])) {
            (None, _) => ANY,
            (Some(_), None) => {
                return Err(RequestError::Invalid(format!(
                    "`{name}` is routed by its key, so `at` cannot choose an instance"
                )));
            }
            (Some(instance), Some(role)) => {
                let number = || instance.strip_prefix(role)?.strip_prefix('.')?.parse::<u16>().ok();
                number().map(u32::from).ok_or_else(|| {
                    RequestError::Invalid(format!(
                        "`{instance}` is not an instance that receives `{name}`: write `at {role}.0`"
                    ))
                })?
            }
        };
        let schema = Schema::Tuple(request.args.iter().map(|(_, schema)| schema.clone()).collect());
        let mut args = args.to_string();
        // The parser fails at each `id2`, which is then replaced. The same text inside a string is not affected.
        let args = loop {
            let error = match schema.parse(&args, roles) {
                Ok(args) => break args,
                Err(error) => error,
            };
            let word = args[error.at..].split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
            let Some(number) = word.strip_prefix("id").and_then(|n| n.parse::<usize>().ok()) else {
                return Err(RequestError::Arguments {
                    request: text.into(),
                    expected: schema.named(roles),
                    source: error,
                });
            };
            if !(1..=place).contains(&number) || (number - 1) % clients != place % clients {
                return Err(RequestError::Invalid(format!(
                    "`{word}` in `{text}`: request {number} is not an earlier request of this client"
                )));
            }
            let word = error.at..error.at + word.len();
            args.replace_range(word, &Schema::Id.print(&Value::Id(stand_in(number - 1)), roles));
        };
        let mut earlier = |part: &Value| match part {
            Value::Id(id) if id.node == u32::MAX => {
                Some(response_part(id.serial as usize / clients, &[], part.clone()))
            }
            _ => None,
        };
        Ok(Call { request: name.into(), at, args: replaced(&args, &mut earlier).columns().to_vec() })
    };
    texts.iter().enumerate().map(call).collect()
}

/// Splits a request's text from the instance that a trailing `at` names.
pub(crate) fn placed(text: &str) -> (&str, Option<&str>) {
    let end = text.rfind(')').map_or(text.len(), |at| at + 1);
    text[end..]
        .trim()
        .strip_prefix("at ")
        .map_or((text, None), |instance| (&text[..end], Some(instance.trim())))
}

/// The value of [`Call::at`] if no instance is named, until [`dealt`] assigns one.
pub(super) const ANY: u32 = u32::MAX;

/// The number of instances among which a client can choose for a request.
fn choice(p: &Rules, layout: &Layout, request: &str) -> u32 {
    receiver(p, request).map_or(1, |role| layout.roles[role.index()].instances)
}

/// The role that takes a request, if the client chooses the instance.
fn receiver(p: &Rules, request: &str) -> Option<RoleId> {
    let free = |r: &&Relation| {
        r.name == request && matches!(&r.kind, RelationKind::Request(request) if request.by.is_none())
    };
    p.relations.iter().find(free)?.role
}

/// Whether all instances that the requests name exist in `layout`.
pub(crate) fn have_places(calls: &[Call], p: &Rules, layout: &Layout) -> bool {
    check_addresses(calls, p, layout).is_ok()
        && calls.iter().all(|call| call.at == ANY || call.at < choice(p, layout, &call.request))
}

/// Distributes requests round-robin over `clients` clients. Returns a list that sends them to the instances in turn
/// and, if that is different, one that sends all of them to the first instance.
pub(crate) fn dealt(calls: &[Call], clients: usize, p: &Rules, layout: &Layout) -> Vec<Vec<Vec<Call>>> {
    let places = clients.clamp(1, calls.len().max(1));
    let among = |most: u32| {
        let mut all = vec![Vec::new(); places];
        for (number, call) in calls.iter().enumerate() {
            let turn = number as u32 % choice(p, layout, &call.request).clamp(1, most);
            all[number % places]
                .push(Call { at: if call.at == ANY { turn } else { call.at }, ..call.clone() });
        }
        all
    };
    let mut both = vec![among(u32::MAX), among(1)];
    both.dedup();
    both
}

/// Fails if an argument is the address of an instance that `layout` does not have.
pub(crate) fn check_addresses(calls: &[Call], p: &Rules, layout: &Layout) -> Result<(), RequestError> {
    let (mut args, roles) = (calls.iter().flat_map(|call| &call.args), role_names(p));
    args.try_for_each(|arg| layout.has_all(arg, &roles))
        .map_err(|error| RequestError::Invalid(error.to_string()))
}

/// Formats each client's requests in the syntax of `--ask`, except for arguments that come from responses.
/// Explicit requests keep the text in which they were `written`.
pub(crate) fn print_requests(
    p: &Rules,
    layout: &Layout,
    requests: &[Request],
    clients: &[Vec<Call>],
    written: &[String],
) -> Vec<Vec<String>> {
    let roles = &role_names(p);
    let call = |call: &Call| {
        let columns = requests.iter().filter(|r| r.name == call.request).flat_map(|r| &r.args);
        let text = |((_, schema), arg): (&(_, Schema), &Value)| {
            let mut earlier = None;
            replaced(arg, &mut |part| {
                earlier = earlier.or(reference(part).map(|(op, ..)| op + 1));
                None
            });
            earlier.map_or_else(|| schema.print(arg, roles), |op| format!("<from its answer {op}>"))
        };
        let args: Vec<String> = columns.zip(&call.args).map(text).collect();
        format!("{}({})", call.request, args.join(", "))
    };
    let place = |call: &Call| {
        let free = receiver(p, &call.request).filter(|_| choice(p, layout, &call.request) > 1);
        free.map_or(String::new(), |role| format!(" at {}.{}", roles[role.index()], call.at))
    };
    let texts = |(i, calls): (usize, &Vec<Call>)| -> Vec<String> {
        let mut given = written.iter().skip(i).step_by(clients.len());
        let text =
            |one: &Call| given.next().map_or_else(|| call(one), |text| placed(text).0.into()) + &place(one);
        calls.iter().map(text).collect()
    };
    clients.iter().enumerate().map(texts).collect()
}

fn role_names(p: &Rules) -> Vec<&str> {
    p.roles.iter().map(|role| role.name.as_str()).collect()
}
