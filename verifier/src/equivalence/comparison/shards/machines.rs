//! Tests a state machine's `key` without the protocol, which allows far more commands than a simulation.

use super::runs::Pair;
use super::shrunk;
use crate::sim::Ask;
use anabranch_core::id::Req;
use anabranch_core::machine::ErasedMachine;
use anabranch_core::value::Value;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::ControlFlow;

/// How many requests the commands are taken from.
pub(super) const COMMANDS: usize = 2000;

/// A command as clients send it and as its state machine takes it, with the shard of its request.
#[derive(Clone)]
struct Command {
    sent: Value,
    fed: Value,
    shard: u32,
}

/// Applies the commands of `asks` to a single state machine, and to one for each shard. Continues with the number of
/// commands, or breaks with a description of those that show a difference.
pub(super) fn alone(pair: &Pair, asks: &[Ask]) -> ControlFlow<String, usize> {
    let mut compared = 0;
    for machine in (0..).map_while(|number| pair.original().leaves().machine(number)) {
        let command = |(number, ask): (u64, &Ask)| {
            // `Sessions` takes a command together with its `Req`.
            let wrapped = |arg: &Value| {
                Value::Option(Some(Box::new(Value::tuple([
                    Value::Req(Req { session: 1, number }),
                    arg.clone(),
                ]))))
            };
            let mut forms =
                pair.args(ask).into_iter().flat_map(|arg| [(arg.clone(), wrapped(&arg)), (arg.clone(), arg)]);
            let (sent, fed) = forms.find(|(_, fed)| machine.key(fed).is_some())?;
            Some(Command { sent, fed, shard: pair.shard(ask.tag, &ask.args)? })
        };
        let commands = Vec::from_iter((1..).zip(asks).filter_map(command));
        let differs = |commands: &[Command]| first_difference(&*machine, commands).map(|(index, _)| index);
        let Some(first) = differs(&commands) else {
            compared += commands.len();
            continue;
        };
        let commands = shrunk(commands[..=first].to_vec(), differs);
        let mut out = String::new();
        for Command { sent, shard, .. } in &commands {
            let _ = writeln!(out, "  the state machine applies {sent:?} in shard {shard}");
        }
        if let Some((_, [whole, sharded])) = first_difference(&*machine, &commands) {
            let _ = writeln!(
                out,
                "      with all commands it gives: {whole:?}\n      with those of its shard it gives: {sharded:?}"
            );
        }
        return ControlFlow::Break(out);
    }
    ControlFlow::Continue(compared)
}

/// The first command whose output differs if each shard has its own state machine and slots, and the two outputs.
fn first_difference(empty: &dyn ErasedMachine, commands: &[Command]) -> Option<(usize, [Value; 2])> {
    let (mut whole, mut shards) = (empty.fork(), BTreeMap::new());
    commands.iter().enumerate().find_map(|(slot, Command { sent, fed, shard })| {
        let (own, next) = shards.entry(*shard).or_insert_with(|| (empty.fork(), 0));
        let outputs = [whole.apply(slot as u64, fed)?, own.apply(*next, fed)?];
        *next += 1;
        let unwrapped = |output: Value| match &output {
            Value::Option(Some(pair)) if sent != fed => pair.columns().last().cloned().unwrap_or(output),
            _ => output,
        };
        (outputs[0] != outputs[1]).then(|| (slot, outputs.map(unwrapped)))
    })
}
