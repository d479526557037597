//! MultiPaxos over a user-defined state machine.

// `build.rs` wraps the rules of each protocol in a macro, such as `__multi_paxos!`, which `replicate!` calls.
include!(concat!(env!("OUT_DIR"), "/templates.rs"));

/// Defines a module with MultiPaxos over your own state machine.
///
/// `replicate!(pub mod stack = Stack);` gives the protocol `stack`, with `stack::protocol()` and `stack::Client`.
/// With `, scaled` after the type it gives the rules of `multi_paxos_scaled` instead, in which phase 2 runs on proxy
/// leaders and acceptors that are partitioned by slot.
///
/// With `, sharded` it gives independent groups, each with a state machine of its own. Commands are routed by
/// [`Machine::key`](anabranch::core::machine::Machine::key), which the state machine must then implement: a command
/// without a key fails with `NotSent`. Commands with different keys must commute.
///
/// The state machine implements [`Machine`](anabranch::core::machine::Machine). Its command type needs a method
/// `pub fn weight(&self) -> u64` that gives its approximate size in bytes, which the limits on memory count. The
/// crate must also depend on `anabranch`.
///
/// ```
/// use anabranch::core::machine::Machine;
/// use anabranch::{Bytes, Data};
///
/// #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
/// pub struct Add(pub u64);
///
/// impl Add {
///     pub fn weight(&self) -> u64 {
///         8
///     }
/// }
///
/// #[derive(Clone, Debug, Default)]
/// pub struct Counter(u64);
///
/// impl Machine for Counter {
///     type Command = Add;
///     type Output = u64;
///
///     fn apply(&mut self, _slot: u64, command: &Add) -> u64 {
///         self.0 = self.0.saturating_add(command.0);
///         self.0
///     }
///     fn save(&self) -> Bytes {
///         self.0.to_le_bytes().to_vec().into()
///     }
///     fn load(snapshot: &[u8]) -> Option<Counter> {
///         Some(Counter(u64::from_le_bytes(snapshot.try_into().ok()?)))
///     }
/// }
///
/// anabranch_multi_paxos::replicate!(pub mod counter = Counter);
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # // Traces cite the file that has the rules.
/// # let (file, line) = counter::protocol().rule_places[0].rsplit_once(':').ok_or("no line")?;
/// # let rules = std::fs::read_to_string(file)?;
/// # assert!(file.ends_with("templates.rs") && rules.lines().count() >= line.parse::<usize>()?);
/// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
/// let deployment = anabranch::deploy::Deployment::local(counter::protocol(), &[1, 3, 3]);
/// let cluster = anabranch::embed::LocalCluster::start(std::sync::Arc::new(counter::protocol()), deployment)?;
/// let client = counter::Client::connect(cluster.deployment()).await?;
/// client.submit(Add(2)).await?;
/// assert_eq!(client.submit(Add(3)).await?, 5);
/// # Ok(())
/// # })
/// # }
/// ```
#[macro_export]
macro_rules! replicate {
    ($(#[$meta:meta])* $vis:vis mod $name:ident = $machine:ty) => {
        $crate::replicate!(@with __multi_paxos, $(#[$meta])* $vis $name, $machine);
    };
    ($(#[$meta:meta])* $vis:vis mod $name:ident = $machine:ty, scaled) => {
        $crate::replicate!(@with __multi_paxos_scaled, $(#[$meta])* $vis $name, $machine);
    };
    ($(#[$meta:meta])* $vis:vis mod $name:ident = $machine:ty, sharded) => {
        $crate::replicate!(@with __multi_paxos_sharded, $(#[$meta])* $vis $name, $machine);
    };
    (@with $rules:ident, $(#[$meta:meta])* $vis:vis $name:ident, $machine:ty) => {
        $(#[$meta])*
        #[doc = ""]
        #[doc = "A state machine replicated by MultiPaxos."]
        $vis mod $name {
            #[allow(unused_imports)]
            use super::*;

            type __Machine = $machine;
            mod __paxos {
                use $crate::{majority, next_members, nth_largest, stays_available};
                mod kv {
                    pub type KvStore = super::super::__Machine;
                    pub type Command = <KvStore as ::anabranch::core::machine::Machine>::Command;
                    pub type Outcome = <KvStore as ::anabranch::core::machine::Machine>::Output;
                }
                $crate::$rules!($name, super);
            }
            pub use __paxos::$name::*;
        }
    };
}
