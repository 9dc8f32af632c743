#!/usr/bin/env bash
# containerd 1.7.24: a task that ends while the daemon is down is gone after the daemon's restart, and its exit code with it.
#
# The shim has kept the exit code, and 1.6.20 reports it. 1.7.24 takes a shim without processes for a leftover and removes it. So a
# client cannot tell a job that has succeeded during an upgrade of containerd from one that a reboot has interrupted.
#
# Seen:  1.6.20: STOPPED
#        1.7.24: no task
#
# Needs root on Debian 12, runc and busybox-static.
set -euo pipefail
[ -n "${IS_UNSHARED-}" ] || IS_UNSHARED=1 exec unshare --mount --pid --fork --mount-proc bash "$0"
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
cd "$work"
mirror=$(apt-get indextargets --no-release-info --format '$(RELEASE) $(REPO_URI)' | sed -n 's/^bookworm //p' | tail -n 1)
printf "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror %s main\n" bookworm trixie >sources.list
mkdir -p lists/partial none root
apt=(apt-get -qq -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts="$work/none" -o Dir::State::Lists="$work/lists"
  -o Dir::Cache="$work" -o APT::Sandbox::User=root -o Acquire::Languages=none)
"${apt[@]}" update
"${apt[@]}" download 'containerd=1.6.20*' 'containerd=1.7.24*'
mount -t tmpfs tmpfs /run
cp /bin/busybox root
printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]\n' >config.toml

start() {
  containerd --config config.toml --root "$work/$version/data" &>>log &
  daemon=$!
  for _ in $(seq 100); do ctr version &>/dev/null && break || sleep 0.2; done
}

for version in 1.6.20 1.7.24; do
  dpkg -x containerd_"$version"*.deb "$version"
  PATH=$work/$version/usr/bin:$PATH
  start
  ctr run --detach --null-io --cgroup "" --rootfs "$work/root" job /busybox sh -c "until [ -e /$version ]; do /busybox sleep 0.1; done"
  pid=$(ctr tasks list | awk '$1 == "job" { print $2 }')
  kill "$daemon" && wait "$daemon"
  touch "root/$version"
  while [ -e "/proc/$pid" ]; do sleep 0.1; done
  start
  status=$(ctr tasks list | awk '$1 == "job" { print $3 }')
  echo "$version: ${status:-no task}" | tee -a seen
  ctr containers delete job
  kill "$daemon" && wait "$daemon"
done
[ "$(cat seen)" = $'1.6.20: STOPPED\n1.7.24: no task' ] || { echo "this has changed" >&2; exit 1; }
