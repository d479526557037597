//! Wraps the MultiPaxos rules under the names that deployment files use for the store, `kv` and `kv_scaled`. With a
//! different state machine, the rules are a different protocol from `multi_paxos`.

use crate::multi_paxos::{multi_paxos, multi_paxos_scaled::multi_paxos_scaled};
use anabranch::core::node::{
    CallInfo, Declarations, Functions, Layout, Leaves, LoggedInfo, MessageInfo, Node, ParamInfo, Protocol,
    RequestInfo, RequestTime, RoleInfo, Setup, TableInfo, TimerInfo,
};
use anabranch::core::value::Value;
use anabranch::core::wire::Reader;
use std::collections::BTreeMap;
use std::sync::LazyLock;

struct Named(&'static str, &'static dyn Protocol);

static PLAIN: LazyLock<Named> = LazyLock::new(|| Named("kv", multi_paxos::protocol()));
static SCALED: LazyLock<Named> = LazyLock::new(|| Named("kv_scaled", multi_paxos_scaled::protocol()));

/// The protocol that orders the store's commands: the original or, if `scaled`, the output of `anabranch rewrite`.
pub fn protocol(scaled: bool) -> &'static dyn Protocol {
    if scaled { &*SCALED } else { &*PLAIN }
}

impl Protocol for Named {
    fn name(&self) -> &'static str {
        self.0
    }
    fn text(&self) -> &'static str {
        self.1.text()
    }
    fn rule_place(&self, rule: u32) -> Option<&'static str> {
        self.1.rule_place(rule)
    }
    fn fingerprint(&self) -> u64 {
        self.1.fingerprint()
    }
    fn roles(&self) -> &'static [&'static str] {
        self.1.roles()
    }
    fn role_infos(&self) -> Vec<RoleInfo> {
        self.1.role_infos()
    }
    fn copies(&self) -> &'static [anabranch::core::node::CopyInfo] {
        self.1.copies()
    }
    fn declarations(&self) -> Declarations {
        self.1.declarations()
    }
    fn request_time(&self) -> Option<RequestTime> {
        /// A command begins with its time. The other request, `membership`, begins with a short length.
        fn time(_: u16, args: &[u8]) -> u64 {
            Reader::new(args).varint().unwrap_or(0)
        }
        Some(time)
    }
    fn requests(&self) -> Vec<RequestInfo> {
        self.1.requests()
    }
    fn messages(&self) -> Vec<MessageInfo> {
        self.1.messages()
    }
    fn params(&self) -> Vec<ParamInfo> {
        self.1.params()
    }
    fn tables(&self) -> Vec<TableInfo> {
        self.1.tables()
    }
    fn timers(&self) -> Vec<TimerInfo> {
        self.1.timers()
    }
    fn events(&self) -> Vec<MessageInfo> {
        self.1.events()
    }
    fn calls(&self) -> Vec<CallInfo> {
        self.1.calls()
    }
    fn functions(&self) -> Option<&dyn Functions> {
        self.1.functions()
    }
    fn logged(&self) -> Vec<LoggedInfo> {
        self.1.logged()
    }
    fn check(&self, layout: &Layout, params: &BTreeMap<String, Value>) -> Vec<String> {
        self.1.check(layout, params)
    }
    fn node(&self, setup: Setup) -> Box<dyn Node> {
        self.1.node(setup)
    }
    fn leaves(&self) -> &dyn Leaves {
        self.1.leaves()
    }
}
