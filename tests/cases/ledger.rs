anabranch::protocol! {
    /// Accounts open with 100. One request per account and tick takes effect.
    protocol ledger;
    role bank;
    request transfer(from: String, to: String, amount: i64) -> (done: bool) at bank;
    request swap(a: String, b: String) -> (done: bool) at bank;
    request balance(account: String) -> (amount: i64) at bank;

    at bank {
        durable table funds(account: String => amount: i64);
        durable table used(account: String);

        event claim(account: String, req: Req);
        claim(account, req) <= transfer(req, from, to, _), for account in [from, to];
        claim(account, req) <= swap(req, a, b), for account in [a, b];
        event winner(account => min(req)) <= claim(account, req);

        event moved(req: Req, from: String, to: String, amount: i64);
        moved(req, from, to, amount) <= transfer(req, from, to, amount), if from != to, winner(from, req),
            winner(to, req), if amount >= 0, if funds[from].unwrap_or(100) >= amount;
        on moved(_, from, to, amount) {
            funds(from, funds[from].unwrap_or(100).saturating_sub(amount)) <+;
            funds(to, funds[to].unwrap_or(100).saturating_add(amount)) <+;
            used(from) <=;
        }
        reply transfer(req, true) <~ moved(req, ..);
        reply transfer(req, false) <~ transfer(req, ..), !moved(req, ..);

        event swapped(req, a, b) <= swap(req, a, b), winner(a, req), winner(b, req);
        funds(a, funds[b].unwrap_or(100)) <+ swapped(_, a, b);
        funds(b, funds[a].unwrap_or(100)) <+ swapped(_, a, b);
        reply swap(req, true) <~ swapped(req, ..);
        reply swap(req, false) <~ swap(req, ..), !swapped(req, ..);

        reply balance(req, funds[account].unwrap_or(100)) <~ balance(req, account);
    }

    never overdrawn(account) <= funds(account, amount) at _, if amount < 0;
}
