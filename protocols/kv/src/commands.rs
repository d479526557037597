//! The commands that the state machine executes: their names, properties and binary encoding.

use crate::resp::{KEY_BYTES, REQUEST_BYTES, Replies, integer};
use anabranch::core::wire::{Reader, WireError, put_varint};

macro_rules! commands {
    ($($name:ident $arity:literal),* $(,)?) => {
        /// A command that the store executes.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[expect(missing_docs, reason = "each is what Redis calls so")]
        pub enum Op { $($name),* }

        /// All commands with their names and arities, indexed by opcode.
        const ALL: &[(Op, &str, i8)] = &[$((Op::$name, stringify!($name), $arity)),*];
    };
}

// Each command has its Redis arity: the exact number of words, or the minimum if negative. Clients cannot call a
// command with arity 0. The position in this list is the opcode, which is stored in WALs. So append new commands, and
// also append a command whose effect changes. `SPopByHash` (a non-uniform `SPOP`) and `Backup` (all keys in one reply)
// are legacy opcodes.
commands! {
    Exec 0, Versions 0,
    Get 2, Set -3, SetNx 3, SetEx 4, PSetEx 4, GetSet 3, GetDel 2, GetEx -2, MGet -2, MSet -3, MSetNx -3,
    Incr 2, Decr 2, IncrBy 3, DecrBy 3, Append 3, StrLen 2, GetRange 4,
    Del -2, Unlink -2, DelIfEq 3, Exists -2, Touch -2, Type 2, Rename 3, Keys 2, Scan -2, RandomKey 1, DbSize 1,
    FlushDb -1, FlushAll -1,
    Ttl 2, PTtl 2, Expire -3, PExpire -3, ExpireAt -3, PExpireAt -3, Persist 2,
    HSet -4, HMSet -4, HSetNx 4, HGet 3, HMGet -3, HGetAll 2, HDel -3, HExists 3, HLen 2, HStrLen 3, HKeys 2,
    HVals 2, HIncrBy 4, HScan -3,
    SAdd -3, SRem -3, SMembers 2, SIsMember 3, SMIsMember -3, SCard 2, SPopByHash 0, SRandMember -2, SScan -3,
    SUnion -2, SInter -2, SDiff -2, SMove 4,
    Backup 0,
    Time 1, ExpireTime 2, PExpireTime 2, RenameNx 3, SUnionStore -3, SInterStore -3, SDiffStore -3,
    SubStr 4, SInterCard -3, IncrByFloat 3, HIncrByFloat 4, Reply 0, SPop -2,
    BackupStart 2, BackupKeep 3, BackupRead 3,
    Placement 0, Place 0, IncrByIfExists 0, Memory 0,
}

impl Op {
    /// Looks up a command by its name, ignoring case.
    pub fn named(name: &[u8]) -> Option<Op> {
        let known =
            |(_, own, arity): &&(Op, &str, i8)| *arity != 0 && own.as_bytes().eq_ignore_ascii_case(name);
        ALL.iter().find(known).map(|known| known.0)
    }
    /// The command that does what an `EVAL` with these arguments does, given its key and argument. These are the two
    /// scripts with which django-redis increments.
    pub(crate) fn of_script(args: &[&[u8]]) -> Option<Op> {
        const INCREMENT: &str = "returnredis.call('INCRBY',KEYS[1],ARGV[1])";
        let [script, b"1", _, _] = args else { return None };
        let script = String::from_iter(std::str::from_utf8(script).ok()?.split_whitespace());
        match script.split_once(INCREMENT)? {
            ("", "") => Some(Op::IncrBy),
            ("localexists=redis.call('EXISTS',KEYS[1])if(exists==1)then", "elsereturnfalseend") => {
                Some(Op::IncrByIfExists)
            }
            _ => None,
        }
    }
    /// All commands that clients can call.
    pub fn all() -> impl Iterator<Item = Op> {
        ALL.iter().filter(|known| known.2 != 0).map(|known| known.0)
    }
    /// Writes the command's entry in the reply to `COMMAND`. Clients and proxies use it to find the keys of a request.
    pub fn describe(self, out: &mut Replies) {
        use Op::*;
        let reads = self.reads() || matches!(self, Ttl | PTtl | SRandMember | RandomKey | Time);
        let flags = [if reads { "readonly" } else { "write" }, "movablekeys"];
        let keys = match self.key_places() {
            (0, _) => [0, 0, 0],
            (most, step) => [1, i64::try_from(most).unwrap_or(-1), step as i64],
        };
        describe(
            &self.name(),
            ALL[self as usize].2,
            &flags[..1 + usize::from(self == SInterCard)],
            keys,
            out,
        );
    }
    /// Whether the command is read-only for all arguments, and depends on neither the current time nor randomness.
    pub fn reads(self) -> bool {
        use Op::*;
        matches!(
            self,
            Versions
                | Get
                | MGet
                | StrLen
                | GetRange
                | Exists
                | Touch
                | Type
                | Keys
                | Scan
                | DbSize
                | HGet
                | HMGet
                | HGetAll
                | HExists
                | HLen
                | HStrLen
                | HKeys
                | HVals
                | HScan
                | SMembers
                | SIsMember
                | SMIsMember
                | SCard
                | SScan
                | SUnion
                | SInter
                | SDiff
                | Backup
                | BackupRead
                | ExpireTime
                | PExpireTime
                | Reply
                | SubStr
                | SInterCard
                | Placement
                | Memory
        )
    }
    /// Whether a full store refuses the command. Redis flags these `denyoom`.
    pub(crate) fn adds_data(self) -> bool {
        use Op::*;
        matches!(self, Set | SetNx | SetEx | PSetEx | GetSet | MSet | MSetNx | Append)
            || matches!(self, Incr | Decr | IncrBy | DecrBy | IncrByFloat | IncrByIfExists)
            || matches!(self, HSet | HMSet | HSetNx | HIncrBy | HIncrByFloat)
            || matches!(self, SAdd | SUnionStore | SInterStore | SDiffStore)
    }
    /// Whether repeating the command can produce a long reply each time, so that the limit on reply size applies.
    /// `SPOP` can, if the set is copied again each time. `Versions` is exempt: its reply is shorter than its request,
    /// and the RESP proxy would parse an error as version numbers.
    pub(crate) fn has_unbounded_reply(self) -> bool {
        (self.reads() && self != Op::Versions)
            || matches!(self, Op::GetEx | Op::SPop | Op::SPopByHash | Op::SRandMember | Op::RandomKey)
    }
    /// The arguments that are keys. A command without key arguments applies to the whole keyspace.
    pub fn keys<'a>(self, args: &'a [&'a [u8]]) -> impl Iterator<Item = &'a [u8]> {
        let (first, (most, step)) = match self {
            Op::SInterCard => {
                let count = args.first().and_then(|count| integer(count));
                (1, (count.and_then(|n| usize::try_from(n).ok()).unwrap_or(0), 1))
            }
            _ => (0, self.key_places()),
        };
        args.iter().skip(first).take(most).step_by(step).copied()
    }
    /// Checks the size limits for the keys that the command may write, and for its other arguments.
    pub(crate) fn check_size(self, args: &[&[u8]]) -> Result<(), &'static str> {
        let all: usize = args.iter().map(|arg| arg.len()).sum();
        // The sum may be longer than the increment, and a restore must fit the sum and its field into one request.
        let sum = if matches!(self, Op::HIncrBy | Op::HIncrByFloat) { KEY_BYTES } else { 0 };
        // Existing stores may hold keys above the limit, which must remain readable and deletable.
        if all <= KEY_BYTES || self.reads() || matches!(self, Op::Del | Op::Unlink) {
            Ok(())
        } else if self.keys(args).any(|key| key.len() > KEY_BYTES) {
            Err("ERR a key takes at most 64 KiB here")
        } else if all + sum - self.keys(args).next().map_or(0, <[u8]>::len) > REQUEST_BYTES {
            Err(if sum > 0 {
                "ERR a request takes at most 8 MiB here, and this one 64 KiB less"
            } else {
                "ERR a request takes at most 8 MiB here"
            })
        } else {
            Ok(())
        }
    }
    /// For commands with fixed key positions: how many leading arguments may be keys, and the step between keys.
    fn key_places(self) -> (usize, usize) {
        use Op::*;
        match self {
            Exec | Reply | Keys | Scan | RandomKey | DbSize | FlushDb | FlushAll | Backup | BackupStart
            | BackupKeep | BackupRead | Time | SInterCard | Placement | Place | Memory => (0, 1),
            Versions | MGet | Del | Unlink | Exists | Touch | SUnion | SInter | SDiff | SUnionStore
            | SInterStore | SDiffStore => (usize::MAX, 1),
            MSet | MSetNx => (usize::MAX, 2),
            Rename | RenameNx | SMove => (2, 1),
            _ => (1, 1),
        }
    }
    /// The command's name in lower case, as used in error messages.
    pub fn name(self) -> String {
        ALL[self as usize].1.to_ascii_lowercase()
    }
    /// Whether the command accepts `args` arguments.
    pub fn takes(self, args: usize) -> bool {
        fits(ALL[self as usize].2, args)
    }
}

/// Whether a command with the Redis arity `arity` accepts `args` arguments.
pub fn fits(arity: i8, args: usize) -> bool {
    let (least, words) = (usize::from(arity.unsigned_abs()), args + 1);
    words == least || arity < 0 && words > least
}

/// Writes an entry of the reply to `COMMAND`, in the format of Redis 7. `keys` holds the positions of the first and the
/// last key, and the step between keys.
pub fn describe(name: &str, arity: i8, flags: &[&str], keys: [i64; 3], out: &mut Replies) {
    out.array(10);
    out.bulk(name.as_bytes());
    out.int(arity.into());
    out.set(flags.len());
    flags.iter().for_each(|flag| out.simple(flag));
    keys.into_iter().for_each(|place| out.int(place));
    // ACL categories, tips, key specifications and subcommands are empty.
    (0..4).for_each(|_| out.array(0));
}

/// Appends an encoded command to `out`.
pub fn write(op: Op, args: &[&[u8]], out: &mut Vec<u8>) {
    out.push(op as u8);
    put_varint(args.len() as u64, out);
    for arg in args {
        put_varint(arg.len() as u64, out);
        out.extend_from_slice(arg);
    }
}

/// Decodes a command. Clears `args` first, so that the caller can reuse one buffer.
#[inline]
pub fn read<'a>(input: &mut Reader<'a>, args: &mut Vec<&'a [u8]>) -> Result<Op, WireError> {
    args.clear();
    let (op, ..) = *ALL.get(usize::from(input.byte()?)).ok_or(WireError::Invalid("command"))?;
    for _ in 0..input.length()? {
        args.push(input.bytes()?);
    }
    Ok(op)
}

/// Skips an encoded command. Returns whether this version knows its opcode and, for `Exec`, those of the nested
/// commands.
#[inline]
pub fn skip(input: &mut Reader<'_>) -> Result<bool, WireError> {
    let number = usize::from(input.byte()?);
    let mut known = number < ALL.len();
    for place in 0..input.length()? {
        let within = input.bytes()?.first().filter(|_| number == Op::Exec as usize && place > 0);
        known &= within.is_none_or(|number| usize::from(*number) < ALL.len());
    }
    Ok(known)
}
