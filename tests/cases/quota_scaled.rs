//! `quota_scaled`: quota, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Original: `quota`, checksum 92618046a10377f1, in "quota.rs"
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. partial with sealing: partition gate, spend by user
//!    - independent: the sequencer holds `report`, `clear`, and reads nothing that is stored in partitions
//!    - outputs: on `clear` each partition updates its own rows; only `forget` affects durable state
//!    - fate: queued, frozen and copied state is volatile, so the sequencer and the partitions share fate
//!    - aggregate: `total`, `asked`, `summary` combined from the partial results of all partitions before
//!      anything is sent
//!    - total: each partition keeps a partial result of `total`, `summary`, which only steps read
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `spend` by user
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!
//! Not compared with the original protocol (`--check none`).

anabranch::protocol! {
    /// Sums the amounts of each user, and of all users together.
    protocol quota_scaled;

    role gate, partitioned, shares fate;
    /// Holds what all partitions of `gate` share, and takes what changes it in order.
    role sequencer of gate, shares fate;

    request spend(user: u64, amount: u32) -> (before: u64) at gate routed by user;
    request report() -> (total: i64, users: u64, most: u64) at sequencer;
    request clear() -> () at sequencer;
    /// A step is to be decided: keep what comes.
    message sequencer_freeze(number: u64) to gate routed to all, once;
    message sequencer_frozen(number: u64, part: u64) to sequencer, once;
    /// A step was decided; so many rows come with it.
    message sequencer_apply(number: u64, size: u64) to gate routed to all, once;
    /// A partition has applied a step; so many parts come with it.
    message sequencer_done(number: u64, part: u64, size: u64) to sequencer, once;
    message sequencer_thaw(number: u64, part: u64) to gate routed to part, once;
    message clear_seen_step_rows(number: u64, req: Req) to gate routed to all, once;
    message total_part_rows(number: u64, part: u64, amount: i64) to sequencer, once;
    message summary_part_rows(number: u64, part: u64, count: u64, max: u64) to sequencer, once;

    at gate {
        table spent(user: u64 => amount: u64);
        view summary(=> count(), max(amount)) <= spent(_, amount);

        var total(amount: i64) = 1000;
        event added(user: u64 => amount: u64);
        event applied_step(number: u64);
        event clear_seen(req: Req);
        event spend_now(req: Req, user: u64, amount: u32);
        added(user, sum(u64::from(amount))) <= spend_now(_, user, amount);
        spent(user, spent[user].unwrap_or(0) + amount) <+ added(user, amount), !clear_seen(_);
        total(t + sum(amount as i64)) <+ added(_, amount), total(t), !clear_seen(_);
        reply spend(req, spent[user].unwrap_or(0)) <~ spend_now(req, user, _);
        spent(..) <- clear_seen(req);
        total(if partition == 0 { 7 } else { 1000 }) <+ clear_seen(req);

        var frozen_at(number: Max<u64>);
        frozen_at(n) <= sequencer_freeze(n);
        sequencer_frozen(n, partition) @ me <~ sequencer_freeze(n);

        table sequencer_expected(number: u64, size: u64);
        sequencer_expected(n, k) <= sequencer_apply(n, k);

        view sequencer_whole(number: u64);
        var thawed_to(number: Max<u64>);
        table spend_now_late(req: Req, user: u64, amount: u32);
        table clear_seen_step_kept(number: u64, req: Req);
        view clear_seen_here(number: u64 => size: u64);
        sequencer_whole(n) <= sequencer_expected(n, k), if clear_seen_here[n].unwrap_or(0) == k;
        applied_step(n) <= new sequencer_whole(n);
        sequencer_expected(n, _) <- applied_step(n);

        view total_share(value: i64);
        event total_sent(number: u64 => size: u64);
        event summary_sent(number: u64 => size: u64);
        sequencer_done(n, partition, (total_sent[n].unwrap_or(0) + summary_sent[n].unwrap_or(0))) @ me <~
            applied_step(n);
        sequencer_thaw(n, partition) @ me <~ applied_step(n);
        thawed_to(n + 1) <= sequencer_thaw(n, _);
        spend_now(req, user, amount) <= spend(req, user, amount), old frozen_at(f), old thawed_to(t),
            if t > f;
        spend_now_late(req, user, amount) <= spend(req, user, amount), old frozen_at(f), old thawed_to(t),
            if t <= f;
        on sequencer_thaw(f, _), frozen_at(f), spend_now_late(req, user, amount) {
            spend_now(req, user, amount) <+;
            spend_now_late(req, user, amount) <-;
        }

        clear_seen_step_kept(n, req) <= clear_seen_step_rows(n, req);
        clear_seen_here(n, count()) <= clear_seen_step_kept(n, req);
        clear_seen(req) <= applied_step(n), clear_seen_step_kept(n, req);
        clear_seen_step_kept(n, _) <- applied_step(n);
        total_share(if partition == 0 { n } else { n - (1000) }) <= total(n);
        total_part_rows(n, partition, amount) @ me <~ applied_step(n), total_share(amount);
        total_sent(n, count()) <= applied_step(n), total_share(amount);
        summary_part_rows(n, partition, count, max) @ me <~ applied_step(n), summary(count, max);
        summary_sent(n, count()) <= applied_step(n), summary(count, max);
    }

    at sequencer {
        event asked(step_number: u64, req: Req, total: i64);
        event decide(number: u64);
        event complete(number: u64);
        event report_now(req: Req);
        event clear_now(req: Req);
        view total_total(step_number: u64 => amount: i64);
        table total_parts(step_number: u64, part_of: u64, amount: i64);
        view summary_total(step_number: u64 => count: u64, max: u64);
        table summary_parts(step_number: u64, part_of: u64, count: u64, max: u64);
        table due_1(step_number: u64, kept_0: Req);
        asked(step_number, req, t) <= complete(step_number), due_1(step_number, req),
            total_total(step_number, t);

        table due_2(step_number: u64);
        reply report(req, t, users, most) <~ complete(step_number), due_2(step_number),
            asked(step_number, req, t), let (users, most) = summary_total[step_number].unwrap_or((0, 0));
        reply clear(req) <~ clear_now(req);
        total_total(step_number, sum(amount)) <= total_parts(step_number, _, amount);
        summary_total(step_number, sum(count_2), max(max_2)) <= summary_parts(step_number, _, count_2, max_2);
        due_1(step_number, req) <= decide(step_number), report_now(req);
        due_1(step_number, _) <- complete(step_number);
        due_2(step_number) <= decide(step_number);
        due_2(step_number) <- complete(step_number);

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

        table sequencer_reported(number: u64, part: u64, size: u64);
        view sequencer_full(number: u64, part: u64);
        table report_now_waits(req: Req);
        table clear_now_waits(req: Req);
        event clear_seen_out(number: u64, req: Req);
        event clear_seen_sent(number: u64 => size: u64);
        sequencer_apply(n, clear_seen_sent[n].unwrap_or(0)) @ me <~ decide(n);
        sequencer_apply(n, clear_seen_sent[n].unwrap_or(0)) @ me <~ start(_), let n = 0u64;
        sequencer_reported(n, i, k) <= sequencer_done(n, i, k);

        view total_here(number: u64, part: u64 => size: u64);
        view summary_here(number: u64, part: u64 => size: u64);
        sequencer_full(n, i) <= sequencer_reported(n, i, k),
            if (total_here[n, i].unwrap_or(0) + summary_here[n, i].unwrap_or(0)) == k;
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

        clear_now_waits(req) <= clear(req);
        call_step(n) <= clear_now_waits(_), no_step(n);
        on decide(_), clear_now_waits(req) {
            clear_now(req) <=;
            clear_now_waits(req) <-;
        }

        clear_seen_out(n, req) <= decide(n), clear_now(req);
        clear_seen_sent(n, count()) <= clear_seen_out(n, req);
        clear_seen_step_rows(n, req) @ me <~ clear_seen_out(n, req);
        total_parts(n, i, amount) <= total_part_rows(n, i, amount);
        total_parts(n, ..) <- complete(n);
        total_here(n, i, count()) <= total_parts(n, i, amount);
        summary_parts(n, i, count, max) <= summary_part_rows(n, i, count, max);
        summary_parts(n, ..) <- complete(n);
        summary_here(n, i, count()) <= summary_parts(n, i, count, max);
    }
}
