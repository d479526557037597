//! The Cargo profiles of a copy of the user's package. They are the user's, so that the copy behaves like the original,
//! and so that the original, the workers and the result share one build of their dependencies.

use super::manifest::subtable;
use super::package::Package;
use toml::{Table, Value};

/// Optimisation levels for the packages that only a worker links, unless the user's profile names them.
const TOOLS: [(&str, i64); 3] = [("anabranch-lang", 0), ("anabranch-verifier", 0), ("anabranch-measure", 1)];

/// The profile in which workers and the result are built.
const RELEASE: &str = "release";

/// The section `[profile]` of a copy in which the user's package is called `renamed`. Cargo warns of overrides for
/// packages that the copy does not have, so these are left out.
pub fn of(package: &Package, renamed: &str, has_package: impl Fn(&str) -> bool) -> Table {
    let own = package.root_manifest.get("profile").and_then(Value::as_table).cloned().unwrap_or_default();
    let mut all = own.clone();
    let overrides = subtable(subtable(&mut all, RELEASE), "package");
    for (tool, level) in TOOLS {
        let is_set = |profile: &Table| {
            profile.get("package").is_some_and(|set| set.get(tool).is_some() || set.get("*").is_some())
        };
        let is_optimised = setting(&own, RELEASE, "opt-level").is_some_and(|level| level != 0.into());
        if is_optimised && !lineage(&own, RELEASE).any(|(_, profile)| profile.is_some_and(is_set)) {
            subtable(overrides, tool).insert("opt-level".into(), level.into());
        }
    }
    for (name, profile) in &mut all {
        let Some(overrides) = profile.get_mut("package").and_then(Value::as_table_mut) else { continue };
        // `*` does not apply to the members of a workspace, but in the copy they are dependencies.
        let general = overrides.get("*").and_then(Value::as_table).cloned().unwrap_or_default();
        for (key, value) in general.keys().filter_map(|key| Some((key, setting(&own, name, key)?))) {
            for member in &package.other_members {
                subtable(overrides, member).entry(key).or_insert(value.clone());
            }
        }
        let rename = |(spec, settings): (String, Value)| match spec.split(['@', ':']).next()? {
            named if named == package.name => Some((renamed.to_owned(), settings)),
            named => (named == "*" || has_package(named)).then_some((spec, settings)),
        };
        *overrides = std::mem::take(overrides).into_iter().filter_map(rename).collect();
    }
    all
}

/// A profile and those that it inherits from, each with its definition.
fn lineage<'a>(all: &'a Table, name: &'a str) -> impl Iterator<Item = (&'a str, Option<&'a Table>)> {
    let parent = |name: &&'a str| match *name {
        "test" => Some("dev"),
        "bench" => Some("release"),
        _ => all.get(*name)?.get("inherits")?.as_str(),
    };
    // Cargo reports a cycle.
    let names = std::iter::successors(Some(name), parent).take(all.len() + 2);
    names.map(|name| (name, all.get(name).and_then(Value::as_table)))
}

/// A profile's setting for members of the workspace. Knows Cargo's defaults only for settings that change behaviour or
/// speed.
fn setting(all: &Table, name: &str, key: &str) -> Option<Value> {
    let is_dev = lineage(all, name).any(|(name, _)| name == "dev");
    let default = match key {
        "overflow-checks" | "debug-assertions" => Some(is_dev.into()),
        "opt-level" => Some(if is_dev { 0 } else { 3 }.into()),
        _ => None,
    };
    lineage(all, name).find_map(|(_, profile)| profile?.get(key).cloned()).or(default)
}
