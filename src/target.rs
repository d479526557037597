//! `anabranch deploy --target`: what service managers and container engines need to run a deployment, from the same file.
//!
//! They place, start and restart nodes; nothing here does, except for [`ssh`]. Each target gets a deployment file of its
//! own, with the addresses and folders that hold there.

mod ssh;

use crate::args::{Deploy, Target};
use crate::deployment::read;
use crate::exit::{CommandError, Exit, Result};
use anabranch::core::node::{NodeIndex, Protocol, fate_groups};
use anabranch::deploy::{Deployment, RoleDeployment};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use toml::{Table, Value};

/// Where nodes listen in containers: each has an address of its own.
const PORT: u16 = 7000;
/// The network of containers on one machine.
const SUBNET: &str = "10.83.0.0/16";

/// Writes the files of a target.
pub fn write(args: &Deploy, target: Target, protocol: &dyn Protocol, deployment: &Deployment) -> Result {
    let program = std::env::current_exe().map_err(|e| CommandError::failure(e.to_string()))?;
    if target == Target::Ssh {
        return ssh::run(args, protocol, deployment, &program);
    }
    if args.stop {
        let message = "`--stop` works only with `--target ssh`; for other targets, stop the nodes with their service manager";
        return Err(CommandError::usage(message));
    }
    let out = args.out.as_deref().expect("the other targets require `--out`");
    let group = fate_groups(&protocol.role_infos(), &deployment.layout()).into_iter().next();
    if let Some(group) = group {
        let names: Vec<String> = group.iter().map(|&node| deployment.node_name(node)).collect();
        return Err(CommandError::usage(format!(
            "{} share fate: if one exits, all must exit before any restarts, and this target cannot ensure \
             that\n  \
             help: run them with `anabranch deploy`, locally or with `--target ssh`",
            names.join(", ")
        )));
    }
    let files = Files { args, protocol, deployment, program: &program, out };
    std::fs::create_dir_all(out).map_err(|e| failed(out, &e))?;
    match target {
        Target::Ssh => unreachable!("see above"),
        Target::Systemd => files.systemd()?,
        Target::Compose => files.compose()?,
        Target::Kubernetes => files.kubernetes()?,
    }
    Ok(Exit::Ok)
}

struct Files<'a> {
    args: &'a Deploy,
    protocol: &'a dyn Protocol,
    deployment: &'a Deployment,
    program: &'a Path,
    out: &'a Path,
}

impl Files<'_> {
    /// Where all nodes listen.
    fn addresses(&self) -> Result<Vec<SocketAddr>> {
        let known = self.deployment.addresses().filter(|all| all.iter().all(|address| address.port() != 0));
        known.ok_or_else(|| {
            let message = "nodes on several machines need `addresses` in the deployment file";
            CommandError::usage(format!(
                "{message}\n  help: give each role one per node, as in \"10.0.0.1:7000\""
            ))
        })
    }

    fn systemd(&self) -> Result<()> {
        let addresses = self.addresses()?;
        let (name, program) = (self.name(), self.program_name());
        let text: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        let file = self.configured(&text, &format!("/var/lib/anabranch/{name}"), "tls", None)?;
        self.put("deployment.toml", &file)?;
        let unit = format!("{name}@.service");
        let node = self.deployment.node_name(NodeIndex(0));
        self.put(&unit, &self.fill(include_str!("target/systemd.service"), &[("node", &node)]))?;
        println!("on each machine, as root, from {}:", self.out.display());
        println!("  useradd --system anabranch");
        println!("  install {} /usr/local/bin/{program}", self.program.display());
        println!("  install -m 644 -D -t /etc/anabranch/{name} deployment.toml");
        if file.contains("\ntls = ") {
            println!(
                "  install -m 400 -o anabranch -D -t /etc/anabranch/{name}/tls authority.pem and its nodes' files"
            );
        }
        println!("  install -m 644 -t /etc/systemd/system {unit}");
        let mut hosts: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for (i, address) in addresses.iter().enumerate() {
            let unit = format!("{name}@{}", self.deployment.node_name(NodeIndex(i as u32)));
            hosts.entry(address.ip()).or_default().push(unit);
        }
        for (host, units) in hosts {
            println!("on {host}:\n  systemctl enable --now {}", units.join(" "));
        }
        Ok(())
    }

    fn compose(&self) -> Result<()> {
        // A name would mean nothing while its container is not there.
        let nodes = self.deployment.layout().nodes() as usize;
        let addresses: Vec<String> = (0..nodes).map(|node| format!("{}:{PORT}", host(node))).collect();
        let file = self.configured(&addresses, "/data", "/tls", Some("0.0.0.0:9100"))?;
        let mut text = self.fill(include_str!("target/compose.head.yaml"), &[("subnet", SUBNET)]);
        let names = (0..nodes).map(|node| self.deployment.node_name(NodeIndex(node as u32)));
        let tls = file.contains("\ntls = ");
        for (i, node) in names.clone().enumerate() {
            text +=
                &self.fill(include_str!("target/compose.node.yaml"), &[("node", &node), ("host", &host(i))]);
            if tls {
                text += "      - ./tls:/tls:ro\n";
            }
        }
        text += "volumes:\n";
        names.for_each(|node| text += &format!("  {node}:\n"));
        self.put("deployment.toml", &file)?;
        self.put("compose.yaml", &text)?;
        self.image()?;
        if tls {
            println!(
                "cp -r FOLDER {0}/tls && rm {0}/tls/authority.key && chown -R 10001 {0}/tls",
                self.out.display()
            );
        }
        println!("docker compose --project-directory {} up --build -d", self.out.display());
        Ok(())
    }

    fn kubernetes(&self) -> Result<()> {
        let sets = self.sets();
        // A pod is called after its set, by number.
        let hosts: Vec<String> =
            sets.iter().flat_map(|set| (0..set.size).map(|i| format!("{}-{i}", set.name))).collect();
        let addresses: Vec<String> = hosts.iter().map(|host| format!("{host}:{PORT}")).collect();
        let file = self.configured(&addresses, "/data", "/tls", Some("0.0.0.0:9100"))?;
        let lines: Vec<String> =
            file.lines().map(|line| format!("    {line}").trim_end().to_string()).collect();
        let config = include_str!("target/kubernetes.config.yaml");
        let mut text = self.fill(config, &[("deployment", &lines.join("\n"))]);
        for host in &hosts {
            text += &self.fill(include_str!("target/kubernetes.node.yaml"), &[("host", host)]);
        }
        let tls = file.contains("\ntls = ");
        let (mut mount, mut volume) = (String::new(), String::new());
        if tls {
            mount += "\n            - name: tls\n              mountPath: /tls";
            volume += "\n        - name: tls\n          secret:\n            secretName: {name}-tls";
        }
        let template = include_str!("target/kubernetes.set.yaml");
        let template = template.replace("{tls_mount}", &mount).replace("{tls_volume}", &volume);
        for set in &sets {
            let size = set.size.to_string();
            text += &self.fill(&template, &[("set", &set.name), ("size", &size), ("prefix", &set.prefix)]);
        }
        self.put("kubernetes.yaml", &text)?;
        self.image()?;
        let (out, image) = (self.out.display(), self.image_name());
        println!("docker build -t {image} {out}    # then push it to the cluster's registry");
        if tls {
            println!(
                "kubectl create secret generic {}-tls --from-file=FOLDER    # without authority.key",
                self.name()
            );
        }
        println!("kubectl apply -f {out}/kubernetes.yaml");
        Ok(())
    }

    /// The deployment file with other places. It is checked with addresses that this machine understands.
    fn configured(
        &self,
        addresses: &[String],
        data: &str,
        tls: &str,
        monitor: Option<&str>,
    ) -> Result<String> {
        let text = read(&self.args.deployment)?;
        let table: Table = text.parse().map_err(|e: toml::de::Error| CommandError::usage(e.to_string()))?;
        let fill = |addresses: &[String]| {
            let mut table = table.clone();
            // All of these files are called alike.
            table.entry("name").or_insert_with(|| self.deployment.name.as_str().into());
            table.insert("data_dir".into(), data.into());
            for (key, place) in [("events_dir", format!("{data}/events")), ("tls", tls.into())] {
                table.get_mut(key).into_iter().for_each(|value| *value = Value::String(place.clone()));
            }
            if let Some(traces) = table.get_mut("traces").and_then(Value::as_table_mut) {
                traces.insert("dir".into(), format!("{data}/traces").into());
            }
            if let Some(listen) = monitor {
                table.insert(
                    "monitor".into(),
                    Table::from_iter([("listen".to_string(), listen.into())]).into(),
                );
            }
            let mut rest = addresses.iter();
            for role in &self.deployment.roles {
                let own = rest.by_ref().take((role.instances * role.partitions) as usize);
                let own: Vec<Value> = own.map(|address| address.as_str().into()).collect();
                // A part of another role may have been left out.
                inner(inner(&mut table, "roles"), &role.name).insert("addresses".into(), own.into());
            }
            toml::to_string(&Value::Table(table)).expect("it was read as TOML")
        };
        let understood = |(i, address): (usize, &String)| match address.parse::<SocketAddr>() {
            Ok(_) => address.clone(),
            Err(_) => format!("{}:{PORT}", host(i)),
        };
        let understood: Vec<String> = addresses.iter().enumerate().map(understood).collect();
        Deployment::parse(&self.out.join("deployment.toml"), &fill(&understood), self.protocol).map_err(
            |mut all| {
                // What is to be mended is the user's file. The lines are those of a text that nobody has seen.
                all.path.clone_from(&self.args.deployment);
                all.errors.iter_mut().for_each(|error| error.line = 0);
                CommandError::usage(format!("{all}\n  note: the nodes get their addresses from the target"))
            },
        )?;
        Ok(fill(addresses))
    }

    /// The recipe of an image with this program.
    fn image(&self) -> Result<()> {
        self.put("Dockerfile", &self.fill(include_str!("target/Dockerfile"), &[]))?;
        let copy = self.out.join(self.program_name());
        std::fs::copy(self.program, &copy).map(drop).map_err(|e| failed(&copy, &e))
    }

    fn sets(&self) -> Vec<Set> {
        let set = |prefix: String, size| {
            let name = format!("{}-{}", self.name(), prefix.replace(['_', '.'], "-").to_lowercase());
            Set { prefix, name, size }
        };
        let of_role = |role: &RoleDeployment| match role.partitions {
            1 => vec![set(role.name.clone(), role.instances)],
            n => (0..role.instances).map(|instance| set(format!("{}.{instance}", role.name), n)).collect(),
        };
        self.deployment.roles.iter().flat_map(of_role).collect()
    }

    fn name(&self) -> String {
        self.deployment.protocol.replace('_', "-").to_lowercase()
    }

    fn image_name(&self) -> String {
        self.args.image.clone().unwrap_or_else(|| format!("{}:latest", self.name()))
    }

    fn program_name(&self) -> String {
        self.program.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// A template with its `{holes}` filled.
    fn fill(&self, template: &str, values: &[(&str, &str)]) -> String {
        let (name, image, program) = (self.name(), self.image_name(), self.program_name());
        let common = [
            ("name", &*name),
            ("image", &image),
            ("program", &program),
            ("protocol", &self.deployment.protocol),
        ];
        let mut text = template.to_string();
        for (hole, value) in common.iter().chain(values) {
            text = text.replace(&format!("{{{hole}}}"), value);
        }
        text
    }

    fn put(&self, file: &str, text: &str) -> Result<()> {
        let path = self.out.join(file);
        std::fs::write(&path, text).map_err(|e| failed(&path, &e))?;
        eprintln!("written: {}", path.display());
        Ok(())
    }
}

fn failed(path: &Path, error: &std::io::Error) -> CommandError {
    CommandError::failure(format!("{} cannot be written: {error}", path.display()))
}

/// A node's host in [`SUBNET`].
fn host(node: usize) -> String {
    format!("10.83.{}.{}", node / 200, node % 200 + 10)
}

/// A table in a table, made if there is none.
fn inner<'t>(table: &'t mut Table, name: &str) -> &'t mut Table {
    let value = table.entry(name).or_insert_with(|| Table::new().into());
    value.as_table_mut().expect("the file was checked")
}

/// Nodes that are named by a number after the same words: those of a role, or of one of its instances if that has
/// partitions.
struct Set {
    prefix: String,
    /// As hosts may be called.
    name: String,
    size: u32,
}
