//! A chain of services. Each writes a step to its disk and calls the next, and the last one responds.

use anabranch::client::{LoadClient, LoadOptions};
use anabranch::core::data::Data;
use anabranch::core::node::{Protocol, instance_of};
use anabranch::deploy::Deployment;
use anabranch::launch::{Cluster, LaunchOptions};
use anabranch_measure::deployed::NODE;
use anabranch_measure::report::median;
use anyhow::{Result, bail};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

anabranch::protocol! {
    /// Services in a row: each notes a step and asks the next one; the last answers.
    protocol services;
    role service;
    request walk(length: u64) -> () at service;
    message step(req: Req, number: u64, length: u64) to service;
    at service {
        durable var noted(req: Max<Req>);
        event take(req: Req, number: u64, length: u64);
        take(req, 1, n) <= walk(req, n);
        take(req, i, n) <= step(req, i, n);
        on take(req, i, n) {
            noted(req) <=;
            step(req, i + 1, n) @ service.at(i) <~ if i < n;
            reply walk(req) <~ if i >= n;
        }
    }
}

/// The protocol of the services.
pub fn protocol() -> &'static dyn Protocol {
    services::protocol()
}

/// A running chain of services, and a client.
pub struct Chain {
    client: LoadClient,
    /// Stops the services when it is dropped.
    _cluster: Cluster,
    services: u32,
    next: u64,
}

impl Chain {
    /// Starts a process for each service, with group commit unless `change` says otherwise.
    pub fn start(directory: &Path, services: u32, change: impl FnOnce(&mut Deployment)) -> Result<Chain> {
        let mut deployment = Deployment::local(protocol(), &[services]).durable_in(directory);
        change(&mut deployment);
        let options = LaunchOptions::this_program(&[NODE])?;
        let cluster = Cluster::launch(Arc::new(protocol()), deployment, options, &mut |_| {})?;
        let client = LoadClient::connect(protocol(), cluster.deployment(), LoadOptions::default())?;
        Ok(Chain { client, _cluster: cluster, services, next: 0 })
    }

    /// Submits a request to the first service, to pass through `length` services.
    fn submit(&mut self, length: u64) {
        let (mut args, protocol) = (Vec::new(), protocol());
        length.encode(&mut args);
        let route = (0..).find(|&route| instance_of(route, self.services) == 0);
        self.client.submit(protocol.requests[0].tag, &args, route.map(u64::from), self.next);
        self.next += 1;
    }

    /// The median latency in milliseconds of sequential requests that pass through `length` services.
    pub fn latency(&mut self, length: u64) -> Result<f64> {
        let (mut times, mut done) = (Vec::new(), Vec::new());
        for _ in 0..7 {
            let began = Instant::now();
            self.submit(length);
            while self.client.open() > 0 {
                self.client.poll(Duration::from_secs(10), &mut done)?;
            }
            times.push(began.elapsed().as_secs_f64() * 1e3);
            if let Some(Err(error)) = done.drain(..).map(|completion| completion.outcome).next_back() {
                bail!("{error:?}");
            }
        }
        Ok(median(times).unwrap_or_default())
    }
}
