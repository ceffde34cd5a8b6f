#!/usr/bin/env bash
# Run a command with the Slurm of another Debian release in place of this machine's; as root, on Debian with debootstrap.
#
#   tests/cluster/with_slurm.sh trixie make test-slurm
#
# The release is installed once, under ~/.cache/kuiper/debian. Only the command sees it: it has a /usr of its own.
set -euo pipefail
(($# > 1)) || { sed -n 's/^# \?//; 2,6p' "$0"; exit 2; }
root=${XDG_CACHE_HOME:-$HOME/.cache}/kuiper/debian/$1
packages=(slurmctld slurmd slurmdbd slurm-client)

if [ ! -e "$root/ready" ]; then
  mkdir -p "$root"
  debootstrap --variant=minbase "$1" "$root" http://deb.debian.org/debian sid
  install /dev/stdin "$root/usr/sbin/policy-rc.d" <<< $'#!/bin/sh\nexit 101'  # start no daemons
  DEBIAN_FRONTEND=noninteractive chroot "$root" apt-get install -y --no-install-recommends "${packages[@]}" openssh-server
  touch "$root/ready"
fi

# Programs of both releases run with the libraries of the newer one.
libc=(dpkg-query --show '--showformat=${Version}' libc6)
layers=$root/usr:/usr
dpkg --compare-versions "$(chroot "$root" "${libc[@]}")" gt "$("${libc[@]}")" || layers=/usr:$root/usr
own="$(chroot "$root" dpkg --listfiles "${packages[@]}" | grep -E '^/usr/s?bin/') $(echo /usr/lib/*/slurm-wlm)"

exec unshare --mount bash -ec '
  mount -t overlay overlay -o "lowerdir=$2" /usr
  for path in $3; do mount --bind "$1$path" "$path"; done
  exec "${@:4}"' bash "$root" "$layers" "$own" "${@:2}"
