//! A ledger: accounts, transfers between them, and holds.
//!
//! Each account runs one job at a time. A transfer locks its source account until the destination has accepted or
//! rejected it, so the transfer appears atomic. A locked account still accepts credits, which prevents deadlock.

use anabranch::Data;
use anabranch::core::id::Req;
use std::time::Duration;

/// An operation on an account.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Op {
    /// Adds this amount.
    Deposit(i64),
    /// Moves an amount to another account.
    Transfer(String, i64),
    /// Reserves an amount for a duration.
    Hold(i64, Duration),
    /// Moves the amount held under the same key to another account.
    Capture(String),
    /// Frees the amount held under the same key.
    Release,
}

/// The result of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Outcome {
    /// The operation took effect, now or in an earlier request with this key.
    Done,
    /// There is no such account.
    NoAccount,
    /// The balance is too low, or nothing is held under this key.
    NotEnough,
    /// The destination does not exist, or its balance would overflow.
    NotTaken,
    /// The key was already used for a different operation.
    KeyUsed,
}

impl Op {
    /// Whether this operation ends a hold. A hold's key is used twice: to reserve the money, and to end the hold.
    pub fn ends_hold(&self) -> bool {
        matches!(self, Op::Release | Op::Capture(_))
    }

    /// The change to the account's free balance, if the operation's amount is `n`.
    pub fn balance_change(&self, n: i64) -> i64 {
        match self {
            Op::Deposit(_) | Op::Release => n,
            Op::Hold(..) | Op::Transfer(..) => -n,
            Op::Capture(_) => 0,
        }
    }

    /// The destination account, if the operation has one.
    pub fn to(&self) -> Option<String> {
        match self {
            Op::Transfer(to, _) | Op::Capture(to) => Some(to.clone()),
            _ => None,
        }
    }
}

/// A job for an account. Waiting jobs run in the order of these variants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Job {
    /// An operation under an idempotency key. The release of an expired hold has no request.
    Change(Option<Req>, String, Op),
    /// Reads the balance.
    Balance(Req),
    /// Reads statement lines: the first line's number, and the most lines to return.
    Statement(Req, u64, u64),
}

/// Whether an account exists and can receive `n` without overflow.
pub fn can_receive(free: Option<i64>, held: i64, n: i64) -> bool {
    free.and_then(|free| free.checked_add(held)).is_some_and(|all| all.checked_add(n).is_some())
}

/// Decides an operation's outcome, and the amount to move if there is one. `before` is the operation already done under
/// this key, and `hold` the amount held under it.
pub fn evaluate(
    account: &str,
    op: &Op,
    before: Option<Op>,
    free: Option<i64>,
    held: i64,
    hold: Option<i64>,
) -> (Outcome, Option<i64>) {
    if let Some(before) = before {
        return (if before == *op { Outcome::Done } else { Outcome::KeyUsed }, None);
    }
    let Some(has) = free else { return (Outcome::NoAccount, None) };
    if op.to().is_some_and(|to| to == account) {
        return (Outcome::NotTaken, None);
    }
    let n = match op {
        Op::Deposit(n) => can_receive(free, held, *n).then_some(*n),
        Op::Hold(n, _) | Op::Transfer(_, n) => (*n <= has).then_some(*n),
        Op::Release | Op::Capture(_) => hold,
    };
    match n.filter(|n| *n >= 0) {
        Some(n) => (Outcome::Done, Some(n)),
        None => (Outcome::NotEnough, None),
    }
}

anabranch::protocol! {
    /// Accounts spread over any number of banks. Money is neither created nor lost.
    protocol ledger;
    use crate::{Job, Op, Outcome, can_receive, evaluate};

    role bank;
    type Deal = (Option<Req>, String, Op, i64);     // a transfer: request, key, operation, amount

    request open(account: String) -> () at bank by account;
    request change(account: String, key: String, op: Op) -> (outcome: Outcome) at bank by account;
    request balance(account: String) -> (free: Option<i64>, held: i64) at bank by account;
    request statement(account: String, after: u64, limit: u64)
        -> (lines: Vec<(u64, i64, String)>) at bank by account;

    at bank {
        // Free balances, holds, completed operations by idempotency key, and statement lines.
        durable table free(account: String => n: i64);
        durable table held(account: String, key: String => n: i64, valid: Duration);
        durable table done(account: String, key: String, ends: bool => op: Op, n: i64);
        durable table lines(account: String, i: u64 => by: i64, key: String);
        view total_held(account => sum(n)) <= held(account, _, n, _);

        free(a, 0) <= open(_, a), !old free(a, _);
        reply open(req) <~ open(req, _);

        // --- Scheduling: one job per account at a time ---
        use module transactions(bank, String, Job, jobs, turn, Deal, begin, asked, accept, settled,
                locked) as transfer;
        timer expire(account: String, key: String) after valid while held(account, key, _, valid);
        jobs(a, Job::Change(Some(req), key, op)) <= change(req, a, key, op);
        jobs(a, Job::Change(None, key, Op::Release)) <= expire(a, key);
        jobs(a, Job::Balance(req)) <= balance(req, a);
        jobs(a, Job::Statement(req, after, limit)) <= statement(req, a, after, limit);

        // --- Deciding an operation ---
        // A local operation is `applied` at once. A transfer or capture starts a transaction with the destination.
        event applied(account: String, key: String, op: Op, n: i64);
        event respond(req: Req, outcome: Outcome);
        on turn(a, Job::Change(who, key, op)),
            let (outcome, amount) = evaluate(&a, &op, done[a, key, op.ends_hold()].map(|(did, _)| did),
                free[a], total_held[a].unwrap_or(0), held[a, key].map(|(n, _)| n)) {
            respond(req, outcome) <= let Some(req) = who, if amount.is_none() || op.to().is_none();
            applied(a, key, op, n) <= let Some(n) = amount, if op.to().is_none();
            begin(a, to, (who, key, op, n)) <= let Some(n) = amount, let Some(to) = op.to();
        }
        reply change(req, outcome) <~ respond(req, outcome);

        // --- Transfers: credit the destination, then settle at the source ---
        event changed(account: String, by: i64, key: String);
        on asked(b, _, (_, key, _, n)), if can_receive(free[b], total_held[b].unwrap_or(0), n) {
            accept(b) <=;
            changed(b, n, key) <=;
        }
        on settled(a, (who, key, op, n), ok) {
            applied(a, key, op, n) <= if ok;
            respond(req, if ok { Outcome::Done } else { Outcome::NotTaken }) <= let Some(req) = who;
        }

        // --- Updating the account ---
        on applied(a, key, op, n) {
            done(a, key, op.ends_hold(), op, n) <+;
            changed(a, op.balance_change(n), key) <= if op.balance_change(n) != 0;
            held(a, key, n, valid) <+ let Op::Hold(_, valid) = op;
            held(a, key, ..) <- if op.ends_hold();
        }
        #[allow(arithmetic)]                            // `evaluate` and `can_receive` keep it in range
        free(a, have + by) <+ changed(a, by, _), free(a, have);
        view size(account => count(i)) <= lines(account, i, ..);
        lines(a, size[a].unwrap_or(0), by, key) <+ changed(a, by, key);

        // --- Reads ---
        reply balance(req, free[a], total_held[a].unwrap_or(0)) <~ turn(a, Job::Balance(req));
        event page(account, req => collect((i, by, key))) <= turn(account, Job::Statement(req, after, limit)),
            for i in after..after.saturating_add(limit.min(100)), lines(account, i, by, key);
        reply statement(req, page[a, req].unwrap_or_default()) <~ turn(a, Job::Statement(req, ..));

        // --- Ghost state, for the properties only ---
        // `got` and `left` record each account's transfers in and out. `discrepancy` has a row if its books do not
        // balance.
        durable ghost table got(account: String, deal: Deal);
        got(b, deal) <= asked(b, _, deal), accept(b);
        durable ghost table left(account: String, deal: Deal);
        left(a, deal) <= settled(a, deal, true);
        ghost view paid_in(account => sum(n)) <= done(account, _, _, Op::Deposit(_), n);
        ghost view total_in(account => sum(deal.3)) <= got(account, deal);
        ghost view total_out(account => sum(deal.3)) <= left(account, deal);
        ghost view discrepancy(account, x) <= free(account, has),
            let x = has + total_held[account].unwrap_or(0) + total_out[account].unwrap_or(0) - total_in[account].unwrap_or(0) - paid_in[account].unwrap_or(0),
            if x != 0;
        ghost view statement_total(account => sum(by)) <= lines(account, _, by, _);
    }

    never overdrawn(a, n) <= free(a, n) at _, if n < 0;
    never unbalanced(a, x) <= discrepancy(a, x) at _;
    never drift(a, n, m) <= free(a, n) at p, statement_total(a, m) at p, if n != m;
    /// A transfer is credited only while it is in flight or after it was debited, and every debited one is credited.
    never made(deal) <= got(_, deal) at _, !left(_, deal) at _, !locked(.., deal) at _;
    never lost(deal) <= left(_, deal) at _, !got(_, deal) at _;
    sometimes moved(a, b) <= locked(a, .., deal) at _, got(b, deal) at _, if deal.3 > 0;
}
