#!/usr/bin/env bash
# Docker 26.1 (Debian 13): a global job of Swarm that is shown as completed runs on a manager when that manager restarts.
#
# A node that was drained when the job ran does not get the job when it becomes active again, although it gets a global service at once. The job
# stays at "1/1 completed". If that node is the manager, its next start runs the job there, at a time that nobody chose.
#
# Seen:  manager drained: job ran on worker; 0/0 (1/1 completed)
#        manager active: job ran on worker; 0/0 (1/1 completed)
#        manager restarted: job ran on worker manager; 0/0 (2/2 completed)
#
# Needs root and Debian 12 with busybox-static, containerd, iproute2, iptables and runc.
set -euo pipefail
[ -n "${IS_UNSHARED-}" ] || IS_UNSHARED=1 exec unshare --mount --pid --fork --mount-proc bash "$0"
work=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf --one-file-system "$work"' EXIT
cd "$work"
mirror=$(apt-get indextargets --no-release-info --format '$(RELEASE) $(REPO_URI)' | sed -n 's/^bookworm //p' | tail -n 1)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >sources.list
mkdir -p lists/partial none image
apt=(apt-get -qq -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts="$work/none" -o Dir::State::Lists="$work/lists"
  -o Dir::Cache="$work" -o APT::Sandbox::User=root -o Acquire::Languages=none)
"${apt[@]}" update
"${apt[@]}" download 'docker.io=26.1.5*' 'docker-cli=26.1.5*'
for package in *.deb; do dpkg -x "$package" root; done
export PATH=$work/root/usr/bin:$work/root/usr/sbin:$PATH DOCKER_CONFIG=$work
mount -t tmpfs tmpfs /run
echo {} >daemon.json
cp /bin/busybox image
mkdir out

eventually() {
  for _ in $(seq 60); do "$@" >/dev/null 2>&1 && return || sleep 1; done
  echo "timed out: $*" >&2
  exit 1
}
on() { docker --host "unix://$work/$1.sock" "${@:2}"; }
start() { # NODE
  nsenter --net="/run/netns/$1" unshare --mount --uts sh -c 'mount -t tmpfs tmpfs /run && hostname "$0" && exec "$@"' "$1" \
    dockerd --config-file daemon.json --host "unix://$work/$1.sock" --data-root "$work/$1" --storage-driver vfs --bridge none >>log 2>&1 &
  eventually on "$1" version
}
replicas() { on manager service ls --filter "name=$1" --format '{{.Replicas}}'; }
shows() { [[ $(replicas "$1") == *"$2"* ]]; }
report() { echo "$1: job ran on $(xargs <out/runs); $(replicas job)" | tee -a seen; }

ip netns add manager
ip netns add worker
ip -n manager link add eth0 type veth peer eth0 netns worker
ip -n manager address add 192.0.2.1/24 dev eth0
ip -n worker address add 192.0.2.2/24 dev eth0
for node in worker manager; do
  ip -n $node link set lo up
  ip -n $node link set eth0 up
  start $node
  tar -C image -c . | on $node import - box >/dev/null
done
manager=$!
on manager swarm init --advertise-addr 192.0.2.1 >/dev/null
on worker swarm join --token "$(on manager swarm join-token --quiet worker)" 192.0.2.1 >/dev/null
eventually on manager node inspect worker
on manager node update --availability drain manager >/dev/null

create=(on manager service create --detach --no-resolve-image --stop-signal KILL)
"${create[@]}" --name daemon --mode global box /busybox sleep 1d >/dev/null
"${create[@]}" --name job --mode global-job --mount "type=bind,source=$work/out,target=/out" --env 'NODE={{.Node.Hostname}}' \
  box /busybox sh -c 'echo $NODE >>/out/runs' >/dev/null
eventually shows job "1/1 completed"
report "manager drained"

on manager node update --availability active manager >/dev/null
eventually shows daemon 2/2
sleep 30 # gives the job time to start
report "manager active"

kill $manager
wait $manager
start manager
eventually shows job "2/2 completed"
report "manager restarted"
[ "$(cat seen)" = "manager drained: job ran on worker; 0/0 (1/1 completed)
manager active: job ran on worker; 0/0 (1/1 completed)
manager restarted: job ran on worker manager; 0/0 (2/2 completed)" ] || { echo "this has changed" >&2; exit 1; }
