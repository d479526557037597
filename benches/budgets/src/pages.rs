//! A listing of objects, in pages of 100 keys.

/// The key of an object. Consecutive numbers are far apart in key order.
fn key(number: u64) -> String {
    format!("photos/{:016x}.jpg", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// A workload of pages at random positions among this many objects.
pub fn workload(objects: &str) -> String {
    format!(
        "[[request]]\nname = \"list\"\nargs = {{ objects = {{ constant = {objects} }}, after = {{ uniform = {objects} }} }}"
    )
}

anabranch::protocol! {
    /// The first request creates the objects.
    protocol pages;
    use crate::pages::key;
    role store;

    request list(objects: u64, after: u64) -> (page: Vec<(String, u64)>) at store;

    at store {
        table objects(bucket: u64, key: String => size: u64);
        event fill(max(count)) <= list(_, count, _), !old objects(0, "photos/0000000000000000.jpg", _);
        objects(0, key(n), n) <= fill(count), for n in 0..count;

        event listing(req: Req, prefix: String, after: String);
        listing(req, "photos/", key(after)) <= list(req, _, after);
        event page(req => least(100, (k, size))) <=
            listing(req, prefix, after), objects(0, k, size), if k.starts_with(&prefix) && k > after;
        reply list(req, page[req].unwrap_or_default()) <~ list(req, ..);
    }
}
