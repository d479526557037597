//! Compares replies with those recorded from Redis, however the requests are pipelined or fragmented.

use anabranch::core::machine::Machine;
use anabranch_kv::kv::{Command, KvStore};
use anabranch_kv::resp::{KEY_BYTES, REQUEST_BYTES};
use anabranch_kv::session::{Next, Session};

/// A client and a store, without sockets or a log between them.
#[derive(Default)]
struct Conversation {
    session: Session,
    store: KvStore,
    input: Vec<u8>,
    slot: u64,
}

impl Conversation {
    fn new() -> Conversation {
        Conversation { session: Session::new(3, false), ..Conversation::default() }
    }
    fn send(&mut self, input: &[u8]) -> (Vec<u8>, Next) {
        self.input.extend_from_slice(input);
        loop {
            let (used, next) = self.session.take(&self.input);
            self.input.drain(..used);
            if next != Next::Submit {
                return (std::mem::take(&mut self.session.out.bytes), next);
            }
            let mut batch = Vec::new();
            self.session.unit().write(&mut batch);
            let command = Command { now: 1_700_000_000_000, batch: batch.into() };
            let outcome = self.store.apply(self.slot, &command);
            self.slot += 1;
            assert_eq!(outcome.ends, [outcome.replies.len() as u64]);
            self.session.done(&outcome.replies);
        }
    }
}

fn request(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// The recorded requests, each with the lines of its reply.
fn recorded() -> Vec<(Vec<u8>, Vec<&'static str>)> {
    let mut all: Vec<(Vec<u8>, Vec<&str>)> = Vec::new();
    for line in include_str!("redis.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.strip_prefix("  ") {
            Some(reply) => all.last_mut().expect("a request stands first").1.push(reply),
            None => {
                let words: Vec<String> =
                    line.split(' ').map(|word| word.replace("\\x20", " ").replace("\"\"", "")).collect();
                let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
                all.push((request(&words), Vec::new()));
            }
        }
    }
    all
}

#[test]
fn replies_are_those_of_redis() {
    let mut client = Conversation::new();
    let recorded = recorded();
    assert!(recorded.len() > 300, "{}", recorded.len());
    for (request, expected) in recorded {
        let (reply, next) = client.send(&request);
        let reply = String::from_utf8(reply).expect("text was recorded");
        let lines = reply.strip_suffix("\r\n").expect("a reply ends with a line").split("\r\n");
        let lines: Vec<&str> =
            lines.map(|line| if line.is_empty() { "\"\"" } else { line.trim_end() }).collect();
        assert_eq!(lines, expected, "{}", String::from_utf8_lossy(&request));
        assert_eq!(next, Next::Read);
    }
}

#[test]
fn fragmentation_does_not_change_replies() {
    let all: Vec<u8> = recorded().into_iter().flat_map(|(request, _)| request).collect();
    let mut one_by_one = Conversation::new();
    let expected: Vec<u8> = recorded().iter().flat_map(|(request, _)| one_by_one.send(request).0).collect();
    for piece in [1, 7, 100, all.len()] {
        let mut client = Conversation::new();
        let replies: Vec<u8> = all.chunks(piece).flat_map(|piece| client.send(piece).0).collect();
        assert!(replies == expected, "in pieces of {piece} bytes");
    }
    // Consecutive data commands share a batch.
    let mut client = Conversation::new();
    client.send(&all);
    assert!(client.slot < one_by_one.slot / 2, "{} and {}", client.slot, one_by_one.slot);
}

#[test]
fn local_replies_stay_in_request_order() {
    for hello in ["HELLO 2\n", "HELLO 3\n"] {
        let tricky = [hello.into(), request(&[b"SET", b"tricky", b"\r\n*2\r\n"]), b"GETDEL tricky\n".into()];
        let requests = tricky.into_iter().chain(recorded().into_iter().map(|(request, _)| request));
        let all: Vec<_> = requests.flat_map(|request| [request, b"PING\n".into()]).collect();
        let mut one_by_one = Conversation::new();
        let expected: Vec<u8> = all.iter().flat_map(|request| one_by_one.send(request).0).collect();
        assert!(Conversation::new().send(&all.concat()).0 == expected, "after {hello}");
    }
}

#[test]
fn transactions_of_a_pipeline_share_a_slot_if_they_are_for_one_group() {
    for (shards, slots) in [(1, 1), (2, 20)] {
        let mut client =
            Conversation { session: Session::new(3, false).with_shards(shards), ..Conversation::default() };
        client.send(&b"MULTI\nINCR a\nEXEC\nPING\nMULTI\nINCR b\nEXEC\n".repeat(10));
        assert_eq!(client.slot, slots);
    }
}

#[test]
fn a_transaction_outlives_the_unit_before_it() {
    let mut client = Conversation::new();
    assert_eq!(client.session.take(b"INCR a\nMULTI\nINCR a\n").1, Next::Submit);
    client.session.unit();
    client.session.not_done("", "no");
    assert_eq!(client.send(b"EXEC\n").0, b"-TRYAGAIN not done: no\r\n+OK\r\n+QUEUED\r\n*1\r\n:1\r\n");
}

/// The first word of each line of the replies.
fn first_words(client: &mut Conversation, requests: &str) -> String {
    let replies = String::from_utf8(client.send(requests.as_bytes()).0).expect("text");
    replies.lines().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_refused_select_keeps_the_client_out_of_database_0() {
    for (select, back) in [("SELECT 1", "SELECT 0"), ("SELECT -1", "RESET"), ("SELECT x", "SELECT 0")] {
        let mut client = Conversation::new();
        let pipeline = format!("SET a 1\n{select}\nFLUSHDB\nGET a\nWATCH a\nUNWATCH\nPING\n");
        assert_eq!(first_words(&mut client, &pipeline), "+OK -ERR -ERR -ERR -ERR +OK +PONG");
        assert!(String::from_utf8_lossy(&client.send(b"DEL a\n").0).contains("send SELECT 0"));
        assert_eq!(first_words(&mut client, "MULTI\nDEL a\nEXEC\n"), "+OK -ERR -EXECABORT");
        assert_eq!(first_words(&mut client, "MULTI\nSELECT 0\nDISCARD\nDEL a\n"), "+OK +QUEUED +OK -ERR");
        client.send(format!("{back}\n").as_bytes());
        assert_eq!(first_words(&mut client, "GET a\n"), "$1 1", "after {select} and {back}");
    }
}

#[test]
fn a_refused_select_aborts_its_transaction() {
    let mut client = Conversation::new();
    let requests = "SET a 1\nMULTI\nINCR a\nSELECT 1\nFLUSHDB\nEXEC\nDEL a\nSELECT 0\nGET a\n";
    assert_eq!(first_words(&mut client, requests), "+OK +OK +QUEUED -ERR -ERR -EXECABORT -ERR +OK $1 1");
}

#[test]
fn keys_that_watch_refuses_take_no_room() {
    let mut client = Conversation::new();
    assert!(client.send(&request(&[b"WATCH", &vec![0; REQUEST_BYTES]])).0.starts_with(b"-ERR"));
    assert!(client.session.bytes() < KEY_BYTES);
}

#[test]
fn inline_commands_are_accepted() {
    let mut client = Conversation::new();
    assert_eq!(client.send(b"PING\r\n\r\n set  a 1 \nGET a\r\n").0, b"+PONG\r\n+OK\r\n$1\r\n1\r\n");
    assert_eq!(client.send(b"SET a 'b  \"c'\r\nGET \"a\"\r\n").0, b"+OK\r\n$5\r\nb  \"c\r\n");
}

#[test]
fn a_protocol_error_is_reported_and_closes_the_connection() {
    for (input, reply) in [
        ("*1\r\n+PING\r\n", "-ERR Protocol error: expected '$', got '+'\r\n"),
        ("*x\r\n", "-ERR Protocol error: invalid multibulk length\r\n"),
        ("SET a \"b\r\n", "-ERR Protocol error: unbalanced quotes in request\r\n"),
        ("MSET k=\"a b\"\r\n", "-ERR Protocol error: unbalanced quotes in request\r\n"),
        ("*9999999\r\n", "-ERR Protocol error: invalid multibulk length\r\n"),
        ("*1\r\n$-1\r\n", "-ERR Protocol error: invalid bulk length\r\n"),
        (
            "*1\r\n$9999999\r\n",
            "-ERR Protocol error: invalid bulk length: a request takes at most 8 MiB here\r\n",
        ),
    ] {
        let before = request(&[b"SET", b"a", b"1"]);
        let mut client = Conversation::new();
        let (replies, next) = client.send(&[before.as_slice(), input.as_bytes()].concat());
        assert_eq!(String::from_utf8_lossy(&replies), format!("+OK\r\n{reply}"));
        assert_eq!(next, Next::Close);
    }
}

/// Otherwise the batch that it shares with other clients would not fit in a frame.
#[test]
fn a_transaction_is_no_longer_than_a_request() {
    let long = vec![b'x'; 5 << 20];
    let (set, multi) = (request(&[b"SET", b"a", &long]), request(&[b"MULTI"]));
    let watch = request(&[b"WATCH".as_slice()].into_iter().chain(long.chunks(1 << 16)).collect::<Vec<_>>());
    for before in [[multi.clone(), set.clone()], [watch, multi.clone()]] {
        let replies = Conversation::new().send(&[before.concat(), set.clone()].concat()).0;
        assert!(replies.ends_with(b"-ERR a transaction takes at most 8 MiB here\r\n"));
    }
}

/// This lets `restore` write any stored value, whatever its key was renamed to.
#[test]
fn the_longest_value_may_have_the_longest_key() {
    let bytes = vec![b'x'; REQUEST_BYTES + 1];
    let set = |key: usize, value: usize| {
        Conversation::new().send(&request(&[b"SET", &bytes[..key], &bytes[..value]])).0
    };
    assert_eq!(set(KEY_BYTES, REQUEST_BYTES), b"+OK\r\n");
    assert_eq!(set(KEY_BYTES + 1, 1), b"-ERR a key takes at most 64 KiB here\r\n");
    assert_eq!(set(0, REQUEST_BYTES + 1), b"-ERR a request takes at most 8 MiB here\r\n");
}

#[test]
fn an_aborted_transaction_has_no_effect() {
    for (within, end) in [("CLIENT SETNAME n", "EXEC"), ("CLIENT FOO", "EXEC"), ("PING", "EXEC x")] {
        let mut client = Conversation::new();
        let replies = client.send(format!("MULTI\r\nSET a 1\r\n{within}\r\n{end}\r\n").as_bytes()).0;
        assert!(String::from_utf8_lossy(&replies).contains("-EXECABORT"), "{within}");
        assert_eq!(client.send(b"GET a\r\nCLIENT GETNAME\r\n").0, b"$-1\r\n$-1\r\n", "{within}");
    }
}

#[test]
fn a_failed_watch_aborts_the_next_transaction() {
    let mut client = Conversation::new();
    assert_eq!(client.session.take(b"WATCH a\r\n").1, Next::Submit);
    client.session.unit();
    client.session.not_done("", "nobody leads");
    let transaction = b"MULTI\r\nSET a 1\r\nEXEC\r\n";
    assert!(client.send(transaction).0.ends_with(b"+QUEUED\r\n*-1\r\n"));
    assert!(client.send(transaction).0.ends_with(b"*1\r\n+OK\r\n"), "the next one is");
}

#[test]
fn each_command_of_a_failed_unit_gets_an_error() {
    let mut session = Session::new(1, false);
    let two = [request(&[b"INCR", b"a"]), request(&[b"GET", b"a"])].concat();
    assert_eq!(session.take(&two), (two.len(), Next::Submit));
    assert_eq!(session.unit().count, 2);
    session.not_done("", "nobody leads");
    assert_eq!(String::from_utf8_lossy(&session.out.bytes), "-TRYAGAIN not done: nobody leads\r\n".repeat(2));
}

#[test]
fn commands_need_authentication() {
    let mut client = Conversation {
        session: Session::new(1, false).with_password(Some((*b"open").into())),
        ..Conversation::default()
    };
    let mut assert_reply = |input: &str, reply: &str| {
        assert_eq!(String::from_utf8_lossy(&client.send(input.as_bytes()).0), reply, "{input}");
    };
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    assert_reply("GET a\r\nPING\r\nMULTI\r\n", &"-NOAUTH Authentication required.\r\n".repeat(3));
    assert_reply("AUTH opem\r\nAUTH ope\r\nAUTH other open\r\n", &wrong.repeat(3));
    assert_reply("AUTH open\r\nSET a 1\r\nGET a\r\n", "+OK\r\n+OK\r\n$1\r\n1\r\n");
    assert_reply("RESET\r\nGET a\r\n", "+RESET\r\n-NOAUTH Authentication required.\r\n");
    assert_reply("AUTH default open\r\nGET a\r\n", "+OK\r\n$1\r\n1\r\n");
    assert_reply("RESET\r\n", "+RESET\r\n");
    assert_reply("*1\r\n$20000\r\n", "-ERR Protocol error: unauthenticated bulk length\r\n");
}

/// Sends 60,000 words byte by byte. Reparsing from the start each time would take minutes.
#[test]
fn parsing_small_fragments_takes_linear_time() {
    let words = vec![&b"k"[..]; 60_000];
    let request = request(&[&[&b"DEL"[..]][..], &words].concat());
    let mut session = Session::new(1, false);
    for end in 1..request.len() {
        assert_eq!(session.take(&request[..end]), (0, Next::Read));
    }
    assert_eq!(session.take(&request), (request.len(), Next::Submit));
}

/// The expected replies are those of Redis 7.0.
#[test]
fn no_ops_in_redis_are_no_ops_here() {
    let mut client = Conversation::new();
    let replies = client.send(b"SADD s 1\r\nEXPIRE s 100\r\nSMOVE s s 1\r\nFLUSHALL help\r\nTTL s\r\n").0;
    assert_eq!(String::from_utf8_lossy(&replies), ":1\r\n:1\r\n:1\r\n-ERR syntax error\r\n:100\r\n");
    // A web page can make a browser send this.
    assert_eq!(client.send(b"POST / HTTP/1.1\r\n\r\nFLUSHALL\r\n"), (Vec::new(), Next::Close));
}

#[test]
fn long_local_replies_are_sent_before_more_are_made() {
    let mut client = Conversation::new();
    client.send(&request(&[b"CLIENT", b"SETNAME", &[b'n'; 1 << 20]]));
    let (replies, next) = client.send(&request(&[b"CLIENT", b"GETNAME"]).repeat(100));
    assert!(next == Next::Send && replies.len() < 3 << 20, "{next:?} after {} bytes", replies.len());
}

#[test]
fn a_transaction_completes_although_its_replies_are_too_long() {
    let mut client = Conversation::new();
    client
        .send(&[request(&[b"SET", b"long", &vec![b'x'; 7 << 20]]), request(&[b"SADD", b"s", b"1"])].concat());
    client.send(format!("MULTI\r\n{}SPOP s\r\nEXEC\r\n", "GET long\r\n".repeat(10)).as_bytes());
    assert_eq!(client.send(b"SCARD s\r\n").0, b":0\r\n");
}

/// Together, the commands would not fit in a frame, and other clients' commands in the batch would fail too.
#[test]
fn a_long_transaction_ends_its_unit() {
    let set = request(&[b"SET", b"a", &vec![b'x'; 5 << 20]]);
    let mut session = Session::new(1, false);
    let input = [request(&[b"MULTI"]), set.clone(), request(&[b"EXEC"]), set].concat();
    assert_eq!(session.take(&input).1, Next::Submit);
    assert_eq!(session.unit().count, 1);
}

#[test]
fn a_session_yields_while_it_queues_local_replies() {
    let one = [&b"MULTI\n"[..], &b"COMMAND\n".repeat(10_000)].concat();
    for input in [one, b"MULTI\nCOMMAND\nRESET\n".repeat(10_000)] {
        let (replies, next) = Conversation::new().send(&input);
        assert!(next == Next::Send && replies.len() < 10_000, "{next:?} after {} bytes", replies.len());
    }
}

/// `EXEC` commands in existing logs contain these version numbers.
#[test]
fn each_field_and_member_counts_as_a_change() {
    let mut client = Conversation::new();
    for (command, changes) in [
        ("SADD s a a b c", 4),
        ("HSET h a 1 b 2", 6),
        ("SADD h a b", 7),
        ("SREM s x", 7),
        ("SREM s a a", 8),
        ("SPOP s 5", 11),
        ("SPOP s", 11),
    ] {
        client.send(format!("{command}\n").as_bytes());
        let head = anabranch::Data::decode(&mut anabranch::core::wire::Reader::new(&client.store.save()));
        assert_eq!(head, Ok((1_700_000_000_000_u64, changes as u64)), "{command}");
    }
}

/// Shard 0 may be down.
#[test]
fn time_goes_to_the_selected_shard() {
    let mut session = Session::new(1, false).with_shards(2);
    assert_eq!(session.take(b"SHARD 1\nTIME\n").1, Next::Submit);
    assert_eq!(session.unit().shard, 1);
}
