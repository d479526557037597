//! Reads what to verify from the options: layout, params, clients and bounds.

use crate::args::Verify;
use crate::exit::{OrUsage, Result, usage};
use crate::source;
use anabranch::core::node::{Layout, ParamInfo, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::{Deployment, parse_param};
use anabranch_lang::ir::{Protocol as Rules, RoleId};
use anabranch_verifier::equivalence::scopes::timers;
use anabranch_verifier::model::system::rules_of;
use std::collections::BTreeMap;

/// The layout, the params, the [speculation settings](Shape::deployed) of the deployment file, if it has any, and its
/// number of workers.
pub(super) type Setting = (Layout, BTreeMap<String, Value>, Option<(u64, bool)>, u32);

pub(super) fn scope(args: &Verify, protocol: &'static dyn Protocol, rules: &Rules) -> Result<Setting> {
    if let Some(path) = &args.deployment {
        let deployment = Deployment::load(path, protocol).or_usage()?;
        let (layout, speculates) = (deployment.layout(), deployment.speculates(protocol));
        let roles =
            (0..layout.roles.len().min(63) as u16).filter(|role| !speculates[layout.first(*role) as usize]);
        let deployed = (roles.map(|role| 1 << role).sum(), deployment.syncs.cut_off.is_some());
        let processes = deployment.workers.iter().flat_map(|_| deployment.processes(protocol));
        let workers: u32 = processes.map(|process| process.workers.len() as u32).sum();
        let params = params(args, &[protocol], deployment.params)?;
        return Ok(((*layout).clone(), params, speculates.contains(&true).then_some(deployed), workers));
    }
    let params = params(args, &[protocol], BTreeMap::new())?;
    let mut layout = usual_layout(protocol, &instances(rules, args)?, &params);
    let infos = protocol.role_infos;
    let partitions = partitions(rules, args)?;
    for (role, info) in infos.iter().enumerate() {
        if let Some(whole) = info.whole {
            layout.roles[role].instances = layout.roles[usize::from(whole)].instances;
        }
        if info.partitioned {
            let given = if protocol.is_sharded {
                partitions.values().max()
            } else {
                partitions.get(protocol.roles[role])
            };
            layout.roles[role].partitions = given.copied().unwrap_or(2);
        }
    }
    // A protocol may require that a role has exactly one partition.
    let problems = |layout: &Layout| protocol.check(layout, &params).len();
    for role in (0..infos.len()).filter(|role| !partitions.contains_key(protocol.roles[*role])) {
        let mut one = layout.clone();
        one.roles[role].partitions = 1;
        if problems(&one) < problems(&layout) {
            layout = one;
        }
    }
    Ok((layout, params, None, 0))
}

/// Adds the values of `--param` to `all`. Fails if a param has neither a value nor a default.
pub(super) fn params(
    args: &Verify,
    protocols: &[&dyn Protocol],
    mut all: BTreeMap<String, Value>,
) -> Result<BTreeMap<String, Value>> {
    for given in &args.param {
        let parsed =
            protocols.iter().map(|protocol| parse_param(*protocol, given)).reduce(|one, other| one.or(other));
        all.extend(parsed.transpose().map_err(|e| usage(format!("--param: {e}")))?);
    }
    let mut declared = protocols.iter().flat_map(|protocol| protocol.params.clone());
    match declared.find(|param| param.default.is_none() && !all.contains_key(param.name)) {
        Some(ParamInfo { name, ty, .. }) => Err(usage(format!(
            "the param `{name}: {ty}` has no default\n  help: set it with `--param {name}=VALUE`"
        ))),
        None => Ok(all),
    }
}

/// The default layout for roles that are not in `given`: three instances per role. A role that serves requests alone
/// gets one instance, or two if messages to other roles name its instances.
fn usual_layout(
    protocol: &dyn Protocol,
    given: &BTreeMap<String, u32>,
    params: &BTreeMap<String, Value>,
) -> Layout {
    let ir = rules_of(protocol, params).ok();
    let preferred = |role: usize| match (&ir, RoleId(role as u32)) {
        (Some(ir), role) if ir.has_unrelated_instances(role) => 1 + u32::from(ir.is_named_to_others(role)),
        _ => 3,
    };
    let permitted = ir.as_ref().map(|ir| ir.permitted_instances(given, |role| preferred(role.index())));
    let permitted = permitted.unwrap_or_default();
    let size = |role: usize| permitted.get(protocol.roles[role]).copied().unwrap_or_else(|| preferred(role));
    let layout = Layout::of(&(0..protocol.roles.len()).map(size).collect::<Vec<u32>>());
    // A `require` that calls functions cannot be solved, so try candidate layouts.
    let with_one = |role: usize| {
        let mut layout = layout.clone();
        layout.roles[role].instances = 1;
        layout
    };
    let free = (0..protocol.roles.len()).filter(|role| !given.contains_key(protocol.roles[*role]));
    let fits = |layout: &Layout| protocol.check(layout, params).is_empty();
    [layout.clone()].into_iter().chain(free.map(with_one)).find(fits).unwrap_or(layout)
}

/// Parses `NAME=N`, as in `role=3`.
fn number(given: &str) -> Option<(&str, u32)> {
    let (name, n) = given.split_once('=')?;
    Some((name.trim(), n.trim().parse().ok()?))
}

/// Parses a list of `ROLE=N`, and checks that the roles exist.
fn numbers(rules: &Rules, given: &[String]) -> Result<BTreeMap<String, u32>> {
    let mut all = BTreeMap::new();
    for given in given {
        let Some((role, n)) = number(given).filter(|&(_, n)| (1..=1000).contains(&n)) else {
            return Err(usage(format!(
                "`{given}` is not a valid number of nodes: `--nodes` and `--partitions` take ROLE=N, such as role=3"
            )));
        };
        let roles = Vec::from_iter(rules.roles.iter().map(|role| role.name.as_str()));
        if !roles.contains(&role) {
            let (name, roles) = (&rules.name, roles.join(", "));
            return Err(usage(format!("`{name}` has no role `{role}`\n  help: the roles are {roles}")));
        }
        all.insert(role.to_string(), n);
    }
    Ok(all)
}

/// The instances per role from `--nodes`.
pub(super) fn instances(rules: &Rules, args: &Verify) -> Result<BTreeMap<String, u32>> {
    let all = numbers(rules, &args.nodes)?;
    let mut named = rules.roles.iter().filter(|role| all.contains_key(&role.name));
    match named.find_map(|role| Some((&role.name, &rules.role(role.part_of?).name))) {
        Some((part, whole)) => Err(usage(format!(
            "`{part}` is a part of `{whole}`, so it has the same number of instances\n  help: write `--nodes {whole}=N`, or `--partitions {part}=N`"
        ))),
        None => Ok(all),
    }
}

/// The partitions per role from `--partitions`.
pub(super) fn partitions(rules: &Rules, args: &Verify) -> Result<BTreeMap<String, u32>> {
    let all = numbers(rules, &args.partitions)?;
    match rules.roles.iter().find(|role| !role.partitioned && all.get(&role.name) > Some(&1)) {
        Some(role) => Err(usage(format!(
            "`{}` is not partitioned\n  help: use `--nodes` to give it more instances",
            role.name
        ))),
        None => Ok(all),
    }
}

/// The number of clients for `--exhaustive` or `--against`, if given. Each client needs at least one request.
pub(super) fn clients(args: &Verify) -> Result<Option<usize>> {
    let requests = if args.ask.is_empty() { args.requests } else { Some(args.ask.len() as u32) };
    match args.clients.zip(requests).filter(|(clients, requests)| clients > requests) {
        Some((clients, n)) => Err(usage(format!(
            "{clients} clients need at least one request each, but the number of requests is {n}"
        ))),
        None => Ok(args.clients.map(|n| n as usize)),
    }
}

/// Parses `--firings`: the maximum number of rows that fire per timer, as in `election=2`. `_` means all other timers.
pub(super) fn limits(rules: &Rules, given: &[String]) -> Result<BTreeMap<String, u32>> {
    let invalid = |given: &String| {
        format!("`{given}` is not a valid number of firings: write TIMER=N, such as timer=2")
    };
    let limit = |(timer, n): (&str, u32)| (timer.to_string(), n);
    let named = given.iter().map(|g| number(g).map(limit).ok_or_else(|| usage(invalid(g))));
    let mut named = named.collect::<Result<BTreeMap<_, _>>>()?;
    let others = named.remove("_").into_iter();
    let others = others.flat_map(|n| timers(rules).into_iter().map(move |timer| (timer, n)));
    Ok(others.chain(named).collect())
}

/// Without the rewriter, the model checker tries both orders of deliveries that have different keys.
#[cfg(not(feature = "rewrite"))]
pub(super) fn keys(_: &Rules) -> anabranch_verifier::explore::keys::Keys {
    Default::default()
}

/// The keys that divide the protocol, from the rewriter. Deliveries with different keys commute.
#[cfg(feature = "rewrite")]
pub(super) fn keys(protocol: &Rules) -> anabranch_verifier::explore::keys::Keys {
    anabranch_rewriter::analysis::apart::apart(protocol).unwrap_or_default()
}

/// Makes the value of a `--param` the default of that param. Returns whether `rules` has a param of that name.
pub(super) fn set_default(rules: &mut Rules, given: &str) -> Result<bool> {
    let (name, text) = given.split_once('=').map_or(("", ""), |(name, text)| (name.trim(), text.trim()));
    let Some(at) = rules.params.iter().position(|param| param.name == name) else { return Ok(false) };
    // A string value needs no quotes.
    let (param, mut values) = (&rules.params[at], text.parse().into_iter().chain([text.into()]));
    let value = values.find_map(|value| source::constant(rules, param, &value));
    let invalid = || usage(format!("--param: `{text}` cannot be read as `{}`", param.ty.stream()));
    rules.params[at].default = Some(value.ok_or_else(invalid)?);
    Ok(true)
}
