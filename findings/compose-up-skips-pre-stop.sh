#!/usr/bin/env bash
# Docker Compose 5.1.4 and 5.5.1: `pre_stop` hooks do not run when `up` replaces a container.
#
# `restart` and `down` run them. So a hook that drains a server or saves its state works when it is tried by hand, and is silently skipped in
# every update. Version 5.5.1 also skips the hooks when it scales a service down.
#
# Seen:  5.1.4 up --detach --force-recreate: post_start
#        5.1.4 restart: pre_stop post_start
#        5.1.4 up --detach --scale web=0: pre_stop
#        5.1.4 down: pre_stop
#        5.5.1 up --detach --force-recreate: post_start
#        5.5.1 restart: pre_stop post_start
#        5.5.1 up --detach --scale web=0: no hook
#        5.5.1 down: pre_stop
#
# Needs root, micromamba, and Debian 12 with busybox-static, containerd, iptables and runc.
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
micromamba create -yqp "$work/5.1.4" -c conda-forge --override-channels docker-compose=5.1.4 >/dev/null
micromamba create -yqp "$work/5.5.1" -c conda-forge --override-channels docker-compose=5.5.1 >/dev/null
export PATH=$work/root/usr/bin:$work/root/usr/sbin:$PATH DOCKER_HOST=unix:///run/docker.sock DOCKER_CONFIG=$work
mount -t tmpfs tmpfs /run
echo {} >daemon.json
unshare --net --mount dockerd --config-file daemon.json --data-root "$work/data" --storage-driver vfs >log 2>&1 &
for _ in $(seq 300); do docker version >/dev/null 2>&1 && break || sleep 0.2; done
cp /bin/busybox image
tar -C image -c . | docker import --change 'CMD ["/busybox", "sleep", "1d"]' --change 'STOPSIGNAL SIGKILL' - box >/dev/null
compose() { "$version/bin/docker-compose" --progress quiet "$@" </dev/null; }

mkdir out
cat >compose.yaml <<'END'
services:
  web:
    image: box
    volumes: ["./out:/out"]
    post_start: [{ command: [/busybox, sh, -c, "echo post_start >>/out/hooks"] }]
    pre_stop: [{ command: [/busybox, sh, -c, "echo pre_stop >>/out/hooks"] }]
END
for version in 5.1.4 5.5.1; do
  for command in "up --detach --force-recreate" restart "up --detach --scale web=0" down; do
    compose up --detach
    : >out/hooks
    compose $command
    hooks=$(xargs <out/hooks)
    echo "$version $command: ${hooks:-no hook}" | tee -a seen
  done
done
[ "$(cat seen)" = "5.1.4 up --detach --force-recreate: post_start
5.1.4 restart: pre_stop post_start
5.1.4 up --detach --scale web=0: pre_stop
5.1.4 down: pre_stop
5.5.1 up --detach --force-recreate: post_start
5.5.1 restart: pre_stop post_start
5.5.1 up --detach --scale web=0: no hook
5.5.1 down: pre_stop" ] || { echo "this has changed" >&2; exit 1; }
