//! `ledger_scaled`: ledger, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Original: `ledger`, checksum 288850e416ce7860, in "ledger.rs"
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. carry: partition bank, transfer by from.min(to), swap by a.min(b), balance by account
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: no other partition depends on state that a crash loses, so partitions may restart independently
//!    - carried-key: `transfer`, `swap` may move the row of the lesser key in `funds`, `used` to the partition
//!      of the greater key; every rule takes their keys from an input of its tick
//!    - unwatched: no `new` and no timer reads these tables; properties over them are checked only while no key
//!      is away
//!    - durable: rows travel in `logged` messages, so no crash loses them
//!
//! Not compared with the original protocol (`--check none`).

anabranch::protocol! {
    /// Accounts open with 100. One request per account and tick takes effect.
    protocol ledger_scaled;

    role bank, partitioned;

    request transfer(from: String, to: String, amount: i64) -> (done: bool) at bank routed by from.min(to);
    request swap(a: String, b: String) -> (done: bool) at bank routed by a.min(b);
    request balance(account: String) -> (amount: i64) at bank routed by account;
    message transfer_carry_goes(high: String, low: String, what: (Req, String, String, i64),
            brought: (Option<(String, i64)>, Option<(String, bool)>)) to bank routed by high, logged;
    message transfer_carry_back(low: String,
            brought: (Option<(String, i64)>, Option<(String, bool)>)) to bank routed by low, logged;
    message swap_carry_goes(high: String, low: String, what: (Req, String, String),
            brought: (Option<(String, i64)>, Option<(String, bool)>)) to bank routed by high, logged;
    message swap_carry_back(low: String,
            brought: (Option<(String, i64)>, Option<(String, bool)>)) to bank routed by low, logged;

    at bank {
        durable table funds(account: String => amount: i64) routed by account;
        durable table used(account: String => is_payer: bool = true) routed by account;
        event claim(account: String, req: Req);
        event moved(req: Req, from: String, to: String, amount: i64);
        event funds_arrived(account: String, amount: i64);
        event used_arrived(account: String, is_payer: bool);
        event balance_now(req: Req, account: String);
        event transfer_now(req: Req, from: String, to: String, amount: i64);
        claim(account, req) <= transfer_now(req, from, to, _), for account in [from, to];

        event swap_now(req: Req, a: String, b: String);
        claim(account, req) <= swap_now(req, a, b), for account in [a, b];
        event winner(account => min(req)) <= claim(account, req);
        moved(req, from, to, amount) <= transfer_now(req, from, to, amount), if from != to, winner(from, req),
            winner(to, req), if amount >= 0, if funds[from].unwrap_or(100) >= amount;
        on moved(_, from, to, amount) {
            funds(from, funds[from].unwrap_or(100).saturating_sub(amount)) <+;
            funds(to, funds[to].unwrap_or(100).saturating_add(amount)) <+;
            used(from, true) <=;
        }

        reply transfer(req, true) <~ moved(req, ..);
        reply transfer(req, false) <~ transfer_now(req, ..), !moved(req, ..);
        event swapped(req, a, b) <= swap_now(req, a, b), winner(a, req), winner(b, req);
        funds(a, funds[b].unwrap_or(100)) <+ swapped(_, a, b);
        funds(b, funds[a].unwrap_or(100)) <+ swapped(_, a, b);
        reply swap(req, true) <~ swapped(req, ..);
        reply swap(req, false) <~ swap_now(req, ..), !swapped(req, ..);
        reply balance(req, funds[account].unwrap_or(100)) <~ balance_now(req, account);
        funds(account, amount) <= funds_arrived(account, amount);
        used(account, is_payer) <= used_arrived(account, is_payer);

        durable table away(key: String => locked: bool) routed by key;
        event returned(key: String);
        away(k, _) <- returned(k);

        var round(number: u64) routed to partition = 0;
        round(n + 1) <+ returned(_), round(n);

        event bid(key: String, since: u64, kind: u64);
        event turn(key: String => first: (u64, u64));
        turn(k, min((n, i))) <= bid(k, n, i);
        balance_now(req, account) <= balance(req, account), !old away(account, _);

        table balance_now_late(req: Req, account: String);
        balance_now_late(req, account) <= balance(req, account), old away(account, _);
        on returned(account), balance_now_late(req, account) {
            balance_now(req, account) <=;
            balance_now_late(req, account) <-;
        }

        event transfer_same(req: Req, from: String, to: String, amount: i64);
        transfer_same(req, from, to, amount) <= transfer(req, from, to, amount), if from == to;

        event transfer_sending(low: String);
        event transfer_arrived(brought: (Option<(String, i64)>, Option<(String, bool)>));
        event transfer_carry_asked(low: String, since: u64, what: (Req, String, String, i64));
        transfer_carry_asked(from.min(to), n, (req, from, to, amount)) <= transfer(req, from, to, amount),
            if from != to, round(n);

        table transfer_carry_queue(low: String, since: u64, what: (Req, String, String, i64));
        view transfer_carry_oldest(low: String => first: (u64, (Req, String, String, i64)));
        transfer_carry_oldest(l, min((n, w))) <= transfer_carry_queue(l, n, w);

        event transfer_carry_ready(low: String, since: u64, what: (Req, String, String, i64));
        transfer_carry_ready(l, n, w) <= transfer_carry_asked(l, n, w), !old away(l, _);
        transfer_carry_ready(l, n, w) <= transfer_carry_asked(l, n, w), returned(l);
        transfer_carry_ready(l, n, w) <= returned(l), transfer_carry_oldest(l, (n, w));
        bid(l, n, 0) <= transfer_carry_ready(l, n, _);

        event transfer_carry_chosen(low: String, since: u64 => what: (Req, String, String, i64));
        transfer_carry_chosen(l, n, min(w)) <= turn(l, (n, i)), if i == 0, transfer_carry_ready(l, n, w);
        transfer_carry_queue(l, n, w) <+ transfer_carry_asked(l, n, w), !transfer_carry_chosen(l, n, w);
        transfer_carry_queue(l, n, w) <- transfer_carry_chosen(l, n, w);

        event transfer_carry_departs(low: String, what: (Req, String, String, i64));
        transfer_carry_departs(l, w) <+ transfer_carry_chosen(l, _, w);
        transfer_sending(l) <= transfer_carry_departs(l, _);
        away(l, true) <= transfer_carry_departs(l, _);

        durable table transfer_carry_visitors(high: String, low: String => what: (Req, String, String, i64),
                brought: (Option<(String, i64)>, Option<(String, bool)>)) routed by high;
        event transfer_carry_runs(low: String, what: (Req, String, String, i64),
                brought: (Option<(String, i64)>, Option<(String, bool)>));
        durable table transfer_carry_guests(low: String => present: bool) routed by low;
        event transfer_carry_done(low: String);
        event transfer_funds(low: String => whole: (String, i64));
        event transfer_used(low: String => whole: (String, bool));
        transfer_carry_goes(from.max(to), transfer_key, w,
                (transfer_funds[transfer_key], transfer_used[transfer_key])) @ me <~
            transfer_carry_departs(transfer_key, w), let (req, from, to, amount) = w;
        transfer_carry_runs(l, w, r) <= transfer_carry_goes(h, l, w, r), !old away(h, _);
        transfer_carry_visitors(h, l, w, r) <= transfer_carry_goes(h, l, w, r), old away(h, _);
        on returned(h), transfer_carry_visitors(h, l, w, r) {
            transfer_carry_runs(l, w, r) <=;
            transfer_carry_visitors(h, l, ..) <-;
        }

        on transfer_carry_runs(l, (req, from, to, amount), r) {
            #[allow(placement)]
            transfer_now(req, from, to, amount) <=;
            #[allow(placement)]
            transfer_arrived(r) <=;
            #[allow(placement)]
            transfer_carry_guests(l, true) <=;
            #[allow(placement)]
            transfer_carry_done(l) <+;
        }

        transfer_carry_done(l) <= start(_), transfer_carry_guests(l, _);
        transfer_sending(l) <= transfer_carry_done(l);
        transfer_carry_guests(l, _) <- transfer_carry_done(l);
        transfer_carry_back(transfer_key, (transfer_funds[transfer_key], transfer_used[transfer_key])) @ me <~
            transfer_carry_done(transfer_key);
        on transfer_carry_back(l, r) {
            returned(l) <=;
            transfer_arrived(r) <=;
        }

        transfer_funds(account, (account, amount)) <= transfer_sending(account), funds(account, amount);
        funds(account, _) <- transfer_sending(account);

        #[allow(placement)]
        funds_arrived(account, amount) <= transfer_arrived((Some((account, amount)), _));
        transfer_used(account, (account, is_payer)) <= transfer_sending(account), used(account, is_payer);
        used(account, _) <- transfer_sending(account);

        #[allow(placement)]
        used_arrived(account, is_payer) <= transfer_arrived((_, Some((account, is_payer))));
        transfer_now(req, from, to, amount) <= transfer_same(req, from, to, amount), !old away(from, _);

        table transfer_now_late(req: Req, from: String, to: String, amount: i64);
        transfer_now_late(req, from, to, amount) <= transfer_same(req, from, to, amount), old away(from, _);
        on returned(from), transfer_now_late(req, from, to, amount) {
            transfer_now(req, from, to, amount) <=;
            transfer_now_late(req, from, to, amount) <-;
        }

        event swap_same(req: Req, a: String, b: String);
        swap_same(req, a, b) <= swap(req, a, b), if a == b;

        event swap_sending(low: String);
        event swap_arrived(brought: (Option<(String, i64)>, Option<(String, bool)>));
        event swap_carry_asked(low: String, since: u64, what: (Req, String, String));
        swap_carry_asked(a.min(b), n, (req, a, b)) <= swap(req, a, b), if a != b, round(n);

        table swap_carry_queue(low: String, since: u64, what: (Req, String, String));
        view swap_carry_oldest(low: String => first: (u64, (Req, String, String)));
        swap_carry_oldest(l, min((n, w))) <= swap_carry_queue(l, n, w);

        event swap_carry_ready(low: String, since: u64, what: (Req, String, String));
        swap_carry_ready(l, n, w) <= swap_carry_asked(l, n, w), !old away(l, _);
        swap_carry_ready(l, n, w) <= swap_carry_asked(l, n, w), returned(l);
        swap_carry_ready(l, n, w) <= returned(l), swap_carry_oldest(l, (n, w));
        bid(l, n, 1) <= swap_carry_ready(l, n, _);

        event swap_carry_chosen(low: String, since: u64 => what: (Req, String, String));
        swap_carry_chosen(l, n, min(w)) <= turn(l, (n, i)), if i == 1, swap_carry_ready(l, n, w);
        swap_carry_queue(l, n, w) <+ swap_carry_asked(l, n, w), !swap_carry_chosen(l, n, w);
        swap_carry_queue(l, n, w) <- swap_carry_chosen(l, n, w);

        event swap_carry_departs(low: String, what: (Req, String, String));
        swap_carry_departs(l, w) <+ swap_carry_chosen(l, _, w);
        swap_sending(l) <= swap_carry_departs(l, _);
        away(l, true) <= swap_carry_departs(l, _);

        durable table swap_carry_visitors(high: String, low: String => what: (Req, String, String),
                brought: (Option<(String, i64)>, Option<(String, bool)>)) routed by high;
        event swap_carry_runs(low: String, what: (Req, String, String),
                brought: (Option<(String, i64)>, Option<(String, bool)>));
        durable table swap_carry_guests(low: String => present: bool) routed by low;
        event swap_carry_done(low: String);
        event swap_funds(low: String => whole: (String, i64));
        event swap_used(low: String => whole: (String, bool));
        swap_carry_goes(a.max(b), swap_key, w, (swap_funds[swap_key], swap_used[swap_key])) @ me <~
            swap_carry_departs(swap_key, w), let (req, a, b) = w;
        swap_carry_runs(l, w, r) <= swap_carry_goes(h, l, w, r), !old away(h, _);
        swap_carry_visitors(h, l, w, r) <= swap_carry_goes(h, l, w, r), old away(h, _);
        on returned(h), swap_carry_visitors(h, l, w, r) {
            swap_carry_runs(l, w, r) <=;
            swap_carry_visitors(h, l, ..) <-;
        }

        on swap_carry_runs(l, (req, a, b), r) {
            #[allow(placement)]
            swap_now(req, a, b) <=;
            #[allow(placement)]
            swap_arrived(r) <=;
            #[allow(placement)]
            swap_carry_guests(l, true) <=;
            #[allow(placement)]
            swap_carry_done(l) <+;
        }

        swap_carry_done(l) <= start(_), swap_carry_guests(l, _);
        swap_sending(l) <= swap_carry_done(l);
        swap_carry_guests(l, _) <- swap_carry_done(l);
        swap_carry_back(swap_key, (swap_funds[swap_key], swap_used[swap_key])) @ me <~
            swap_carry_done(swap_key);
        on swap_carry_back(l, r) {
            returned(l) <=;
            swap_arrived(r) <=;
        }

        swap_funds(account, (account, amount)) <= swap_sending(account), funds(account, amount);
        funds(account, _) <- swap_sending(account);

        #[allow(placement)]
        funds_arrived(account, amount) <= swap_arrived((Some((account, amount)), _));
        swap_used(account, (account, is_payer)) <= swap_sending(account), used(account, is_payer);
        used(account, _) <- swap_sending(account);

        #[allow(placement)]
        used_arrived(account, is_payer) <= swap_arrived((_, Some((account, is_payer))));
        swap_now(req, a, b) <= swap_same(req, a, b), !old away(a, _);

        table swap_now_late(req: Req, a: String, b: String);
        swap_now_late(req, a, b) <= swap_same(req, a, b), old away(a, _);
        on returned(a), swap_now_late(req, a, b) {
            swap_now(req, a, b) <=;
            swap_now_late(req, a, b) <-;
        }
    }

    never overdrawn(account) <= funds(account, amount) at _, if amount < 0, !away(..) at _;
}
