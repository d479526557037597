//! `club_scaled`: club, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Original: `club`, checksum 0e0677da7c433864, in "club.rs"
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. monotone: split door off desk
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - independent: facts cross the split in one direction only
//!    - edge: rules of this kind that depend on crossing facts: 1
//!    - join: rules of this kind that depend on crossing facts: 1
//!    - durable: no other part depends on state that a crash loses, so the parts may restart independently
//!
//! 2. cohash: partition door, enter by k, members_to_door by k, senior_to_door by k
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `enter` by k, `members_to_door` by k, `senior_to_door`
//!      by k
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: no other partition depends on state that a crash loses, so partitions may restart independently
//!
//! Not compared with the original protocol (`--check none`).

anabranch::protocol! {
    /// Admits the senior members.
    protocol club_scaled;

    role desk;
    role door of desk, partitioned;

    request join(k: u64) -> () at desk;
    request enter(k: u64) -> () at door routed by k;
    message members_to_door(k: u64) to door routed by k, logged;
    message senior_to_door(k: u64) to door routed by k, logged;

    at desk {
        durable table members(k: u64);
        on join(req, k) {
            members(k) <=;
            reply join(req) <~;
        }

        view senior(k) <= members(k), if k < 10;
        members_to_door(k) @ me <~ new members(k);
        senior_to_door(k) @ me <~ new senior(k);
    }

    at door {
        durable table asked(req: Req, k: u64) routed by k;
        asked(req, k) <= enter(req, k);

        durable table members(k: u64) routed by k;
        durable table senior(k: u64) routed by k;
        view allowed(req, k) <= asked(req, k), members(k), senior(k);
        reply enter(req) <~ new allowed(req, k);
        members(k) <= members_to_door(k);
        senior(k) <= senior_to_door(k);
    }
}
