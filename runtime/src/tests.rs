//! Tests of the driver's own responsibilities, with nodes that are written directly in Rust.

mod backpressure;
mod calls;
mod durable;
mod faults;
mod files;
mod links;
mod members;
mod mock;
mod power;
mod speculation;
#[cfg(feature = "tls")]
mod tls;
mod workers;

/// Starts a node on a worker of its own, with its own view of the addresses.
fn start_alone(
    protocol: &std::sync::Arc<dyn anabranch_core::node::Protocol>,
    deployment: &crate::deploy::Deployment,
    node: u32,
    listener: std::net::TcpListener,
    addresses: &[std::net::SocketAddr],
) -> (crate::driver::Remote, std::sync::mpsc::Receiver<crate::Exit>, crate::worker::Worker) {
    let process = deployment.processes(protocol.as_ref()).swap_remove(node as usize);
    let site =
        crate::start::Site::new(protocol.clone(), deployment.clone(), addresses, &process, true).unwrap();
    let worker = site.worker(listener, &process.workers[0]).unwrap();
    let (driver, (exited, exit)) =
        (site.start(&worker.station, process.workers[0][0], 1, None), std::sync::mpsc::channel());
    (driver.unwrap().run(move |exit| _ = exited.send(exit)), exit, worker)
}
