//! Network namespaces on a bridge, and the commands that partition them.

use crate::{must, sh};
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Set in the environment of a process that has its own network namespace.
const UNSHARED: &str = "ANABRANCH_TEST_UNSHARED";

/// Restarts this program in a new network namespace, if it may create one. Bridges are then beyond the reach of the host's
/// firewall: Docker's drops all traffic across the bridges of the root namespace.
pub fn unshare() {
    if std::env::var_os(UNSHARED).is_some() {
        must("ip link set lo up");
    } else if sh("which ip && unshare --net true").is_ok() {
        let program = std::env::current_exe().expect("this program");
        let mut command = Command::new("unshare");
        let error =
            command.arg("--net").arg(program).args(std::env::args().skip(1)).env(UNSHARED, "1").exec();
        panic!("`unshare` does not start: {error}");
    }
}

/// Creates a bridge. This process gets the address 254 of `subnet`, which is given by its first three bytes.
pub fn add_bridge(bridge: &str, subnet: &str) {
    must(&format!(
        "ip link add {bridge} type bridge && ip addr add {subnet}.254/24 dev {bridge} && ip link set {bridge} up"
    ));
}

pub fn add_machine(net: &str, bridge: &str, address: &str) {
    must(&format!(
        "set -e; ip netns add {net}; ip link add {net} type veth peer name eth0 netns {net}
         ip link set {net} master {bridge} up; ip -n {net} addr add {address}/24 dev eth0
         ip -n {net} link set eth0 up; ip -n {net} link set lo up"
    ));
}

/// The command that applies a rule of `nft` to a machine's packets in both directions.
pub fn filter(net: &str, rule: &str) -> String {
    let chain = |hook: &str| format!("chain {hook}s {{ type filter hook {hook} priority 0; {rule}; }};");
    format!(
        "echo 'table inet f {{ {} {} }}' | nsenter --net=/run/netns/{net} nft -f -",
        chain("input"),
        chain("output")
    )
}

/// The command that drops all packets except within `side`: the machine's address, or a set such as `{ a, b }`.
pub fn isolate(net: &str, side: &str) -> String {
    filter(net, &format!("ip saddr != {side} drop; ip daddr != {side} drop"))
}

/// The command that removes a machine's filters.
pub fn heal(net: &str) -> String {
    format!("nsenter --net=/run/netns/{net} nft flush ruleset")
}
