#!/usr/bin/env bash
# Docker Compose 2.26.1 and 5.5.1: `run` gives a dependency a new, empty anonymous volume if the dependency's definition has changed.
#
# `up` passes the anonymous volumes of a replaced container on to the new container. `run` and `scale` also replace outdated containers, but
# without their volumes. So after an edit of the database's service, `run migrate` works on an empty database, and the application does too.
# The old data remains in a volume that no container uses.
#
# Seen:  2.26.1 up --detach: setting 2, data kept, unused volumes: 0
#        2.26.1 run --rm migrate: setting 2, data gone, unused volumes: 1
#        2.26.1 scale db=1: setting 2, data gone, unused volumes: 1
#        5.5.1 up --detach: setting 2, data kept, unused volumes: 0
#        5.5.1 run --rm migrate: setting 2, data gone, unused volumes: 1
#        5.5.1 scale db=1: setting 2, data gone, unused volumes: 1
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

cat >compose.yaml <<'END'
services:
  db: { image: box, volumes: [/data], environment: [SETTING] }
  migrate: { image: box, command: /busybox true, depends_on: [db] }
END
for version in 2.26.1 5.5.1; do
  for command in "up --detach" "run --rm migrate" "scale db=1"; do
    SETTING=1 compose up --detach db
    compose exec -T db /busybox touch /data/table
    SETTING=2 compose $command
    setting=$(compose exec -T db /busybox sh -c 'echo $SETTING')
    data=$(compose exec -T db /busybox sh -c '[ -e /data/table ] && echo kept || echo gone')
    unused=$(docker volume ls --quiet --filter dangling=true | wc -l)
    echo "$version $command: setting $setting, data $data, unused volumes: $unused" | tee -a seen
    compose down
    docker volume ls --quiet | xargs docker volume rm >/dev/null
  done
done
[ "$(cat seen)" = "2.26.1 up --detach: setting 2, data kept, unused volumes: 0
2.26.1 run --rm migrate: setting 2, data gone, unused volumes: 1
2.26.1 scale db=1: setting 2, data gone, unused volumes: 1
5.5.1 up --detach: setting 2, data kept, unused volumes: 0
5.5.1 run --rm migrate: setting 2, data gone, unused volumes: 1
5.5.1 scale db=1: setting 2, data gone, unused volumes: 1" ] || { echo "this has changed" >&2; exit 1; }
