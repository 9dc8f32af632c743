#!/usr/bin/env bash
# runc 1.4.1 refuses a container whose user namespace is given as /proc/PID/fd/N, although its id mappings are those of the spec. It accepts
# the same namespace as a mounted file.
#
# runc takes the path for the namespace of process PID, which only holds it open, and compares the spec with the mappings of that process.
# runc 1.1.5 accepts both paths; 1.1.15 of Debian 13 behaves like 1.4.1.
#
# Seen:  runc 1.1.5: descriptor created, file created
#        runc 1.4.1: descriptor non-matching mapping, file created
#
# Needs root, Debian 12 and micromamba. No process of a container starts.
set -euo pipefail
if [ "${1-}" != inside ]; then
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  chmod 755 "$work"
  (cd "$work" && apt-get -qq -o APT::Sandbox::User=root download runc=1.1.5+ds1-1+deb12u1 && dpkg -x runc_*.deb debian)
  micromamba create -yqp "$work/conda" -c conda-forge --override-channels runc=1.4.1 >/dev/null
  unshare --mount --pid --fork --mount-proc --kill-child bash "$0" inside "$work"
  exit
fi

cd "$2"
mkdir -p rootfs/{proc,dev}
install -m 755 /dev/null rootfs/web
chown -R 600000:600000 rootfs
unshare --user sleep infinity &
until [ "$(readlink "/proc/$!/ns/user")" != "$(readlink /proc/self/ns/user)" ]; do sleep 0.1; done
for ids in uid gid; do echo "0 600000 65536" >"/proc/$!/${ids}_map"; done
exec 7<"/proc/$!/ns/user"
touch userns
mount --bind "/proc/$!/ns/user" userns

# create RUNC PATH: creates a container in the user namespace at PATH, and prints the result.
create() {
  local mappings='[{ "containerID": 0, "hostID": 600000, "size": 65536 }]'
  cat >config.json <<END
{
  "ociVersion": "1.0.2",
  "root": { "path": "rootfs" },
  "mounts": [{ "destination": "/proc", "type": "proc", "source": "proc" }],
  "process": { "args": ["/web"], "cwd": "/", "user": { "uid": 0, "gid": 0 } },
  "linux": {
    "namespaces": [{ "type": "mount" }, { "type": "pid" }, { "type": "user", "path": "$2" }],
    "uidMappings": $mappings,
    "gidMappings": $mappings
  }
}
END
  if "$1" --root "$PWD/state" create finding-userns </dev/null >log 2>&1; then
    "$1" --root "$PWD/state" delete --force finding-userns
    echo created
  else
    grep -o "non-matching mapping" log || cat log
  fi
}
both() { echo "descriptor $(create "$1" "/proc/$$/fd/7"), file $(create "$1" "$PWD/userns")"; }

before=$(both debian/usr/sbin/runc) after=$(both conda/bin/runc)
echo "runc 1.1.5: $before"
echo "runc 1.4.1: $after"
[ "$before" = "descriptor created, file created" ] && [ "$after" = "descriptor non-matching mapping, file created" ] ||
  { echo "this has changed" >&2; exit 1; }
