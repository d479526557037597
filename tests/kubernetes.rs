//! Generated manifests and `update.sh` against a real API server and its controllers. There is no kubelet, so no
//! container runs: the test marks pods as ready.

use crate::targets::{PAXOS, WORKERS, shop};
use crate::workdir::{Server, Workdir};
use std::collections::BTreeSet;

const HOST: &str = "127.78.100.1";

fn control_plane(dir: &Workdir) -> [Server; 4] {
    dir.write("check", r#"{"status": {"phase": "Succeeded"}}"#);
    dir.write("tokens", "secret,admin,1,system:masters\n");
    dir.run(&format!(
        "kubectl config set-cluster test --server https://{HOST}:6443 --insecure-skip-tls-verify
         kubectl config set-credentials admin --token secret
         kubectl config set-context test --cluster test --user admin
         kubectl config use-context test
         openssl genrsa -out accounts.key 2048"
    ));
    let etcd = format!("http://{HOST}:2379");
    let store = dir.serve(
        "etcd",
        &format!("etcd --unsafe-no-fsync --listen-client-urls {etcd} --advertise-client-urls {etcd} --listen-peer-urls http://{HOST}:2380"),
    );
    let api = dir.serve(
        "api",
        &format!(
            "kube-apiserver --etcd-servers {etcd} --bind-address {HOST} --advertise-address {HOST} --cert-dir certs \
             --endpoint-reconciler-type none --token-auth-file tokens --service-cluster-ip-range 10.96.0.0/16 \
             --service-account-issuer https://test.invalid --service-account-key-file accounts.key \
             --service-account-signing-key-file accounts.key --disable-admission-plugins ServiceAccount"
        ),
    );
    dir.until("kubectl get namespace default || tail -n 3 api.log etcd.log", "Active");
    let controllers = dir.serve(
        "controllers",
        "kube-controller-manager --kubeconfig kubeconfig --secure-port 0 --leader-elect=false \
         --controllers statefulset,garbagecollector,disruption",
    );
    dir.write(
        "kubelet.sh",
        r#"while sleep 0.5; do
            pods=$(kubectl get pods --field-selector status.phase=Pending -o name)
            case $pods in *-check) kubectl patch $pods --subresource status -p "$(cat check)" >/dev/null; continue ;; esac
            [ -z "$pods" ] || kubectl patch $pods --subresource status \
                -p '{"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}'
        done"#,
    );
    [dir.serve("kubelet", "sh kubelet.sh"), controllers, api, store]
}

#[test]
#[ignore = "needs kube-apiserver, kube-controller-manager, kubectl and etcd; `.ci/campaigns` runs it"]
fn installations_coexist_and_are_updated_one_instance_at_a_time() {
    let dir = shop();
    if !dir.attempt("which kube-apiserver kube-controller-manager kubectl etcd openssl").0 {
        assert!(std::env::var_os("ANABRANCH_SERVERS").is_none(), "Kubernetes is not installed");
        return eprintln!("SKIPPED: conda-forge has kubernetes-server, kubernetes-client and etcd");
    }
    let _servers = control_plane(&dir);
    let install = |name: &str, settings: &str| {
        dir.write("d.toml", &format!("installation = '{name}'\n{settings}\n{PAXOS}"));
        dir.run("anabranch deploy d.toml --target kubernetes --out out");
        dir.run("WAIT=120 sh out/update.sh")
    };
    let get = |kind: &str, name: &str, field: &str| {
        dir.run(&format!(
            "kubectl get {kind} -l app.kubernetes.io/part-of={name} -o 'jsonpath={{.items[*].{field}}}'"
        ))
    };
    install("one", "");
    install("two", "");
    let untouched = get("statefulset,pod,configmap", "two", "metadata.uid")
        + &get("statefulset", "two", "metadata.generation");
    assert_eq!(get("statefulset", "one", "metadata.generation"), "1 1 1 1 1 1 1");
    assert_eq!(
        get("statefulset", "one", "spec.updateStrategy.type"),
        "OnDelete ".repeat(6) + "RollingUpdate"
    );
    dir.until(
        "kubectl get pdb one-acceptor -o 'jsonpath={.status.expectedPods} {.status.disruptionsAllowed}'",
        "9 1",
    );
    let stored = dir
        .run("kubectl get configmap one -o 'jsonpath={.data.deployment\\.toml}'")
        .parse::<toml::Table>()
        .unwrap();
    assert_eq!(stored["environment"]["TOKEN"].as_str(), Some("a \"{name}\" $HOME"));
    let secret = dir.run("kubectl describe secret one-tls");
    assert!(
        secret.contains("arbiter.2.pem") && !secret.contains("operator") && !secret.contains(".key"),
        "{secret}"
    );

    let revisions = || {
        BTreeSet::from_iter(
            get("pod", "one", "metadata.annotations.anabranch/revision").split(' ').map(String::from),
        )
    };
    let (before, logged) = (revisions(), dir.read("kubelet.log").len());
    install("one", "params.keep = 5000");
    assert!(get("statefulset", "one", "metadata.generation").starts_with("2 2 2 2 2 2 "));
    assert!(revisions().len() == 1 && revisions() != before);
    let log = dir.read("kubelet.log")[logged..].replace("proxy", "proposer").replace("arbiter", "acceptor");
    let instance = |pod: &str| pod.split([' ', '-']).take(2).collect::<Vec<_>>().join(".");
    let mut order =
        Vec::from_iter(log.lines().filter_map(|line| line.strip_prefix("pod/one-")).map(instance));
    order.dedup();
    assert_eq!(
        order.join(" "),
        "proposer.0 proposer.1 acceptor.0 acceptor.1 acceptor.2 replica.2 replica.1 replica.0"
    );

    let pods = get("pod", "one", "metadata.uid");
    dir.fails("sed -i s/Succeeded/Failed/ check; sh out/update.sh restart", "so no node was stopped");
    dir.run("sed -i s/Failed/Succeeded/ check");
    assert_eq!(get("pod", "one", "metadata.uid"), pods);

    let volumes = dir.run("kubectl get pvc -o 'jsonpath={.items[*].metadata.uid}'");
    assert!(
        install("one", "durability = 'speculative'\nsyncs.cut_off = '5s'")
            .contains("stopping all nodes first")
    );
    assert_eq!(dir.run("kubectl get pvc -o 'jsonpath={.items[*].metadata.uid}'"), volumes);
    assert_eq!(
        get("statefulset,pod,configmap", "two", "metadata.uid")
            + &get("statefulset", "two", "metadata.generation"),
        untouched
    );

    dir.write("d.toml", &format!("installation = 'three'\n{WORKERS}"));
    let printed =
        dir.run("anabranch deploy d.toml --target kubernetes --out hosts; WAIT=120 sh hosts/update.sh");
    assert!(printed.contains("configmap/three-init created"), "{printed}");
    assert_eq!(
        get("pod", "three", "metadata.name"),
        "three-host-127-0-0-2-0 three-host-127-0-0-3-0 three-host-127-0-0-4-0"
    );
    dir.until(
        "kubectl get pdb three-hosts -o 'jsonpath={.status.expectedPods} {.status.disruptionsAllowed}'",
        "3 1",
    );
    // The script for single nodes finds a claim, so it would not found them again.
    dir.run("anabranch deploy shop.toml --target kubernetes --out single; sed -n '/^claims()/,/^}/s/shop/three/; /^claims()/,/^}/p' single/update.sh >claims.sh");
    assert_eq!(dir.run(". ./claims.sh; claims"), "data-three-proposer-0-0-0\n");
}
