//! `sharded;`: a deployment consists of independent copies of the whole protocol.
//!
//! Every role has one partition for each shard. A message goes to the partition that has the sender's number, so only
//! requests are routed. The IR records this in the roles' static relations: every partition has all instances.

use super::{Machine, Protocol, Relation, RelationKind, Routing, Tokens};

impl Protocol {
    /// Whether the protocol is declared `sharded`.
    pub fn is_sharded(&self) -> bool {
        self.roles.first().is_some_and(|role| self.relation(role.relation).routing == Some(Routing::All))
    }

    /// Declares the protocol `sharded`. Its requests then need routings.
    pub fn declare_sharded(&mut self) {
        for role in &mut self.roles {
            role.partitioned = true;
            self.relations[role.relation.index()].routing = Some(Routing::All);
        }
    }

    /// Whether the requests of a sharded protocol are routed by the keys of this state machine's commands.
    pub fn is_sharded_by(&self, machine: &Machine) -> bool {
        let plain = |tokens: &Tokens| tokens.stream().to_string().replace(' ', "");
        let written = plain(&machine.implementation);
        let inner = written.strip_prefix("Sessions<").and_then(|rest| rest.strip_suffix('>'));
        let calls_key = |relation: &Relation| {
            let (RelationKind::Request(_), Some(Routing::By(e))) = (&relation.kind, &relation.routing) else {
                return false;
            };
            let text = plain(&e.tokens);
            let text = text.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')).unwrap_or(&text);
            inner.into_iter().chain([&*written]).any(|ty| {
                let call = e.vars.first().map(|command| format!("machine::key::<{ty}>(&{command})"));
                call.and_then(|call| text.strip_suffix(&call)).is_some_and(|path| !path.contains('('))
            })
        };
        self.is_sharded() && self.relations.iter().any(calls_key)
    }

    /// Whether a relation is a request that names its shard, instead of having a key.
    pub fn is_per_shard(&self, relation: &Relation) -> bool {
        self.is_sharded()
            && matches!((&relation.kind, &relation.routing), (RelationKind::Request(_), Some(Routing::To(_))))
    }
}
