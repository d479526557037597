anabranch::protocol! {
    /// Sums the amounts of each user, and of all users together.
    protocol quota;
    role gate;
    request spend(user: u64, amount: u32) -> (before: u64) at gate;
    request report() -> (total: i64, users: u64, most: u64) at gate;
    request clear() -> () at gate;

    at gate {
        table spent(user: u64 => amount: u64);
        var total(amount: i64) = 1000;
        view summary(=> count(), max(amount)) <= spent(_, amount);

        event added(user: u64 => amount: u64);
        added(user, sum(u64::from(amount))) <= spend(_, user, amount);
        spent(user, spent[user].unwrap_or(0) + amount) <+ added(user, amount), !clear(_);
        total(t + sum(amount as i64)) <+ added(_, amount), total(t), !clear(_);
        reply spend(req, spent[user].unwrap_or(0)) <~ spend(req, user, _);

        event asked(req: Req, total: i64);
        asked(req, t) <= report(req), total(t);
        reply report(req, t, users, most) <~ asked(req, t), let (users, most) = summary[].unwrap_or((0, 0));

        on clear(req) {
            spent(_, _) <-;
            total(7) <+;
            reply clear(req) <~;
        }
    }
}
