anabranch::protocol! {
    /// Admits the senior members.
    protocol club;
    role desk;
    request join(k: u64) -> () at desk;
    request enter(k: u64) -> () at desk;

    at desk {
        durable table members(k: u64);
        on join(req, k) {
            members(k) <=;
            reply join(req) <~;
        }
        view senior(k) <= members(k), if k < 10;

        durable table asked(req: Req, k: u64);
        asked(req, k) <= enter(req, k);
        view allowed(req, k) <= asked(req, k), members(k), senior(k);
        reply enter(req) <~ new allowed(req, k);
    }
}
