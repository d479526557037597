//! The wording in which the alarms and warnings of the library's protocols are displayed.
//!
//! The strings in a protocol's rules are part of its fingerprint, so rewording one there would keep its nodes from
//! talking to those of earlier releases.

/// The beginning of a string in the rules, and the text to display. `{}` stands for a value, such as an instance number.
const WORDINGS: &[(&str, &str)] = &[
    // MultiPaxos
    (
        "nobody leads whom it hears:",
        "no leader is known: check that a majority of the acceptors and of the replicas are running, reachable and not \
         recovering, and that links and disks keep up with the load",
    ),
    (
        "no majority of replicas executes the commands, so clients wait,",
        "no majority of replicas executes commands, so clients wait or soon will: check that the replicas are \
         reachable, that their links and disks keep up, and that their data directories are not older than the acceptors'",
    ),
    (
        "replicas began with different `acceptors` or `replicas` under [params],",
        "replicas started with different initial members, and may have chosen different commands: stop them, give all \
         nodes the same `acceptors` and `replicas` under [params], and `replace` all nodes of one side",
    ),
    (
        "it was replaced, and can vote again once a majority of those who count",
        "it was replaced, and is recovering its votes: it needs a leader and a majority of the other voting acceptors, \
         so start those that are down",
    ),
    (
        "it was replaced, and waits for its state from another replica:",
        "it was replaced, and waits for a snapshot from another replica: start the other replicas, or restore a backup \
         if none has the full state",
    ),
    (
        "acceptor.{} counts, and does not vote:",
        "acceptor.{} is a voting member, but does not vote: start it, fix its link to this node, or `member remove` it",
    ),
    (
        "replica.{} counts, and does not report:",
        "replica.{} is a voting member, but does not report: start it, fix its link to this node, or `member remove` it",
    ),
    (
        "acceptor.{} runs, and does not count:",
        "acceptor.{} runs, but is not a voting member: `member add` or `remove` it",
    ),
    (
        "replica.{} runs, and does not count:",
        "replica.{} runs, but is not a voting member: `member add` or `remove` it",
    ),
    (
        "only two acceptors or replicas count, and both are needed:",
        "only two acceptors or replicas are voting members, so neither may fail: add a third",
    ),
    // The log
    (
        "no majority of the stores answers it, so it does not lead:",
        "no majority of stores responds, so this node does not lead: start the stores, and check the links and disks; \
         on slow links it waits longer at each attempt",
    ),
    (
        "store.{} has voted from a folder that was replaced,",
        "store.{} runs on a data directory from before it was replaced, so its votes are ignored: `replace` it again",
    ),
    (
        "it was replaced, and takes part again once it has its state from a majority of the stores:",
        "it was replaced, and waits for its state from a majority of stores: start those that are down, and replace no \
         other. If a majority was replaced, appends cannot resume: copy the output of `anabranch log read` to a new \
         deployment",
    ),
    // The module `configuration`
    (
        "it knows of no configuration, and makes none before instance {} of its members has answered:",
        "the keeper has no configuration, and waits for instance {} of its members: start that node, and `member add` it \
         if it is spare or has left",
    ),
    (
        "it waits for the keeper to take it in, and for the data of a member that served last:",
        "it is not in the configuration yet: it needs the keeper, and a snapshot from a member of the last configuration. \
         If all their disks are lost, it cannot recover",
    ),
    // The read-atomic shim
    (
        "nothing is deleted from storage until shim.{} is back; to do without it, or without empty seats,",
        "nothing is deleted from storage until shim.{} is back: to do without it, or without empty member slots, change \
         `instances`",
    ),
];

/// The text to display for an alarm or warning of a protocol's rules. That of a user's protocol is returned unchanged.
pub fn displayed(raised: &str) -> String {
    let reword = |(beginning, text): &(&str, &str)| match beginning.split_once("{}") {
        None => raised.starts_with(beginning).then(|| text.to_string()),
        Some((before, after)) => Some(text.replace("{}", raised.strip_prefix(before)?.split_once(after)?.0)),
    };
    WORDINGS.iter().find_map(reword).unwrap_or_else(|| raised.to_string())
}
