#!/bin/bash
# Deploys scaled MultiPaxos with TLS to a one-node Kubernetes cluster, and checks that it serves and keeps all
# acknowledged writes while pods are deleted and updated. CI does not run it. It takes about 5 minutes on two cores.
#
#   tests/containers/pods.sh [PROGRAM]      PROGRAM is target/debug/anabranch by default
#
# It needs root, Docker, `strip`, Debian's packages, and what images.sh needs. It pulls no images. It installs
# Kubernetes and etcd from conda-forge with micromamba, unless ANABRANCH_CONDA names an environment that has them.
#
# The whole cluster runs in one container with its own network and cgroup namespaces, and changes no kernel-wide
# setting. The script removes what it creates, except for the images of images.sh.
set -euo pipefail
shopt -s inherit_errexit

say() { printf '%4d s  %s\n' $SECONDS "$*"; }
fail() { echo "FAILED: $*" >&2; exit 1; }

# Prints a command's output only if it fails.
quiet() {
    local output
    output=$("$@" 2>&1) || fail "$*: $output"
}

# Runs a command until it succeeds, for at most two minutes.
retry() {
    local output deadline=$((SECONDS + 120))
    until output=$("$@" 2>&1); do
        ((SECONDS < deadline)) || fail "$*: $output"
        sleep 1
    done
}

# Runs on the machine: builds the images, and runs `cluster` and `checks` in the container.
machine() {
    local program=${1:-target/debug/anabranch} conda=${ANABRANCH_CONDA-}
    work=$(mktemp -d) name=anabranch-test-pods-$$
    trap 'docker rm -fv $name &>/dev/null || :; docker rmi ${image-} $name:pause &>/dev/null || :; rm -rf "$work"' EXIT
    strip -o "$work/anabranch" "$program"
    cp "$0" "$work/pods.sh"
    sh "$(dirname "$0")/images.sh"
    if [ -z "$conda" ]; then
        conda=$work/conda
        quiet micromamba create -y -p "$conda" -c conda-forge kubernetes-{server,node,client}=1.34 etcd
    fi
    conda=$(realpath "$conda")

    cd "$work"
    cat >kv.toml <<END
protocol = "multi_paxos_scaled"
installation = "kv"
tls = "tls"
roles.proposer.instances = 2
roles.proxy.partitions = 2
roles.acceptor = { instances = 3, partitions = 2 }
roles.replica.instances = 3
END
    { cat kv.toml; echo 'params.keep = 5000'; } >changed.toml
    quiet ./anabranch certify kv.toml
    image=$(./anabranch deploy kv.toml --target kubernetes --out first --image $name | awk '/^docker build/ { print $4 }')
    quiet ./anabranch deploy changed.toml --target kubernetes --out second --image $name
    quiet docker build --force-rm --build-arg BASE=anabranch-test-base -t $image first
    quiet docker build --force-rm -t $name:pause - <<<$'FROM anabranch-test-base\nENTRYPOINT ["sleep", "infinity"]'
    docker save -o images.tar $image $name:pause
    say "built the image of $(./anabranch --version)"

    # Docker's default profiles forbid `pivot_root` and `mount`, which runc needs. containerd's overlay mounts need a
    # volume, because they cannot be stacked on the container's own.
    quiet docker run -d --init --name $name --hostname node --cgroupns private \
        --cap-add SYS_ADMIN --cap-add NET_ADMIN --cap-add SYS_PTRACE \
        --security-opt seccomp=unconfined --security-opt apparmor=unconfined \
        --sysctl net.ipv4.ip_forward=1 --tmpfs /run:exec -v /var/lib/containerd -v /var/lib/kubelet -v /volumes \
        -v "$work:/test:ro" -v "$conda:/conda:ro" anabranch-test-base sleep 3600
    docker exec $name bash /test/pods.sh --inside $name:pause $SECONDS
}

# Everything below runs in the container.

serve() { "$@" &>"/var/log/$1.log" & }

# Stands in for CoreDNS: gives dnsmasq the names and addresses of all Services.
publish_names() {
    while sleep 1; do
        kubectl get services --no-headers 2>/dev/null |
            awk '$3 != "None" { print $3, $1 ".default.svc.cluster.local" }' >/run/names.new || continue
        cmp -s /run/names.new /run/names/hosts || cp /run/names.new /run/names/hosts
    done
}

cluster() {
    local pause=$1 address token etcd=http://127.0.0.1:2379
    address=$(hostname -i)
    quiet apt-get update
    quiet apt-get install -y --no-install-recommends \
        containerd runc containernetworking-plugins iptables conntrack iproute2 dnsmasq-base

    # Only the container's own cgroups and network settings become writable. The rest of /proc/sys stays read-only.
    for cgroup in $(findmnt -nlo TARGET -t cgroup,cgroup2); do mount -o remount,bind,rw "$cgroup"; done
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,rw /proc/sys/net
    # The kubelet insists on writing these settings and on reading the kernel's log, so it gets private stand-ins.
    for setting in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}; do
        cat "/proc/sys/$setting" >"/run/${setting##*/}"
        mount --bind "/run/${setting##*/}" "/proc/sys/$setting"
    done
    ln -s /dev/null /dev/kmsg
    mount --make-rshared /
    update-alternatives --quiet --set iptables /usr/sbin/iptables-legacy

    mkdir -p /cluster /etc/cni/net.d /run/names
    cd /cluster
    cat >/etc/cni/net.d/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp",
 "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
    cat >containerd.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$pause"
restrict_oom_score_adj = true
disable_apparmor = true
cni.bin_dir = "/usr/lib/cni"
END
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: false}, webhook: {enabled: true}}
failSwapOn: false
evictionHard: {memory.available: 100Mi}
imageGCHighThresholdPercent: 100
clusterDNS: [$address]
clusterDomain: cluster.local
resolvConf: ""
END
    token=$(openssl rand -hex 16)
    echo "$token,admin,1,system:masters" >tokens
    quiet openssl req -x509 -newkey rsa:2048 -nodes -subj /O=system:masters/CN=api -keyout api.key -out api.crt
    {
        kubectl config set-cluster test --server https://127.0.0.1:6443 --insecure-skip-tls-verify
        kubectl config set-credentials admin --token "$token"
        kubectl config set-context test --cluster test --user admin
        kubectl config use-context test
    } >/dev/null

    serve containerd --config containerd.toml
    serve etcd --unsafe-no-fsync --listen-client-urls $etcd --advertise-client-urls $etcd
    serve kube-apiserver --etcd-servers $etcd --cert-dir certs --token-auth-file tokens --authorization-mode RBAC \
        --service-cluster-ip-range 10.96.0.0/16 --service-account-issuer https://test.invalid \
        --service-account-key-file api.key --service-account-signing-key-file api.key \
        --kubelet-client-certificate api.crt --kubelet-client-key api.key
    retry ctr --namespace k8s.io images import /test/images.tar
    retry kubectl get namespace default
    serve kube-controller-manager --kubeconfig $KUBECONFIG --secure-port 0 --leader-elect=false
    serve kube-scheduler --kubeconfig $KUBECONFIG --secure-port 0 --leader-elect=false
    serve kubelet --kubeconfig $KUBECONFIG --config kubelet.yaml --client-ca-file api.crt
    serve kube-proxy --kubeconfig $KUBECONFIG --cluster-cidr 10.244.0.0/24 --conntrack-max-per-core 0 \
        --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
    serve dnsmasq --keep-in-foreground --log-facility - --no-resolv --no-hosts --local /#/ --hostsdir /run/names
    serve publish_names
    printf 'nameserver %s\nsearch default.svc.cluster.local\n' "$address" >/etc/resolv.conf

    # One volume for each pod.
    for number in $(seq "$(grep -c 'pod-name:' /test/first/kubernetes.yaml)"); do
        mkdir "/volumes/$number"
        echo "---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: volume-$number}, spec: {
  capacity: {storage: 10Gi}, accessModes: [ReadWriteOnce], local: {path: /volumes/$number},
  nodeAffinity: {required: {nodeSelectorTerms: [
    {matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}}"
    done | kubectl create -f - >/dev/null
    retry kubectl wait --for condition=Ready node/node
    retry kubectl get serviceaccount default
    say "started $(kubectl get node node -o \
        'jsonpath=Kubernetes {.status.nodeInfo.kubeletVersion} with {.status.nodeInfo.containerRuntimeVersion}')"
}

call() { /test/anabranch call /test/first/client.toml "$@" --timeout 1min; }

# Prints one field of each pod.
pods() { kubectl get pods -l app.kubernetes.io/part-of=kv --no-headers -o "custom-columns=:$1"; }

# Writes a random value under a new key, and records it once it is acknowledged.
write() {
    local key=$SRANDOM$SRANDOM value=$SRANDOM
    quiet call submit "Put(\"$key\", \"$value\")"
    echo "$key $value" >>/run/acknowledged
}

write_some() { for _ in {1..5}; do write; done; }

# Waits for all nodes, then reads every acknowledged value. The argument says what happened before.
verify() {
    local key value found
    retry kubectl wait --for condition=Ready --timeout 5s pod $names
    quiet /test/anabranch status /test/first/client.toml --wait 2min
    while read -r key value; do
        found=$(call read "Get(\"$key\")")
        [[ $found == *\"$value\"* ]] || fail "$1: key $key has $found instead of $value"
    done </run/acknowledged
    # Kubernetes delays repeated restarts, so nodes that share fate with a deleted pod must restart in place.
    found=$(pods '.status.containerStatuses[0].restartCount' | sort -u)
    [ "$found" = 0 ] || fail "$1: Kubernetes restarted a container"
    say "$1: all nodes are healthy, and all $(wc -l </run/acknowledged) acknowledged values are there"
}

# Succeeds if no pod has one of the given UIDs.
gone() {
    local uids
    uids=$(pods .metadata.uid) && ! grep -Fx "$1" <<<"$uids"
}

# `kubectl delete` can mistake a pod's successor for the pod and wait indefinitely, so this function waits by UID.
delete() {
    local uids
    uids=$(kubectl get pod "$@" --no-headers -o custom-columns=:.metadata.uid)
    quiet kubectl delete pod "$@" --wait=false
    retry gone "$uids"
}

update() { timeout 6m sh "/test/$1/update.sh" &>/run/update || fail "update.sh, exit code $?: $(cat /run/update)"; }

checks() {
    local before writer
    update first
    names=$(pods .metadata.name)
    write_some
    verify "installed $(wc -l <<<"$names") pods"

    # Both proposers are deleted in turn, since either may lead. The cordon keeps the pod away during the writes.
    for pod in kv-proposer-0 kv-proposer-1 kv-acceptor-0-1 kv-replica-0; do
        quiet kubectl cordon node
        delete $pod
        write_some
        quiet kubectl uncordon node
        verify "deleted $pod and wrote without it"
    done

    delete $names
    write_some
    verify "deleted all pods"

    before=$(pods .metadata.uid)
    while [ ! -e /run/updated ]; do write; sleep 1; done &
    writer=$!
    update second
    touch /run/updated
    wait $writer || fail "a write failed during the rolling update"
    grep -q '^updating ' /run/update || fail "update.sh did not choose a rolling update: $(cat /run/update)"
    quiet gone "$before"
    quiet kubectl exec kv-replica-0 -- grep 'keep = 5000' /etc/anabranch/deployment.toml
    verify "wrote during a rolling update of a param"
}

diagnose() {
    tail -n 5 /var/log/{containerd,kube*}.log
    kubectl get pods
    kubectl get events --field-selector type=Warning --sort-by .lastTimestamp | tail -n 20
    kubectl logs -l app.kubernetes.io/part-of=kv --prefix --tail 5
}

if [ "${1-}" = --inside ]; then
    export PATH=$PATH:/conda/bin KUBECONFIG=/cluster/kubeconfig
    SECONDS=$3
    trap 'diagnose >&2 || :' EXIT
    cluster "$2"
    checks
    trap - EXIT
    say passed
else
    machine "$@"
fi
