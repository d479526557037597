anabranch::protocol! {
    protocol p;
    role a;
    request size(text: String) -> (n: u64) at a;
    at a {
        reply size(req, n as u64) <~ size(req, text), let n = text.len();
    }
}

fn main() {}
