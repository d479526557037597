//! Pins processes to CPU cores.

use nix::errno::Errno;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use std::io::{Error, Result};

/// The cores of this machine that this process may use, divided: one for a single process, the rest for all others.
#[derive(Clone, Debug)]
pub struct Cores {
    one: CpuSet,
    rest: CpuSet,
    all: CpuSet,
}

impl Cores {
    /// Divides the available cores. Returns `None` if there is only one.
    pub fn divided() -> Result<Option<Cores>> {
        let all = sched_getaffinity(Pid::from_raw(0))?;
        // Reserve the last core, since interrupts usually go to the first.
        let [_, .., last] = listed(&all)[..] else { return Ok(None) };
        let (mut one, mut rest) = (CpuSet::new(), all);
        one.set(last)?;
        rest.unset(last)?;
        Ok(Some(Cores { one, rest, all }))
    }

    /// Pins the process `one` to the reserved core, and `rest` to the other cores.
    pub fn alone(&self, one: u32, rest: &[u32]) -> Result<()> {
        rest.iter().try_for_each(|&pid| run_on(pid, &self.rest))?;
        run_on(one, &self.one)
    }

    /// Lets processes run on any core again.
    pub fn together(&self, all: &[u32]) -> Result<()> {
        all.iter().try_for_each(|&pid| run_on(pid, &self.all))
    }
}

fn listed(cores: &CpuSet) -> Vec<usize> {
    (0..CpuSet::count()).filter(|&core| cores.is_set(core) == Ok(true)).collect()
}

/// Pins all threads of a process. Threads that it starts later inherit the affinity.
fn run_on(pid: u32, cores: &CpuSet) -> Result<()> {
    for task in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let name = task?.file_name();
        let tid = name.to_str().and_then(|n| n.parse().ok());
        let tid = tid.ok_or_else(|| Error::other(format!("{name:?} is not a thread ID")))?;
        match sched_setaffinity(Pid::from_raw(tid), cores) {
            // The thread has exited meanwhile.
            Err(Errno::ESRCH) => {}
            other => other?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_gets_a_core_and_the_others_the_rest() {
        let Some(cores) = Cores::divided().unwrap() else { return };
        let mut children: Vec<_> =
            (0..2).map(|_| std::process::Command::new("sleep").arg("60").spawn().unwrap()).collect();
        let on = |pid: u32| listed(&sched_getaffinity(Pid::from_raw(pid as i32)).unwrap());
        let (a, b) = (children[0].id(), children[1].id());
        cores.alone(a, &[b]).unwrap();
        let all = listed(&cores.all);
        assert_eq!(on(a).len(), 1);
        assert_eq!([on(b), on(a)].concat(), all);
        cores.together(&[a, b]).unwrap();
        assert_eq!((on(a), on(b)), (all.clone(), all));
        for child in &mut children {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }
}
