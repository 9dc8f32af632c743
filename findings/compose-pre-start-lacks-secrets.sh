#!/usr/bin/env bash
# Docker Compose 5.5.1: a `pre_start` hook gets a service's secrets and configs only if their source is a file.
#
# The hook's container shares the mounts of the service's container. Compose does not mount values from `environment` or `content`, but copies them
# into the service's container. So a migration in a hook loses its password when the secret's source changes from a file to a variable.
#
# Seen:  pre_start: config_from_file secret_from_file
#        service: config_from_content config_from_file secret_from_file secret_from_variable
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

mkdir out
echo value >value.txt
export VALUE=value
cat >compose.yaml <<'END'
services:
  web:
    image: box
    volumes: ["./out:/out"]
    secrets: [secret_from_file, secret_from_variable]
    configs: [config_from_file, config_from_content]
    pre_start: [{ command: [/busybox, sh, -c, "/busybox ls / /run/secrets >/out/pre_start"] }]
secrets:
  secret_from_file: { file: value.txt }
  secret_from_variable: { environment: VALUE }
configs:
  config_from_file: { file: value.txt }
  config_from_content: { content: value }
END
compose up --detach
compose exec -T web /busybox ls / /run/secrets >out/service
compose down
for container in pre_start service; do echo "$container: $(grep _from_ out/$container | xargs)" | tee -a seen; done
[ "$(cat seen)" = "pre_start: config_from_file secret_from_file
service: config_from_content config_from_file secret_from_file secret_from_variable" ] || { echo "this has changed" >&2; exit 1; }
