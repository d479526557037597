//! Tests the WAL and its threads, on real files and on a failing disk.

use super::*;
use anabranch_core::disk::{DiskErrorKind, SimDisk};
use anabranch_test_support::TempDir;
use std::sync::mpsc::channel;

fn identity() -> Identity {
    Identity { protocol: "test".into(), node: "a.1".into(), ..Identity::default() }
}

/// A temporary data directory.
struct DataDir(TempDir);
impl DataDir {
    fn new(name: &str) -> DataDir {
        DataDir(TempDir::new(&format!("storage-{name}")))
    }
    fn open(&self) -> Result<(Recovered, Wal), OpenError> {
        open(open_disk(&self.0)?)
    }
}

fn open(disk: Box<dyn Disk>) -> Result<(Recovered, Wal), OpenError> {
    let log = LogOptions { segment_bytes: 500, reserve_bytes: 100 };
    let options = WalOptions { log, snapshot_bytes: 3000, ..WalOptions::default() };
    Wal::open(disk, &identity(), options, Box::new(|| {}))
}

#[test]
fn records_are_recovered() {
    let dir = DataDir::new("return");
    let mut expected = Vec::new();
    for incarnation in 1..=3u64 {
        let (recovered, mut wal) = dir.open().expect("opens");
        assert_eq!(recovered.incarnation, incarnation);
        let image = recovered.snapshot.map_or(Vec::new(), |stored| stored.whole().expect("readable"));
        let mut found = Vec::from_iter(image.as_chunks::<8>().0.iter().map(|n| u64::from_le_bytes(*n)));
        found.extend(recovered.records.iter().map(|(tick, _)| *tick));
        assert_eq!(found, expected);
        for _ in 0..100 {
            let tick = expected.len() as u64;
            wal.append(tick, &mut vec![incarnation as u8; 40]);
            expected.push(tick);
            if tick.is_multiple_of(7) {
                wal.sync();
            }
            assert!(wal.poll().expect("polls") <= wal.last());
            if wal.wants_snapshot(0) {
                let image: Vec<u8> = expected.iter().flat_map(|n| n.to_le_bytes()).collect();
                wal.snapshot(wal.last(), tick, fixed(image));
            }
        }
        wal.flush().expect("flushes");
        assert_eq!(wal.poll(), Ok(wal.last()));
        assert_eq!(wal.unsynced_bytes(), 0);
        let stats = wal.stats();
        assert_eq!(stats.records, 100);
        assert!(stats.groups >= 2 && stats.snapshots >= 1, "{stats:?}");
        match incarnation {
            1 => wal.close().expect("closes"),
            _ => drop(wal),
        }
    }
}

#[test]
fn ticks_share_syncs() {
    let disk = SimDisk::new();
    let (_, mut wal) = open(Box::new(disk.clone())).expect("opens");
    let before = disk.syncs();
    for tick in 0..5 {
        wal.append(tick, &mut b"vote".to_vec());
    }
    wal.flush().expect("flushes");
    assert_eq!((wal.poll(), disk.syncs() - before), (Ok(5), 1));
}

#[test]
fn groups_do_not_wait_for_a_snapshot() {
    let disk = SimDisk::new();
    let (_, mut wal) = open(Box::new(disk.clone())).expect("opens");
    wal.append(1, &mut b"before".to_vec());
    let (go, wait) = channel();
    let image = move |put: &mut dyn FnMut(&[u8])| {
        // Simulates a large state, whose snapshot takes long.
        wait.recv().expect("the test goes on");
        put(b"before");
        Ok(())
    };
    wal.snapshot(1, 1, Box::new(image));
    for tick in 2..50 {
        wal.append(tick, &mut b"during".to_vec());
        wal.flush().expect("stable while the snapshot is made");
    }
    assert!(!wal.wants_snapshot(0), "one at a time");
    go.send(()).expect("the snapshot waits");
    wal.close().expect("closes");
    let (recovered, _) = open(Box::new(disk)).expect("opens");
    assert_eq!(
        (recovered.snapshot.unwrap().whole().expect("readable"), recovered.records.len()),
        (b"before".to_vec(), 48)
    );
}

#[test]
fn a_data_directory_is_locked() {
    let dir = DataDir::new("lock");
    let (_, wal) = dir.open().expect("opens");
    let error = dir.open().err().expect("locked").to_string();
    assert!(error.ends_with(&format!("process {} uses this data directory", std::process::id())), "{error}");
    drop(wal);
    dir.open().expect("opens again");
}

#[test]
fn a_full_disk_is_reported_and_stays() {
    let disk = SimDisk::new();
    let (_, mut wal) = open(Box::new(disk.clone())).expect("opens");
    disk.limit(Some(150));
    wal.append(1, &mut vec![0; 1000]);
    let error = wal.flush().expect_err("full");
    assert!(matches!(&error, LogError::Disk(error) if error.kind == DiskErrorKind::Full), "{error}");
    assert_eq!(wal.poll(), Err(error));
    wal.append(2, &mut b"more".to_vec());
    wal.sync();
    assert!(wal.poll().is_err());
}

/// Otherwise the node would keep acknowledging writes, and could never restart. A write at the end restores the file's
/// length.
#[test]
fn a_truncated_file_fails_the_next_fsync() {
    for at in [100, 4090, 4096] {
        let error = write_after(DataDir::new("cut"), at, |log| std::fs::write(log, []));
        assert!(error.to_string().contains("truncated"), "{error}");
    }
}

/// `rsync` replaces files in this way. Later writes would go to an unlinked file.
#[test]
fn a_replaced_file_fails_the_next_fsync() {
    let error = write_after(DataDir::new("copied"), 100, |log| {
        let copy = log.with_extension("copy");
        std::fs::copy(log, &copy).and_then(|_| std::fs::rename(copy, log))
    });
    assert!(error.to_string().contains("replaced"), "{error}");
}

/// Applies `change` to a 4096-byte file, and returns the error of the next write and fsync.
fn write_after(dir: DataDir, at: u64, change: fn(&Path) -> std::io::Result<()>) -> DiskError {
    let mut disk = FsDisk::open(&dir.0).expect("a folder");
    disk.create("log")
        .and_then(|()| disk.write("log", 0, &[0; 4096]))
        .and_then(|()| disk.sync("log"))
        .expect("room");
    change(&dir.0.join("log")).expect("it is there");
    disk.write("log", at, b"record").and_then(|()| disk.sync("log")).expect_err("noticed")
}

#[test]
fn a_large_group_is_written_without_a_sync_call() {
    let (_, mut wal) = open(Box::new(SimDisk::new())).expect("opens");
    for (tick, groups) in [(1, 0), (2, 1)] {
        wal.append(tick, &mut vec![0; GROUP_BYTES / 2]);
        assert_eq!(wal.stats().groups, groups);
    }
}

/// This happens when a volume is mounted late, or a copy is renamed into place.
#[test]
fn a_directory_that_replaces_an_open_one_stays_untouched() {
    let path = TempDir::new("swapped");
    let aside = path.with_extension("aside");
    let mut disk = FsDisk::open(&path).expect("a folder");
    disk.create("log").and_then(|()| disk.create("old")).expect("room");
    std::fs::rename(&path, &aside).and_then(|()| std::fs::create_dir(&path)).expect("swapped");
    ["log", "old"].iter().for_each(|name| std::fs::write(path.join(name), "right").expect("room"));
    let mut beside = disk.beside().expect("a handle");
    beside.remove("old").and_then(|()| beside.create("note")).expect("in its own folder");
    beside.rename("note", "log").and_then(|()| beside.write("log", 0, b"wrong")).expect("in its own folder");
    assert_eq!(disk.list().expect("listed"), ["lock", "log"]);
    assert!(disk.check().is_err());
    let files = std::fs::read_dir(&path).expect("it is there").flatten();
    let texts: Vec<_> = files.map(|file| std::fs::read_to_string(file.path()).expect("text")).collect();
    assert_eq!(texts, ["right", "right"]);
    std::fs::remove_dir_all(aside).expect("removed");
}

#[test]
fn a_torn_line_does_not_spoil_the_next() {
    let dir = DataDir::new("lines");
    let path = dir.0.join("lines");
    let long = "x".repeat(10_000);
    for (left, stays) in
        [("", ""), ("a\n", "a\n"), ("a\nb", "a\n"), (&long, ""), (&format!("a\n{long}"), "a\n")]
    {
        drop(open_lines(&path).expect("opens"));
        std::fs::write(&path, left).expect("written");
        open_lines(&path).and_then(|mut file| file.write_all(b"c\n")).expect("appended");
        assert_eq!(std::fs::read_to_string(&path).expect("read"), format!("{stays}c\n"));
    }
}

#[test]
fn records_stay_unless_their_events_are_on_the_disk() {
    let dir = DataDir::new("told");
    let (_, mut wal) = dir.open().expect("opens");
    let path = dir.0.join("events/a.events");
    wal.sync_before_snapshots(Arc::new(open_lines(&path).expect("opens")));
    let mut snapshot = |tick: u64| {
        wal.append(tick, &mut vec![1]);
        wal.flush().expect("flushes");
        wal.snapshot(wal.last(), tick, fixed(b"image".into()));
        while wal.snapshotting && wal.failed.is_none() {
            let news = wal.news.recv().expect("the thread runs");
            wal.hear(news);
        }
        wal.poll()
    };
    snapshot(1).expect("written");
    std::fs::remove_file(&path).expect("removed");
    assert!(snapshot(2).is_err_and(|error| error.to_string().contains("`events_dir`: it was removed")));
    drop(wal);
    let (recovered, _) = dir.open().expect("opens");
    assert!(recovered.snapshot.is_some() && recovered.records.iter().map(|(tick, _)| *tick).eq([2]));
}

fn fixed(image: Vec<u8>) -> Image {
    Box::new(move |put| {
        put(&image);
        Ok(())
    })
}
