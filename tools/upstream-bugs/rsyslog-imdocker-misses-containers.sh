#!/usr/bin/env bash
# rsyslog 8.2504 with Docker 26.1 (Debian 13): the input module imdocker stops shipping the lines of a container after `docker restart`.
# And once the newest container has been removed, as by `docker run --rm`, imdocker finds no new container any more.
#
# imdocker polls the list of containers with the filter `since`, set to the newest container that it has seen. A restarted container keeps its
# creation time, so it never matches again. If the container in the filter is gone, Docker rejects every poll. rsyslog reports neither case.
#
# Seen:  first: shipped
#        second: shipped
#        first after its restart: not shipped
#        third: shipped
#        fourth after the removal of third: not shipped
#        rsyslog's errors: 0
#
# Needs root and Debian 12 with busybox-static, containerd and runc.
set -euo pipefail
[ -n "${IS_UNSHARED-}" ] || IS_UNSHARED=1 exec unshare --mount --pid --fork --mount-proc bash "$0"
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf --one-file-system "$work"' EXIT
cd "$work"
mirror=$(apt-get indextargets --no-release-info --format '$(RELEASE) $(REPO_URI)' | sed -n 's/^bookworm //p' | tail -n 1)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >sources.list
mkdir -p lists/partial archives/partial none image
touch status
apt=(apt-get -qq -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts="$work/none" -o Dir::State::Lists="$work/lists"
  -o Dir::State::status="$work/status" -o Dir::Cache="$work" -o APT::Sandbox::User=root -o Acquire::Languages=none)
"${apt[@]}" update
"${apt[@]}" download 'docker.io=26.1.5*' 'docker-cli=26.1.5*'
"${apt[@]}" install --yes --download-only --no-install-recommends 'rsyslog-docker=8.2504.*'
for package in *.deb; do dpkg -x "$package" docker; done
for package in archives/*.deb; do dpkg -x "$package" rsyslog; done
export PATH=$work/docker/usr/bin:$work/docker/usr/sbin:$PATH DOCKER_HOST=unix:///run/docker.sock DOCKER_CONFIG=$work
mount -t tmpfs tmpfs /run
echo {} >daemon.json
unshare --net dockerd --config-file daemon.json --data-root "$work/data" --storage-driver vfs --bridge none --iptables=false >log 2>&1 &
for _ in $(seq 300); do docker version >/dev/null 2>&1 && break || sleep 0.2; done
cp /bin/busybox image
tar -C image -c . | docker import - box >/dev/null

# rsyslog needs the C library of Debian 13, so it runs in a chroot.
ln -s usr/lib usr/lib64 rsyslog
mkdir -p rsyslog/dev rsyslog/run
touch rsyslog/{dev/null,dev/urandom,run/docker.sock,lines,errors}
for file in dev/null dev/urandom run/docker.sock; do mount --bind "/$file" "rsyslog/$file"; done
trap 'kill $(jobs -p) 2>/dev/null; wait; umount rsyslog/dev/* rsyslog/run/docker.sock; rm -rf --one-file-system "$work"' EXIT
cat >rsyslog/rsyslog.conf <<'END'
global(processInternalMessages="on")
module(load="imdocker" PollingInterval="1" DockerApiUnixSockAddr="/run/docker.sock")
*.* action(type="omfile" file="/lines")
*.warning action(type="omfile" file="/errors")
END
chroot rsyslog /usr/sbin/rsyslogd -n -f /rsyslog.conf &

run() { docker run --detach --network none --stop-signal KILL --name "$1" box /busybox sleep 1d >/dev/null; }
# check CONTAINER TEXT: lets the container print the text once per second, and reports whether rsyslog ships it within 15 polls.
check() {
  for _ in $(seq 15); do
    docker exec "$1" /busybox sh -c "echo '<$2>' >/proc/1/fd/1"
    sleep 1
    if grep -qF "<$2>" rsyslog/lines; then echo "$2: shipped" && return; fi
  done
  docker logs "$1" | grep -F "<$2>" >/dev/null && echo "$2: not shipped"
}

seen=$(
  run first
  check first first
  run second
  check second second
  docker restart first >/dev/null
  check first "first after its restart"
  run third
  check third third
  docker rm --force third >/dev/null
  run fourth
  check fourth "fourth after the removal of third"
  echo "rsyslog's errors: $(wc -l <rsyslog/errors)"
)
docker rm --force first second fourth >/dev/null
echo "$seen"
[ "$seen" = "first: shipped
second: shipped
first after its restart: not shipped
third: shipped
fourth after the removal of third: not shipped
rsyslog's errors: 0" ] || { echo "this has changed" >&2; exit 1; }
