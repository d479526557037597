anabranch::protocol! {
    /// Stores each user's amount, their sum, and the largest payment.
    protocol till;
    role gate;
    request pay(user: u64, amount: u32) -> (before: u64) at gate;
    request report() -> (total: i64, most: u64) at gate;

    at gate {
        durable table paid(user: u64 => amount: u64);
        durable var total(amount: i64) = 1000;
        durable var most(amount: Max<u64>) = 3;

        event added(user: u64 => amount: u64);
        added(user, sum(u64::from(amount))) <= pay(_, user, amount);
        paid(user, paid[user].unwrap_or(0) + amount) <+ added(user, amount);
        total(t + sum(amount as i64)) <+ added(_, amount), total(t);
        most(amount) <+ added(_, amount);
        reply pay(req, paid[user].unwrap_or(0)) <~ pay(req, user, _);
        reply report(req, t, m) <~ report(req), total(t), most(m);
    }
}
