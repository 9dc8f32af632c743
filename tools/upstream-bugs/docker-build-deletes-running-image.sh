#!/usr/bin/env bash
# Docker 28.5 (Debian sid) with the containerd image store: a build deletes the image of a running container if it takes its tag.
#
# The classic store keeps that image without a name, and `docker image rm --force` refuses to delete it in both. Afterwards, the version that
# runs can neither be started a second time nor be saved by `docker commit`.
#
# Seen:  containerd store false: rm fails, inspect works, commit works
#        containerd store true: rm fails, inspect fails, commit fails
#
# Needs root and Debian 12 with busybox-static and runc.
set -euo pipefail
[ -n "${IS_UNSHARED-}" ] || IS_UNSHARED=1 exec unshare --mount --pid --fork --mount-proc bash "$0"
work=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf --one-file-system "$work"' EXIT
cd "$work"
mirror=$(apt-get indextargets --no-release-info --format '$(RELEASE) $(REPO_URI)' | sed -n 's/^bookworm //p' | tail -n 1)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" >sources.list
mkdir -p lists/partial none image
apt=(apt-get -qq -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts="$work/none" -o Dir::State::Lists="$work/lists"
  -o Dir::Cache="$work" -o APT::Sandbox::User=root -o Acquire::Languages=none)
"${apt[@]}" update
"${apt[@]}" download 'docker.io=28.5.2*' 'docker-cli=28.5.2*' 'docker-buildx=0.29.1*' 'containerd=2.1.*'
for package in *.deb; do dpkg -x "$package" root; done
export PATH=$work/root/usr/bin:$work/root/usr/sbin:$PATH DOCKER_HOST=unix:///run/docker.sock DOCKER_CONFIG=$work/root/usr/libexec/docker
mount -t tmpfs tmpfs /run
cp /bin/busybox image

build() { printf 'FROM scratch\nCOPY busybox /\nENV VERSION=%s\n' "$1" | docker build --quiet --tag site --file - image >/dev/null; }
outcome() { if docker "$@" >>log 2>&1; then echo works; else echo fails; fi; }

for store in false true; do
  echo "{\"features\": {\"containerd-snapshotter\": $store}}" >daemon.json
  unshare --net --mount dockerd --config-file daemon.json --data-root "$work/data-$store" --bridge none --iptables=false >>log 2>&1 &
  for _ in $(seq 300); do docker version >/dev/null 2>&1 && break || sleep 0.2; done
  build 1
  docker run --detach --network none --name site site /busybox sleep 1d >/dev/null
  image=$(docker container inspect --format '{{.Image}}' site)
  removal=$(outcome image rm --force "$image")
  build 2
  sleep 5 # for containerd's garbage collection
  echo "containerd store $store: rm $removal, inspect $(outcome image inspect "$image"), commit $(outcome commit site)" | tee -a seen
  docker rm --force site >/dev/null
  kill $!
  wait
done
[ "$(cat seen)" = "containerd store false: rm fails, inspect works, commit works
containerd store true: rm fails, inspect fails, commit fails" ] || { echo "this has changed" >&2; exit 1; }
