#!/bin/sh
# Builds the images of the container tests without a registry, unless they exist. It needs root and debootstrap.
#
#   anabranch-test-base   a minimal Debian, which stands in for `debian:stable-slim`
#   anabranch-test-host   the same with systemd and sshd, and a user `deployer` who may use sudo
set -eu
exec 9>"${TMPDIR:-/tmp}/anabranch-test-images.lock"
flock 9
if docker image inspect anabranch-test-base anabranch-test-host >/dev/null 2>&1; then exit; fi

root=$(mktemp -d)
trap 'rm -rf --one-file-system "$root"' EXIT
chmod 755 "$root"

import() {
    tar -C "$root" --exclude './var/cache/apt/archives/*.deb' --exclude './usr/share/doc/*' \
        --exclude './usr/share/locale/*' -c . | docker import - "$1" >/dev/null
}

# Programs that are built here need this machine's version of the C library.
suite=$(. /etc/os-release && [ "$ID" = debian ] && echo "$VERSION_CODENAME" || echo stable)
debootstrap --variant=minbase --include=ca-certificates "$suite" "$root" >/dev/null
import anabranch-test-base

printf '#!/bin/sh\nexit 101\n' >"$root/usr/sbin/policy-rc.d"
chmod 755 "$root/usr/sbin/policy-rc.d"
chroot "$root" sh -ec '
    DEBIAN_FRONTEND=noninteractive apt-get install -yqq --no-install-recommends systemd openssh-server sudo
    useradd --create-home --password "*" deployer
    echo "deployer ALL=(ALL) NOPASSWD: ALL" >/etc/sudoers.d/deployer
    echo "PermitRootLogin no" >/etc/ssh/sshd_config.d/no-root.conf
    # These would change the kernel or the consoles, which a container shares with its machine.
    systemctl mask systemd-sysctl systemd-modules-load systemd-binfmt getty.target
' >"$root/install.log" 2>&1 || { cat "$root/install.log" >&2; exit 1; }
import anabranch-test-host
