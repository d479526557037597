//! `till_scaled`: till, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Original: `till`, checksum 770ee457e82fa809, in "till.rs"
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. partial with sealing: partition gate, pay by user
//!    - independent: the sequencer holds `report`, and reads nothing that is stored in partitions
//!    - fate: queued, frozen and copied state is volatile, so the sequencer and the partitions share fate
//!    - aggregate: `total`, `most` combined from the partial results of all partitions before anything is sent
//!    - total: each partition keeps a partial result of `total`, `most`, which only steps read
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `pay` by user
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!
//! Not compared with the original protocol (`--check none`).

anabranch::protocol! {
    /// Stores each user's amount, their sum, and the largest payment.
    protocol till_scaled;

    role gate, partitioned, shares fate;
    /// Holds what all partitions of `gate` share, and takes what changes it in order.
    role sequencer of gate, shares fate;

    request pay(user: u64, amount: u32) -> (before: u64) at gate routed by user;
    request report() -> (total: i64, most: u64) at sequencer;
    /// A step is to be decided: keep what comes.
    message sequencer_freeze(number: u64) to gate routed to all, once;
    message sequencer_frozen(number: u64, part: u64) to sequencer, once;
    /// A step was decided; so many rows come with it.
    message sequencer_apply(number: u64, size: u64) to gate routed to all, once;
    /// A partition has applied a step; so many parts come with it.
    message sequencer_done(number: u64, part: u64, size: u64) to sequencer, once;
    message sequencer_thaw(number: u64, part: u64) to gate routed to part, once;
    message total_part_rows(number: u64, part: u64, amount: i64) to sequencer, once;
    message most_part_rows(number: u64, part: u64, amount: u64) to sequencer, once;

    at gate {
        durable table paid(user: u64 => amount: u64) routed by user;
        durable var total(amount: i64) = 1000;
        durable var most(amount: Max<u64>) = 3;
        event added(user: u64 => amount: u64);
        event applied_step(number: u64);
        event pay_now(req: Req, user: u64, amount: u32);
        added(user, sum(u64::from(amount))) <= pay_now(_, user, amount);
        paid(user, paid[user].unwrap_or(0) + amount) <+ added(user, amount);
        total(t + sum(amount as i64)) <+ added(_, amount), total(t);
        most(amount) <+ added(_, amount);
        reply pay(req, paid[user].unwrap_or(0)) <~ pay_now(req, user, _);

        var frozen_at(number: Max<u64>);
        frozen_at(n) <= sequencer_freeze(n);
        sequencer_frozen(n, partition) @ me <~ sequencer_freeze(n);

        table sequencer_expected(number: u64, size: u64);
        sequencer_expected(n, k) <= sequencer_apply(n, k);

        view sequencer_whole(number: u64);
        sequencer_whole(n) <= sequencer_expected(n, k), if 0 == k;
        applied_step(n) <= new sequencer_whole(n);
        sequencer_expected(n, _) <- applied_step(n);

        var thawed_to(number: Max<u64>);
        table pay_now_late(req: Req, user: u64, amount: u32);
        view total_share(value: i64);
        event total_sent(number: u64 => size: u64);
        event most_sent(number: u64 => size: u64);
        sequencer_done(n, partition, (total_sent[n].unwrap_or(0) + most_sent[n].unwrap_or(0))) @ me <~
            applied_step(n);
        sequencer_thaw(n, partition) @ me <~ applied_step(n);
        thawed_to(n + 1) <= sequencer_thaw(n, _);
        pay_now(req, user, amount) <= pay(req, user, amount), old frozen_at(f), old thawed_to(t), if t > f;
        pay_now_late(req, user, amount) <= pay(req, user, amount), old frozen_at(f), old thawed_to(t),
            if t <= f;
        on sequencer_thaw(f, _), frozen_at(f), pay_now_late(req, user, amount) {
            pay_now(req, user, amount) <+;
            pay_now_late(req, user, amount) <-;
        }

        total_share(if partition == 0 { n } else { n - (1000) }) <= total(n);
        total_part_rows(n, partition, amount) @ me <~ applied_step(n), total_share(amount);
        total_sent(n, count()) <= applied_step(n), total_share(amount);
        most_part_rows(n, partition, amount) @ me <~ applied_step(n), most(amount);
        most_sent(n, count()) <= applied_step(n), most(amount);
    }

    at sequencer {
        event decide(number: u64);
        event complete(number: u64);
        event report_now(req: Req);
        view total_total(step_number: u64 => amount: i64);
        table total_parts(step_number: u64, part_of: u64, amount: i64);
        view most_total(step_number: u64 => amount: u64);
        table most_parts(step_number: u64, part_of: u64, amount: u64);
        table due_1(step_number: u64, kept_0: Req);
        reply report(req, t, m) <~ complete(step_number), due_1(step_number, req),
            total_total(step_number, t), most_total(step_number, m);
        total_total(step_number, sum(amount)) <= total_parts(step_number, _, amount);
        most_total(step_number, max(amount)) <= most_parts(step_number, _, amount);
        due_1(step_number, req) <= decide(step_number), report_now(req);
        due_1(step_number, _) <- complete(step_number);

        var sequencer_step(number: u64) = 0;
        table sequencer_asked(number: u64);
        view call_step(number: u64);
        view no_step(number: u64);
        no_step(n) <= sequencer_step(n), !sequencer_asked(_);
        on new call_step(n) {
            sequencer_step(n + 1) <+;
            sequencer_asked(n + 1) <+;
            sequencer_freeze(n + 1) @ me <~;
        }

        sequencer_asked(0) <= start(_);
        sequencer_asked(n) <- complete(n);

        table sequencer_cold(number: u64, part: u64);
        sequencer_cold(n, i) <= sequencer_frozen(n, i), sequencer_asked(n);
        view sequencer_freezing_voters(n_2 => count(m)) <= sequencer_cold(n_2, m);
        view sequencer_all_cold(n_2) <= sequencer_freezing_voters(n_2, n), if n >= gate.partitions();
        decide(n) <= new sequencer_all_cold(n);
        sequencer_cold(n, _) <- decide(n);
        sequencer_apply(n, 0) @ me <~ decide(n);
        sequencer_apply(n, 0) @ me <~ start(_), let n = 0u64;

        table sequencer_reported(number: u64, part: u64, size: u64);
        sequencer_reported(n, i, k) <= sequencer_done(n, i, k);

        view sequencer_full(number: u64, part: u64);
        table report_now_waits(req: Req);
        view total_here(number: u64, part: u64 => size: u64);
        view most_here(number: u64, part: u64 => size: u64);
        sequencer_full(n, i) <= sequencer_reported(n, i, k),
            if (total_here[n, i].unwrap_or(0) + most_here[n, i].unwrap_or(0)) == k;
        view sequencer_applying_voters(n_2 => count(m)) <= sequencer_full(n_2, m);
        view sequencer_all_full(n_2) <= sequencer_applying_voters(n_2, n), if n >= gate.partitions();
        complete(n) <= new sequencer_all_full(n);
        sequencer_reported(n, ..) <- complete(n);
        report_now_waits(req) <= report(req);
        call_step(n) <= report_now_waits(_), no_step(n);
        on decide(_), report_now_waits(req) {
            report_now(req) <=;
            report_now_waits(req) <-;
        }

        total_parts(n, i, amount) <= total_part_rows(n, i, amount);
        total_parts(n, ..) <- complete(n);
        total_here(n, i, count()) <= total_parts(n, i, amount);
        most_parts(n, i, amount) <= most_part_rows(n, i, amount);
        most_parts(n, ..) <- complete(n);
        most_here(n, i, count()) <= most_parts(n, i, amount);
    }
}
