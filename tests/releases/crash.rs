//! Crashes at every step of a migration.

use super::*;
use anabranch::core::disk::{Crash, Disk, SimDisk};
use anabranch::core::wal::format2::{self, Contents, Found};
use anabranch::core::wal::{Identity, Log, LogOptions, OpenError};

const NODE: &str = "replica.0";

/// The files of a node before its migration, and what the migration writes.
struct Migration {
    original: Files,
    identity: Identity,
    converted: Contents,
}

impl Migration {
    fn new() -> Migration {
        let sample = Sample::format2("multi_paxos");
        let mut original = files(&sample.node_dir(NODE));
        // Each file has less than 4 KiB of data. Simulating the preallocated rest would only take time.
        original.values_mut().for_each(|bytes| bytes.truncate(4096));
        sample.run(&["migrate", FILE, NODE]);
        let mut identity = Identity {
            deployment: "deployment".into(),
            protocol: "multi_paxos".into(),
            node: NODE.into(),
            catalog: Vec::new(),
        };
        let disk = FsDisk::open(&sample.node_dir(NODE)).unwrap();
        let (mut recovered, _) = Log::open(disk, &identity, LogOptions::default()).unwrap();
        identity.catalog = recovered.catalogs.remove(0).1;
        let converted = Contents {
            incarnation: recovered.incarnation - 1,
            snapshot: recovered.snapshot.map(|snapshot| (0, snapshot.whole().expect("readable"))),
            records: recovered.records,
        };
        assert!(converted.snapshot.is_some() && !converted.records.is_empty());
        Migration { original, identity, converted }
    }

    fn disk(&self) -> SimDisk {
        let disk = SimDisk::new();
        for (name, bytes) in &self.original {
            disk.put(name, bytes);
        }
        disk
    }

    fn install(&self, disk: &mut SimDisk) -> Result<(), OpenError> {
        format2::install(disk, &self.identity, &self.converted)
    }

    /// The number of disk operations in an uninterrupted migration.
    fn steps(&self) -> u64 {
        let mut disk = self.disk();
        self.install(&mut disk).unwrap();
        disk.ops()
    }

    fn interrupt(&self, disk: &mut SimDisk, step: u64, crash: Crash) {
        disk.crash_after(step);
        // A resumed migration may complete in fewer steps.
        let _ = self.install(disk);
        disk.restart(crash);
    }

    /// Asserts that a node starts on the disk, with all converted data.
    fn assert_complete(&self, disk: impl Disk) {
        let (recovered, _) = Log::open(disk, &self.identity, LogOptions::default()).unwrap();
        assert_eq!(recovered.incarnation, self.converted.incarnation + 1);
        assert_eq!(
            recovered.snapshot.map(|snapshot| (0, snapshot.whole().expect("readable"))),
            self.converted.snapshot
        );
        assert_eq!(recovered.records, self.converted.records);
    }
}

fn files_on(disk: &mut SimDisk) -> Files {
    disk.list().unwrap().into_iter().map(|name| (name.clone(), disk.read(&name).unwrap())).collect()
}

#[test]
fn the_command_completes_an_interrupted_migration() {
    let migration = Migration::new();
    let sample = Sample::format2("multi_paxos");
    let directory = sample.node_dir(NODE);
    for step in 0..migration.steps() {
        let mut disk = migration.disk();
        migration.interrupt(&mut disk, step, Crash::Power(step));
        fs::remove_dir_all(&directory).unwrap();
        fs::create_dir(&directory).unwrap();
        for (name, bytes) in files_on(&mut disk) {
            fs::write(directory.join(name), bytes).unwrap();
        }
        sample.run(&["migrate", FILE, NODE]);
        assert_backed_up(&migration.original, &files(&directory));
        migration.assert_complete(FsDisk::open(&directory).unwrap());
    }
}

#[test]
fn two_crashes_at_any_steps_lose_nothing() {
    let migration = Migration::new();
    let (old, steps) = (format2::read(&mut migration.disk()).unwrap(), migration.steps());
    for (first, second) in (0..steps).flat_map(|first| (0..steps).map(move |second| (first, second))) {
        let (mut disk, seed) = (migration.disk(), first * steps + second);
        // After a process crash, the second run sees changes that are not durable yet.
        let first_crash = if second % 2 == 0 { Crash::Process } else { Crash::Power(!seed) };
        for (step, crash) in [(first, first_crash), (second, Crash::Power(seed))] {
            migration.interrupt(&mut disk, step, crash);
            let found = format2::read(&mut disk).unwrap();
            if found != Found::Current {
                assert!(found == old, "crashes at steps {first} and {second} changed the old data");
                let start = Log::open(disk.clone(), &migration.identity, LogOptions::default());
                assert!(matches!(start, Err(OpenError::OtherFormat { found: 2, .. })), "{first}, {second}");
            }
        }
        migration.install(&mut disk).unwrap();
        disk.restart(Crash::Power(seed));
        assert_backed_up(&migration.original, &files_on(&mut disk));
        migration.assert_complete(disk);
    }
}
