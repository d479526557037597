//! The compiler's choices of storage do not change what rules derive: shared strings and lists, payloads that are not
//! hashed or not indexed, views that are computed on demand, and messages that are encoded once.

use crate::side_by_side::compare;

/// A name for `String` that the compiler cannot see through.
type Name = String;

fn initial(name: &str) -> Option<char> {
    name.chars().next()
}

fn shout(name: Name) -> Name {
    name.to_uppercase() + " is longer than what is stored inline"
}

mod texts {
    anabranch::protocol! {
        protocol texts;
        use crate::storage::{Name, initial, shout};
        role node;
        request put(key: String, tags: Vec<String>) -> (before: Option<String>, tags: Vec<String>) at node;
        message notify(key: String, n: u8) to node;
        message named(name: Name) to node;
        message listed(keys: Vec<String>) to node;
        at node {
            var last(key: String) = String::new();
            table tagged(key: String => tags: Vec<String>);
            table best(tag: String, key: Max<String>);
            table names(name: Name);
            on put(req, key, tags), last(before), !old tagged(key, _) {
                reply put(req, initial(&before).map(String::from), tags) <~;
                best(tag, key) <= for tag in tags;
            }
            event first(key => min(tags)) <= put(_, key, tags);
            tagged(key, tags) <+ first(key, tags);
            last(max(key)) <+ first(key, _);
            tagged(key, _) <- notify(key, n), if n % 3 == 0;
            notify(key, n) @ me <~ notify(other, n), best(other, key), if key != other && key.len() < 9;
            notify(shout(key), 1) @ me <~ new tagged(key, tags), if tags.len() > 1;
            named(key) @ me <~ notify(key, _), let Some(tags) = tagged[key], if !tags.contains(&key);
            names(name) <= named(name), !tagged(name, _);
            names(key) <- put(_, key, _);
            view known(key) <= names(key), best(key, _);
            view all(collect(key)) <= tagged(key, _);
            view range(min(key), max(key), count(tags)) <= tagged(key, tags);
            listed(keys) @ me <~ new all(keys);
            listed(vec![low, high]) @ me <~ new range(low, high, _), !known(low);
            notify(key, 2) @ me <~ listed(keys), for key in keys, tagged(key, _);
        }
    }
}

mod tables {
    anabranch::protocol! {
        protocol tables;
        role node;
        message put(group: u8, slot: u8, payload: Bytes) to node;
        message drop(group: u8, slot: u8) to node;
        message vote(slot: u8, by: node, incarnation: u8) to node;
        message ask(group: u8, slot: u8, by: node) to node;
        message output(group: u8, payload: Bytes) to node;
        message spread(peers: Vec<node>, payload: Bytes) to node;
        message single(payload: Bytes) to node, once;
        at node {
            // A second index without the payload, and deletions that the table's own deltas see.
            durable table open(group: u8, slot: u8 => payload: Bytes);
            table groups(group: u8);
            open(g % 2, s % 3, max(p)) <+ put(g, s, p);
            groups(g % 2) <= put(g, ..);
            view idle(g) <= groups(g), !open(g, ..);
            output(g, Bytes::new()) @ me <~ new idle(g);
            output(g, p) @ by <~ ask(x, _, by), let g = x % 2, open(g, _, p);
            output(g, p) @ me <~ put(x, _, p), let g = x % 2, open(g, _, p);
            open(g % 2, s % 3, _) <- drop(g, s);

            table waits(group: u8, slot: u8 => payload: Bytes);
            event fresh(g % 2, s % 3 => min(p)) <= put(g, s, p);
            waits(g, s, p) <= fresh(g, s, p), !old waits(g, s, _);
            waits(g % 2, s % 3, _) <- drop(g, s);
            view calm(g) <= groups(g), !waits(g, ..);
            output(g, Bytes::new()) @ me <~ new calm(g);
            output(g, p) @ me <~ drop(x, _), let g = x % 2, waits(g, _, p);

            // A view that is computed from a table's row and a lookup, and that another view counts.
            table incarnations(of: node, incarnation: Max<u8>);
            table votes(slot: u8, by: node, incarnation: Max<u8>);
            incarnations(by, s % 4) <= ask(_, s, by);
            incarnations(by, _) <- drop(0, _), node(by);
            votes(s % 3, by, incarnation % 4) <= vote(s, by, incarnation);
            votes(s % 3, ..) <- drop(_, s);
            view counts(s, by) <= votes(s, by, incarnation), if incarnations[by].unwrap_or(0) <= incarnation;
            view backing(s => count(by)) <= counts(s, by);
            drop(n as u8, s) @ me <~ new backing(s, n);
            ask(1, s, me) @ by <~ ask(_, x, _), let s = x % 3, node(by), !counts(s, by);

            // One message to some of the instances.
            output(0, p) @ peer <~ spread(peers, p), for peer in peers;
            on spread(_, p), node(peer), if peer != me {
                single(p) @ peer <~;
                output(1, p) @ peer <~;
                output(2, p) @ other <~ node(other);
            }
            spread(vec![me, by, me], p) @ me <~ single(p), incarnations(by, _);
            on output(..) {}
        }
    }
}

#[test]
fn strings_and_lists() {
    compare(texts::texts::protocol(), &[2], 60, 60, &[]);
}

#[test]
fn indexes_computed_views_and_multicasts() {
    compare(tables::tables::protocol(), &[3], 60, 80, &[]);
}
