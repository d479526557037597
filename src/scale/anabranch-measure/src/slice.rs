//! Throttles processes to a share of a CPU, with control groups.
//!
//! Scaled protocols are meant for a machine per node. A CPU share per node stands in for that, as long as all shares
//! fit on this machine. Both cgroup v1 and v2 are supported, and `/proc` says which has the CPU controller. A child
//! process removes the groups when this process exits, even after a crash.

use std::fmt;
use std::fs;
use std::io::Error;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The CPU quota per period: the smallest that the kernel accepts.
const TURN_US: u64 = 1000;
/// The longest period.
const MOST_US: u64 = 1_000_000;

/// A share of a CPU: a quota of one millisecond per period.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Slice {
    every_us: u64,
}

impl Slice {
    /// The share that is nearest to a fraction of a CPU; `None` below a thousandth and above one half.
    pub fn of(fraction: f64) -> Option<Slice> {
        let every_us = (TURN_US as f64 / fraction).round();
        let possible = (2 * TURN_US) as f64..=MOST_US as f64;
        possible.contains(&every_us).then_some(Slice { every_us: every_us as u64 })
    }

    /// The fraction of a CPU.
    pub fn fraction(self) -> f64 {
        TURN_US as f64 / self.every_us as f64
    }
}

impl fmt::Display for Slice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}% of a CPU (1 ms in {:.0})", self.fraction() * 100.0, self.every_us as f64 / 1000.0)
    }
}

/// Why processes cannot be throttled.
#[derive(Debug)]
pub enum SliceError {
    /// No control groups with the CPU controller are mounted.
    NoController,
    /// The kernel denied an operation.
    Denied {
        /// The path that was written or created.
        path: PathBuf,
        /// The error.
        error: Error,
    },
}

impl fmt::Display for SliceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SliceError::NoController => f.write_str(
                "this machine has no cgroup CPU controller, so processes cannot be limited to a share of a CPU",
            ),
            SliceError::Denied { path, error } => write!(
                f,
                "cannot limit processes to a share of a CPU: {}: {error}\n  \
                 help: creating cgroups needs privileges: run this as root, or under `systemd-run --user \
                 --scope` if your user has delegated cgroups",
                path.display()
            ),
        }
    }
}
impl std::error::Error for SliceError {}

/// The location of the CPU controller's groups.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Mounted {
    /// Whether the controller uses cgroup v2.
    two: bool,
    /// The group of this process and its children.
    own: PathBuf,
    /// The parent of new groups. In cgroup v2, a group with processes cannot have limited children, so this is the
    /// parent of this process's own group, unless that is the root.
    parent: PathBuf,
}

/// Locates the groups. `root` is `/`, except in tests.
fn mounted(root: &Path) -> Option<Mounted> {
    let read = |path: &str| fs::read_to_string(root.join(path)).ok();
    let (mounts, groups) = (read("proc/self/mountinfo")?, read("proc/self/cgroup")?);
    // 36 25 0:31 / /sys/fs/cgroup/cpu rw,relatime shared:9 - cgroup cgroup rw,cpu,cpuacct
    let found = |kind: &str, controller: Option<&str>| {
        mounts.lines().find_map(|line| {
            let (left, right) = line.split_once(" - ")?;
            let (mut left, right) = (left.split(' ').skip(3), right.split(' ').collect::<Vec<_>>());
            let (top, at) = (left.next()?, left.next()?);
            let fits = right[0] == kind
                && controller.is_none_or(|c| right.last().is_some_and(|o| o.split(',').any(|o| o == c)));
            fits.then(|| (top.to_owned(), root.join(at.trim_start_matches('/'))))
        })
    };
    // 4:cpu,cpuacct:/user.slice
    let own = |controller: &str| {
        groups.lines().find_map(|line| {
            let mut parts = line.splitn(3, ':').skip(1);
            parts.next()?.split(',').any(|c| c == controller).then(|| parts.next())?
        })
    };
    let within = |top: &str, group: &str| {
        let inside = group.strip_prefix(top.trim_end_matches('/')).unwrap_or("");
        PathBuf::from(inside.trim_start_matches('/'))
    };
    if let Some((top, at)) = found("cgroup", Some("cpu")) {
        let own = at.join(within(&top, own("cpu")?));
        return Some(Mounted { two: false, parent: own.clone(), own });
    }
    let (top, at) = found("cgroup2", None)?;
    let group = within(&top, own("")?);
    let parent = at.join(group.parent().unwrap_or(Path::new("")));
    Some(Mounted { two: true, own: at.join(group), parent })
}

/// Control groups that each throttle one process. They are removed when this value is dropped, or when this process
/// exits.
pub struct Slices {
    mounted: Mounted,
    /// The parent of all the groups.
    top: PathBuf,
    groups: Vec<(u32, PathBuf)>,
    remover: Option<Child>,
}

impl Slices {
    /// Creates the parent group.
    pub fn new() -> Result<Slices, SliceError> {
        let mut slices = Slices::within(Path::new("/"))?;
        slices.remover = Some(remover(&slices.top)?);
        Ok(slices)
    }

    fn within(root: &Path) -> Result<Slices, SliceError> {
        let mounted = mounted(root).ok_or(SliceError::NoController)?;
        let top = mounted.parent.join(format!("anabranch-bench-{}", std::process::id()));
        if mounted.two {
            control_cpus(&mounted.parent)?;
        }
        fs::create_dir(&top).map_err(|error| SliceError::Denied { path: top.clone(), error })?;
        if mounted.two {
            control_cpus(&top)?;
        }
        Ok(Slices { mounted, top, groups: Vec::new(), remover: None })
    }

    /// Throttles a process to `slice`, or lifts the limit if that is `None`.
    pub fn hold(&mut self, pid: u32, slice: Option<Slice>) -> Result<(), SliceError> {
        let group = match self.groups.iter().find(|(known, _)| *known == pid) {
            Some((_, group)) => group.clone(),
            None if slice.is_none() => return Ok(()),
            None => {
                let group = self.top.join(pid.to_string());
                fs::create_dir(&group).map_err(|error| SliceError::Denied { path: group.clone(), error })?;
                self.groups.push((pid, group.clone()));
                group
            }
        };
        match (self.mounted.two, slice) {
            (false, Some(slice)) => {
                write(&group.join("cpu.cfs_period_us"), &slice.every_us.to_string())?;
                write(&group.join("cpu.cfs_quota_us"), &TURN_US.to_string())?;
            }
            (false, None) => write(&group.join("cpu.cfs_quota_us"), "-1")?,
            (true, Some(slice)) => {
                write(&group.join("cpu.max"), &format!("{TURN_US} {}", slice.every_us))?;
            }
            (true, None) => write(&group.join("cpu.max"), "max")?,
        }
        write(&group.join("cgroup.procs"), &pid.to_string())
    }
}

impl Drop for Slices {
    fn drop(&mut self) {
        // Only empty groups can be removed. A process that has exited is in no group.
        for (pid, _) in &self.groups {
            let _ = write(&self.mounted.own.join("cgroup.procs"), &pid.to_string());
        }
        let Some(mut remover) = self.remover.take() else { return };
        // Closing its input tells the remover to start.
        drop(remover.stdin.take());
        let _ = remover.wait();
    }
}

/// Enables the CPU controller for a group's children.
fn control_cpus(group: &Path) -> Result<(), SliceError> {
    let path = group.join("cgroup.subtree_control");
    let on = fs::read_to_string(&path).unwrap_or_default();
    if on.split_ascii_whitespace().any(|c| c == "cpu") { Ok(()) } else { write(&path, "+cpu") }
}

fn write(path: &Path, text: &str) -> Result<(), SliceError> {
    fs::write(path, text).map_err(|error| SliceError::Denied { path: path.to_owned(), error })
}

/// Starts a process that removes the groups once its input closes and their processes have exited. It has its own
/// process group, so that Ctrl-C does not kill it.
fn remover(top: &Path) -> Result<Child, SliceError> {
    let script = r#"cat > /dev/null; n=0
        until rmdir "$1"/*/ "$1" 2> /dev/null || [ ! -e "$1" ] || [ $n = 300 ]; do n=$((n + 1)); sleep 0.1; done"#;
    let mut command = Command::new("sh");
    command.args(["-c", script, "sh"]).arg(top).process_group(0);
    let spawned = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    spawned.map_err(|error| {
        let _ = fs::remove_dir(top);
        SliceError::Denied { path: "sh".into(), error }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_test_support::{TempDir, fresh_path};

    /// A machine whose `/proc` and control groups are plain files.
    struct Fake(PathBuf);
    impl Fake {
        fn new(name: &str, mounts: &str, groups: &str, folders: &[&str]) -> Fake {
            let root = fresh_path(&format!("slice-{name}"));
            fs::create_dir_all(root.join("proc/self")).unwrap();
            folders.iter().for_each(|f| fs::create_dir_all(root.join(f)).unwrap());
            fs::write(root.join("proc/self/mountinfo"), mounts).unwrap();
            fs::write(root.join("proc/self/cgroup"), groups).unwrap();
            Fake(root)
        }
        fn read(&self, path: &str) -> String {
            fs::read_to_string(self.0.join(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
        }
    }
    impl Drop for Fake {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    const V1: &str = "30 24 0:26 / /sys/fs/cgroup ro,nosuid - tmpfs tmpfs ro\n\
        33 30 0:29 / /sys/fs/cgroup/cpuset rw - cgroup cgroup rw,cpuset\n\
        34 30 0:30 / /sys/fs/cgroup/cpu,cpuacct rw shared:9 - cgroup cgroup rw,cpu,cpuacct\n\
        35 30 0:31 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";

    #[test]
    fn version_one_is_found_and_written() {
        let groups = "9:cpuset:/\n4:cpuacct,cpu:/docker/7\n0::/docker/7\n";
        let fake = Fake::new("one", V1, groups, &["sys/fs/cgroup/cpu,cpuacct/docker/7"]);
        let mut slices = Slices::within(&fake.0).unwrap();
        slices.hold(77, None).unwrap();
        slices.hold(77, Slice::of(0.05)).unwrap();
        let top = format!("sys/fs/cgroup/cpu,cpuacct/docker/7/anabranch-bench-{}", std::process::id());
        assert_eq!(fake.read(&format!("{top}/77/cpu.cfs_quota_us")), "1000");
        assert_eq!(fake.read(&format!("{top}/77/cpu.cfs_period_us")), "20000");
        assert_eq!(fake.read(&format!("{top}/77/cgroup.procs")), "77");
        slices.hold(77, None).unwrap();
        assert_eq!(fake.read(&format!("{top}/77/cpu.cfs_quota_us")), "-1");
    }

    #[test]
    fn version_two_makes_its_groups_beside_its_own() {
        let mounts = "25 24 0:23 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";
        let fake = Fake::new("two", mounts, "0::/user.slice/run-1.scope\n", &["sys/fs/cgroup/user.slice"]);
        fs::write(fake.0.join("sys/fs/cgroup/user.slice/cgroup.subtree_control"), "cpuset cpu io\n").unwrap();
        let mut slices = Slices::within(&fake.0).unwrap();
        slices.hold(5, Slice::of(0.02)).unwrap();
        let top = format!("sys/fs/cgroup/user.slice/anabranch-bench-{}", std::process::id());
        assert_eq!(fake.read("sys/fs/cgroup/user.slice/cgroup.subtree_control"), "cpuset cpu io\n");
        assert_eq!(fake.read(&format!("{top}/cgroup.subtree_control")), "+cpu");
        assert_eq!(fake.read(&format!("{top}/5/cpu.max")), "1000 50000");
        slices.hold(5, None).unwrap();
        assert_eq!(fake.read(&format!("{top}/5/cpu.max")), "max");
    }

    #[test]
    fn a_container_sees_its_own_group_as_the_root() {
        let mounts = "34 30 0:30 /docker/7 /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n";
        let at = |groups: &str| {
            let fake = Fake::new("within", mounts, groups, &[]);
            mounted(&fake.0).map(|m| m.parent.strip_prefix(&fake.0).unwrap().to_owned())
        };
        assert_eq!(at("1:cpu:/docker/7\n"), Some("sys/fs/cgroup/cpu".into()));
        assert_eq!(at("1:cpu:/docker/7/a\n"), Some("sys/fs/cgroup/cpu/a".into()));
        assert_eq!(at("1:memory:/\n"), None);
    }

    #[test]
    fn without_groups_or_permission_the_message_says_so() {
        let fake = Fake::new("none", "30 24 0:26 / / rw - ext4 /dev/vda rw\n", "0::/\n", &[]);
        let error = Slices::within(&fake.0).err().expect("no groups").to_string();
        assert!(error.starts_with("this machine has no cgroup CPU controller"), "{error}");
        let fake = Fake::new("denied", V1, "4:cpu:/gone\n", &[]);
        let error = Slices::within(&fake.0).err().expect("no such folder").to_string();
        assert!(error.contains("/gone/anabranch-bench-") && error.contains("help: "), "{error}");
    }

    #[test]
    fn a_share_is_a_turn_of_a_millisecond() {
        assert_eq!(Slice::of(0.05).unwrap().to_string(), "5.000% of a CPU (1 ms in 20)");
        assert_eq!(Slice::of(0.05).map(Slice::fraction), Some(0.05));
        assert_eq!(
            (Slice::of(0.0005), Slice::of(0.9), Slice::of(0.0), Slice::of(-1.0)),
            (None, None, None, None)
        );
    }

    #[test]
    fn groups_are_removed_when_their_owner_goes() {
        let home = TempDir::new("slice-removed");
        let top = home.join("top");
        fs::create_dir_all(top.join("77")).unwrap();
        let mounted = Mounted { two: false, own: home.clone(), parent: home.clone() };
        let remover = Some(remover(&top).unwrap());
        drop(Slices { mounted, groups: vec![(77, top.join("77"))], remover, top: top.clone() });
        assert!(!top.exists());
        assert_eq!(fs::read_to_string(home.join("cgroup.procs")).unwrap(), "77", "processes go back first");
    }
}
