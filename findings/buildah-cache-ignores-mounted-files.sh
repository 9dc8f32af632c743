#!/usr/bin/env bash
# buildah 1.43.0: with --layers, a RUN step with a bind mount succeeds with the result of another version of the mounted file.
#
# A file has "one", then "two", then "one" again, and is built each time. The cache notices that with type=bind. It does not if the type
# is omitted, although bind is the default. If the file comes from another stage, reverting the edit keeps the edited result.
#
# Seen:  type=bind,target=/in: one two one
#        target=/in: one one one
#        type=bind,from=sources,target=/in: one two two
#
# Needs root, micromamba, Debian 12's apt sources and a static /bin/busybox.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
micromamba create -yqp "$work/conda" -c conda-forge --override-channels buildah=1.43.0 >/dev/null
apt-get -qq -o APT::Sandbox::User=root download netavark=1.4.0-3
dpkg -x netavark_*.deb netavark
export CONTAINERS_HELPER_BINARY_DIR=$work/netavark/usr/lib/podman
buildah() { unshare --mount --net conda/bin/buildah --root "$work/root" --runroot "$work/run" --storage-driver vfs "$@"; }
echo '{"default": [{"type": "insecureAcceptAnything"}]}' >policy.json
mkdir -p context/bin
cp /bin/busybox context/bin/sh
all=
for mount in type=bind,target=/in target=/in type=bind,from=sources,target=/in; do
  cat >context/Dockerfile <<END
FROM scratch AS sources
COPY source /source
FROM scratch
COPY bin /bin
RUN --mount=$mount read text </in/source && echo \$text >/built
END
  seen=
  for text in one two one; do
    echo "$text" >context/source
    image=$(buildah build --quiet --layers --signature-policy policy.json --isolation chroot \
      --ulimit nofile=1024:1024 --ulimit nproc=1024:1024 context)
    seen+=" $(cat "$(buildah mount "$(buildah from --signature-policy policy.json "$image")")/built")"
  done
  echo "$mount:$seen"
  all+=$seen,
done
[ "$all" = " one two one, one one one, one two two," ] || { echo "this has changed" >&2; exit 1; }
