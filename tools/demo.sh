#!/usr/bin/env bash
# make demo: builds hypercore and demonstrates a cluster of three nodes on this machine: a workload is spawned and served by
# each node, a command runs in a sandbox, and a guest book is deployed with a mirrored database. The node of both dies, both continue elsewhere, and the node returns.
# tools/demo.sh stop (make demo-stop): removes everything except installed packages and ./hypercore.
#
# Each node is an agent with its own network namespace, containerd and /run/netns; a bridge connects the nodes. Variables:
# HYPERCORE_DEMO_DIR  directory of all files
# HYPERCORE_DEMO_ID   part of all names of namespaces and interfaces, up to 5 letters and digits
# HYPERCORE_DEMO_NET  /24 network of the nodes, without its last number
set -euo pipefail
source "$(dirname "$0")/env.sh"

data=$(realpath -m -- "${HYPERCORE_DEMO_DIR:-/var/lib/hypercore-demo}")
id=${HYPERCORE_DEMO_ID:-demo}
net=${HYPERCORE_DEMO_NET:-10.88.77}
hypercore=$root/hypercore
# A self-extracting build is unpacked here, so that demo-stop removes those files too.
export HYPERCORE_CACHE_DIR=$data/cache
port=8080 name=demo
readonly NODES="1 2 3" READY_SECONDS=60 STOP_SECONDS=30 EVENT_SECONDS=90
# All that the demo creates in its directory, which can have other files too.
own=("$data"/{n1,n2,n3,cache,hc})

[ "$(id -u)" = 0 ] || die "the demo must run as root (containers, network namespaces): sudo make demo"

say() { printf '\n== %s\n' "$*"; }
run() { printf '$ %s\n' "$*"; "${@}"; }
netns() { echo "hc$id-$1"; }

# Prints the pid in a file if that process belongs to the demo: its command line contains the demo's directory.
live_pid() {
  local pid
  pid=$(cat "$1" 2>/dev/null) && [ -n "$pid" ] || return 1
  { tr '\0' ' ' <"/proc/$pid/cmdline"; } 2>/dev/null | grep -qF -- "$data" || return 1
  echo "$pid"
}

# Kills the agent of a node, if it runs.
kill_agent() {
  local pid
  if pid=$(live_pid "$data/n$1/agent.pid"); then kill -KILL "$pid" 2>/dev/null || true; fi
}

# wait_for WHAT COMMAND…: waits until a command succeeds; fails after a timeout.
wait_for() {
  local what=$1 deadline=$((SECONDS + EVENT_SECONDS))
  shift
  until "$@" >/dev/null 2>&1; do
    if [ "$SECONDS" -ge "$deadline" ]; then die "timed out after $EVENT_SECONDS s waiting for: $what (logs: $data/*/agent.log)"; fi
    sleep 0.5 # each check starts a process, and the nodes need the CPU too
  done
}

# ---- Nodes

# on_node N COMMAND…: runs a command in the network and mount namespaces of a node.
on_node() {
  local node=$1 keeper
  shift
  keeper=$(live_pid "$data/n$node/mounts.pid") || die "node n$node is not running"
  nsenter --net="/run/netns/$(netns "$node")" --mount="/proc/$keeper/ns/mnt" -- "$@"
}

write_cli() {
  cat >"$data/hc" <<END
#!/bin/sh
# hc N ARGUMENT…: runs hypercore on node N of the demo. hc N sh: starts a shell there.
node=\$1; shift
enter="nsenter --net=/run/netns/hc$id-\$node --mount=/proc/\$(cat "$data/n\$node/mounts.pid")/ns/mnt"
[ "\${1-}" != sh ] || exec \$enter -- sh
HYPERCORE_CACHE_DIR=$data/cache HYPERCORE_DATA_DIR=$data/n\$node exec \$enter --wdns="\$PWD" -- "$hypercore" "\$@"
END
  chmod 755 "$data/hc"
}

hc() { "$data/hc" "$@"; }

# Reports whether a demo has used the directory. Its first file is that of write_cli, which is also removed last.
has_demo() { grep -qs 'runs hypercore on node N of the demo' "$data/hc"; }

# Fails if the demo would take over, and later remove, files that it has not made.
check_directory() {
  local path
  if has_demo; then return; fi
  for path in "${own[@]}"; do
    [ ! -e "$path" ] || die "$path exists and belongs to no demo: set HYPERCORE_DEMO_DIR to an empty directory"
  done
}

# Creates a node's network namespace on the bridge, and a process that keeps its mount namespace alive.
make_node() {
  local node=$1 ns
  ns=$(netns "$node")
  # shellcheck disable=SC2174 # the parent exists
  mkdir -p -m 711 "$data/n$node"
  if [ ! -e "/run/netns/$ns" ]; then
    ip netns add "$ns"
    ip -n "$ns" link set lo up
    ip -n "$(netns lan)" link add "n$node" type veth peer name lan0 netns "$ns"
    ip -n "$(netns lan)" link set "n$node" master lan up
    ip -n "$ns" address add "$net.$node/24" dev lan0
    ip -n "$ns" link set lan0 up
  fi
  live_pid "$data/n$node/mounts.pid" >/dev/null || {
    setsid nsenter --net="/run/netns/$ns" unshare --mount --propagation slave sh -c \
      'mkdir -p /run/netns /run/containerd && mount -t tmpfs tmpfs /run/netns && mount -t tmpfs tmpfs /run/containerd &&
       touch "$0/mounts.ready" && exec tail -f "$0/mounts.ready"' "$data/n$node" </dev/null >/dev/null 2>&1 &
    echo $! >"$data/n$node/mounts.pid"
    wait_for "mounts of node n$node" test -e "$data/n$node/mounts.ready"
  }
}

# Creates the bridge in its own network namespace, and a link to it from this machine.
make_lan() {
  local ns
  ns=$(netns lan)
  if [ -e "/run/netns/$ns" ]; then return; fi
  ip netns add "$ns"
  ip -n "$ns" link add lan type bridge
  ip -n "$ns" link set lan up
  ip link add "hc$id" type veth peer name host netns "$ns"
  ip -n "$ns" link set host master lan up
  ip address add "$net.254/24" dev "hc$id"
  ip link set "hc$id" up
}

# Prints the address with which a new node joins: a token that works once, and the address of node n1.
join_address() { hc 1 node join-token create --json | sed 's/.*"join":"\([^"]*\)".*/\1/'; }

start_agent() {
  local node=$1 join=()
  # A node that is a member already ignores the token.
  if [ "$node" != 1 ] && [ ! -e "$data/n$node/cluster.keyring" ]; then join=(--join "$(join_address)"); fi
  on_node "$node" setsid sh -c 'echo $$ >"$0"; exec "$@"' "$data/n$node/agent.pid" "$hypercore" agent \
    --node-name "n$node" --data-dir "$data/n$node" --state-dir "$data/n$node/state" --containerd-ns "hc$id-n$node" \
    --cluster-bind-addr "$net.$node:7946" --profile lan --respawn-on-node-failure \
    --cluster-base-url localhost --trusted-proxy 127.0.0.0/8 --trusted-proxy ::1 "${join[@]}" </dev/null >>"$data/n$node/agent.log" 2>&1 &
}

wait_ready() {
  local node=$1 deadline=$((SECONDS + READY_SECONDS))
  until on_node "$node" curl --noproxy '*' -fsS -o /dev/null --max-time 2 http://127.0.0.1:8001/readyz 2>/dev/null; do
    if [ "$SECONDS" -ge "$deadline" ]; then
      tail -n 20 "$data/n$node/agent.log" >&2
      die "node n$node did not start; its log is $data/n$node/agent.log"
    fi
    sleep 0.1
  done
}

sees() { [ "$(hc "$1" node list --json --status alive | grep -c '"name"')" = "$2" ]; }
is_gone() { local listed; listed=$(hc "$1" list --json) && ! grep -q "\"name\": \"$name\"" <<<"$listed"; }
page() { curl --noproxy '*' -fsS --max-time 5 -H "Host: $workload.localhost" "http://$net.$1:$port/"; }
is_page() { page "$1" | grep -q "Hello from a container"; }
node_of() { hc 1 list | awk -v name="$1" '$2 == name { print substr($4, 2); exit }'; }
guestbook() { curl --noproxy '*' -fsS --max-time 20 "${@:2}" "http://$net.$1:8081/"; }
show_entry() { guestbook "$1" | grep -oF "$entry"; }

# Creates an image of Debian's static busybox that serves one page, as the tar of an OCI layout.
make_image() {
  local work=$1 rootfs=$1/bundle/rootfs
  umoci init --layout "$work/image"
  umoci new --image "$work/image:latest"
  umoci unpack --image "$work/image:latest" "$work/bundle" 2>/dev/null
  mkdir -p "$rootfs/bin" "$rootfs/www"
  cp "$(static_busybox)" "$rootfs/bin/busybox"
  ln -s busybox "$rootfs/bin/sh"
  echo "Hello from a container that Hypercore runs." >"$rootfs/www/index.html"
  umoci repack --image "$work/image:latest" "$work/bundle" 2>/dev/null
  umoci config --image "$work/image:latest" --config.entrypoint /bin/busybox --config.cmd httpd --config.cmd -f \
    --config.cmd -p --config.cmd 8080 --config.cmd -h --config.cmd /www --config.exposedports 8080/tcp
  sed -i 's/"latest"/"hypercore-demo:latest"/' "$work/image/index.json" # umoci accepts only a tag
  tar -C "$work/image" -cf "$work/image.tar" .
}

show_pages() {
  local node
  for node in $NODES; do
    echo "\$ curl -H 'Host: $workload.localhost' http://$net.$node:$port/   # node n$node"
    wait_for "the page through node n$node" is_page "$node"
    page "$node"
  done
}

# v1 METHOD PATH [JSON]: calls the API for sandboxes on node n1.
v1() {
  on_node 1 curl --noproxy '*' -sS --fail-with-body --max-time 130 -X "$1" -H @- "http://127.0.0.1:8001/v1$2" -d "${3-}" \
    <<<"Authorization: Bearer $(cat "$data/n1/token")"
}

show_sandbox() {
  local sandbox command='{"argv": ["/bin/sh", "-c", "echo Hello from a sandbox."]}'
  run hc 1 spawn "$1" --name box --pool 1 --runtime runc --mem 64 --disk 64m
  echo "\$ curl http://127.0.0.1:8001/v1/vms -d '{\"restore_pool\": \"box\"}'"
  sandbox=$(v1 POST /vms '{"restore_pool": "box"}') || die "cannot claim a sandbox: $sandbox"
  echo "$sandbox"
  sandbox=$(cut -d'"' -f4 <<<"$sandbox")
  echo "\$ curl http://127.0.0.1:8001/v1/vms/$sandbox/exec -d '$command'   # its output, decoded"
  v1 POST "/vms/$sandbox/exec" "$command" | cut -d'"' -f4 | base64 -d
  hc 1 list box
  v1 DELETE "/vms/$sandbox"
  run hc 1 stop box
}

# Fails if packets to some address of the demo's network would leave by another interface.
check_network() {
  local taken
  taken=$(ip -4 route show table all root "$net.0/24" | sed -n 's/.* dev \([^ ]*\).*/\1/p' | grep -vx "hc$id" | head -n 1) || true
  [ -z "$taken" ] || die "the interface $taken uses $net.0/24: set HYPERCORE_DEMO_NET to another network, e.g. 10.88.78"
}

# Reports whether the executable is newer than everything it is built from.
is_built() {
  [ -x "$hypercore" ] &&
    [ -z "$(cd "$root" && find agent cli gossip proto runtime tools main.ts deno.json deno.lock -newer "$hypercore" -print -quit)" ]
}

start() {
  local obstacle
  obstacle=$(container_obstacle)
  [ -z "$obstacle" ] || die "cannot run the demo, because $obstacle"
  check_directory
  "$root/tools/setup.sh" demo guestbook
  check_network
  is_built || "$root/tools/build.sh"
  local node victim image entry
  work=$(mktemp -d) # not local, because the trap runs after this function
  trap 'rm -rf "$work"' EXIT
  # shellcheck disable=SC2174 # the parents get the usual mode
  mkdir -p -m 711 "$data"

  say "three nodes (files and logs in $data)"
  write_cli
  make_lan
  for node in $NODES; do
    make_node "$node"
    live_pid "$data/n$node/agent.pid" >/dev/null || start_agent "$node"
    [ "$node" != 1 ] || wait_ready 1
  done
  for node in $NODES; do wait_ready "$node"; done
  for node in $NODES; do wait_for "node n$node sees all members" sees "$node" 3; done
  hc 1 node list

  say "a sample image, made here and loaded on each node (no registry is needed)"
  make_image "$work"
  for node in $NODES; do image=$(hc "$node" image load "$work/image.tar" | sed -n '1s/ .*//p'); done
  [ -n "$image" ] || die "the sample image could not be loaded"
  echo "$image"

  say "hypercore spawn on node n1; the cluster chooses where the workload runs"
  hc 1 stop "$name" >/dev/null 2>&1 || true # left by an earlier run, like the application
  hc 1 remove guestbook >/dev/null 2>&1 || true
  wait_for "node n1 knows that the name is free" is_gone 1
  run hc 1 spawn --name "$name" --image-ref "$image" --ports "$port:8080" >"$work/spawned"
  cat "$work/spawned"
  workload=$(sed -n '/^[0-9a-f]\{12\}$/p' "$work/spawned" | head -n 1)
  [ -n "$workload" ] || die "spawn printed no id"
  hc 1 list

  say "its page, through every node"
  show_pages

  say "a sandbox: each node keeps a container ready, and a program claims one over HTTP"
  show_sandbox "$image"

  say "a guest book from its Compose file: a web server, and PostgreSQL with each commit on at least two nodes"
  HYPERCORE="$data/hc 1" run "$root/examples/deploy.sh" guestbook --copies 2
  wait_for "the guest book would survive the loss of any node" hc 1 check guestbook
  victim=$(node_of guestbook/db.1)
  [ "$(node_of "$name")" = "$victim" ] || run hc 1 move "$name" --to "n$victim"
  hc 1 list
  entry="Written at $(date +%T), while the database ran on n$victim"
  guestbook 1 --data-urlencode "text=$entry" >/dev/null
  show_entry 1

  say "node n$victim dies: its network is cut and its agent is killed"
  ip -n "$(netns "$victim")" link set lan0 down
  kill_agent "$victim"
  local other=1 began=$SECONDS
  [ "$victim" != 1 ] || other=2
  wait_for "another node takes over" sh -c "! '$data/hc' $other list --json | tr -d ' \n' | grep -q '\"node\":\"n$victim\"'"
  wait_for "the database runs with another copy" show_entry "$other"
  echo "after $((SECONDS - began)) s the database runs on another node, and the entry is still there:"
  show_entry "$other"
  wait_for "the page through node n$other" is_page "$other"
  echo "the first workload has failed over too: it runs elsewhere, under the same id and URL:"
  hc "$other" list
  hc "$other" node list

  say "node n$victim comes back"
  ip -n "$(netns "$victim")" link set lan0 up
  start_agent "$victim"
  wait_ready "$victim"
  for node in $NODES; do wait_for "node n$node sees all members" sees "$node" 3; done
  wait_for "node n$victim has removed its outdated instances" sh -c "[ \"\$('$data/hc' $victim node info | sed -n 's/^workloads *\([0-9]*\) here.*/\1/p')\" = 0 ]"
  hc "$victim" list
  show_pages

  echo "the guest book for your browser: http://$net.1:8081/"

  cat <<END

It works. Go on with:
  alias hc=$data/hc            hc N …: the command line on node N
  hc 1 list                    what runs
  hc 2 exec -it $name sh        a shell inside, from any node
  hc 3 logs -f $name            its log
  hc 1 move $name --to n3       move it; its URL keeps working
  hc 1 events                  follow the cluster's events
  hc 1 stop $name               stop it
  hc 1 apps guestbook          the application; hc 1 logs guestbook, scale guestbook/web=3, remove guestbook
  make demo-stop               end the demo and leave the machine as it was
END
}

stop() {
  has_demo || { echo "no demo is there"; return 0; }
  local node dir ns
  # All data is deleted below, so nothing needs an orderly end, which could wait for a dead node.
  for node in $NODES; do kill_agent "$node"; done
  for node in $NODES; do
    ip -n "$(netns "$node")" link delete hc-tunnel 2>/dev/null || true # lets wireguard-go remove its socket
    end_node "$node"
  done
  cut -d' ' -f5 /proc/self/mountinfo | sort -r | while IFS= read -r dir; do
    printf -v dir %b "${dir//\\/\\0}" # the kernel writes a space as \040
    case $dir/ in "$data"/n[123]/*) umount -l "$dir" ;; esac
  done
  for ns in $NODES lan; do
    if [ -e "/run/netns/$(netns "$ns")" ]; then ip netns delete "$(netns "$ns")"; fi
  done
  ip link delete "hc$id" 2>/dev/null || true # usually removed with the bridge's namespace
  rm -rf --one-file-system -- "${own[@]}"
  rmdir -- "$data" 2>/dev/null || echo "left $data, which has other files" >&2
  echo "the demo is gone: agents, containers, networks and its files in $data. Installed packages and ./hypercore stay."
}

# Prints the cgroups of a node's containers and daemons, the innermost first.
cgroups_of() { find /sys/fs/cgroup -depth -type d -path "*/hc$id-n$1*" 2>/dev/null || true; }

# Kills the processes in a node's network and cgroups, and removes the cgroups. The end of the storage daemons fails all requests to
# mirrored volumes, for which containers and unmounts would wait. The node's mount namespace is held open meanwhile: its last user unmounts
# the volumes, and a storage daemon would then wait for itself.
end_node() {
  local node=$1 dir pid pids killed="" mounts=/dev/null deadline=$((SECONDS + STOP_SECONDS))
  if pid=$(live_pid "$data/n$node/mounts.pid"); then mounts=/proc/$pid/ns/mnt; fi
  while :; do
    pids=$(ip netns pids "$(netns "$node")" 2>/dev/null) || true
    for dir in $(cgroups_of "$node"); do
      if [ -e "$dir/freezer.state" ]; then echo THAWED >"$dir/freezer.state" || true; fi
      pids+=" $(cat "$dir/cgroup.procs" || true)"
      rmdir "$dir" || true
    done 2>/dev/null
    # A process is no longer listed once its first thread has ended.
    for pid in $killed; do [ -z "$(readlink /proc/"$pid"/task/*/ns/mnt)" ] || pids+=" $pid"; done
    [ -n "$pids" ] || return 0
    [ "$SECONDS" -lt "$deadline" ] || die "cannot end the processes of node n$node ($(echo $pids)); try again, or reboot"
    kill -KILL $pids 2>/dev/null || true
    killed=$pids
    sleep 0.1
  done 9<"$mounts"
}

case ${1:-start} in
  start) start ;;
  stop) stop ;;
  *) die "usage: tools/demo.sh [start|stop]" ;;
esac
