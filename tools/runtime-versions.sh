#!/usr/bin/env bash
# Downloads runc and crun of later Debian suites into .tools/runtimes/<suite>/, for tests that run with several versions. They need
# their suite's libraries, which are put beside them. Prints "<suite> <directory of the programs>" for each suite. Fails if one
# cannot be had. HYPERCORE_SUITES names the suites.
set -euo pipefail
source "$(dirname "$0")/env.sh"
source "$root/tools/later_package.sh"
readonly PROGRAMS=(runc crun)
mkdir -p "$root/.tools/runtimes"
out=$(realpath "$root/.tools/runtimes")
exec 9<"$out"
flock 9
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT

# The programs contain the path of their libraries, so they do not run after the repository has been moved.
do_run() { # SUITE
  local program
  for program in "${PROGRAMS[@]}"; do "$out/$1/$program" --version >/dev/null 2>&1 || return 1; done
}

fetch() { # SUITE
  local apt=$tmp/$1 dir=$out/$1 deb program loader
  apt_of "$1" "$apt" update
  apt_of "$1" "$apt" install --download-only --yes --no-install-recommends "${PROGRAMS[@]}"
  for deb in "$apt"/cache/archives/*.deb; do dpkg -x "$deb" "$apt/root"; done
  rm -rf "$dir"
  mkdir -p "$dir/lib"
  cp -a "$apt"/root/usr/lib/*-linux-gnu/*.so* "$dir/lib/"
  for program in "${PROGRAMS[@]}"; do
    program=$(find "$apt/root" -type f -name "$program" -perm -100)
    # A script that starts the loader would not do, because both programs run /proc/self/exe.
    loader=$(patchelf --print-interpreter "$program")
    patchelf --set-interpreter "$dir/lib/${loader##*/}" --force-rpath --set-rpath "$dir/lib" "$program"
    mv "$program" "$dir/"
  done
}

for suite in ${HYPERCORE_SUITES:-trixie}; do
  do_run "$suite" || fetch "$suite" >&2
  do_run "$suite" || die "runc and crun of Debian $suite do not run here"
  echo "$suite $out/$suite"
done
