//! Checking and converting parameters and initial values.

use super::millis;
use crate::data::Data;
use crate::node::Layout;
use crate::value::Value;
use std::collections::BTreeMap;

/// A parameter's value as a timer's delay, in milliseconds.
pub fn delay(param: &Value) -> Option<u64> {
    std::time::Duration::from_value(param).map(|duration| millis(&duration))
}

/// Reports parameters that the protocol does not have.
pub fn check_names(params: &BTreeMap<String, Value>, names: &[&str], problems: &mut Vec<String>) {
    for name in params.keys().filter(|n| !names.contains(&&***n)) {
        problems.push(format!("the protocol has no parameter `{name}`"));
    }
}

/// A parameter's deployed value, or its default. Panics if the parameter is missing or has the wrong type:
/// [`Node`](crate::node::Node)s are created only after `check`, so that is an internal bug.
pub fn param<T: Data>(
    params: &BTreeMap<String, Value>,
    name: &str,
    default: impl FnOnce() -> Option<T>,
) -> T {
    match params.get(name) {
        Some(value) => T::from_value(value),
        None => default(),
    }
    .unwrap_or_else(|| panic!("the parameter `{name}` is missing or of another type; `check` was not called"))
}

/// Checks a parameter for `Protocol::check`.
#[inline(never)]
pub fn check_param<T: Data>(
    params: &BTreeMap<String, Value>,
    name: &str,
    ty: &str,
    default: Option<T>,
    problems: &mut Vec<String>,
) -> Option<T> {
    match params.get(name) {
        None if default.is_none() => {
            problems.push(format!("the parameter `{name}: {ty}` has no default and is not given"))
        }
        None => return default,
        Some(value) => match T::from_value(value) {
            Some(value) => return Some(value),
            None => problems.push(format!("the parameter `{name}` should be a {ty}, not {value:?}")),
        },
    }
    None
}

/// Reports a problem if a variable's initial value, the expression `leaf`, has an arithmetic error at any node of
/// `role`.
pub fn check_first(
    leaves: &dyn crate::node::Leaves,
    leaf: u32,
    name: &str,
    role: u16,
    layout: &Layout,
    params: BTreeMap<String, Value>,
    problems: &mut Vec<String>,
) {
    let size = &layout.roles[usize::from(role)];
    let position = |(instance, partition)| crate::node::NodePosition { role, instance, partition };
    let mut positions =
        (0..size.instances).flat_map(|i| (0..size.partitions).map(move |p| (i, p))).map(position);
    let mut env = crate::node::Env { layout: layout.clone().into(), position: position((0, 0)), params };
    let lacks = |position| {
        env.position = position;
        leaves.eval(leaf, &[], &env).is_err()
    };
    if positions.any(lacks) {
        problems
            .push(format!("the first value of `{name}` cannot be calculated from these params and sizes"));
    }
}

/// Converts an erased value to `T`, which is inferred from a closure that is never called.
pub fn pin<T: Data>(_witness: impl FnOnce() -> Option<T>, value: Option<&Value>) -> Option<T> {
    typed(value)
}

/// Like [`pin`], for a type that generated code can name.
#[inline(never)]
pub fn typed<T: Data>(value: Option<&Value>) -> Option<T> {
    T::from_value(value?)
}
