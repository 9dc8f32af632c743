#!/bin/sh
# Runs a command as root on Debian 12, with the checkout at /src. Only for a runner that is discarded: the container gets its devices and cgroups.
# The folders for state are volumes, because overlay file systems cannot be nested.
# NODE_DIR names an installation of Node.js that the command gets too.
exec docker run --rm --init --privileged --cgroupns host --volume /dev:/dev --volume /lib/modules:/lib/modules:ro \
  ${NODE_DIR:+--volume "$NODE_DIR:/opt/node:ro"} \
  --volume /tmp --volume /var/tmp --volume /var/lib --volume "$PWD:/src" --workdir /src debian:12 sh -ec '
  apt-get -qq update
  apt-get -qq install --no-install-recommends ca-certificates curl git kmod make unzip
  git config --global safe.directory "*"
  export PATH="/opt/node/bin:$PATH"
  exec "$@"' sh "$@"
