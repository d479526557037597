//! The memory limits of this process, and the use of each. Only Linux reports them.
//!
//! A thread reads them, because the kernel may take milliseconds to sum the statistics of a cgroup.
//!
//! Each limit has its own measure of use:
//! - The process's cgroup and its visible ancestors, version 1 or 2: all processes of that cgroup, without the page
//!   cache.
//! - The machine's memory: all but the available memory.
//! - `RLIMIT_DATA`: the anonymous memory that the process has written.
//! - `RLIMIT_AS`: the same, plus its mappings that are not writable data.
//!
//! A node that holds less than 2% of a cgroup's or the machine's limit does not warn of it.

use crate::metrics::{MemoryStats, size};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, Once, PoisonError};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// The use of a limit, in percent, from which a node warns.
const WARNING_PERCENT: u64 = 75;
/// A process that holds less than one part in this many of a shared limit does not warn, since it is not the cause.
const NEGLIGIBLE_PART: u64 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Machine,
    Cgroup,
    Data,
    AddressSpace,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Limit {
    source: Source,
    bytes: u64,
    /// Excludes what the kernel can reclaim, such as the page cache.
    used: u64,
}

impl Limit {
    fn is_shared(&self) -> bool {
        matches!(self.source, Source::Machine | Source::Cgroup)
    }

    fn percent(&self) -> u64 {
        self.used.saturating_mul(100) / self.bytes.max(1)
    }
}

/// A reading of all limits.
#[derive(Clone, Debug)]
pub struct Memory {
    limits: Vec<Limit>,
    /// The anonymous memory of this process.
    own: u64,
}

impl Memory {
    /// The latest reading. Only the first call in a process reads files.
    pub fn latest() -> Memory {
        static LATEST: Mutex<Memory> = Mutex::new(Memory { limits: Vec::new(), own: 0 });
        static START: Once = Once::new();
        let latest = || LATEST.lock().unwrap_or_else(PoisonError::into_inner);
        START.call_once(|| {
            let cgroups = cgroups(Path::new("/"));
            let update = move || {
                let memory = Memory::read(Path::new("/"), &cgroups);
                *latest() = memory;
            };
            update();
            let thread =
                std::thread::Builder::new().name("memory".into()).stack_size(256 << 10).spawn(move || {
                    loop {
                        std::thread::sleep(INTERVAL);
                        update();
                    }
                });
            if let Err(error) = thread {
                tracing::warn!("memory use is not monitored, because a thread cannot start: {error}");
            }
        });
        latest().clone()
    }

    /// Reads the files of the kernel under `root`.
    fn read(root: &Path, cgroups: &[Cgroup]) -> Memory {
        let [machine, status, rlimits] =
            ["proc/meminfo", "proc/self/status", "proc/self/limits"].map(|file| text(&root.join(file)));
        let kib = |text: &str, name: &str| field(text, name).map(|kib| kib << 10);
        let [resident, swapped, mapped, writable] =
            ["RssAnon:", "VmSwap:", "VmSize:", "VmData:"].map(|name| kib(&status, name).unwrap_or(0));
        let own = resident + swapped;
        let mut limits = Vec::from_iter(cgroups.iter().filter_map(Cgroup::limit));
        if let Some((bytes, available)) = kib(&machine, "MemTotal:").zip(kib(&machine, "MemAvailable:")) {
            limits.push(Limit { source: Source::Machine, bytes, used: bytes.saturating_sub(available) });
        }
        // The kernel counts whole mappings. But an allocator maps far more than it needs, and fills that first.
        for (source, name, used) in [
            (Source::Data, "Max data size", own),
            (Source::AddressSpace, "Max address space", own + mapped.saturating_sub(writable)),
        ] {
            limits.extend(field(&rlimits, name).map(|bytes| Limit { source, bytes, used }));
        }
        Memory { limits, own }
    }

    /// The lowest limit that other processes may share, and the lowest of this process alone. `u64::MAX` means none.
    pub fn lowest_limits(&self) -> (u64, u64) {
        let lowest = |is_shared: bool| {
            let limits = self.limits.iter().filter(|limit| limit.is_shared() == is_shared);
            limits.map(|limit| limit.bytes).min().unwrap_or(u64::MAX)
        };
        (lowest(true), lowest(false))
    }

    /// The limit with the least room left.
    pub(crate) fn stats(&self) -> Option<MemoryStats> {
        let limit = self.limits.iter().min_by_key(|limit| limit.bytes.saturating_sub(limit.used))?;
        Some(MemoryStats { limit_bytes: limit.bytes, used_bytes: limit.used })
    }

    /// The text omits the current use, because each new text is logged as a new problem.
    pub(crate) fn warning(&self) -> Option<String> {
        let is_near = |limit: &&Limit| {
            limit.percent() >= WARNING_PERCENT
                && (!limit.is_shared() || self.own >= limit.bytes / NEGLIGIBLE_PART)
        };
        let limit = self.limits.iter().filter(is_near).min_by_key(|limit| limit.bytes)?;
        let (what, remedy) = match limit.source {
            Source::Machine => ("its machine's memory", "add memory"),
            Source::Cgroup => {
                ("its cgroup's memory limit", "raise that limit (`memory` under `[resources]`)")
            }
            Source::Data => ("its memory limit RLIMIT_DATA", "raise `ulimit -d`"),
            Source::AddressSpace => ("its memory limit RLIMIT_AS", "raise `ulimit -v`"),
        };
        Some(format!(
            "over {WARNING_PERCENT}% of {what} ({}) is in use, and the node crashes at the limit: {remedy}, \
             delete data, or spread the data over more hosts",
            size(limit.bytes)
        ))
    }
}

/// The names of the memory controller's files in one version of cgroups.
struct Controller {
    limit: &'static str,
    usage: &'static str,
    /// Entries of `memory.stat`.
    reclaimable: &'static [&'static str],
}

const V1: Controller = Controller {
    limit: "memory.limit_in_bytes",
    usage: "memory.usage_in_bytes",
    reclaimable: &["total_active_file", "total_inactive_file"],
};
const V2: Controller = Controller {
    limit: "memory.max",
    usage: "memory.current",
    reclaimable: &["active_file", "inactive_file", "slab_reclaimable"],
};

struct Cgroup {
    directory: PathBuf,
    controller: &'static Controller,
}

impl Cgroup {
    fn limit(&self) -> Option<Limit> {
        let read = |file: &str| text(&self.directory.join(file));
        // Without a limit, version 2 has `max`, and version 1 nearly 2^63.
        let bytes = field(&read(self.controller.limit), "").filter(|bytes| *bytes < 1 << 62)?;
        let (usage, stat) = (field(&read(self.controller.usage), "")?, read("memory.stat"));
        let reclaimable: u64 = self.controller.reclaimable.iter().filter_map(|name| field(&stat, name)).sum();
        Some(Limit { source: Source::Cgroup, bytes, used: usage.saturating_sub(reclaimable) })
    }
}

/// The cgroups of this process, and those of their ancestors that are mounted.
fn cgroups(root: &Path) -> Vec<Cgroup> {
    let [memberships, mounts] =
        ["proc/self/cgroup", "proc/self/mountinfo"].map(|file| text(&root.join(file)));
    let has = |list: &str, name: &str| list.split(',').any(|item| item == name);
    let mut found = Vec::new();
    for mount in mounts.lines() {
        let (subtree, mount_point, name, controller) = match Vec::from_iter(mount.split(' '))[..] {
            [_, _, _, subtree, at, .., "cgroup2", _, _] => (subtree, at, "", &V2),
            [_, _, _, subtree, at, .., "cgroup", _, options] if has(options, "memory") => {
                (subtree, at, "memory", &V1)
            }
            _ => continue,
        };
        let mut memberships = memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        let Some((_, path)) = memberships.find(|(names, _)| has(names, name)) else { continue };
        // A container may mount only its own part of the hierarchy.
        let Ok(relative) = Path::new(path).strip_prefix(subtree) else { continue };
        let top = root.join(mount_point.trim_start_matches('/'));
        found.extend(relative.ancestors().map(|path| Cgroup { directory: top.join(path), controller }));
    }
    found
}

/// A file's contents, or nothing if it cannot be read.
fn text(file: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).into_owned()
}

/// The number that follows `name` at the start of a line.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A process with 100 MiB on a machine with 16 GiB, unless `files` replace that.
    fn reading(files: &[(&str, &str)]) -> Memory {
        let root = tempfile::tempdir().expect("a directory");
        let defaults = [
            ("proc/meminfo", "MemTotal: 16777216 kB\nMemFree: 1 kB\nMemAvailable: 12582912 kB\n"),
            ("proc/self/status", "VmSize:\t1100800 kB\nRssAnon:\t102400 kB\nVmData:\t1049600 kB\n"),
        ];
        for (file, contents) in defaults.iter().chain(files) {
            let file = root.path().join(file);
            std::fs::create_dir_all(file.parent().expect("a parent")).expect("created");
            std::fs::write(file, contents).expect("written");
        }
        Memory::read(root.path(), &cgroups(root.path()))
    }

    fn mebibytes(memory: &Memory) -> Option<(u64, u64)> {
        memory.stats().map(|stats| (stats.used_bytes / MIB, stats.limit_bytes / MIB))
    }

    #[test]
    fn an_ancestor_limits_a_cgroup_of_version_2() {
        let memory = reading(&[
            ("proc/self/cgroup", "0::/pod/node\n"),
            ("proc/self/mountinfo", "30 2 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw,nsdelegate\n"),
            ("cg/pod/node/memory.max", "max\n"),
            ("cg/pod/memory.max", "209715200\n"),
            ("cg/pod/memory.current", "209715200\n"),
            ("cg/pod/memory.stat", "anon 1\ninactive_file 31457280\nactive_file 10485760\n"),
        ]);
        assert_eq!((mebibytes(&memory), memory.lowest_limits()), (Some((160, 200)), (200 * MIB, u64::MAX)));
        assert!(memory.warning().is_some_and(|text| text.contains("cgroup's memory limit (200 MiB)")));
    }

    #[test]
    fn page_cache_does_not_count_in_a_container_of_version_1() {
        let mounts = "7 6 0:33 /docker/a /cpu rw - cgroup cgroup rw,cpu\n\
                      8 6 0:36 /docker/a /cg rw - cgroup cgroup rw,memory\n";
        let memory = reading(&[
            ("proc/self/cgroup", "5:cpu:/\n4:memory:/docker/a/node\n0::/\n"),
            ("proc/self/mountinfo", mounts),
            ("cg/node/memory.limit_in_bytes", "9223372036854771712\n"),
            ("cg/memory.limit_in_bytes", "209715200\n"),
            ("cg/memory.usage_in_bytes", "209715200\n"),
            ("cg/memory.stat", "inactive_file 1\ntotal_inactive_file 104857600\ntotal_active_file 0\n"),
        ]);
        assert_eq!((mebibytes(&memory), memory.warning()), (Some((100, 200)), None));
    }

    #[test]
    fn resource_limits_ignore_mappings_that_are_still_empty() {
        let limited = |limits| reading(&[("proc/self/limits", limits)]);
        let data =
            limited("Max data size  209715200  unlimited  bytes\nMax address space  unlimited  1  bytes\n");
        assert_eq!((mebibytes(&data), data.warning()), (Some((100, 200)), None));
        let space = limited("Max address space  209715200  209715200  bytes\n");
        assert_eq!((mebibytes(&space), space.lowest_limits().1), (Some((150, 200)), 200 * MIB));
        assert!(space.warning().is_some_and(|text| text.contains("ulimit -v")));
    }

    #[test]
    fn a_full_machine_is_reported_only_by_large_processes() {
        assert_eq!(mebibytes(&reading(&[("proc/self/mountinfo", "malformed")])), Some((4096, 16384)));
        let full = ("proc/meminfo", "MemTotal: 16777216 kB\nMemAvailable: 1048576 kB\n");
        assert_eq!(reading(&[full]).warning(), None);
        assert!(reading(&[full, ("proc/self/status", "RssAnon: 4194304 kB\n")]).warning().is_some());
        assert_eq!(mebibytes(&reading(&[("proc/meminfo", "")])), None);
    }
}
