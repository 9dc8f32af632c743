#!/usr/bin/env bash
# Docker Compose 2.26.1 and 5.5.1: if a bind mount or a named volume is changed to `type: tmpfs`, `up` mounts the old source again.
#
# Compose treats every entry without a source as an anonymous volume, and so the new container inherits the old container's mount at that path.
# An override file that puts a database on a tmpfs for tests therefore lets the tests write to the real data, unless `down` ran first.
#
# Seen:  2.26.1 up: new container, /files is bind, /data is volume
#        2.26.1 down and up: new container, /files is tmpfs, /data is tmpfs
#        5.5.1 up: new container, /files is bind, /data is volume
#        5.5.1 down and up: new container, /files is tmpfs, /data is tmpfs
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
"${apt[@]}" download 'docker.io=26.1.5*' 'docker-cli=26.1.5*' 'docker-compose=2.26.1*'
for package in *.deb; do dpkg -x "$package" root; done
micromamba create -yqp "$work/5.5.1" -c conda-forge --override-channels docker-compose=5.5.1 >/dev/null
mkdir -p 2.26.1/bin
cp -L root/usr/bin/docker-compose 2.26.1/bin
export PATH=$work/root/usr/bin:$work/root/usr/sbin:$PATH DOCKER_HOST=unix:///run/docker.sock DOCKER_CONFIG=$work
mount -t tmpfs tmpfs /run
echo {} >daemon.json
unshare --net --mount dockerd --config-file daemon.json --data-root "$work/data" --storage-driver vfs >log 2>&1 &
for _ in $(seq 300); do docker version >/dev/null 2>&1 && break || sleep 0.2; done
cp /bin/busybox image
tar -C image -c . | docker import --change 'CMD ["/busybox", "sleep", "1d"]' --change 'STOPSIGNAL SIGKILL' - box >/dev/null
compose() { "$version/bin/docker-compose" --progress quiet "$@" </dev/null; }

mkdir files
cat >compose.yaml <<'END'
services:
  db: { image: box, volumes: ["./files:/files", "data:/data"] }
volumes:
  data:
END
cat >test.yaml <<'END'
services:
  db: { volumes: [{ type: tmpfs, target: /files }, { type: tmpfs, target: /data }] }
END
type_of() { docker inspect --format "{{range .Mounts}}{{if eq .Destination \"$1\"}}{{.Type}}{{end}}{{end}}" "$(compose ps --quiet)"; }
up_for_tests() { # TITLE
  compose --file compose.yaml --file test.yaml up --detach
  if [ "$(compose ps --quiet)" = "$first" ]; then age=old; else age=new; fi
  echo "$version $1: $age container, /files is $(type_of /files), /data is $(type_of /data)" | tee -a seen
}

for version in 2.26.1 5.5.1; do
  compose up --detach
  first=$(compose ps --quiet)
  up_for_tests up
  compose down
  up_for_tests "down and up"
  compose down --volumes
done
[ "$(cat seen)" = "2.26.1 up: new container, /files is bind, /data is volume
2.26.1 down and up: new container, /files is tmpfs, /data is tmpfs
5.5.1 up: new container, /files is bind, /data is volume
5.5.1 down and up: new container, /files is tmpfs, /data is tmpfs" ] || { echo "this has changed" >&2; exit 1; }
