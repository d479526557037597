//! The durable relations of the library's protocols in release 9982fdd5, the last release with format 2.
//!
//! # Two-phase commit
//! `two_pc`, `two_pc_scaled` and `two_pc_ender` have the same durable relations in both releases. Only the tags differ.
//! The coordinator keeps its incarnation, so it never generates a transaction id that a participant has stored.
//!
//! # MultiPaxos
//! `multi_paxos_scaled` has the same durable relations as `multi_paxos`, spread over more roles.
//!
//! | format 2 | current |
//! |---|---|
//! | ballot `(round, proposer)` in `top`, `promised`, `voted` | `(0, round, proposer, majority of all acceptors)` |
//! | the initial ballot, round 0 | the initial ballot, whose majority is 0 |
//! | value `Some(command)`, `None` in `voted` | `Ok(command)`, `Err(None)` |
//! | `floor`; the state machine `kv` with its pending commands | unchanged |
//! | `marks`, `log` | dropped |
//! | | `members`, `latest`, `changes`, `lost` and `back` start as on a new node |
//!
//! ## Why the mapping is safe
//! The converted state is a state of the current protocol in which the membership has never changed, no disk was lost,
//! and all nodes have just restarted.
//!
//! 1. **Quorums are the same.** Format 2 had no membership changes: all acceptors and all replicas were voting members.
//!    That is the initial membership of the current protocol, whose slot is 0, unless the parameters `acceptors` or
//!    `replicas` reduce it. The migration refuses such parameters.
//! 2. **Promises and votes keep their order.** The ballot mapping is the same on all nodes and strictly monotonic. An
//!    acceptor therefore rejects the same ballots, and phase 1 selects the same vote for each slot. A proposer keeps
//!    `top` and starts only higher rounds, so it never reuses a ballot.
//! 3. **Chosen values survive.** A value that was chosen at or above the floor of an acceptor quorum is still in the
//!    `voted` of that quorum. In both releases, `floor` means that a majority of replicas has durably executed all lower
//!    slots, and those replicas keep their state machines.
//! 4. **The dropped tables hold nothing else.** `marks` only served to raise `floor`, which the leader computes from
//!    the reports of the replicas. Each row of `log` was also given to `kv` in the same tick, so it is either executed
//!    or a pending command. The current protocol keeps `log` in memory, and sends a snapshot to a replica that lags.
//! 5. **Replicas execute the same commands.** The session table survives, so a command that was chosen in two slots is
//!    still executed once. `Sessions` forgets the old sessions when it executes the first request of a current client.
//!    A new leader proposes such requests only above every slot that was chosen before the migration. An old command
//!    in a later slot was never acknowledged, and all replicas skip it.
//! 6. **No old message arrives.** Nodes and clients of the two releases reject each other's handshakes.

use super::relation::{Column, Kind, Relation, check_session_command};
use crate::exit::{Result, usage};
use anabranch::Req;
use anabranch::core::data::{Data, Schema};
use anabranch::core::node::Protocol;
use anabranch::core::value::Value;
use anabranch::core::wal::format2::Owner;
use anabranch::deploy::Deployment;
use anabranch_protocols::kv::Command;
use anabranch_protocols::{multi_paxos, two_pc};
use anyhow::bail;

/// A library protocol as release 9982fdd5 stored it.
struct Released {
    /// The fingerprint in its `node` files.
    fingerprint: u64,
    /// The protocol that continues from its data.
    successor: fn() -> &'static dyn Protocol,
    /// Its durable relations in declaration order: role, name and tag.
    relations: &'static [(&'static str, &'static str, u64)],
}

const RELEASED: &[Released] = &[
    Released {
        fingerprint: 0x051c_4668_c6f6_de2c,
        successor: two_pc::two_pc::protocol,
        relations: &[
            ("coordinator", "owed", 12),
            ("participant", "prepared", 22),
            ("participant", "applied", 23),
        ],
    },
    Released {
        fingerprint: 0x591e_cf17_7b02_13e8,
        successor: two_pc::two_pc_scaled::two_pc_scaled::protocol,
        relations: &[
            ("coordinator", "owed", 16),
            ("participant", "prepared", 26),
            ("participant", "applied", 27),
        ],
    },
    Released {
        fingerprint: 0xc957_177d_f546_9ef6,
        successor: two_pc::two_pc_ender::two_pc_ender::protocol,
        relations: &[("participant", "prepared", 51), ("participant", "applied", 52), ("ender", "owed", 57)],
    },
    Released {
        fingerprint: 0xe020_06b4_e8d5_f1e2,
        successor: multi_paxos::multi_paxos::protocol,
        relations: &[
            ("proposer", "top", 22),
            ("acceptor", "promised", 50),
            ("acceptor", "floor", 51),
            ("acceptor", "voted", 52),
            ("acceptor", "marks", 53),
            ("replica", "kv", 58),
            ("replica", "kv.load", 63),
            ("replica", "log", 64),
        ],
    },
    Released {
        fingerprint: 0x3517_2ff2_a4a9_d9b1,
        successor: multi_paxos::multi_paxos_scaled::multi_paxos_scaled::protocol,
        relations: &[
            ("proposer", "top", 36),
            ("acceptor", "voted", 59),
            ("replica", "kv", 79),
            ("replica", "kv.load", 84),
            ("replica", "log", 85),
            ("arbiter", "promised", 97),
            ("arbiter", "floor", 98),
            ("arbiter", "marks", 99),
        ],
    },
];

/// The numbers of the MultiPaxos roles, which are the same in both releases.
const PROPOSER: u16 = 0;
const ACCEPTOR: u16 = 1;
const REPLICA: u16 = 2;

/// The relations that `owner` stored, if it ran a library protocol and `protocol` is the successor of that protocol.
pub fn relations(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    owner: &Owner,
) -> Result<Option<Vec<Relation>>> {
    let released = RELEASED.iter().find(|released| {
        released.fingerprint == owner.fingerprint
            && (released.successor)().fingerprint == protocol.fingerprint
    });
    let Some(released) = released else { return Ok(None) };
    if protocol.name.starts_with("multi_paxos") {
        check_members(deployment)?;
    }
    let role = protocol.roles[usize::from(owner.position.role)];
    let mut relations = Vec::new();
    for &(_, name, tag) in released.relations.iter().filter(|(of, ..)| *of == role) {
        let current = || {
            let same_name = Relation::all(protocol, owner.position.role).into_iter().find(|r| r.name == name);
            same_name.expect("the library protocol still has this durable relation")
        };
        let number = || Column::plain(u64::schema());
        let relation = match name {
            "top" | "promised" => Relation { columns: vec![ballot(deployment)], ..current() },
            "voted" => Relation { columns: vec![number(), ballot(deployment), vote()], ..current() },
            "marks" => dropped(name, vec![Column::plain(Schema::Addr(REPLICA)), number()]),
            "log" => dropped(name, vec![number(), vote()]),
            _ => current(),
        };
        relations.push(Relation { tag: Some(tag), ..relation });
    }
    Ok(Some(relations))
}

/// Refuses an initial membership other than all acceptors and all replicas.
fn check_members(deployment: &Deployment) -> Result<()> {
    for (param, role) in [("acceptors", ACCEPTOR), ("replicas", REPLICA)] {
        let instances = deployment.roles[usize::from(role)].instances;
        if deployment.params.get(param).and_then(u64::from_value).is_some_and(|n| n < u64::from(instances)) {
            return Err(usage(format!(
                "all {instances} {param} were voting members when the data was written, but the parameter `{param}` is \
                 lower\n  help: remove it; after the migration, `anabranch member` changes the membership"
            )));
        }
    }
    Ok(())
}

/// A table with one key column whose rows are not needed any more.
fn dropped(name: &'static str, columns: Vec<Column>) -> Relation {
    Relation { name, kind: Kind::Table, tag: None, key: 1, columns, target: None }
}

fn ballot(deployment: &Deployment) -> Column {
    let majority = i128::from(deployment.roles[usize::from(ACCEPTOR)].instances / 2 + 1);
    let upgrade = move |old: Value| -> Result<Value> {
        let [round, proposer] = old.columns() else { bail!("{old:?} is not a ballot") };
        let majority = if *round == Value::Int(0) { 0 } else { majority };
        Ok(Value::tuple([Value::Int(0), round.clone(), proposer.clone(), Value::Int(majority)]))
    };
    Column { schema: Schema::Tuple(vec![u64::schema(), Schema::Addr(PROPOSER)]), upgrade: Box::new(upgrade) }
}

/// The value of a slot: a command, or a no-op.
fn vote() -> Column {
    let upgrade = |old: Value| -> Result<Value> {
        Ok(match check_session_command(old)? {
            Value::Option(Some(command)) => Value::Variant(0, "Ok".into(), [*command].into()),
            no_op => Value::Variant(1, "Err".into(), [no_op].into()),
        })
    };
    Column { schema: <Option<(Req, Command)>>::schema(), upgrade: Box::new(upgrade) }
}
