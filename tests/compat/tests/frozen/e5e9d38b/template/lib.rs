//! A store of named values: begin here, then make it your own.

anabranch::protocol! {
    /// Values by key, each kept by the store that its key belongs to.
    protocol kv;

    role store;                                 // the deployment says how many there are

    request put(key: String, value: String) -> () at store by key;
    request get(key: String) -> (value: Option<String>) at store by key;

    at store {
        durable table entries(key: String => value: String);

        // `<+` takes effect at the next tick. Of several puts to a key in one tick, one must win.
        entries(key, max(req => value)) <+ put(req, key, value);
        reply put(req) <~ put(req, ..);
        reply get(req, entries[key]) <~ get(req, key);
    }
}
