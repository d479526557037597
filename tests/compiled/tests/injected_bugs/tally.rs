//! Sales that are correct if and only if a message with two derivations arrives once.

anabranch::protocol! {
    /// A clerk reports each sale to a book. The report has two derivations, one for each shelf.
    protocol tally;
    role clerk;
    role book;
    request sell(item: u64) -> () at clerk;
    message sold(req: Req) to book;
    at clerk {
        table shelf(number: u64);
        shelf(n) <= start(first), for n in 0..first + 1;
        var sales(n: u64) = 0;
        sales(n + count(req)) <+ sell(req, _), sales(n);
        sold(req) @ b <~ sell(req, _), shelf(_), book(b);
        reply sell(req) <~ sell(req, _);
    }
    at book {
        var entries(n: u64) = 0;
        entries(n + count(req)) <+ sold(req), entries(n);
    }
    never invented(e, s) <= entries(e) at _, sales(s) at _, if e > s;
}

// The variants that `build.rs` derives from this protocol.
include!(concat!(env!("OUT_DIR"), "/tally.rs"));
