//! Model checks MultiPaxos and its scaled protocol in small scopes: replicas agree, and clients' histories are
//! linearizable. Injected bugs show that the scopes are large enough.
//!
//! For larger scopes: `cargo test --release -p anabranch-broken-paxos exhaustive:: -- --ignored --nocapture`.

use anabranch::Data;
use anabranch::core::machine::Machine;
use anabranch::core::node::{Layout, Protocol, RoleInfo, RoleLayout};
use anabranch::core::value::Value;
use anabranch_broken_paxos::{Bug, multi_paxos};
use anabranch_multi_paxos::kv::{Command, KvStore};
use anabranch_multi_paxos::multi_paxos_scaled::multi_paxos_scaled;
use anabranch_verifier::explore::Options;
use anabranch_verifier::explore::search::search;
use anabranch_verifier::model::{History, Scope, System, World};
use anabranch_verifier::workload::Call;
use std::collections::BTreeMap;

/// A request's name, the instance that receives it, and the command.
type Ask = (&'static str, u32, Command);

fn put(at: u32, value: &'static str) -> Ask {
    ("submit", at, Command::Put("k".into(), value.into()))
}

fn read(at: u32) -> Ask {
    ("read", at, Command::Get("k".into()))
}

#[derive(Clone)]
struct Case {
    /// Proposers, acceptors and replicas.
    nodes: [u32; 3],
    clients: Vec<Vec<Ask>>,
    /// How often each timer may fire. Other timers do not fire.
    firings: &'static [(&'static str, u32)],
    scope: Scope,
}

impl Case {
    /// Two proposers, each with its own client, start elections in turn. One election may start at any moment.
    fn duel(acceptors: u32, replicas: u32) -> Case {
        Case {
            nodes: [2, acceptors, replicas],
            clients: vec![vec![put(0, "a")], vec![put(1, "b")]],
            firings: &[("progress_timer", 1), ("election_timer", 2)],
            scope: Scope { timers: 1, repeats: 0, histories: true, ..Scope::default() },
        }
    }

    /// Returns the name of a violated property, if any.
    fn search(&self, protocol: &'static dyn Protocol, params: BTreeMap<String, Value>) -> Option<String> {
        let size = |(role, info): (usize, &RoleInfo)| RoleLayout {
            instances: self.nodes[info.whole.map_or(role, usize::from)],
            partitions: if info.partitioned { 2 } else { 1 },
        };
        let roles: Vec<RoleLayout> = protocol.role_infos.iter().enumerate().map(size).collect();
        let sizes: Vec<u32> = roles.iter().map(|role| role.instances).collect();
        let system = System::compiled(protocol, &sizes, params).expect("a system").sized(Layout { roles });
        let call = |(request, at, command): &Ask| Call {
            request: request.to_string(),
            at: *at,
            args: vec![command.to_value()],
        };
        let limits = protocol.timers.iter().map(|timer| (timer.name, 0)).chain(self.firings.to_vec());
        let scope = Scope {
            clients: self.clients.iter().map(|asks| asks.iter().map(call).collect()).collect(),
            limits: limits.map(|(name, n)| (name.to_string(), n)).collect(),
            ..self.scope.clone()
        };
        let mut world = World::new(system, scope).expect("a world");
        let report = search(&mut world, &Options { max_states: usize::MAX, ..Options::default() });
        println!(
            "{}, {:?}: {} states, {} histories",
            protocol.name,
            self.nodes,
            report.states,
            report.histories.len()
        );
        if let Some(found) = report.violations.first() {
            return Some(found.name.clone());
        }
        assert!(report.passed(), "{report}");
        let commands: Vec<&Command> = self.clients.iter().flatten().map(|(_, _, command)| command).collect();
        let whole = |history: &History| history.ended().count_ones() as usize == commands.len();
        assert!(report.histories.iter().any(whole), "in some run all requests are answered");
        let sound = |history| has_order(&world, history, &commands, 0, &KvStore::default());
        (!report.histories.iter().all(sound)).then(|| "linearizable".to_string())
    }

    fn passes(&self) {
        assert_eq!(self.search(anabranch_multi_paxos::multi_paxos::protocol(), BTreeMap::new()), None);
    }

    fn passes_scaled(&self) {
        assert_eq!(self.search(multi_paxos_scaled::protocol(), BTreeMap::new()), None);
    }

    fn shows(&self, bug: Bug) {
        let params = [("bug".to_string(), Value::Int(bug as i128))].into();
        let found = self.search(multi_paxos::protocol(), params);
        println!("{bug:?}: `{}`", found.unwrap_or_else(|| panic!("{bug:?} was not detected")));
    }
}

/// Whether the operations that are not `done` have an order in which the store gives each response. Operations without
/// a response may be omitted.
fn has_order(world: &World, history: &History, commands: &[&Command], done: u64, store: &KvStore) -> bool {
    let may_follow = |i: usize| {
        let (operation, mut store) = (&history.0[i], store.clone());
        let outcome = [store.apply(0, commands[i]).to_value()];
        done >> i & 1 == 0
            && operation.taken
            && operation.after & !done == 0
            && world.given(operation).is_none_or(|given| given.values == outcome)
            && has_order(world, history, commands, done | 1 << i, &store)
    };
    history.ended() & !done == 0 || (0..commands.len()).any(may_follow)
}

#[test]
fn two_leaders_choose_one_value() {
    let case = Case::duel(1, 2);
    case.passes();
    case.shows(Bug::NoReproposal);
    Case::duel(2, 1).passes();
    Case::duel(1, 1).passes_scaled();
}

#[test]
fn replicas_execute_in_one_order() {
    let case = Case { clients: vec![vec![put(0, "a")], vec![put(0, "b")]], ..Case::duel(1, 2) };
    case.passes();
    case.shows(Bug::OutOfOrder);
}

#[test]
fn a_read_sees_acknowledged_writes() {
    let case = Case { clients: vec![vec![put(1, "a"), read(0)]], ..Case::duel(1, 2) };
    case.passes();
    case.shows(Bug::UnconfirmedRead);
}

#[test]
fn a_command_that_is_repeated_is_executed_once() {
    let mut case = Case { clients: vec![vec![put(0, "a"), put(0, "b")]], ..Case::duel(1, 1) };
    (case.scope.early_repeats, case.scope.repeats, case.scope.timers) = (1, 1, 0);
    case.passes();
}

#[test]
#[ignore = "a search by hand"]
fn any_node_crashes() {
    let mut case = Case::duel(1, 1);
    case.scope.crashes = 1;
    case.passes();
    case.scope.timers = 0;
    case.passes_scaled();
}
