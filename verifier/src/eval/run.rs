//! Evaluates trees.

use super::integer::{self, is_large};
use super::steps;
use super::symbol::{Interpretation, is_symbol};
use super::tree::{Method, ORDERINGS, Op, RoleMethod, Target, Tree};
use super::ty::{Ty, Width};
use anabranch_core::arith::Error;
use anabranch_core::node::{Env, instance_of, partition_of};
use anabranch_core::value::Value;
use std::time::Duration;

/// What an expression may refer to besides its variables.
#[derive(Clone, Copy)]
pub struct EvalContext<'a> {
    /// The node's environment.
    pub env: &'a Env,
    /// The interpretation of symbols.
    pub reading: &'a Interpretation,
}

/// The reason why evaluation stopped without a value.
#[derive(Clone, Debug)]
pub enum Stop {
    /// Values of the wrong kind.
    Fault,
    /// A panic, such as `unwrap` on `None`.
    Panic,
    /// An arithmetic error: an overflow, a division by zero, or an index out of range.
    Nothing(Error),
    /// `return`.
    Return(Value),
}

pub(super) type Done<T = Value> = Result<T, Stop>;

/// The maximum depth of function calls.
const DEPTH: usize = 64;
/// The maximum length of a range.
const LONGEST: i128 = 100_000;

/// Evaluates a tree. `frame` holds the values of the slots, and has its original length again on return.
pub fn eval(tree: &Tree, frame: &mut Vec<Value>, scene: &EvalContext<'_>) -> Done {
    if !steps::take(1) {
        return Err(Stop::Fault);
    }
    let all = |trees: &[Tree], frame: &mut Vec<Value>| -> Done<Vec<Value>> {
        trees.iter().map(|t| eval(t, frame, scene)).collect()
    };
    Ok(match tree {
        Tree::Const(value) => value.clone(),
        Tree::Slot(i) => frame.get(*i).ok_or(Stop::Fault)?.clone(),
        Tree::Param(name) => scene.env.params.get(name).ok_or(Stop::Fault)?.clone(),
        Tree::Me(role) => Value::Addr(*role, scene.env.position.instance),
        Tree::Partition => Value::Int(i128::from(scene.env.position.partition)),
        Tree::Tuple(items) => Value::Tuple(all(items, frame)?.into()),
        Tree::List(items) => Value::List(all(items, frame)?.into()),
        Tree::Some(t) => some(eval(t, frame, scene)?),
        Tree::Make(place, name, parts) => {
            Value::Variant(*place, name.as_str().into(), all(parts, frame)?.into())
        }
        Tree::Field(t, i) => match eval(t, frame, scene)? {
            Value::Tuple(items) => items.get(*i).ok_or(Stop::Fault)?.clone(),
            term if is_symbol(&term) => scene.reading.symbol(&format!(".{i}"), vec![term]),
            _ => return Err(Stop::Fault),
        },
        Tree::At(list, index) => {
            let (list, index) = (eval(list, frame, scene)?, eval(index, frame, scene)?);
            match list {
                Value::List(items) => {
                    let index = usize::try_from(int(&index, scene)?).map_err(|_| Stop::Fault)?;
                    items.get(index).ok_or(Stop::Nothing(Error::Undefined))?.clone()
                }
                Value::Bytes(bytes) => {
                    let index = usize::try_from(int(&index, scene)?).map_err(|_| Stop::Fault)?;
                    Value::Int((*bytes.get(index).ok_or(Stop::Nothing(Error::Undefined))?).into())
                }
                list if is_symbol(&list) => scene.reading.symbol("[]", vec![list, index]),
                _ => return Err(Stop::Fault),
            }
        }
        Tree::Not(t, width) => match eval(t, frame, scene)? {
            n @ (Value::Int(_) | Value::Bytes(_)) => integer::not(&n, *width)?,
            value => Value::Bool(!truth(&value, scene)?),
        },
        Tree::Neg(t, width) => integer::negate(&number(&eval(t, frame, scene)?, scene)?, *width)?,
        Tree::Binary(op, a, b, width) => {
            let a = eval(a, frame, scene)?;
            match op {
                Op::And | Op::Or => {
                    let left = truth(&a, scene)?;
                    return if left == (*op == Op::Or) {
                        Ok(Value::Bool(left))
                    } else {
                        eval(b, frame, scene)
                    };
                }
                _ => binary(*op, &a, &eval(b, frame, scene)?, *width, scene)?,
            }
        }
        Tree::If(c, a, b) => match truth(&eval(c, frame, scene)?, scene)? {
            true => eval(a, frame, scene)?,
            false => eval(b, frame, scene)?,
        },
        Tree::Match(value, first, arms) => {
            let value = eval(value, frame, scene)?;
            assert_eq!(*first, frame.len(), "bindings start at the end of the frame");
            for arm in arms {
                if !bind(&arm.pattern, &value, frame, scene) {
                    continue;
                }
                let holds = match &arm.guard {
                    None => Ok(true),
                    Some(guard) => eval(guard, frame, scene).and_then(|v| truth(&v, scene)),
                };
                let result = match holds {
                    Ok(false) => {
                        frame.truncate(*first);
                        continue;
                    }
                    Ok(true) => eval(&arm.body, frame, scene),
                    Err(stop) => Err(stop),
                };
                frame.truncate(*first);
                return result;
            }
            return Err(Stop::Fault);
        }
        Tree::Seq(parts) => {
            let mut last = Value::Unit;
            for part in parts {
                last = eval(part, frame, scene)?;
            }
            last
        }
        Tree::Set(target, t) => {
            *changed(target, frame)? = eval(t, frame, scene)?;
            Value::Unit
        }
        Tree::Grow(target, t, many) => {
            let more = eval(t, frame, scene)?;
            let mut items = list(changed(target, frame)?, scene)?;
            if *many {
                items.extend(list(&more, scene)?)
            } else {
                items.push(more)
            }
            *changed(target, frame)? = Value::List(items.into());
            Value::Unit
        }
        Tree::For(pattern, first, over, body) => {
            let items = list(&eval(over, frame, scene)?, scene)?;
            assert_eq!(*first, frame.len(), "bindings start at the end of the frame");
            for item in items {
                if !bind(pattern, &item, frame, scene) {
                    return Err(Stop::Fault);
                }
                let done = eval(body, frame, scene);
                frame.truncate(*first);
                done?;
            }
            Value::Unit
        }
        Tree::Return(t) => return Err(Stop::Return(eval(t, frame, scene)?)),
        Tree::Try(t) => {
            let value = eval(t, frame, scene)?;
            match plain(value.clone()) {
                Value::Option(inner) => *inner.ok_or(Stop::Return(value))?,
                _ => return Err(Stop::Fault),
            }
        }
        Tree::Range(a, b, closed) => {
            let (from, to) = (int(&eval(a, frame, scene)?, scene)?, int(&eval(b, frame, scene)?, scene)?);
            let to = if *closed { to.checked_add(1).ok_or(Stop::Fault)? } else { to };
            // Charge two steps for each number: one to create it, and one to use it.
            let length = to.saturating_sub(from).max(0);
            if !steps::take(2 * length.min(LONGEST) as u64) || length > LONGEST {
                return Err(Stop::Fault);
            }
            Value::List((from..to).map(Value::Int).collect())
        }
        Tree::Number(over, from, turned) => {
            let items = list(&eval(over, frame, scene)?, scene)?;
            let from = int(&eval(from, frame, scene)?, scene)?;
            let pair = |(item, n)| if *turned { [Value::Int(n), item] } else { [item, Value::Int(n)] };
            Value::List(items.into_iter().zip(from..).map(|both| Value::tuple(pair(both))).collect())
        }
        Tree::Cast(t, width) => match eval(t, frame, scene)? {
            Value::Bool(b) => Value::Int(i128::from(b)),
            value => integer::cast(&number(&value, scene)?, *width)?,
        },
        Tree::Format(parts) => {
            let mut out = String::new();
            for (before, value) in parts {
                out.push_str(before);
                if let Some(value) = value {
                    match eval(value, frame, scene)? {
                        Value::Str(s) => out.push_str(&s),
                        other => out.push_str(&format!("{other:?}")),
                    }
                }
            }
            Value::str(&out)
        }
        Tree::Method(method, receiver, arguments, width) => {
            let receiver = eval(receiver, frame, scene)?;
            self::method(*method, receiver, arguments, *width, frame, scene)?
        }
        Tree::Closure(..) => return Err(Stop::Fault),
        Tree::Role(role, whole, method, arguments) => {
            let arguments = all(arguments, frame)?;
            role_method(*role, *whole, *method, arguments.first(), scene).ok_or(Stop::Fault)?
        }
        Tree::Call(function, arguments) => {
            let arguments = all(arguments, frame)?;
            let size = function.params.iter().map(super::pattern::Pat::size).max().unwrap_or(0);
            let mut bound = vec![None; size];
            let fits = function.params.iter().zip(&arguments).all(|(p, v)| p.matches(v, &mut bound, scene));
            let mut own: Vec<Value> = bound.into_iter().map(|v| v.unwrap_or(Value::Unit)).collect();
            let body =
                || if fits { deeper(|| eval(&function.body, &mut own, scene)) } else { Err(Stop::Fault) };
            let Some(result) = steps::call(&function.name, body) else {
                return Ok(scene
                    .reading
                    .concrete_value(&function.output, &scene.reading.symbol(&function.name, arguments)));
            };
            match result {
                Ok(value) | Err(Stop::Return(value)) => value,
                // The function panics or exceeds the evaluator's abilities. It always does so for these arguments.
                Err(Stop::Fault | Stop::Panic | Stop::Nothing(_)) => {
                    scene.reading.guess(&function.output, &function.name, arguments)
                }
            }
        }
        Tree::Symbol(name, arguments, ty) => {
            scene.reading.concrete_value(ty, &scene.reading.symbol(name, all(arguments, frame)?))
        }
        Tree::Settle(ty, t) => scene.reading.settle(ty, eval(t, frame, scene)?),
    })
}

fn changed<'a>((slot, fields): &Target, frame: &'a mut [Value]) -> Done<&'a mut Value> {
    fields.iter().try_fold(&mut frame[*slot], |value, field| match value {
        Value::Tuple(items) => std::sync::Arc::make_mut(items).get_mut(*field).ok_or(Stop::Fault),
        _ => Err(Stop::Fault),
    })
}

/// Runs the body of a function, unless the call depth exceeds [`DEPTH`].
fn deeper(body: impl FnOnce() -> Done) -> Done {
    thread_local!(static CALLS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });
    let depth = CALLS.get();
    if depth >= DEPTH {
        return Err(Stop::Fault);
    }
    CALLS.set(depth + 1);
    let result = body();
    CALLS.set(depth);
    result
}

/// Appends a pattern's variables to the frame. If the pattern does not match, binds nothing and returns false.
fn bind(
    pattern: &super::pattern::Pat,
    value: &Value,
    frame: &mut Vec<Value>,
    scene: &EvalContext<'_>,
) -> bool {
    let mut bound = vec![None; pattern.size()];
    let matched = pattern.matches(value, &mut bound, scene);
    if matched {
        frame.extend(bound.into_iter().map(|v| v.unwrap_or(Value::Unit)));
    }
    matched
}

fn some(value: Value) -> Value {
    Value::Option(Some(Box::new(value)))
}

fn int(value: &Value, scene: &EvalContext<'_>) -> Done<i128> {
    match value {
        Value::Int(n) => Ok(*n),
        term if is_symbol(term) => int(&scene.reading.concrete_value(&Ty::Int(Width::U64), term), scene),
        _ => Err(Stop::Fault),
    }
}

/// An integer of any type: unlike [`int`], also a `u128` above `i128::MAX`.
fn number(value: &Value, scene: &EvalContext<'_>) -> Done {
    if is_large(value) { Ok(value.clone()) } else { int(value, scene).map(Value::Int) }
}

fn truth(value: &Value, scene: &EvalContext<'_>) -> Done<bool> {
    match value {
        Value::Bool(b) => Ok(*b),
        term if is_symbol(term) => Ok(scene.reading.truth_value(term)),
        _ => Err(Stop::Fault),
    }
}

fn list(value: &Value, scene: &EvalContext<'_>) -> Done<Vec<Value>> {
    match value {
        Value::List(items) => Ok(items.to_vec()),
        Value::Option(item) => Ok(item.iter().map(|v| (**v).clone()).collect()),
        term if is_symbol(term) => {
            list(&scene.reading.concrete_value(&Ty::List(Box::new(Ty::Unknown)), term), scene)
        }
        _ => Err(Stop::Fault),
    }
}

fn ok(value: Value) -> Value {
    Value::Variant(0, "Ok".into(), [value].into())
}

/// A `Result` as the option of its value.
fn plain(value: Value) -> Value {
    match &value {
        Value::Variant(0, name, items) if **name == *"Ok" && items.len() == 1 => some(items[0].clone()),
        Value::Variant(1, name, items) if **name == *"Err" && items.len() == 1 => Value::Option(None),
        _ => value,
    }
}

/// Multiplies a duration by `n`. Returns `None` on overflow, or if `n` is negative.
fn times(time: Duration, n: i128) -> Option<Duration> {
    let nanos = time.as_nanos().checked_mul(u128::try_from(n).ok()?)?;
    let seconds = u64::try_from(nanos / 1_000_000_000).ok()?;
    Some(Duration::new(seconds, (nanos % 1_000_000_000) as u32))
}

fn binary(op: Op, a: &Value, b: &Value, width: Option<Width>, scene: &EvalContext<'_>) -> Done {
    // A symbol that is compared with a number is converted to a number.
    let order = || match (a, b) {
        _ if is_large(a) || is_large(b) => Ok(a.cmp(b)),
        (Value::Int(_), _) | (_, Value::Int(_)) => Ok(int(a, scene)?.cmp(&int(b, scene)?)),
        _ => Ok(a.cmp(b)),
    };
    let time = |time: Option<Duration>| time.map(Value::Duration).ok_or(integer::failure(op));
    match (op, a, b) {
        (Op::Add, Value::Duration(a), Value::Duration(b)) => time(a.checked_add(*b)),
        (Op::Sub, Value::Duration(a), Value::Duration(b)) => time(a.checked_sub(*b)),
        (Op::Mul, Value::Duration(a), Value::Int(n)) | (Op::Mul, Value::Int(n), Value::Duration(a)) => {
            time(times(*a, *n))
        }
        (Op::Div, Value::Duration(a), Value::Int(n)) => {
            time(u32::try_from(*n).ok().and_then(|n| a.checked_div(n)))
        }
        (Op::BitAnd, Value::Bool(a), Value::Bool(b)) => Ok(Value::Bool(a & b)),
        (Op::BitOr, Value::Bool(a), Value::Bool(b)) => Ok(Value::Bool(a | b)),
        (Op::BitXor, Value::Bool(a), Value::Bool(b)) => Ok(Value::Bool(a ^ b)),
        (Op::Add | Op::Sub | Op::Mul | Op::Div | Op::Rem, ..)
        | (Op::BitAnd | Op::BitOr | Op::BitXor | Op::Shl | Op::Shr, ..) => {
            integer::binary(op, &number(a, scene)?, &number(b, scene)?, width)
        }
        (_, Value::Bytes(_), Value::Str(_) | Value::List(_))
        | (_, Value::Str(_) | Value::List(_), Value::Bytes(_)) => Err(Stop::Fault),
        (Op::Eq, ..) => Ok(Value::Bool(a == b)),
        (Op::Ne, ..) => Ok(Value::Bool(a != b)),
        (Op::Lt, ..) => Ok(Value::Bool(order()?.is_lt())),
        (Op::Le, ..) => Ok(Value::Bool(order()?.is_le())),
        (Op::Gt, ..) => Ok(Value::Bool(order()?.is_gt())),
        (Op::Ge, ..) => Ok(Value::Bool(order()?.is_ge())),
        (Op::And | Op::Or, ..) => Err(Stop::Fault),
    }
}

/// Applies a closure to a value.
fn apply(closure: &Tree, argument: Value, frame: &mut Vec<Value>, scene: &EvalContext<'_>) -> Done {
    let Tree::Closure(pattern, first, body) = closure else { return Err(Stop::Fault) };
    assert_eq!(*first, frame.len(), "closure parameters start at the end of the frame");
    if !bind(pattern, &argument, frame, scene) {
        return Err(Stop::Fault);
    }
    let result = eval(body, frame, scene);
    frame.truncate(*first);
    if let Err(Stop::Return(value)) = result { Ok(value) } else { result }
}

fn method(
    method: Method,
    receiver: Value,
    arguments: &[Tree],
    width: Option<Width>,
    frame: &mut Vec<Value>,
    scene: &EvalContext<'_>,
) -> Done {
    use Method::*;
    // Convert a symbol to the receiver type that the method expects.
    if is_symbol(&receiver) {
        let of = |ty: Ty| scene.reading.concrete_value(&ty, &receiver);
        let seen = match method {
            UnwrapOr | UnwrapOrElse | Unwrap | IsSome | IsNone | IsSomeAnd | IsNoneOr | Map | MapOr
            | AndThen | Filter | Flatten | OrElse | ToOption | IsOk | IsErr => {
                of(Ty::Option(Box::new(Ty::Unknown)))
            }
            ThenSome | Then => of(Ty::Bool),
            ToString | Trim | Lower | Upper | Words | Lines | Split | SplitOnce | StripPrefix
            | StripSuffix | Replace => of(Ty::Str),
            Read | ToBytes => of(Ty::Bytes),
            WrappingAdd | WrappingSub | WrappingMul | SaturatingAdd | SaturatingSub | CheckedAdd
            | CheckedSub | CheckedMul | CheckedDiv | SaturatingMul | RemEuclid | Fits | AbsDiff | DivCeil => {
                of(Ty::Int(Width::U64))
            }
            IsZero | Millis | Secs => of(Ty::Duration),
            Min | Max | Clamp | Cmp if !arguments.is_empty() => receiver.clone(),
            _ => of(Ty::List(Box::new(Ty::Unknown))),
        };
        if !is_symbol(&seen) {
            return self::method(method, seen, arguments, width, frame, scene);
        }
    }
    // Treat a `Result` as an option, except in methods that must return a `Result`.
    let receiver =
        if matches!(method, Map | AndThen | OrElse | Min | Max | Cmp) { receiver } else { plain(receiver) };
    let first = |frame: &mut Vec<Value>| eval(arguments.first().ok_or(Stop::Fault)?, frame, scene);
    let holds = |closure: &Tree, item: Value, frame: &mut Vec<Value>| {
        apply(closure, item, frame, scene).and_then(|v| truth(&v, scene))
    };
    let bool = |b: bool| Ok::<Value, Stop>(Value::Bool(b));
    // Rust evaluates the argument of these methods eagerly, and that evaluation may fail.
    if let UnwrapOr | MapOr | OrElse | ThenSome = method {
        first(frame)?;
    }
    // Methods that do not evaluate all their arguments, or evaluate closures.
    match (method, receiver) {
        (Map | AndThen | OrElse, result @ Value::Variant(..)) => match (method, plain(result.clone())) {
            (Map, Value::Option(Some(v))) => Ok(ok(apply(&arguments[0], *v, frame, scene)?)),
            (AndThen, Value::Option(Some(v))) => apply(&arguments[0], *v, frame, scene),
            (OrElse, Value::Option(None)) => first(frame),
            (_, Value::Option(_)) => Ok(result),
            _ => Err(Stop::Fault),
        },
        (UnwrapOr, Value::Option(None)) => first(frame),
        (UnwrapOrElse, Value::Option(None)) => apply(&arguments[0], Value::Unit, frame, scene),
        (UnwrapOr | UnwrapOrElse | Unwrap | Flatten, Value::Option(Some(v))) => Ok(*v),
        (Unwrap, Value::Option(None)) => Err(Stop::Panic),
        (IsSome | IsOk, Value::Option(v)) => bool(v.is_some()),
        (IsNone | IsErr, Value::Option(v)) => bool(v.is_none()),
        (IsSomeAnd, Value::Option(None)) => bool(false),
        (IsNoneOr, Value::Option(None)) => bool(true),
        (IsSomeAnd | IsNoneOr, Value::Option(Some(v))) => apply(&arguments[0], *v, frame, scene),
        (ToOption, v @ Value::Option(_)) => Ok(v),
        (Map | AndThen | Filter | Flatten, Value::Option(None)) => Ok(Value::Option(None)),
        (Map, Value::Option(Some(v))) => Ok(some(apply(&arguments[0], *v, frame, scene)?)),
        (AndThen, Value::Option(Some(v))) => apply(&arguments[0], *v, frame, scene),
        (Filter, Value::Option(Some(v))) => Ok(match holds(&arguments[0], (*v).clone(), frame)? {
            true => some(*v),
            false => Value::Option(None),
        }),
        (MapOr, Value::Option(None)) => first(frame),
        (MapOr, Value::Option(Some(v))) => apply(&arguments[1], *v, frame, scene),
        (OrElse, Value::Option(None)) => first(frame),
        (OrElse, v @ Value::Option(Some(_))) => Ok(v),
        (ThenSome, Value::Bool(true)) => Ok(some(first(frame)?)),
        (Then, Value::Bool(true)) => Ok(some(apply(&arguments[0], Value::Unit, frame, scene)?)),
        (ThenSome | Then, Value::Bool(false)) => Ok(Value::Option(None)),
        (Index, Value::Addr(_, instance)) => Ok(Value::Int(i128::from(instance))),
        (ToString, n @ (Value::Int(_) | Value::Bytes(_))) => integer::text(&n),
        (ToString, Value::Str(s)) => Ok(Value::Str(s)),
        (Trim, Value::Str(s)) => Ok(Value::str(s.trim())),
        (Lower, Value::Str(s)) => Ok(Value::str(&s.to_lowercase())),
        (Upper, Value::Str(s)) => Ok(Value::str(&s.to_uppercase())),
        (Words | Lines | Split | SplitOnce | StripPrefix | StripSuffix | Replace, Value::Str(s)) => {
            let texts = arguments.iter().map(|argument| eval(argument, frame, scene));
            of_text(method, &s, &texts.collect::<Done<Vec<_>>>()?)
        }
        (Cmp, receiver) => {
            let place = (receiver.cmp(&first(frame)?) as i8 + 1) as u32;
            Ok(Value::Variant(place, ORDERINGS[place as usize].into(), [].into()))
        }
        (Len, Value::Str(s)) => Ok(Value::Int(s.len() as i128)),
        (Len, Value::Bytes(b)) => Ok(Value::Int(b.len() as i128)),
        (Read, Value::Bytes(b)) => match (first(frame)?, eval(&arguments[1], frame, scene)?) {
            (Value::Int(at), Value::Int(most)) => {
                Ok(Value::Bytes(anabranch_core::machine::Image::from(b).read(at as u64, most as u64)))
            }
            _ => Err(Stop::Fault),
        },
        (ToBytes, Value::Str(s)) => Ok(Value::Bytes(s.to_string().into())),
        (ToBytes, other) => Ok(<Vec<u8> as anabranch_core::data::Data>::from_value(&other)
            .map_or(other, |list| Value::Bytes(list.into()))),
        (IsEmpty, Value::Str(s)) => bool(s.is_empty()),
        (IsEmpty, Value::Bytes(b)) => bool(b.is_empty()),
        (StartsWith, Value::Bytes(b)) => match first(frame)? {
            Value::Bytes(with) => bool(b.starts_with(&with)),
            _ => Err(Stop::Fault),
        },
        (StartsWith | EndsWith | Contains, Value::Str(s)) => match (method, first(frame)?) {
            (StartsWith, Value::Str(with)) => bool(s.starts_with(&*with)),
            (EndsWith, Value::Str(with)) => bool(s.ends_with(&*with)),
            (_, Value::Str(with)) => bool(s.contains(&*with)),
            _ => Err(Stop::Fault),
        },
        (IsZero, Value::Duration(time)) => bool(time.is_zero()),
        (Millis, Value::Duration(time)) => Ok(Value::Int(time.as_millis() as i128)),
        (Secs, Value::Duration(time)) => Ok(Value::Int(i128::from(time.as_secs()))),
        // With an argument, `min` and `max` compare whole lists.
        (method, Value::List(items)) if arguments.is_empty() || !matches!(method, Min | Max | Clamp) => {
            of_list(method, &items, arguments, width, frame, scene)
        }
        (Min | Max | Clamp, receiver) => {
            let first = first(frame)?;
            Ok(match method {
                Min => receiver.min(first),
                Max => receiver.max(first),
                _ => match eval(&arguments[1], frame, scene)? {
                    most if most < first && !is_symbol(&first) => return Err(Stop::Panic),
                    most => receiver.max(first).min(most),
                },
            })
        }
        (Fits, n @ (Value::Int(_) | Value::Bytes(_))) => Ok(match width {
            Some(width) if integer::fits(&n, width) => ok(n),
            _ => Value::Variant(1, "Err".into(), [Value::Unit].into()),
        }),
        (_, a @ (Value::Int(_) | Value::Bytes(_))) => {
            integer::method(method, &a, &number(&first(frame)?, scene)?, width)
        }
        _ => Err(Stop::Fault),
    }
}

/// Methods that split, strip or replace parts of a string.
fn of_text(method: Method, text: &str, arguments: &[Value]) -> Done {
    use Method::*;
    let all = |parts: &mut dyn Iterator<Item = &str>| Value::List(parts.map(Value::str).collect());
    let option = |value: Option<Value>| Value::Option(value.map(Box::new));
    Ok(match (method, arguments) {
        (Words, []) => all(&mut text.split_whitespace()),
        (Lines, []) => all(&mut text.lines()),
        (Split, [Value::Str(at)]) => all(&mut text.split(&**at)),
        (SplitOnce, [Value::Str(at)]) => {
            option(text.split_once(&**at).map(|(a, b)| Value::tuple([a, b].map(Value::str))))
        }
        (StripPrefix, [Value::Str(part)]) => option(text.strip_prefix(&**part).map(Value::str)),
        (StripSuffix, [Value::Str(part)]) => option(text.strip_suffix(&**part).map(Value::str)),
        (Replace, [Value::Str(old), Value::Str(new)]) => Value::str(&text.replace(&**old, new)),
        _ => return Err(Stop::Fault),
    })
}

/// A stable sort whose comparison may fail, or may not be a total order.
fn sorted<T>(items: impl Iterator<Item = T>, mut is_after: impl FnMut(&T, &T) -> Done<bool>) -> Done<Vec<T>> {
    let mut done = Vec::new();
    for item in items {
        let mut place = done.len();
        while place > 0 && is_after(&done[place - 1], &item)? {
            place -= 1;
        }
        done.insert(place, item);
    }
    Ok(done)
}

/// Methods of lists. Iterators are represented as lists.
fn of_list(
    method: Method,
    items: &[Value],
    arguments: &[Tree],
    width: Option<Width>,
    frame: &mut Vec<Value>,
    scene: &EvalContext<'_>,
) -> Done {
    use Method::*;
    let option = |v: Option<&Value>| Ok(Value::Option(v.cloned().map(Box::new)));
    let made = |items: Vec<Value>| Ok(Value::List(items.into()));
    let first = |frame: &mut Vec<Value>| eval(arguments.first().ok_or(Stop::Fault)?, frame, scene);
    let size = |n: i128| usize::try_from(n.max(0)).unwrap_or(usize::MAX);
    match method {
        Len => Ok(Value::Int(items.len() as i128)),
        IsEmpty => Ok(Value::Bool(items.is_empty())),
        First => option(items.first()),
        Last => option(items.last()),
        Min if arguments.is_empty() => option(items.iter().min()),
        Max if arguments.is_empty() => option(items.iter().max()),
        Get => {
            let index = size(int(&first(frame)?, scene)?);
            option(items.get(index))
        }
        Rev => made(items.iter().rev().cloned().collect()),
        Contains => Ok(Value::Bool(items.contains(&first(frame)?))),
        // Compiled rules do not guard this sum: where it overflows, it panics.
        Sum => items.iter().try_fold(Value::Int(0), |sum, item| {
            match integer::binary(Op::Add, &sum, &number(item, scene)?, width) {
                Err(Stop::Nothing(_)) => Err(Stop::Panic),
                sum => sum,
            }
        }),
        Skip => {
            let n = size(int(&first(frame)?, scene)?);
            made(items.iter().skip(n).cloned().collect())
        }
        Take => {
            let n = size(int(&first(frame)?, scene)?);
            made(items.iter().take(n).cloned().collect())
        }
        Chain => {
            let more = list(&first(frame)?, scene)?;
            made(items.iter().cloned().chain(more).collect())
        }
        Zip => {
            let with = list(&first(frame)?, scene)?;
            made(items.iter().cloned().zip(with).map(|(a, b)| Value::tuple([a, b])).collect())
        }
        Enumerate => {
            let pair = |(i, v): (usize, &Value)| Value::tuple([Value::Int(i as i128), v.clone()]);
            made(items.iter().enumerate().map(pair).collect())
        }
        Flatten => {
            let inner = items.iter().map(|v| list(v, scene)).collect::<Done<Vec<_>>>()?;
            made(inner.into_iter().flatten().collect())
        }
        Map => {
            made(items.iter().map(|v| apply(&arguments[0], v.clone(), frame, scene)).collect::<Done<_>>()?)
        }
        Sorted => made(sorted(items.iter().cloned(), |a, b| Ok(a > b))?),
        SortedBy => made(sorted(items.iter().cloned(), |a, b| {
            match apply(&arguments[0], Value::tuple([a.clone(), b.clone()]), frame, scene)? {
                Value::Variant(place @ 0..3, ..) => Ok(ORDERINGS[place as usize] == "Greater"),
                _ => Err(Stop::Fault),
            }
        })?),
        SortedByKey | MinByKey | MaxByKey => {
            let falling = eval(&arguments[1], frame, scene)?;
            let keys = items.iter().map(|item| apply(&arguments[0], item.clone(), frame, scene));
            let keys = keys.collect::<Done<Vec<_>>>()?;
            let all = sorted(keys.iter().zip(items), |(a, _), (b, _)| {
                let mut parts = a.columns().iter().zip(b.columns()).zip(falling.columns());
                let differing = parts.find(|((a, b), _)| a != b);
                Ok(differing.is_some_and(|((a, b), falls)| (a > b) != (*falls == Value::Bool(true))))
            })?;
            let mut all = all.into_iter().map(|(_, item)| item);
            match method {
                MinByKey => option(all.next()),
                MaxByKey => option(all.next_back()),
                _ => made(all.cloned().collect()),
            }
        }
        Dedup => made(items.chunk_by(|a, b| a == b).map(|run| run[0].clone()).collect()),
        Fold => items.iter().try_fold(first(frame)?, |sum, item| {
            apply(&arguments[1], Value::tuple([sum, item.clone()]), frame, scene)
        }),
        Join => {
            let text = |value: &Value| match value {
                Value::Str(text) => Ok(text.to_string()),
                _ => Err(Stop::Fault),
            };
            Ok(Value::str(&items.iter().map(text).collect::<Done<Vec<_>>>()?.join(&text(&first(frame)?)?)))
        }
        TakeWhile | SkipWhile => {
            let mut n = 0;
            while n < items.len() && truth(&apply(&arguments[0], items[n].clone(), frame, scene)?, scene)? {
                n += 1;
            }
            made(if method == TakeWhile { &items[..n] } else { &items[n..] }.to_vec())
        }
        Filter | Any | All | Find | Position => {
            let mut kept = Vec::new();
            for (i, item) in items.iter().enumerate() {
                let holds = truth(&apply(&arguments[0], item.clone(), frame, scene)?, scene)?;
                kept.extend(holds.then(|| (i, item.clone())));
                if method != Filter && holds != (method == All) {
                    break;
                }
            }
            Ok(match method {
                Any => Value::Bool(!kept.is_empty()),
                All => Value::Bool(kept.len() == items.len()),
                Find => Value::Option(kept.into_iter().next().map(|(_, v)| Box::new(v))),
                Position => Value::Option(kept.first().map(|(i, _)| Box::new(Value::Int(*i as i128)))),
                _ => Value::List(kept.into_iter().map(|(_, v)| v).collect()),
            })
        }
        _ => Err(Stop::Fault),
    }
}

fn role_method(
    role: u16,
    whole: u16,
    method: RoleMethod,
    argument: Option<&Value>,
    scene: &EvalContext<'_>,
) -> Option<Value> {
    let size = scene.env.layout.roles.get(usize::from(role))?;
    let instances = size.instances;
    let count = i128::from(instances.max(1));
    Some(match (method, argument) {
        (RoleMethod::Len, None) => Value::Int(i128::from(instances)),
        (RoleMethod::Majority, None) => Value::Int(i128::from(instances / 2 + 1)),
        (RoleMethod::Partitions, None) => Value::Int(i128::from(size.partitions)),
        (RoleMethod::PartitionOf, Some(key)) => {
            let by = key.route() >> scene.reading.ignored_route_bits;
            Value::Int(partition_of(by.into(), size.partitions).into())
        }
        // The index wraps around, as in compiled code.
        (RoleMethod::At, Some(Value::Int(i))) => Value::Addr(whole, u32::try_from(i % count).ok()?),
        (RoleMethod::Of, Some(key)) => Value::Addr(whole, instance_of(key.route(), instances)),
        (RoleMethod::After, Some(Value::Addr(_, i))) => {
            Value::Addr(whole, ((i128::from(*i) + 1) % count) as u32)
        }
        _ => return None,
    })
}
