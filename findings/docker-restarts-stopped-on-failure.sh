#!/usr/bin/env bash
# Docker 26.1 (Debian 13): when dockerd starts, it starts a container with `--restart on-failure` that was stopped by `docker stop`.
#
# That is known of the policy `always`. For `on-failure` the daemon looks only at the exit code, which is 143 or 137 if the program has not
# handled the stop signal. So a retired service can return with the next reboot.
#
# Seen:  on-failure: running
#        unless-stopped: exited
#
# Needs root and Debian 12 with busybox-static, containerd and runc.
set -euo pipefail
[ -n "${IS_UNSHARED-}" ] || IS_UNSHARED=1 exec unshare --mount --pid --fork --mount-proc bash "$0"
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf --one-file-system "$work"' EXIT
cd "$work"
mirror=$(apt-get indextargets --no-release-info --format '$(RELEASE) $(REPO_URI)' | sed -n 's/^bookworm //p' | tail -n 1)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >sources.list
mkdir -p lists/partial none image
apt=(apt-get -qq -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts="$work/none" -o Dir::State::Lists="$work/lists"
  -o Dir::Cache="$work" -o APT::Sandbox::User=root -o Acquire::Languages=none)
"${apt[@]}" update
"${apt[@]}" download 'docker.io=26.1.5*' 'docker-cli=26.1.5*'
for package in *.deb; do dpkg -x "$package" root; done
export PATH=$work/root/usr/bin:$work/root/usr/sbin:$PATH DOCKER_HOST=unix:///run/docker.sock DOCKER_CONFIG=$work
mount -t tmpfs tmpfs /run
echo {} >daemon.json

start() {
  unshare --net dockerd --config-file daemon.json --data-root "$work/data" --storage-driver vfs --bridge none --iptables=false >>log 2>&1 &
  for _ in $(seq 300); do docker version >/dev/null 2>&1 && return || sleep 0.2; done
  tail log >&2
  exit 1
}

start
cp /bin/busybox image
tar -C image -c . | docker import - box >/dev/null
for policy in on-failure unless-stopped; do
  docker run --detach --network none --name $policy --restart $policy box /busybox sleep 1d >/dev/null
  docker stop --time 0 $policy >/dev/null
done
kill $!
wait
start
seen=$(docker inspect --format '{{.HostConfig.RestartPolicy.Name}}: {{.State.Status}}' on-failure unless-stopped)
docker rm --force on-failure unless-stopped >/dev/null
echo "$seen"
[ "$seen" = "on-failure: running
unless-stopped: exited" ] || { echo "this has changed" >&2; exit 1; }
