#!/usr/bin/env bash
# Docker Compose 5.5.1 with Docker 26.1: after a change to a network's definition, `up` succeeds, and the services cannot resolve each other.
#
# A new label is enough. Compose recreates the network, and connects the existing containers to it without their service names and aliases.
# Neither a second `up` nor `restart` repairs that. Only new containers get the names again.
#
# Seen:  up: db resolves, postgres resolves
#        up with a new label: db is unknown, postgres is unknown
#        second up: db is unknown, postgres is unknown
#        restart: db is unknown, postgres is unknown
#        up --force-recreate: db resolves, postgres resolves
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
micromamba create -yqp "$work/5.5.1" -c conda-forge --override-channels docker-compose=5.5.1 >/dev/null
export PATH=$work/root/usr/bin:$work/root/usr/sbin:$PATH DOCKER_HOST=unix:///run/docker.sock DOCKER_CONFIG=$work
mount -t tmpfs tmpfs /run
echo {} >daemon.json
unshare --net --mount dockerd --config-file daemon.json --data-root "$work/data" --storage-driver vfs >log 2>&1 &
for _ in $(seq 300); do docker version >/dev/null 2>&1 && break || sleep 0.2; done
cp /bin/busybox image
tar -C image -c . | docker import --change 'CMD ["/busybox", "sleep", "1d"]' --change 'STOPSIGNAL SIGKILL' - box >/dev/null
compose() { "5.5.1/bin/docker-compose" --progress quiet "$@" </dev/null; }

cat >compose.yaml <<'END'
services:
  db: { image: box, networks: { default: { aliases: [postgres] } } }
  web: { image: box }
networks:
  default: { labels: { team: $TEAM } }
END
lookup() { if compose exec -T web /busybox ping -c 1 "$1" >/dev/null 2>&1; then echo "$1 resolves"; else echo "$1 is unknown"; fi; }
step() { # TITLE ARGUMENT…
  compose "${@:2}"
  echo "$1: $(lookup db), $(lookup postgres)" | tee -a seen
}

export TEAM=red
step up up --wait
TEAM=blue
step "up with a new label" up --wait
step "second up" up --wait
step restart restart
step "up --force-recreate" up --wait --force-recreate
compose down
[ "$(cat seen)" = "up: db resolves, postgres resolves
up with a new label: db is unknown, postgres is unknown
second up: db is unknown, postgres is unknown
restart: db is unknown, postgres is unknown
up --force-recreate: db resolves, postgres resolves" ] || { echo "this has changed" >&2; exit 1; }
