//! Tests of WAL recovery. For any crash point and disk fault, recovery must find a prefix of the written records that
//! includes all those reported as durable. Corrupted data must never be accepted.

use anabranch_core::disk::{Crash, Disk, SimDisk};
use anabranch_core::wal::{
    Identity, Log, LogError, LogOptions, OpenError, Recovered, claim, incarnation, is_new,
};
use anabranch_test_support::Rng;

fn identity() -> Identity {
    let node = "participant.2".into();
    Identity { deployment: "shop".into(), protocol: "two_pc".into(), node, catalog: Vec::new() }
}

/// Bytes of a segment before its first record: the header, and two records without a body.
const OPENING: usize = 40 + 2 * 32;

const SMALL: LogOptions = LogOptions { segment_bytes: 300, reserve_bytes: 0 };

/// Random options that preallocate nothing, about one record, or several.
fn reserving(rng: &mut Rng) -> LogOptions {
    LogOptions { reserve_bytes: [0, 50, 400][rng.below(3) as usize], ..SMALL }
}

type State = Vec<(u64, Vec<u8>)>;

/// Encodes a snapshot as the list of records that it covers.
fn image(state: &[(u64, Vec<u8>)]) -> Vec<u8> {
    let mut out = Vec::new();
    for (tick, body) in state {
        out.extend_from_slice(&tick.to_le_bytes());
        out.extend_from_slice(&(body.len() as u64).to_le_bytes());
        out.extend_from_slice(body);
    }
    out
}

fn state(recovered: &Recovered) -> State {
    let mut state = Vec::new();
    let image = recovered.snapshot.clone().map_or(Vec::new(), |stored| stored.whole().expect("readable"));
    let mut rest = &image[..];
    while let Some((head, tail)) = rest.split_first_chunk::<16>() {
        let tick = u64::from_le_bytes(head[..8].try_into().unwrap());
        let len = u64::from_le_bytes(head[8..].try_into().unwrap()) as usize;
        state.push((tick, tail[..len].to_vec()));
        rest = &tail[len..];
    }
    state.extend(recovered.records.iter().cloned());
    state
}

/// The reference model: the records written, and how many were reported as durable.
#[derive(Default)]
struct Model {
    history: State,
    durable: usize,
    incarnation: u64,
    cuts: u64,
    incarnations: u64,
    snapshots: u64,
    /// Snapshots that failed to be written.
    abandoned: u64,
}

/// Runs one incarnation until the disk crashes, a sync fails, or its steps are done. Each incarnation has a random
/// catalog.
fn live(disk: &SimDisk, model: &mut Model, rng: &mut Rng) -> Result<(), String> {
    let options = reserving(rng);
    let catalog = rng.below(3) as u8;
    let identity = Identity { catalog: vec![catalog], ..identity() };
    let (recovered, mut log) = match Log::open(disk.clone(), &identity, options) {
        Ok(opened) => opened,
        Err(OpenError::Disk(_)) => return Ok(()),
        Err(error) => return Err(format!("refused: {error}")),
    };
    let found = state(&recovered);
    for (at, (_, body)) in recovered.records.iter().enumerate() {
        let by = recovered.catalogs.iter().rev().find(|(from, _)| *from <= at);
        if by.map(|(_, catalog)| &catalog[..]) != Some(&body[..1]) {
            return Err(format!("record {at} is not by the catalog {by:?}"));
        }
    }
    if !model.history.starts_with(&found) {
        return Err(format!("{} records are no prefix of the {} written", found.len(), model.history.len()));
    }
    if found.len() < model.durable {
        return Err(format!("{} records found, {} were stable", found.len(), model.durable));
    }
    if recovered.incarnation <= model.incarnation {
        return Err(format!("incarnation {} after {}", recovered.incarnation, model.incarnation));
    }
    model.history.truncate(found.len());
    model.durable = found.len();
    model.incarnation = recovered.incarnation;
    model.incarnations += 1;
    model.cuts += u64::from(recovered.cut.is_some());
    let mut batch = log.batch();
    let mut beside = None;
    for _ in 0..rng.below(30) {
        let crashed = |error: LogError| match error {
            LogError::Disk(_) => Ok(()),
            error => Err(format!("failed: {error}")),
        };
        // A background snapshot, written while the WAL continues.
        match beside.take() {
            None if rng.below(6) == 0 => {
                let covered = &model.history[..model.durable];
                let tick = covered.last().map_or(0, |(tick, _)| *tick);
                beside = Some((log.begin_snapshot(log.durable(), tick), image(covered)));
            }
            Some((snapshot, image)) if rng.below(3) == 0 => {
                if snapshot.write(&mut disk.clone(), |put| image.chunks(50).for_each(put)).is_err() {
                    model.abandoned += 1;
                } else {
                    log.end_snapshot(snapshot);
                    model.snapshots += 1;
                }
            }
            other => beside = other,
        }
        if rng.below(6) == 0 && batch.is_empty() && beside.is_none() {
            let tick = model.history.last().map_or(0, |(tick, _)| *tick);
            if let Err(error) = log.snapshot(tick, &image(&model.history)) {
                return crashed(error);
            }
            // The snapshot covers everything, and is durable.
            model.durable = model.history.len();
            model.snapshots += 1;
        }
        for _ in 0..rng.below(5) {
            let tick = model.history.len() as u64 + 100;
            let mut body = vec![catalog];
            body.extend((0..rng.below(70)).map(|_| rng.below(256) as u8));
            batch.push(tick, &mut body.clone(), log.durable());
            model.history.push((tick, body));
        }
        if let Err(error) = log.commit(&batch) {
            return crashed(error);
        }
        model.durable = model.history.len();
        batch.clear();
        if rng.below(3) > 0 {
            log.mark();
        }
    }
    if rng.below(3) == 0 {
        let _ = log.close();
    }
    Ok(())
}

fn crash_repeatedly(seed: u64) -> Model {
    let disk = SimDisk::new();
    let mut rng = Rng(seed);
    let mut model = Model::default();
    for _ in 0..6 {
        match rng.below(3) {
            0 => disk.fail_sync(rng.below(20), rng.below(u64::MAX)),
            _ => disk.crash_after(rng.below(80)),
        }
        live(&disk, &mut model, &mut rng).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        disk.restart(if rng.below(3) == 0 { Crash::Process } else { Crash::Power(rng.below(u64::MAX)) });
    }
    model
}

#[test]
fn every_crash_leaves_a_prefix_with_all_durable_records() {
    let (mut cuts, mut records, mut snapshots, mut abandoned, mut starts) = (0, 0, 0, 0, 0);
    for seed in 0..8000 {
        let model = crash_repeatedly(seed);
        cuts += model.cuts;
        records += model.durable;
        snapshots += model.snapshots;
        abandoned += model.abandoned;
        starts += model.incarnations;
    }
    // Check that the test exercised these cases.
    assert!(cuts > 200, "{cuts} torn tails");
    assert!(records > 30_000 && snapshots > 3000 && starts > 6000, "{records} {snapshots} {starts}");
    assert!(abandoned > 100, "{abandoned} snapshots failed");
}

/// A log with several segments and perhaps a snapshot.
fn written(seed: u64, mark: bool, close: bool) -> (SimDisk, State, usize) {
    let disk = SimDisk::new();
    let mut rng = Rng(seed);
    let options = reserving(&mut rng);
    let (_, mut log) = Log::open(disk.clone(), &identity(), options).expect("a new log");
    let mut history = State::new();
    let mut batch = log.batch();
    let mut provable = 0;
    for round in 0..5 + rng.below(20) {
        provable = history.len();
        for _ in 0..1 + rng.below(3) {
            let body: Vec<u8> = (0..rng.below(60)).map(|_| rng.below(256) as u8).collect();
            batch.push(round, &mut body.clone(), log.durable());
            history.push((round, body));
        }
        log.commit(&batch).expect("commit");
        batch.clear();
        if mark {
            log.mark();
            provable = history.len();
        }
        if rng.below(8) == 0 {
            log.snapshot(round, &image(&history)).expect("snapshot");
        }
    }
    if close {
        log.close().expect("close");
        provable = history.len();
    }
    (disk, history, provable)
}

#[test]
fn a_flipped_bit_is_reported_or_harmless() {
    let (mut refused, mut harmless) = (0, 0);
    for seed in 0..4000 {
        let (disk, history, provable) = written(seed, seed % 2 == 0, seed % 3 == 0);
        let mut rng = Rng(seed ^ 77);
        let sizes = disk.sizes();
        let (name, size) = &sizes[rng.below(sizes.len() as u64) as usize];
        if *size == 0 {
            continue;
        }
        let offset = rng.below(*size as u64);
        disk.flip(name, offset as usize, rng.below(8) as u8);
        match Log::open(disk.clone(), &identity(), SMALL) {
            Err(OpenError::Corrupt { file, .. }) => {
                assert_eq!(&file, name, "seed {seed}: the damaged file is named");
                refused += 1;
            }
            Err(error) => panic!("seed {seed}: {error}"),
            Ok((recovered, _)) => {
                let found = state(&recovered);
                assert!(history.starts_with(&found), "seed {seed}: a damaged record was believed");
                assert!(found.len() >= provable, "seed {seed}: {} of {provable} records", found.len());
                harmless += 1;
            }
        }
    }
    assert!(refused > 2000 && harmless > 50, "{refused} refused, {harmless} harmless");
}

#[test]
fn corruption_in_the_middle_names_segment_and_offset() {
    let disk = SimDisk::new();
    let (_, mut log) = Log::open(disk.clone(), &identity(), LogOptions::default()).expect("a new log");
    let mut batch = log.batch();
    for tick in 1..=3 {
        batch.push(tick, &mut b"sixteen bytes...".to_vec(), log.durable());
        log.commit(&batch).expect("commit");
        batch.clear();
    }
    drop(log);
    disk.flip("0000000000000001.log", OPENING + 48 + 32 + 5, 3);
    let before = disk.sizes();
    let error = Log::open(disk.clone(), &identity(), LogOptions::default()).expect_err("damaged");
    assert_eq!(
        error.to_string(),
        "`0000000000000001.log` is corrupt at byte 152: a record is damaged, and a later record shows that it was durable; \
         this node's durable state cannot be trusted: discard it with `anabranch replace`, or restore the data directory \
         from a copy that has every write (an older copy is not always detected, and can lose acknowledged writes)"
    );
    assert_eq!(disk.sizes(), before, "a refusal changes nothing");
    // No later record shows that the third was durable, so damage to it looks like a torn tail.
    disk.flip("0000000000000001.log", OPENING + 48 + 32 + 5, 3);
    disk.flip("0000000000000001.log", OPENING + 48 + 48 + 32 + 5, 3);
    let (recovered, _) = Log::open(disk.clone(), &identity(), LogOptions::default()).expect("torn");
    assert_eq!(recovered.records.len(), 2);
    let cut = recovered.cut.expect("a cut");
    assert_eq!((cut.file.as_str(), cut.offset), ("0000000000000001.log", 200));
}

#[test]
fn a_missing_file_is_noticed() {
    for seed in 0..600 {
        let (disk, ..) = written(seed, seed % 2 == 0, seed % 3 == 0);
        for (name, _) in disk.sizes().into_iter().filter(|(name, _)| !name.ends_with(".tmp")) {
            let (disk, history, _) = written(seed, seed % 2 == 0, seed % 3 == 0);
            disk.clone().remove(&name).expect("remove");
            match Log::open(disk, &identity(), SMALL) {
                // A missing snapshot is harmless if the records that it covers still exist.
                Ok((recovered, _)) => assert_eq!(state(&recovered), history, "seed {seed}, {name}"),
                Err(error) => {
                    assert!(matches!(error, OpenError::Corrupt { .. }), "seed {seed}, {name}: {error}")
                }
            }
        }
    }
}

/// A WAL with two groups in one segment, whose process crashed after the second was reported as durable (and marked, if
/// `mark`). Also returns the offset of the second group.
fn killed(mark: bool) -> (SimDisk, usize) {
    let disk = SimDisk::new();
    let options = LogOptions { reserve_bytes: 0, ..LogOptions::default() };
    let (_, mut log) = Log::open(disk.clone(), &identity(), options).expect("a new log");
    let mut batch = log.batch();
    let mut begin = 0;
    for group in 0..2 {
        begin = disk.sizes()[0].1;
        batch.push(2 * group, &mut b"acknowledged".to_vec(), log.durable());
        batch.push(2 * group + 1, &mut b"acknowledged too".to_vec(), log.durable());
        log.commit(&batch).expect("commit");
        batch.clear();
        if mark {
            log.mark();
        }
    }
    drop(log);
    disk.restart(Crash::Process);
    (disk, begin)
}

#[test]
fn a_corrupted_last_group_is_distinguished_from_a_torn_tail() {
    let open = |disk: SimDisk| Log::open(disk, &identity(), LogOptions::default());
    let (disk, begin) = killed(true);
    let (segment, len) = disk.sizes()[0].clone();
    let group = len - format_bytes() - begin;
    assert_eq!(group, 2 * format_bytes() + 12 + 16);
    for offset in begin..begin + group {
        let (disk, _) = killed(true);
        disk.flip(&segment, offset, (offset % 8) as u8);
        let error = open(disk).map(|_| ()).expect_err("damaged").to_string();
        assert!(error.contains("a later record shows that it was durable"), "{offset}: {error}");
    }
    // A corrupted mark loses no records.
    for offset in begin + group..len {
        let (disk, _) = killed(true);
        disk.flip(&segment, offset, (offset % 8) as u8);
        let (recovered, _) = open(disk).expect("nothing is lost");
        assert_eq!(recovered.records.len(), 4);
    }
    // The known limit: without the mark (power failed before its writeback), the damage is undetectable.
    let (disk, begin) = killed(false);
    disk.flip(&segment, begin + 5, 0);
    let (recovered, _) = open(disk).expect("taken for a torn tail");
    assert_eq!((recovered.records.len(), recovered.cut.is_some()), (2, true));
}

/// The bytes of a mark, and of a record without its body.
fn format_bytes() -> usize {
    32
}

#[test]
fn a_last_segment_that_lost_its_header_is_refused() {
    for len in 0..40 {
        let (disk, _) = killed(true);
        let (segment, _) = disk.sizes()[0].clone();
        let bytes = disk.clone().read(&segment).expect("the segment");
        disk.put(&segment, &bytes[..len]);
        let error = Log::open(disk, &identity(), SMALL).map(|_| ()).expect_err("refused").to_string();
        assert!(error.contains("the segment's header is damaged"), "{len}: {error}");
    }
}

#[test]
fn a_foreign_data_directory_is_refused() {
    let disk = SimDisk::new();
    drop(Log::open(disk.clone(), &identity(), SMALL).expect("a new log"));
    let refused = |other: Identity| Log::open(disk.clone(), &other, SMALL).expect_err("refused").to_string();
    assert_eq!(
        refused(Identity { deployment: "store".into(), ..identity() }),
        "the data directory belongs to participant.2 of the deployment `shop` (protocol `two_pc`), not to participant.2 of `store` \
         (protocol `two_pc`): if it is the same deployment, say `name = \"shop\"` in its file"
    );
    let error = refused(Identity { node: "participant.3".into(), ..identity() });
    assert!(error.ends_with("start each node with its own data directory"), "{error}");
    let error = refused(Identity { protocol: "voting".into(), ..identity() });
    assert!(error.ends_with("give each deployment a `data_dir` of its own"), "{error}");
    // The catalog may change.
    Log::open(disk.clone(), &Identity { catalog: vec![1, 2, 3], ..identity() }, SMALL).expect("opens");
    let mut file = disk.clone().read("node").expect("node");
    file[8] = 2;
    disk.put("node", &file);
    assert!(refused(identity()).starts_with("`node` is corrupt"), "it has the checksum of this version");
    *file.last_mut().expect("a checksum") ^= 1;
    disk.put("node", &file);
    let error = refused(identity());
    assert_eq!(
        error,
        "`node` has storage format 2, and this program reads format 3: stop all nodes and run `anabranch migrate \
         DEPLOYMENT.toml`"
    );
}

#[test]
fn a_node_counts_as_replaced_until_it_logs_a_change() {
    let disk = SimDisk::new();
    assert_eq!(is_new(&mut disk.clone()), Ok(true));
    claim(&mut disk.clone(), &identity(), 70, true).expect("claimed");
    assert_eq!((is_new(&mut disk.clone()), incarnation(&mut disk.clone())), (Ok(false), 70));
    for incarnation in 71..74 {
        let (recovered, mut log) = Log::open(disk.clone(), &identity(), SMALL).expect("opens");
        assert_eq!((recovered.incarnation, recovered.replaced), (incarnation, incarnation < 73));
        assert_eq!(recovered.ends[0], (70, anabranch_core::link::points::ALL_RECORDS));
        if incarnation == 72 {
            let mut batch = log.batch();
            batch.push(1, &mut b"I know what I promised".to_vec(), log.durable());
            log.commit(&batch).expect("commit");
        }
    }
}

#[test]
fn a_node_counts_as_replaced_again_after_its_changes_are_discarded() {
    use anabranch_core::wal::{Note, push_note, push_tick};
    for cut_off in [false, true] {
        let disk = SimDisk::new();
        claim(&mut disk.clone(), &identity(), 70, true).expect("claimed");
        let open = || Log::open(disk.clone(), &identity(), SMALL).expect("opens");
        let (mut changes, mut void) = (Vec::new(), Vec::new());
        push_tick(&mut changes, &mut b"I have lost my promises".to_vec());
        push_note(&mut void, &Note::Void(1));
        let commit = |log: &mut Log<SimDisk>, record| {
            let mut batch = log.batch();
            batch.push(1, record, log.durable());
            log.commit(&batch).expect("commit");
        };
        commit(&mut open().1, &mut changes);
        let (recovered, mut log) = open();
        assert!(!recovered.replaced);
        if cut_off {
            log.end_at(0).expect("ends")
        } else {
            commit(&mut log, &mut void)
        }
        drop(log);
        assert!(open().0.replaced);
    }
}

/// A client stores forged records, which claim that earlier ones are durable. The node crashes while it writes them.
#[test]
fn a_stored_value_is_no_record() {
    let other = SimDisk::new();
    other.clone().list().expect("an operation, which makes its numbers others");
    let (_, log) = Log::open(other, &identity(), LogOptions::default()).expect("a new log");
    let mut forged = log.batch();
    for n in 0..9 {
        forged.push(n, &mut Vec::new(), n);
    }
    let disk = SimDisk::new();
    let (_, mut log) = Log::open(disk.clone(), &identity(), LogOptions::default()).expect("a new log");
    let mut batch = log.batch();
    for tick in 1..=2 {
        batch.push(tick, &mut forged.bytes().to_vec(), log.durable());
        log.commit(&batch).expect("commit");
        batch.clear();
    }
    drop(log);
    disk.flip("0000000000000001.log", OPENING + 32 + forged.bytes().len(), 0);
    let (recovered, _) = Log::open(disk, &identity(), LogOptions::default()).expect("opens");
    assert_eq!((recovered.records.len(), recovered.cut.is_some()), (1, true));
}

/// After a failed fsync, the next process still reads the group from the page cache.
#[test]
fn records_cached_after_a_failed_sync_are_rewritten() {
    for seed in 0..100 {
        let disk = SimDisk::new();
        let (_, mut log) = Log::open(disk.clone(), &identity(), LogOptions::default()).expect("a new log");
        let mut batch = log.batch();
        batch.push(1, &mut b"promised".to_vec(), log.durable());
        disk.fail_sync(0, seed);
        log.commit(&batch).expect_err("the sync failed");
        drop(log);
        disk.restart(Crash::Process);
        let (first, log) = Log::open(disk.clone(), &identity(), LogOptions::default()).expect("opens");
        assert_eq!(first.records.len(), 1, "it is in memory");
        drop(log);
        disk.restart(Crash::Power(seed));
        let (second, _) = Log::open(disk, &identity(), LogOptions::default()).expect("opens");
        assert_eq!(second.records, first.records, "seed {seed}: what a node began with is there");
    }
}

#[test]
fn a_full_disk_stops_the_log_and_loses_nothing_durable() {
    for room in 0..400 {
        let disk = SimDisk::new();
        let options = reserving(&mut Rng(room as u64));
        let (_, mut log) = Log::open(disk.clone(), &identity(), options).expect("a new log");
        let used: usize = disk.sizes().iter().map(|(_, size)| size).sum();
        disk.limit(Some(used + room));
        let mut batch = log.batch();
        let mut durable = 0;
        let error = loop {
            batch.push(1, &mut vec![7; 30], log.durable());
            match log.commit(&batch) {
                Ok(n) => durable = n,
                Err(error) => break error,
            }
            log.mark();
            batch.clear();
        };
        assert!(error.to_string().ends_with("no space is left on the disk"), "{error}");
        assert_eq!(log.commit(&batch), Err(error));
        drop(log);
        disk.limit(None);
        disk.restart(Crash::Process);
        let (recovered, _) = Log::open(disk, &identity(), SMALL).expect("recovers");
        assert_eq!(recovered.records.len() as u64, durable);
    }
}

#[test]
fn most_groups_do_not_change_the_files_length() {
    let disk = SimDisk::new();
    let options = LogOptions { reserve_bytes: 1000, ..LogOptions::default() };
    let (_, mut log) = Log::open(disk.clone(), &identity(), options).expect("a new log");
    let mut batch = log.batch();
    let mut lengths = std::collections::BTreeSet::new();
    for tick in 0..100 {
        batch.push(tick, &mut vec![5; 18], log.durable());
        log.commit(&batch).expect("commit");
        batch.clear();
        log.mark();
        lengths.insert(disk.sizes()[0].1);
    }
    // 100 records of 50 bytes with 32 bytes of mark each, a thousand bytes at a time.
    assert!((7..=10).contains(&lengths.len()), "{lengths:?}");
    drop(log);
    disk.restart(Crash::Process);
    let (recovered, _) = Log::open(disk, &identity(), options).expect("opens");
    assert_eq!(
        (recovered.records.len(), recovered.cut),
        (100, None),
        "room that was not used is no torn tail"
    );
}

/// The record is as long as an installed state machine snapshot.
#[test]
fn a_long_record_is_not_copied_and_lies_among_the_others() {
    let disk = SimDisk::new();
    let (_, mut log) = Log::open(disk.clone(), &identity(), SMALL).expect("a new log");
    let long: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(140_000);
    let mut body = Vec::with_capacity(long.len() + 1000);
    body.extend_from_slice(&long);
    let (mut batch, place) = (log.batch(), body.as_ptr());
    batch.push(1, &mut b"before".to_vec(), 0);
    batch.push(2, &mut body, 0);
    batch.push(3, &mut b"behind".to_vec(), 0);
    assert!(body.is_empty() && body.capacity() < long.len() && batch.bytes().as_ptr() == place);
    let syncs = disk.syncs();
    log.commit(&batch).expect("commit");
    assert!(disk.syncs() - syncs >= 5, "it is synced part by part");
    drop(log);
    let (found, _) = Log::open(disk, &identity(), SMALL).expect("the log");
    assert!(found.records == [(1, b"before".to_vec()), (2, long), (3, b"behind".to_vec())]);
}

#[test]
fn snapshots_free_what_they_cover() {
    let disk = SimDisk::new();
    let (_, mut log) = Log::open(disk.clone(), &identity(), SMALL).expect("a new log");
    let mut batch = log.batch();
    for round in 0..200 {
        batch.push(round, &mut vec![1; 50], log.durable());
        log.commit(&batch).expect("commit");
        batch.clear();
        log.mark();
        if log.since_snapshot() > 2000 {
            log.snapshot(round, b"").expect("snapshot");
        }
        let total: usize = disk.sizes().iter().map(|(_, size)| size).sum();
        assert!(total < 5000, "{total} bytes after {round} rounds");
    }
    // One write and one sync per group, and four more for a segment of two groups.
    assert!(disk.syncs() < 650, "{}", disk.syncs());
}

/// In its second incarnation, a node learns that its first was fenced, and crashes at any point while it discards the
/// later records. Its ends must show peers whether it has finished.
#[test]
fn ends_are_updated_only_after_fenced_records_are_gone() {
    for ops in 0.. {
        let disk = SimDisk::new();
        let open = || Log::open(disk.clone(), &identity(), SMALL).expect("it opens");
        let (_, mut log) = open();
        for tick in 1..=8 {
            let mut batch = log.batch();
            batch.push(tick, &mut vec![7; 60], log.durable());
            log.commit(&batch).expect("room");
        }
        drop(log);
        let (_, mut log) = open();
        disk.crash_after(ops);
        let done = log.end_at(2).is_ok();
        drop(log);
        disk.restart(Crash::Process);
        let (mut recovered, mut log) = open();
        if recovered.ends[0].1 > 2 {
            assert!(!done);
            log.end_at(2).expect("the second time");
            drop(log);
            recovered = open().0;
        }
        assert_eq!(recovered.records.len(), 2, "after {ops} operations");
        assert!(recovered.ends.iter().all(|(_, record)| *record == 2), "{:?}", recovered.ends);
        if done {
            break;
        }
    }
}

/// A node without durable state runs in an old data directory, and is told where an incarnation in another directory
/// ended.
#[test]
fn fencing_below_the_snapshot_leaves_a_valid_directory() {
    let disk = SimDisk::new();
    let open = || Log::open(disk.clone(), &identity(), SMALL).expect("it opens");
    let (_, mut log) = open();
    for tick in 1..=7 {
        let mut batch = log.batch();
        batch.push(tick, &mut vec![7; 60], log.durable());
        log.commit(&batch).expect("room");
    }
    log.snapshot_at(5, 5, &[]).expect("room");
    drop(log);
    open().1.end_at(0).expect("it ends");
    let (recovered, _) = open();
    assert!(recovered.records.is_empty());
    assert_eq!(recovered.ends, [(1, 0), (2, 5)]);
}
