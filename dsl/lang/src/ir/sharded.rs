//! `sharded;`: a deployment consists of independent copies of the whole protocol.
//!
//! Every role has one partition for each shard. A message goes to the partition that has the sender's number, so only
//! requests are routed. The IR records this in the roles' static relations: every partition has all instances.

use super::{Protocol, Relation, RelationKind, Routing};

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

    /// Whether a relation is a request that names its shard, instead of having a key.
    pub fn is_per_shard(&self, relation: &Relation) -> bool {
        self.is_sharded()
            && matches!((&relation.kind, &relation.routing), (RelationKind::Request(_), Some(Routing::To(_))))
    }
}
