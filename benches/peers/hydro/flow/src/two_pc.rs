//! The messages of a transaction that commits in Anabranch's `two_pc`, without its timeouts, aborts and retries.

use hydro_lang::live_collections::stream::TotalOrder;
use hydro_lang::location::MemberId;
use hydro_lang::prelude::*;
use hydro_std::quorum::collect_quorum;

/// Builds the dataflow for three participants. A transaction is identified by a serial number and its request's number.
pub fn build<'a>(coordinator: &Process<'a, ()>, participants: &Cluster<'a, ()>) {
    let votes = coordinator
        .embedded_input::<(u64, [u8; 16])>("requests")
        .enumerate()
        .map(q!(|(serial, (request, payload))| ((serial, request), payload)))
        .flat_map_ordered(q!(|prepare| [0, 1, 2].map(|to| (MemberId::<()>::from_raw_id(to), prepare))))
        .demux(participants, TCP.fail_stop().bincode().name("prepare"))
        .map(q!(|(txn, _payload)| txn))
        .send(coordinator, TCP.fail_stop().bincode().name("vote"))
        .values()
        .map(q!(|txn| (txn, Ok::<(), ()>(()))));
    let (committed, _) = collect_quorum(votes, 3, 3);

    committed
        .clone()
        .map(q!(|(_serial, request)| request))
        .assume_ordering::<TotalOrder>(nondet!(/** Clients match responses by number. */))
        .embedded_output("responses");

    let acks = committed
        .flat_map_ordered(q!(|txn| [0, 1, 2].map(|to| (MemberId::<()>::from_raw_id(to), txn))))
        .demux(participants, TCP.fail_stop().bincode().name("decide"))
        .send(coordinator, TCP.fail_stop().bincode().name("ack"))
        .values()
        .map(q!(|txn| (txn, Ok::<(), ()>(()))));
    let (ended, _) = collect_quorum(acks, 3, 3);

    ended
        .assume_ordering::<TotalOrder>(nondet!(/** Transactions end independently. */))
        .embedded_output("ended");
}
