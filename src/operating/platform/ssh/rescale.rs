//! `anabranch rescale --target ssh`: stops and starts the supervisors, and runs an agent on each host.
//!
//! Before the old supervisors stop, their program, settings and command lines are saved in `previous`, for an undo.

use super::remote::Remote;
use super::{READY_TIMEOUT, restart_gateway, stats, write_for_clients};
use crate::exit::{Result, describe};
use crate::operating::conversion::Task;
use crate::operating::platform::bundle::Bundle;
use crate::operating::platform::{Batch, Site};
use anabranch::rescale::{Host, Link, Service, SupervisorError};
use anyhow::bail;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const STOP_OLD: &str = r#"supervisors=
for file in pid.*.*; do
    if running "$file"; then supervisors="$supervisors $file"; fi
done
if [ ! -d previous ]; then
    rm -rf previous.part
    mkdir previous.part
    for file in $supervisors; do
        if running "$file"; then tr '\0' ' ' <"/proc/$pid/cmdline" >"previous.part/$file"; fi
    done
    for file in deployment.toml stamp.*; do if [ -e "$file" ]; then cp -p "$file" previous.part; fi; done
    if [ -e gateway/deployment.toml ]; then cp -p gateway/deployment.toml previous.part/gateway.toml; fi
    if [ -e program ]; then ln program previous.part; fi
    mv previous.part previous
fi
stop $supervisors"#;

const START_OLD: &str = r#"[ -d previous ] || exit 0
if [ -e previous/program ] && [ ! previous/program -ef program ]; then ln -f previous/program program; fi
for file in previous/deployment.toml previous/stamp.*; do if [ -e "$file" ]; then cp -p "$file" .; fi; done
if [ -e previous/gateway.toml ]; then cp -p previous/gateway.toml gateway/deployment.toml; fi
for file in previous/pid*; do
    if [ -s "$file" ]; then
        # It may still be stopping.
        name=${file#previous/} command=$(cat "$file")
        stop "$name"
        nohup $command </dev/null >>log 2>&1 &
        echo $! >"$name"
    fi
done
rm -r previous"#;

struct Supervisors<'a> {
    site: &'a Site<'a>,
    hosts: Vec<Remote<'a>>,
}

pub(in crate::operating::platform) fn rescale(site: &Site<'_>, task: &Task<'_>) -> Result {
    let mut hosts = Vec::from_iter(
        site.hosts_with_old(&task.change.old)?.into_iter().map(|host| Remote::new(site, host)),
    );
    let bundle = Bundle::for_hosts(site, "data")?;
    hosts.iter_mut().try_for_each(Remote::lock)?;
    eprintln!("uploading");
    std::thread::scope(|scope| {
        let uploads = Vec::from_iter(hosts.iter_mut().map(|host| scope.spawn(|| host.upload(&bundle, ""))));
        uploads.into_iter().try_for_each(|upload| upload.join().expect("it does not panic"))
    })?;
    let agent = |remote: &Remote<'_>| {
        let command =
            format!("cd; cd {} && exec ./program.new rescale deployment.toml.new --agent", remote.directory);
        let link = Link::spawn(&remote.host.name, remote.command(&command)?)?;
        anyhow::Ok(Host::remote(Arc::new(Mutex::new(link)), None, site.node_names(&remote.host.nodes)))
    };
    let agents = hosts.iter().map(agent).collect::<Result<_>>()?;
    let exit = task.perform(agents, &Supervisors { site, hosts })?;
    if !task.args.check && !task.args.undo {
        write_for_clients(site, &bundle)?;
    }
    Ok(exit)
}

impl Supervisors<'_> {
    /// Does `work` on all hosts at once, since the service is down meanwhile.
    fn each(
        &self,
        work: impl Fn(&Remote<'_>) -> Result<()> + Sync,
    ) -> std::result::Result<(), SupervisorError> {
        std::thread::scope(|scope| {
            let all = Vec::from_iter(self.hosts.iter().map(|host| scope.spawn(|| work(host))));
            all.into_iter()
                .try_for_each(|one| one.join().expect("it does not panic"))
                .map_err(|error| describe(&error).into())
        })
    }

    /// Waits until each node is ready, or is no member.
    fn wait(&self) -> Result<()> {
        let (site, until) = (self.site, Instant::now() + READY_TIMEOUT);
        let mut awaited = site.nodes();
        loop {
            let mut absent = Vec::new();
            awaited.retain(|&node| {
                let ready = stats(site, node).filter(|stats| stats.ready);
                ready.map(|stats| absent.extend(stats.absent)).is_none()
            });
            awaited.retain(|&node| !absent.contains(&site.deployment.node_name(node)));
            let Some(&first) = awaited.first() else { return Ok(()) };
            if Instant::now() > until {
                // The nodes that run are waiting for one that does not.
                let node = awaited.iter().copied().find(|&node| stats(site, node).is_none()).unwrap_or(first);
                let remote = self
                    .hosts
                    .iter()
                    .find(|remote| remote.host.nodes.contains(&node))
                    .expect("it has a host");
                bail!(
                    "{} on {} is not ready after {} s\n  help: run this command again; the log output is in `{}/log` on that host\n{}",
                    site.deployment.node_name(node),
                    remote.host.name,
                    READY_TIMEOUT.as_secs(),
                    remote.directory,
                    remote.log_tail().unwrap_or_default().trim_end()
                );
            }
            std::thread::sleep(Duration::from_millis(30));
        }
    }
}

impl Service for Supervisors<'_> {
    fn announce(&self, step: &str) {
        eprintln!("{step}");
    }

    fn is_running(&self) -> bool {
        true
    }

    fn stop_old(&self) -> std::result::Result<(), SupervisorError> {
        self.each(|host| host.script(STOP_OLD).map(drop))
    }

    fn start_old(&self) -> std::result::Result<(), SupervisorError> {
        self.each(|host| host.script(START_OLD).map(drop))
    }

    fn stop_new(&self) -> std::result::Result<(), SupervisorError> {
        self.each(|host| host.script("stop pid.*.*").map(drop))
    }

    fn start_new(&self) -> std::result::Result<(), SupervisorError> {
        self.each(|remote| {
            let is_here = |batch: &&Batch| !remote.host.nodes_of(batch).is_empty();
            remote.start(&Vec::from_iter(self.site.batches.iter().filter(is_here)))
        })?;
        self.wait()?;
        self.each(|host| restart_gateway(host).and_then(|()| host.script("rm -rf previous").map(drop)))
    }
}
